# Copyright (c) 2026 The dfsd authors
#
# Permission to use, copy, modify, and distribute this software for any
# purpose with or without fee is hereby granted, provided that the above
# copyright notice and this permission notice appear in all copies.
#
# THE SOFTWARE IS PROVIDED "AS IS" AND THE AUTHOR DISCLAIMS ALL WARRANTIES
# WITH REGARD TO THIS SOFTWARE INCLUDING ALL IMPLIED WARRANTIES OF
# MERCHANTABILITY AND FITNESS. IN NO EVENT SHALL THE AUTHOR BE LIABLE FOR
# ANY SPECIAL, DIRECT, INDIRECT, OR CONSEQUENTIAL DAMAGES OR ANY DAMAGES
# WHATSOEVER RESULTING FROM LOSS OF USE, DATA OR PROFITS, WHETHER IN AN
# ACTION OF CONTRACT, NEGLIGENCE OR OTHER TORTIOUS ACTION, ARISING OUT OF
# OR IN CONNECTION WITH THE USE OR PERFORMANCE OF THIS SOFTWARE.
"""Programs that keep running in a machine, and answer each line of input with one line."""

import os
import select
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from machines import ENVIRONMENT, LIMIT, Machine, check


class Session:
    def __init__(self, machine: Machine, script: str) -> None:
        self.name = f"{machine}: {script}"
        # Without a buffer, select(2) sees all output that has not been returned yet.
        self.process = subprocess.Popen(
            machine.command(script),
            bufsize=0,
            env=ENVIRONMENT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )

    def send(self, line: str) -> None:
        assert self.process.stdin
        # If the program has ended, receive() reports that.
        with suppress(BrokenPipeError):
            self.process.stdin.write(f"{line}\n".encode())

    def receive(self) -> str:
        output = self.process.stdout
        assert output
        check(select.select([output], [], [], LIMIT)[0], f"{self.name}: hangs")
        line = output.readline().decode(errors="replace")
        check(line, f"{self.name}: has ended")
        return line.strip()

    def ask(self, line: str) -> str:
        self.send(line)
        return self.receive()

    def end(self) -> None:
        """Closes the program's input, and waits for its exit with any status."""
        if self.process.returncode is None:
            with suppress(subprocess.TimeoutExpired):
                self.process.communicate(timeout=LIMIT)
        check(self.process.returncode is not None, f"{self.name}: does not end")


@contextmanager
def session(machine: Machine, script: str) -> Iterator[Session]:
    """Ends the program after the block, and kills it after a failure."""
    started = Session(machine, script)
    try:
        yield started
        started.end()
    finally:
        if started.process.poll() is None:
            os.killpg(started.process.pid, signal.SIGKILL)
            started.process.wait()
