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

"""files.py: runs the file commands of dfsctl, for programs that nodes.py runs."""

import contextlib
import glob
import json
import os
import subprocess

CLUSTER = os.environ["CLUSTER"]


def command(node, *words):
    return [f"{os.environ['BIN']}/dfsctl", "-s", f"{CLUSTER}/n{node}/dfsd.sock", *words]


def attempt(node, *words, data=b""):
    return subprocess.run(command(node, *words), input=data, capture_output=True, check=False)


def does(node, *words, data=b""):
    """The command succeeds; returns its output."""
    done = attempt(node, *words, data=data)
    assert done.returncode == 0, (words, done.returncode, done.stderr)
    return done.stdout


def refuses(status, message, node, *words, data=b""):
    """The command exits with this status, and with one line that contains the message."""
    done = attempt(node, *words, data=data)
    assert done.returncode == status and message.encode() in done.stderr, (words, data[:99], done)
    assert done.stderr.count(b"\n") == 1 and not done.stdout, (words, done)


def version(node, path):
    done = attempt(node, "get", "-v", path)
    assert done.returncode == 0, done
    return done.stderr.decode().strip()


def listing(node):
    """Everything that ls tells about the whole tree."""
    return json.loads(does(node, "-j", "ls", "-R", "/"))["entries"]


def used(node):
    """The bytes and inodes in use, which include staged files."""
    quota = json.loads(does(node, "-j", "quota", "/"))["quotas"][0]
    return quota["used_bytes"], quota["used_inodes"]


def local(name, data):
    """Makes a file outside the mounts."""
    with open(f"{CLUSTER}/{name}", "wb") as file:
        file.write(data)
    return f"{CLUSTER}/{name}"


def inodes(top):
    """The inode number of each path below a directory."""
    paths = (os.path.join(at, name) for at, dirs, files in os.walk(top) for name in dirs + files)
    return {os.path.relpath(path, top): os.lstat(path).st_ino for path in paths}


def stored_as(node, data):
    """The node's backing files that contain exactly this."""
    found = []
    for path in glob.glob(f"{CLUSTER}/n{node}/db/data/*/*"):
        # A checkpoint may be unlinking dead files.
        with contextlib.suppress(FileNotFoundError), open(path, "rb") as file:
            if os.fstat(file.fileno()).st_size == len(data) and file.read() == data:
                found.append(path)
    return found
