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

"""guide.py: runs the examples of dfs-guide(7), for programs that nodes.py runs."""

import os
import re
import subprocess
from pathlib import Path

from lockers import TOP
from nodes import CLUSTER, check

# The commands of the examples reach only the test's own nodes.  ssh takes -n, a host and dfsctl.
TOOLS = """
dfsctl() {
    [ "$1" = -D ] || set -- -s "$CLUSTER/n$NODE/dfsd.sock" "$@"
    "$BIN/dfsctl" "$@"
}
rcctl() { sh "$CTL" -d "$CLUSTER" "$1" "$NODE"; }
ssh() (
    eval "NODE=\\$HOST_$2"
    shift 2
    "$@" </dev/null
)
"""
PATHS = {
    "/backup": "$CLUSTER",
    "/dfs": "$CLUSTER/n$NODE/mnt",
    "/etc/dfsd.conf": "$CLUSTER/n$NODE/conf",
    "/srv": "$CLUSTER/n$NODE",
    "/var/db/dfsd": "$CLUSTER/n$NODE/db",
}


class Steps:
    """The examples of one subsection, in order.  `hosts` has the node for each name in a prompt,
    and `words` has further replacements."""

    def __init__(self, title, hosts, words=None):
        page = Path(TOP, "man/dfs-guide.7").read_text()
        section = re.split(r"\n\.S[hs] ", page.split(f"\n.Ss {title}\n")[1])[0]
        check("\n.Dl " not in section, "write examples with .Bd")
        self.examples = re.findall(r"(?ms)^\.Bd [^\n]*\n(.*?)^\.Ed$", section.replace("\\e", "\\"))
        self.hosts = hosts
        self.words = PATHS | (words or {})

    def take(self, text):
        """Removes and returns the next example, which must contain the text."""
        check(self.examples and text in self.examples[0], "not the next example", text)
        return self.examples.pop(0)

    def step(self, text, data=b""):
        """Runs the next example, which must contain the text."""
        return self.run(self.take(text), data=data)

    def run(self, example, node=None, data=b"", statuses=(0,)):
        """Runs each command on the node that its prompt names, or else on `node`, and returns all
        output.  An indented line continues a command."""
        commands = re.findall(r"(?m)^(\w*)# (.*(?:\n +.*)*)", example)
        check(commands, "no commands", example)
        printed = ""
        for host, command in commands:
            done = self.shell(self.hosts[host] if host else node, command, data)
            check(done.returncode in statuses, command, done)
            printed += done.stdout.decode(errors="replace")
        return printed

    def shell(self, node, command, data):
        def local(found):
            word = self.words[found[0]]
            return word.replace("$CLUSTER", CLUSTER).replace("$NODE", str(node))

        command = re.sub(rf"(?<!\w)(?:{'|'.join(map(re.escape, self.words))})\b", local, command)
        env = os.environ | {f"HOST_{host}": str(number) for host, number in self.hosts.items()}
        env |= {"NODE": str(node), "CTL": f"{TOP}/regress/cluster/ctl"}
        words = ["sh", "-ec", TOOLS + command]
        return subprocess.run(words, input=data, env=env, capture_output=True, check=False)

    def end(self):
        check(not self.examples, "examples that were not run", self.examples)
