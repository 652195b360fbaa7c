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

"""survive_caches.py: changes made while raftd was down reach the kernel's caches."""

import os

import restarts
from lockers import Locker, ctl, leader
from nodes import MOUNTS, check, eventually, get, put, same, there

for role in "leader", "follower":
    node = leader() if role == "leader" else leader() % 3 + 1
    near, far = f"{MOUNTS[node - 1]}/{role}", f"{MOUNTS[node % 3]}/{role}"
    os.makedirs(f"{near}/dir")
    names = ["changed", "removed", "replaced", "dir/file"]
    for name in names:
        put(f"{near}/{name}", b"old" * 3000)
        get(f"{near}/{name}")
    check(not there(f"{near}/added"))
    os.listdir(near)
    reader = Locker(f"{near}/changed", os.O_RDONLY)
    reader.must("read", 3, want="=old")

    new = b"new" * 4000
    with restarts.raftd_down(node):
        put(f"{far}/changed", new)
        os.chmod(f"{far}/changed", 0o600)
        os.unlink(f"{far}/removed")
        put(f"{far}/added", new)
        put(f"{far}/temporary", new)
        os.rename(f"{far}/temporary", f"{far}/replaced")
        os.rename(f"{far}/dir", f"{far}/moved")
        os.mkdir(f"{far}/dir")
        put(f"{far}/dir/file", new)

    # These come first, because open(2) would refresh the caches by itself.
    eventually(lambda reader=reader: reader.do("read", 3) == "=new")
    eventually(lambda near=near: not there(f"{near}/removed"))
    eventually(lambda near=near: os.stat(f"{near}/changed").st_mode & 0o777 == 0o600)
    for name in "changed", "replaced", "added", "dir/file":
        eventually(lambda near=near, name=name, new=new: os.stat(f"{near}/{name}").st_size == len(new), name)
        check(get(f"{near}/{name}") == new, name)
    same(sorted(os.listdir(near)), ["added", "changed", "dir", "moved", "replaced"])
    reader.leave()
    ctl("wait", node)
