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

"""events.py: with "events yes", a watcher gets the inotify events of changes that are made
elsewhere, as if they were local.  Without the option there is no event, process or log entry."""

# setup: [ "$(uname -s)" = Linux ] || skip "needs inotify"
# cluster_up 3 -o "events no"
# setup: mkdir "$(mnt 1)/sub" && mount_more 2 "$CLUSTER/n2/sibling" "events no"
# afterwards: must_trees_equal .

import contextlib
import errno
import json
import mmap
import os
import pwd
import shutil
import stat
import subprocess
from concurrent.futures import ThreadPoolExecutor

from files import does, local
from lockers import BIN
from nodes import (
    CLUSTER,
    RENAME_EXCHANGE,
    A,
    B,
    C,
    check,
    eventually,
    fails,
    get,
    libc,
    mkfile,
    put,
    renameat2,
    retry,
    same,
    there,
)
from restarts import restart
from watchers import (
    MARKER,
    ROUNDS_MAX,
    SENTINELS,
    Watch,
    describe,
    events_process,
    has_exited,
    new_directory,
    numbers,
    serving,
    set_option,
    settle,
    status,
    unless_lost,
)

SIBLING, READ_ONLY = f"{CLUSTER}/n2/sibling", f"{CLUSTER}/n2/readonly"
OWNER = 1234
CAP_DAC_OVERRIDE, CAP_FOWNER = 1 << 1, 1 << 3
CLOSES = 40


def exchange(first, second):
    renameat2(first, second, RENAME_EXCHANGE)


def append(path):
    put(path, b"more", os.O_APPEND)


def allocate(path):
    with open(path, "r+b") as file:
        os.posix_fallocate(file.fileno(), 0, 100_000)


def open_and_close(path, flags=os.O_WRONLY):
    os.close(os.open(path, flags))


def remove_tree(top):
    """Like rm -r, in an order that does not depend on the listing."""
    for name in sorted(os.listdir(top)):
        (remove_tree if os.path.isdir(f"{top}/{name}") else os.unlink)(f"{top}/{name}")
    os.rmdir(top)


# The watcher's kernel never looks up the names with "cold" or "hidden".
DIRECTORIES = ("d", "d/dir", "d/colddir", "e", "e/dir", "hidden", "hidden/dir")
FILES = ("d/file", "d/cold", "e/file", "e/dir/file", "hidden/file")
WATCHED = (".", "d", "e", "d/dir", "e/dir", "d/file", "e/file")
MODES = {"d": 0o1700, "e": 0o500, "d/dir": 0o700, "d/file": 0o400, "d/cold": 0}
LONG_NAME = "d/" + os.fsdecode(b"\xff\n" + b"x" * 253)

# Each is a series of calls on a new tree.  Only the last call of a series may close a file.
CHANGES = (
    [(put, "d/new", b"data")],
    [(put, "d/new", b"")],
    [(mkfile, LONG_NAME), (os.unlink, LONG_NAME)],
    [(os.symlink, "file", "d/new"), (os.mkfifo, "d/fifo"), (os.mkdir, "e/new")],
    [(append, "d/file")],
    [(append, "d/cold")],
    [(put, "d/file", b"other", os.O_TRUNC)],
    [(allocate, "d/file")],
    [(open_and_close, "d/file")],
    [(os.truncate, "d/file", 1), (os.truncate, "d/cold", 100), (os.truncate, "e/file", 0)],
    [(os.chmod, "d/file", 0o600), (os.chown, "d/cold", 7, 7), (os.utime, "e/file", (1, 1))],
    [(os.chmod, "d/dir", 0o755), (os.chown, "d/colddir", 7, 7), (os.utime, "e", (1, 1))],
    [(os.setxattr, "d/file", "user.a", b"1"), (os.setxattr, "e/dir", "user.a", b"1"),
     (os.setxattr, "d/cold", "user.a", b"1"), (os.removexattr, "d/file", "user.a")],
    [(os.symlink, "file", "d/new"), (os.lchown, "d/new", 7, 7)],
    # A change of the link count raises no IN_ATTRIB, so these files have no watch of their own.
    [(os.link, "d/cold", "e/new"), (os.unlink, "d/cold")],
    [(mkfile, "d/tmp"), (os.link, "d/tmp", "e/new"), (os.unlink, "d/tmp"), (append, "e/new")],
    [(os.chmod, "d/cold", 0o600), (os.link, "d/cold", "e/new"), (os.unlink, "e/new"),
     (os.truncate, "d/cold", 1)],
    [(os.unlink, "d/file"), (os.unlink, "d/cold")],
    [(os.rmdir, "d/dir"), (os.rmdir, "d/colddir")],
    [(os.rename, "d/file", "d/new"), (os.rename, "d/cold", "d/other")],
    [(os.rename, "d/file", "e/new"), (os.rename, "d/cold", "e/other")],
    [(os.rename, "d/cold", "d/file")],
    [(os.rename, "d/file", "e/file")],
    [(os.rename, "d/file", "d/cold")],
    [(os.rename, "hidden/file", "d/file"), (os.rename, "hidden/dir", "d/new")],
    [(os.rename, "d/cold", "hidden/new"), (os.rename, "d/colddir", "hidden/other")],
    [(os.rename, "d/file", "hidden/new")],
    [(os.rename, "d/dir", "d/new"), (os.rename, "d/colddir", "d/other")],
    [(os.rename, "d/dir", "e/new"), (os.rename, "d/colddir", "e/other")],
    [(os.rename, "e/dir", "d/dir")],
    [(os.rename, "d/dir", "e/new"), (mkfile, "e/new/inside"), (os.rename, "e/new", "d/dir")],
    [(mkfile, "d/dir/before"), (os.rename, "d", "new"), (mkfile, "new/dir/after")],
    [(os.rename, "d/dir", "d/old"), (os.mkdir, "d/dir")],
    [(exchange, "d/file", "d/cold")],
    [(exchange, "d/file", "e/file")],
    [(exchange, "d/dir", "e/dir")],
    [(exchange, "d/dir", "d/file")],
    [(mkfile, "d/tmp"), (os.rename, "d/tmp", "d/file"), (mkfile, "d/tmp")],
    [(os.symlink, "dir", "d/tmp"), (os.rename, "d/tmp", "d/cold")],
    [(os.rename, "d/file", "e/new"), (append, "e/new")],
    [(mkfile, "d/new"), (os.unlink, "d/new"), (os.mkdir, "d/new"), (os.rmdir, "d/new")],
    [(os.rmdir, "d/dir"), (os.mkdir, "d/dir")],
    [(remove_tree, "e"), (remove_tree, "d")],
)


def new_tree():
    """Another user's tree, with a sticky and private directories.  Node 3 makes it."""
    top, source = f"tree{next(numbers)}", local("source", b"data")
    lines = [f"mkdir /{top}"]
    for path in (*DIRECTORIES, *FILES):
        what = f"put /{top}/{path} from {source}" if path in FILES else f"mkdir /{top}/{path}"
        lines.append(f"{what} mode {MODES.get(path, 0o755):o} owner {OWNER}:{OWNER}")
    does(3, "txn", data="\n".join((*lines, "commit\n")).encode())
    settle()
    return top


def run_in(directory, calls):
    with contextlib.chdir(directory):
        for call, *args in calls:
            call(*args)


def like_local(number, writer):
    calls, near, far = CHANGES[number], new_tree(), new_tree()
    with Watch(near, *WATCHED) as watch:
        run_in(f"{B}/{near}", calls)
        want = describe(watch.take())
    check(want, "no local event")
    with Watch(far, *WATCHED) as watch:
        run_in(f"{writer}/{far}", calls)
        watch.expect(*want, writer=writer)


def forgotten_ancestors():
    """A watch keeps only its own inode in the kernel."""
    top = new_tree()
    with Watch(top, "d/file", "e/dir") as watch:
        for call, path, *want in (
            (append, "d/file", "d/file MODIFY", "d/file CLOSE_WRITE"),
            (mkfile, "e/dir/new", "e/dir CREATE new"),
            (os.unlink, "d/file", "d/file ATTRIB", "d/file DELETE_SELF", "d/file IGNORED"),
            (remove_tree, "e/dir", "e/dir DELETE file", "e/dir DELETE new",
             "e/dir DELETE_SELF", "e/dir IGNORED"),
        ):
            with open("/proc/sys/vm/drop_caches", "w") as control:
                control.write("2")
            settle()
            call(f"{A}/{top}/{path}")
            watch.expect(*want)


def moved_to_unknown_directory():
    """Only the old parent gets an event: dfs-posix(7) says that IN_MOVE_SELF is missing."""
    top = new_tree()
    with Watch(top, "d") as watch:
        os.listdir(f"{B}/{top}/d/dir")
        os.rename(f"{A}/{top}/d/dir", f"{A}/{top}/hidden/new")
        watch.expect("d MOVED_FROM#1 dir/")


def local_changes_and_reads():
    """A local change raises its events once, and reads and failed calls raise none."""
    top = new_tree()
    with Watch(top, "d") as watch:
        put(f"{B}/{top}/d/new", b"data")
        os.rename(f"{B}/{top}/d/new", f"{B}/{top}/d/other")
        get(f"{A}/{top}/d/file")
        os.listdir(f"{A}/{top}/d")
        fails(errno.EEXIST, os.mkdir, f"{A}/{top}/d/dir")
        fails(errno.ENOTEMPTY, os.rename, f"{A}/{top}/d/dir", f"{A}/{top}/e/dir")
        fails(errno.ENODATA, os.removexattr, f"{A}/{top}/d/file", "user.missing")
        watch.expect("d CREATE new", "d MODIFY new", "d CLOSE_WRITE new",
                     "d MOVED_FROM#1 new", "d MOVED_TO#1 other")


def root_directory():
    name = f"file{next(numbers)}"
    with Watch("", ".") as watch:
        mkfile(f"{A}/{name}")
        os.chmod(A, 0o755)
        # The root may still be woken for an earlier loss.
        events = [it for it in watch.take() if it.name != MARKER]
    same(describe(events), [f". CREATE {name}", ". ATTRIB"])


def older_files():
    """Since the option was turned on, only the writer has seen the names of these files."""
    top = f"older/{older.pop()}"
    with Watch(top, ".") as watch:
        os.chmod(f"{A}/{top}/mode", 0o600)
        os.truncate(f"{A}/{top}/size", 10)
        os.setxattr(f"{A}/{top}/xattr", "user.a", b"1")
        with open(f"{A}/{top}/data", "r+b", buffering=0) as file:
            file.write(b"data")
            os.fsync(file.fileno())
            watch.expect(". ATTRIB mode", ". MODIFY size", ". ATTRIB xattr", ". MODIFY data")
        watch.expect(". CLOSE_WRITE data")


def last_close():
    """fsync(2), the close of a duplicate or of a reader, and a mapping do not finish a file."""
    top, part = new_directory(), os.urandom(70_000)
    far, near = f"{A}/{top}/file", f"{B}/{top}/file"
    with Watch(top, ".") as watch:
        with open(far, "w+b") as file:
            watch.expect(". CREATE file")
            for pause in (lambda: os.close(os.dup(file.fileno())), lambda: get(far)):
                file.write(part)
                file.flush()
                os.fsync(file.fileno())
                pause()
                watch.expect(". MODIFY file")
                get(near)
            mapped = mmap.mmap(file.fileno(), 0)
            file.write(part)
        same(describe(watch.take()), [". MODIFY file"])
        mapped[:4] = b"last"
        mapped.close()
        watch.wait(lambda: watch.count("CLOSE_WRITE"))
        check(get(near) == b"last" + (3 * part)[4:], "not whole at IN_CLOSE_WRITE")
        watch.expect(". MODIFY file", ". CLOSE_WRITE file")


def replaced_after_close():
    """The close is logged after close(2) has returned, so the rename may overtake it."""
    top = new_directory()
    written, moved = [". CREATE tmp", ". MODIFY tmp"], [". MOVED_FROM#1 tmp", ". MOVED_TO#1 page"]
    with Watch(top, ".") as watch:
        for number in range(10):
            put(f"{A}/{top}/tmp", b"%d" % number)
            os.rename(f"{A}/{top}/tmp", f"{A}/{top}/page")
            watch.wait(lambda: watch.count("CLOSE_WRITE") and watch.count("MOVED_TO"))
            same(get(f"{B}/{top}/page"), b"%d" % number)
            got = describe(watch.take())
            if got != [*written, *moved, ". CLOSE_WRITE page"]:
                same(got, [*written, ". CLOSE_WRITE tmp", *moved])


def uploads():
    """Each file of a busy writer gets one IN_CLOSE_WRITE, and is whole then."""
    top, part, names = new_directory(), os.urandom(50_000), [str(n) for n in range(20)]

    def upload():
        for name in names:
            with open(f"{A}/{top}/{name}", "wb", buffering=0) as file:
                file.writelines([part] * 4)

    with Watch(top, ".") as watch, ThreadPoolExecutor(1) as pool:
        writer, finished = pool.submit(upload), []
        while len(finished) < len(names):
            watch.wait(lambda: watch.events, finished)
            event = watch.events.pop(0)
            data = get(f"{B}/{top}/{event.name}")
            if event.kind == "CLOSE_WRITE":
                check(data == 4 * part, "not whole", event, len(data))
                finished.append(event.name)
        writer.result()
        same(sorted(finished), sorted(names))
        watch.expect()


def visible_at_each_event():
    """The watcher has the old state cached, and looks before the writer's call may have returned."""
    top = new_directory()
    far, near = f"{A}/{top}", f"{B}/{top}"

    def state():
        def entry(path):
            if not there(path):
                return None
            found = os.stat(path)
            data = get(path) if stat.S_ISREG(found.st_mode) else None
            return found.st_mode, data and found.st_size, data, os.listxattr(path)
        return sorted(os.listdir(near)), [entry(f"{near}/{name}") for name in "abcd"]

    with open(f"{far}/a", "wb", buffering=0) as file, ThreadPoolExecutor(1) as pool:
        settle()
        steps = (
            ("MODIFY", file.write, b"new"),
            ("MODIFY", os.pwrite, file.fileno(), b"old", 0),
            ("MODIFY", os.truncate, f"{far}/a", 2),
            ("ATTRIB", os.chmod, f"{far}/a", 0o600),
            ("ATTRIB", os.setxattr, f"{far}/a", "user.a", b"1"),
            ("CREATE", mkfile, f"{far}/b"),
            ("MOVED_FROM", exchange, f"{far}/a", f"{far}/b"),
            ("MOVED_FROM", os.rename, f"{far}/b", f"{far}/a"),
            ("DELETE", os.unlink, f"{far}/a"),
            ("CREATE", os.mkdir, f"{far}/c"),
            ("MOVED_FROM", os.rename, f"{far}/c", f"{far}/d"),
            ("DELETE", os.rmdir, f"{far}/d"),
        )
        with Watch(top, ".") as watch:
            for kind, call, *args in steps:
                before = state()
                change = pool.submit(call, *args)
                watch.wait(lambda: watch.events, kind)
                seen = state()
                change.result()
                same(watch.take()[0].kind, kind)
                check(before != seen == state(), "the event precedes the state", call, seen)


def commands():
    top = new_tree()

    def txn(*lines):
        does(1, "txn", data="\n".join((*lines, "commit\n")).encode())

    with Watch(top, "d", "e") as watch:
        for node in (1, 2):
            does(node, "put", f"/{top}/d/new", data=b"first")
            watch.expect("d CREATE new", "d CLOSE_WRITE new")
            same(get(f"{B}/{top}/d/new"), b"first")
            does(node, "put", f"/{top}/d/new", data=b"second")
            watch.expect("d MOVED_TO#1 new", "d CLOSE_WRITE new")
            same(get(f"{B}/{top}/d/new"), b"second")
            does(node, "rm", f"/{top}/d/new")
            watch.expect("d DELETE new")
        txn(f"mkdir /{top}/d/new", f"rename /{top}/d/file /{top}/e/moved")
        watch.expect("d CREATE new/", "d MOVED_FROM#1 file", "e MOVED_TO#1 moved")
        txn(f"rename /{top}/d/new /{top}/e/new", f"rm /{top}/d/dir")
        watch.expect("d MOVED_FROM#1 new/", "e MOVED_TO#1 new/", "d DELETE dir/")


def removed_tree(remove):
    top, removed = new_tree(), ("e", "e/dir", "e/dir/file")
    with Watch(top, ".", *removed) as watch:
        remove(f"{top}/e")
        got = describe(watch.take())
    ordered = ["e/dir DELETE file", "e DELETE dir/", ". DELETE e/"]
    ends = [f"{path} {kind}" for path in removed for kind in ("DELETE_SELF", "IGNORED")]
    same(sorted(got), sorted([*ordered, *ends, "e DELETE file", "e/dir/file ATTRIB"]))
    same([line for line in got if line in ordered], ordered)


def read_only_subtree():
    name, outside = f"dir{next(numbers)}", new_directory()
    far, near, writer = f"{A}/sub/{name}", f"{READ_ONLY}/{name}", f"{A}/sub"
    os.mkdir(far)
    settle(READ_ONLY, writer)
    with Watch(name, ".", mount=READ_ONLY) as watch:
        put(f"{far}/new", b"data")
        watch.expect(". CREATE new", ". MODIFY new", ". CLOSE_WRITE new", writer=writer)
        os.chmod(f"{far}/new", 0o600)
        os.rename(f"{far}/new", f"{A}/{outside}/away")
        os.chmod(f"{A}/{outside}/away", 0o644)
        os.rename(f"{A}/{outside}/away", f"{far}/file")
        os.mkdir(f"{B}/sub/{name}/dir")
        os.rmdir(f"{far}/dir")
        watch.expect(". ATTRIB new", ". MOVED_FROM#1 new", ". MOVED_TO#2 file",
                     ". CREATE dir/", ". DELETE dir/", writer=writer)
    check(os.statvfs(READ_ONLY).f_flag & os.ST_RDONLY)
    for call, *args in (
        (mkfile, f"{near}/other"), (os.mkdir, f"{near}/other"), (append, f"{near}/file"),
        (os.truncate, f"{near}/file", 0), (os.chmod, f"{near}/file", 0), (os.unlink, f"{near}/file"),
        (os.rename, f"{near}/file", f"{near}/other"), (os.setxattr, f"{near}/file", "user.a", b"1"),
    ):
        fails(errno.EROFS, call, *args)
    same((os.listdir(far), get(f"{near}/file")), (["file"], b"data"))


def subtree_made_again():
    with Watch("", ".", mount=READ_ONLY) as watch:
        remove_tree(f"{A}/sub")
        os.makedirs(f"{A}/sub/{SENTINELS}")
        eventually(lambda: os.listdir(READ_ONLY) == [SENTINELS])
        watch.wait(watch.is_woken, "not woken")
        mkfile(f"{A}/sub/later")
        watch.wait(lambda: watch.count("CREATE", "later"), "events do not resume")


def manual_unmount():
    """The private copy of the mount must not keep fused alive."""
    pids = (*serving("fused", READ_ONLY), events_process(READ_ONLY))
    same(len(pids), 2)
    subprocess.run(["umount", "-i", "-n", "-c", READ_ONLY], check=True)
    eventually(lambda: all(map(has_exited, pids)), "still running", pids)
    settle()
    same(serving("events", READ_ONLY), [])


def sandbox():
    pid, user = events_process(), pwd.getpwnam("_dfsd")
    found, root = status(pid), f"/proc/{pid}/root"
    same(set(found["Uid"].split()), {str(user.pw_uid)})
    same(set(found["Gid"].split() + found["Groups"].split()), {str(user.pw_gid)})
    capabilities = [int(found[f"Cap{kind}"], 16) for kind in ("Prm", "Eff", "Inh", "Amb")]
    same(capabilities, [CAP_DAC_OVERRIDE | CAP_FOWNER] * 2 + [0, 0])
    same([found[key] for key in ("Seccomp", "NoNewPrivs", "Threads")], ["2", "1", "1"])
    # A container gives every process a filter.
    check(found["Seccomp_filters"] != status("self")["Seccomp_filters"], "no filter")
    for path in (root, f"{root}/..", f"/proc/{pid}/cwd"):
        check(os.path.samefile(path, B), path)
    same((os.listdir(f"{B}/covered"), os.listdir(f"{root}/covered")), ([], ["below"]))


def old_kernel():
    """With this personality, uname(2) reports a release of Linux 2.6."""
    command = ["setarch", "--uname-2.6", f"{BIN}/dfsd", "-n", "-f", f"{CLUSTER}/n2/conf"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    check(done.returncode == 1 and "need 6.5 or newer" in done.stderr, done)


def no_events_on(*mounts):
    """The sentinel is a local change on the first mount of node 2, unless that has the option."""
    name, writer = f"file{next(numbers)}", B if B in mounts else A
    with Watch("") as watch:
        for mount in mounts:
            watch.add(mount, f"{mount}/quiet")
        put(f"{A}/quiet/{name}", b"data")
        for mount in mounts:
            same(get(f"{mount}/quiet/{name}"), b"data")
        os.rename(f"{A}/quiet/{name}", f"{A}/quiet/{name}.new")
        watch.expect(writer=writer)


def closes_are_logged():
    """Each close precedes a change that costs one entry.  The cluster also logs some of its own."""
    def applied():
        return json.loads(does(1, "-j", "show", "log"))["applied"]

    before = applied()
    for _ in range(CLOSES):
        open_and_close(f"{A}/closed")
        os.utime(f"{A}/closed")
    extra = applied() - before - CLOSES
    print(f"{CLOSES} closes: {extra} log entries", flush=True)
    return extra > CLOSES // 8


def without_option():
    for node, point in ((1, A), (2, B), (2, SIBLING), (3, C)):
        same(len(serving("fused", point, node)), 1)
        eventually(lambda point=point, node=node: not serving("events", point, node), point)
    no_events_on(B, SIBLING, C)


for path in (SENTINELS, f"sub/{SENTINELS}", "covered", "covered/below", "quiet"):
    os.mkdir(f"{A}/{path}")
mkfile(f"{A}/closed")
older = list(range(ROUNDS_MAX))
for number in older:
    os.makedirs(f"{C}/older/{number}")
    for name in ("mode", "size", "xattr", "data"):
        mkfile(f"{C}/older/{number}/{name}")

without_option()
retry(lambda: not closes_are_logged(), "entries without the option")

same(libc.mount(b"none", f"{B}/covered".encode(), b"tmpfs", 0, None), 0)
try:
    set_option(True)
    settle()
    sandbox()
    old_kernel()
finally:
    libc.umount(f"{B}/covered".encode())
retry(closes_are_logged, "no entries with the option")
no_events_on(SIBLING, C)
same(serving("events", SIBLING) + serving("events", C, 3), [])

for number in range(len(CHANGES)):
    unless_lost(like_local, number, A)
    if number % 4 == 0:
        unless_lost(like_local, number, SIBLING)
for test in (
    forgotten_ancestors, moved_to_unknown_directory, local_changes_and_reads, root_directory,
    older_files, last_close, replaced_after_close, uploads, visible_at_each_event, commands,
):
    unless_lost(test)
unless_lost(removed_tree, lambda path: shutil.rmtree(f"{A}/{path}"))
unless_lost(removed_tree, lambda path: does(1, "rm", "-r", f"/{path}"))

os.mkdir(READ_ONLY)
block = f'mount "{READ_ONLY}" {{\nsubtree /sub\nread only yes\nevents yes\n}}\n'
put(f"{CLUSTER}/n2/conf", block.encode(), os.O_APPEND)
same(does(2, "reload"), b"ok\n")
eventually(lambda: there(f"{READ_ONLY}/{SENTINELS}"))
unless_lost(read_only_subtree)
restart(2)
unless_lost(read_only_subtree)
subtree_made_again()
manual_unmount()

set_option(False)
without_option()
