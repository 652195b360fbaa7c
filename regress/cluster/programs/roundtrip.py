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

"""roundtrip.py: export and import reproduce random trees, in full and by increments.  Run by nodes.py.

SEED chooses the trees, and LEVELS the depth of the deepest.  Paths are far longer than the kernel
takes, so all access is relative to open directories."""

import gzip
import hashlib
import os
import random
import resource
import stat

import trees
from files import does
from nodes import A, check, same

SEED, LEVELS = int(os.environ.get("SEED", "1")), int(os.environ.get("LEVELS", "290"))
DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)

def at(fd, name):
    return b"/proc/self/fd/%d/%s" % (fd, name)

def describe(top):
    """The attributes of each entry, by a digest of its path."""
    found, first_names, pending = {}, {}, [(os.open(top, DIRECTORY), b"")]
    while pending:
        fd, parent = pending.pop()
        for name in sorted(os.listdir(at(fd, b""))):
            key, st = hashlib.sha1(parent + name).digest(), os.lstat(at(fd, name))
            found[key] = {"name": name, **trees.attributes(at(fd, name), st, ()), "space": None}
            if stat.S_ISDIR(st.st_mode):
                pending.append((os.open(name, DIRECTORY, dir_fd=fd), key))
            else:
                found[key]["first name"] = first_names.setdefault(st.st_ino, key)
        os.close(fd)
    return found

def equal(a, b, what):
    a, b = describe(a), describe(b)
    same([(a.get(key), b.get(key)) for key in a.keys() | b.keys() if a.get(key) != b.get(key)][:3], [], what)

class Tree:
    """Changes a tree at random, in the directories that it holds open."""

    def __init__(self, top, seed):
        os.mkdir(top)
        self.rng, self.dirs = random.Random(seed), [os.open(top, DIRECTORY)]

    def name(self, size=None):
        size = size or self.rng.choice([3, 9, 99, 100, 101, 255])
        return bytes(self.rng.choices(b"abcdefghijklmnopqrstuvwxyz.%= \n\\\xc3\xa4\xff", k=size - 1)) + b"_"

    def descend(self, levels, size):
        fd = os.dup(self.dirs[-1])
        for _ in range(levels):
            name = self.name(size)
            os.mkdir(name, dir_fd=fd)
            fd, parent = os.open(name, DIRECTORY, dir_fd=fd), fd
            os.close(parent)
        self.dirs.append(fd)

    def new(self):
        return at(self.rng.choice(self.dirs), self.name(self.rng.choice([9, 100, 101, 255])))

    def old(self):
        """An entry other than a directory."""
        fd = self.rng.choice(self.dirs)
        paths = (at(fd, name) for name in sorted(os.listdir(at(fd, b""))))
        return self.rng.choice([path for path in paths if not stat.S_ISDIR(os.lstat(path).st_mode)] or [None])

    def write(self, path):
        with open(path, "ab") as file:
            file.truncate(self.rng.choice([0, 0, 1, 1536, 70000]))
            file.write(self.rng.randbytes(self.rng.choice([0, 1, 512, 5000])))

    def change(self):
        rng, path = self.rng, self.old()
        is_file = path and stat.S_ISREG(os.lstat(path).st_mode)
        match rng.choice(["write", "write", "symlink", "fifo", "mkdir", "link", "link", "rename", "remove",
                          "replace", "rewrite", "owner", "xattr"]):
            case "symlink":
                os.symlink(self.name(), self.new())
            case "fifo":
                os.mkfifo(self.new())
            case "mkdir":
                os.mkdir(path := self.new())
                self.dirs.append(os.open(path, DIRECTORY))
            case "link" if path:
                os.link(path, self.new(), follow_symlinks=False)
            case "rename" if path:
                os.rename(path, self.new())
            case "remove" if path:
                os.unlink(path)
            case "replace" if path:
                os.unlink(path)
                os.mkdir(path)
            case "rewrite" if is_file:
                self.write(path)
            case "owner" if path:
                os.lchown(path, rng.choice([0, 7, 4000000000]), rng.choice([0, 2097152]))
                os.utime(path, ns=(0, rng.randrange(-10**18, 9 * 10**18)), follow_symlinks=False)
            case "xattr":
                path = path if is_file else at(rng.choice(self.dirs), b".")
                os.setxattr(path, b"user." + self.name(9), rng.randbytes(rng.choice([0, 9, 65536])))
                os.setxattr(path, trees.ACCESS, trees.acl(rng.randrange(9), rng.randrange(9)))
            case _:
                self.write(self.new())

def prune(fd):
    """Removes all that is below the directory."""
    stack = [(fd, None)]
    while stack:
        fd, name = stack[-1]
        entry = next(iter(os.listdir(at(fd, b""))), None)
        if entry is None:
            stack.pop()
            if name:
                os.close(fd)
                os.rmdir(name, dir_fd=stack[-1][0])
        elif stat.S_ISDIR(os.lstat(at(fd, entry)).st_mode):
            stack.append((os.open(entry, DIRECTORY, dir_fd=fd), entry))
        else:
            os.unlink(entry, dir_fd=fd)

def transfer(step, source, copy, options):
    does(1, "snapshot", "take", f"{source}.{step}")
    base = ["-i", f"{source}.{step - 1}"] if step else []
    archive = does(1, "export", *options, "-f", f"{source}.{step}", *base, f"/{source}")
    if step == 1 and len(archive) < 1 << 20:
        archive = gzip.compress(archive)
    does(1, "import", "-n", data=archive)
    does(1, "import", *base[:1], f"/{copy}", data=archive)
    equal(f"{A}/{source}", f"{A}/{copy}", f"SEED={SEED}, {source}, step {step}")

for source, levels, size in (("shallow", 20, None), ("deep", LEVELS, 255)):
    print(source)
    tree = Tree(f"{A}/{source}", f"{SEED} {source}")
    # In the deep tree, the second part begins at a path of more than 64 KiB.
    for part in (levels - levels // 10, levels // 10):
        tree.descend(part, size)
    os.mkdir(f"{A}/{source}/limited")
    does(1, "quota", "-i", "77", f"/{source}/limited")
    os.rename(f"{A}/{source}/limited", at(tree.dirs[1], b"limited"))
    for step in range(3):
        if step == 2:
            prune(tree.dirs[1])
            tree.dirs = [fd for fd in tree.dirs if os.fstat(fd).st_nlink]
        for _ in range(40):
            tree.change()
        transfer(step, source, f"{source}.copy", tree.rng.choice([[], ["-S"]]))
        if step == 1:
            check(b"\nquota 0 77 " in does(1, "export", f"/{source}.copy"), "the quota is lost")
