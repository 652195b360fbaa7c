// Copyright (c) 2026 The dfsd authors
//
// Permission to use, copy, modify, and distribute this software for any
// purpose with or without fee is hereby granted, provided that the above
// copyright notice and this permission notice appear in all copies.
//
// THE SOFTWARE IS PROVIDED "AS IS" AND THE AUTHOR DISCLAIMS ALL WARRANTIES
// WITH REGARD TO THIS SOFTWARE INCLUDING ALL IMPLIED WARRANTIES OF
// MERCHANTABILITY AND FITNESS. IN NO EVENT SHALL THE AUTHOR BE LIABLE FOR
// ANY SPECIAL, DIRECT, INDIRECT, OR CONSEQUENTIAL DAMAGES OR ANY DAMAGES
// WHATSOEVER RESULTING FROM LOSS OF USE, DATA OR PROFITS, WHETHER IN AN
// ACTION OF CONTRACT, NEGLIGENCE OR OTHER TORTIOUS ACTION, ARISING OUT OF
// OR IN CONNECTION WITH THE USE OR PERFORMANCE OF THIS SOFTWARE.

//! Tests the parent with a kernel that fails to mount, has no FUSE device or is slow to unmount,
//! and with OpenBSD's numbering of devices.  strace(1) injects the faults.

use super::*;
use std::collections::BTreeMap;

pub fn skip(test: &str) -> bool {
    if super::skip(test) {
        return true;
    }
    let strace = Command::new("strace").arg("-V").output().is_ok();
    if !strace {
        skipped(test, "no strace");
    }
    !strace
}

/// Starts dfsd under strace with these options.
pub fn start_traced(dir: &Dir, options: &[&str]) -> Running {
    let dfsd = dir.dfsd_with(install_children(dir));
    let mut strace = Command::new("strace");
    // dfsd stays our child.
    strace.args(["-D", "-qq", "-o"]);
    strace.arg(trace(dir)).args(options);
    strace.arg(dfsd.get_program()).args(dfsd.get_args());
    let envs = dfsd.get_envs();
    strace.envs(envs.filter_map(|(name, value)| Some((name, value?))));
    Running::start(strace)
}

pub fn trace(dir: &Dir) -> std::path::PathBuf {
    dir.path.join("trace")
}

/// Also traces the parent's helper processes.
const CHILDREN_TOO: &str = "-f";

/// The node runs without the mount, which can be attached later.
#[test]
fn node_runs_after_a_failed_mount() {
    if skip("node_runs_after_a_failed_mount") {
        return;
    }
    let dir = Dir::new("refused");
    let mnt = dir.mnt();
    let point = mnt.to_str().expect("UTF-8");
    for (call, error, words) in [
        ("mount", "ENODEV", "mount: No such device"),
        ("mount", "ENXIO", "mount: No such device or address"),
        ("mount", "EINVAL", "mount: Invalid argument"),
        ("openat", "ENXIO", "FUSE device: No such device or address"),
        ("openat", "ENOENT", "FUSE device: No such file or directory"),
        // What OpenBSD says when all devices are taken.
        ("openat", "EBUSY", "FUSE device: Device or resource busy"),
        (
            "openat",
            "ENFILE",
            "FUSE device: Too many open files in system",
        ),
    ] {
        let inject = format!("inject={call}:error={error}:when=1");
        let mut options = vec!["-e", &inject];
        if call == "openat" {
            options.extend(["-P", "/dev/fuse"]);
        }
        let mut dfsd = start_traced(&dir, &options);
        let line = dfsd.wait_for(&format!("mount {point}: "));
        assert_eq!(line, format!("mount {point}: {words}"));
        wait_current(&dir);
        assert!(!Dir::is_mounted(&mnt));
        must(mount_dfs(&dir, &[point]), 0, "");
        fs::write(mnt.join(error), "").expect("write");
        dfsd.signal("TERM");
        assert_eq!(dfsd.wait().code(), Some(0));
    }
}

/// The parent retries by itself.
#[test]
fn a_failed_remount_is_retried_automatically() {
    if skip("a_failed_remount_is_retried_automatically") {
        return;
    }
    let dir = Dir::new("again");
    let mut dfsd = start_traced(&dir, &["-e", "inject=mount:error=EINVAL:when=2..3"]);
    dfsd.wait_for("serving");
    wait_current(&dir);
    fs::write(dir.mnt().join("file"), "still here").expect("write");
    let fused = dfsd.child("fused");
    lose_mount(&dir, &mut dfsd, fused);
    for _ in 0..2 {
        dfsd.wait_for("mount: Invalid argument");
    }
    dfsd.wait_for("serving");
    let text = fs::read(dir.mnt().join("file")).expect("read");
    assert_eq!(text, b"still here");
}

#[test]
fn reload_reports_an_error_of_the_kernel() {
    if skip("reload_reports_an_error_of_the_kernel") {
        return;
    }
    let dir = Dir::new("kernel");
    let mut dfsd = start_traced(&dir, &["-e", "inject=mount:error=EINVAL:when=2"]);
    dfsd.wait_for("serving");
    wait_current(&dir);
    dir.put("conf", &dir.conf().replace("timeout 60", "noexec yes"));
    let want = partly_reloaded(&[(&dir.mnt(), "mount: Invalid argument")]);
    must(dfsctl(&dir, &["reload"]), 1, &want);
    must(dfsctl(&dir, &["reload"]), 0, "");
    assert!(Dir::is_mounted(&dir.mnt()));
}

/// Returns the number of successful unmount(2) calls.
fn unmounted(dir: &Dir) -> usize {
    let calls = fs::read_to_string(trace(dir)).expect("trace");
    // A signal may cut the line in two: "<... umount2 resumed>) = 0".
    let done = |call: &&str| call.contains("umount2") && call.ends_with("= 0");
    calls.lines().filter(done).count()
}

fn count_mounts(point: &std::path::Path) -> usize {
    let mounts = common::sys::mount::mounts().expect("mounts");
    mounts.iter().filter(|mount| mount.point == point).count()
}

/// On OpenBSD, unmount(2) of a dead mount may hang.  So the next mount goes on top, and only a live
/// mount is unmounted, even if it is in use.
#[test]
fn dead_mounts_are_not_unmounted() {
    if skip("dead_mounts_are_not_unmounted") {
        return;
    }
    let dir = Dir::new("stay");
    let options = ["-e", "trace=umount2", "-E", "DFSD_LEAVES_DEAD=1"];
    let options = [&[CHILDREN_TOO][..], &options].concat();
    let mnt = dir.mnt();
    let file = dir.mnt().join("file");
    let mut dfsd = start_traced(&dir, &options);
    dfsd.wait_for("serving");
    wait_current(&dir);
    fs::write(&file, "still here").expect("write");
    let fused = dfsd.child("fused");
    lose_mount(&dir, &mut dfsd, fused);
    dfsd.wait_for("replacing a dead mount");
    dfsd.wait_for("serving");
    assert_eq!(fs::read(&file).expect("read"), b"still here");
    assert_eq!((count_mounts(&mnt), unmounted(&dir)), (2, 0));
    fail_raftd(&dir, &mut dfsd);
    assert_eq!((count_mounts(&mnt), unmounted(&dir)), (2, 0));

    let mut dfsd = start_traced(&dir, &options);
    dfsd.wait_for("serving");
    wait_current(&dir);
    assert_eq!(fs::read(&file).expect("read"), b"still here");
    let _in_use = fs::File::open(&file).expect("open");
    dfsd.signal("TERM");
    dfsd.wait_for("detached, but a dead mount is left there");
    assert_eq!(dfsd.wait().code(), Some(0));
    assert_eq!((count_mounts(&mnt), unmounted(&dir)), (2, 1));
}

/// The mount point is passed with symbolic links resolved, because OpenBSD's mount table records it
/// as given, and dfsd searches the table for the resolved path.
#[test]
fn mounted_below_a_symbolic_link() {
    if skip("mounted_below_a_symbolic_link") {
        return;
    }
    let dir = Dir::new("link");
    let link = dir.path.join("link");
    std::os::unix::fs::symlink(&dir.path, &link).expect("symlink");
    let mnt = dir.mnt();
    let below = link.join("mnt");
    let text = |path: &std::path::Path| format!("\"{}\"", path.display());
    dir.put("conf", &dir.conf().replace(&text(&mnt), &text(&below)));
    let mut dfsd = start_traced(&dir, &["-e", "trace=mount"]);
    dfsd.wait_for("serving");
    wait_current(&dir);
    fs::write(below.join("file"), "still here").expect("write");
    let fused = dfsd.child("fused");
    lose_mount(&dir, &mut dfsd, fused);
    dfsd.wait_for("replacing a dead mount");
    dfsd.wait_for("serving");
    assert_eq!(fs::read(mnt.join("file")).expect("read"), b"still here");
    let calls = fs::read_to_string(trace(&dir)).expect("trace");
    let mut points = calls.lines().filter(|call| call.starts_with("mount("));
    assert!(points.all(|call| call.contains(&text(&mnt))), "{calls}");
    dfsd.signal("TERM");
    assert_eq!(dfsd.wait().code(), Some(0));
    assert!(!Dir::is_mounted(&mnt));
}

#[test]
fn fused_lost_while_unmounting() {
    if skip("fused_lost_while_unmounting") {
        return;
    }
    let dir = Dir::new("late");
    let mnt = dir.mnt();
    let mut dfsd = start_traced(
        &dir,
        &[CHILDREN_TOO, "-e", "inject=umount2:delay_enter=3s:when=1"],
    );
    dfsd.wait_for("serving");
    let fused = dfsd.child("fused");
    let lookups = dfsd.children("dfsd");
    std::thread::scope(|s| {
        let umount = s.spawn(|| mount_dfs(&dir, &["-u", mnt.to_str().expect("UTF-8")]));
        wait_until("the process for it", || dfsd.children("dfsd") != lookups);
        kill(fused, "KILL");
        must(umount.join().expect("umount"), 0, "");
    });
    assert!(!Dir::is_mounted(&mnt));
    must(mount_dfs(&dir, &[mnt.to_str().expect("UTF-8")]), 0, "");
    wait_current(&dir);
    fs::write(mnt.join("file"), "").expect("write");
}

#[test]
fn parent_lost_while_unmounting() {
    if skip("parent_lost_while_unmounting") {
        return;
    }
    let dir = Dir::new("orphan");
    let mut dfsd = start_traced(
        &dir,
        &[CHILDREN_TOO, "-e", "inject=umount2:delay_exit=5s:when=1"],
    );
    dfsd.wait_for("serving");
    wait_current(&dir);
    fs::write(dir.mnt().join("file"), "still here").expect("write");
    let raftd = dfsd.child("raftd");
    dfsd.signal("TERM");
    wait_until("a bare directory", || !Dir::is_mounted(&dir.mnt()));
    dfsd.signal("KILL");
    dfsd.wait();
    wait_ended(&dir, &[raftd]);
    let _dfsd = start_current(&dir);
    let text = fs::read(dir.mnt().join("file")).expect("read");
    assert_eq!(text, b"still here");
}

/// Models OpenBSD, which gives a FUSE device the lowest free number and unmounts a dead mount by
/// its old number.  A live mount that has got that number would be unmounted too.
#[derive(Default)]
struct Devices {
    /// The numbers in use, each with the parent's descriptor or the mount point.
    numbers: BTreeMap<usize, String>,
    mounted: BTreeMap<String, usize>,
}

impl Devices {
    fn open(&mut self, fd: &str) {
        let free = (0..).find(|n| !self.numbers.contains_key(n));
        self.numbers.insert(free.expect("a number"), fd.into());
    }

    fn mount(&mut self, fd: &str, point: &str) {
        let opened = self.numbers.iter_mut().find(|(_, by)| *by == fd);
        let (number, by) = opened.expect("opened before");
        *by = point.into();
        self.mounted.insert(point.into(), *number);
    }

    fn fused_lost(&mut self, point: &str) {
        let number = self.mounted.get(point).expect("mounted before");
        self.numbers.remove(number);
    }

    fn unmount(&mut self, point: &str) {
        let number = self.mounted.remove(point).expect("mounted before");
        let by = self.numbers.get(&number);
        let other = by.filter(|by| *by != point && self.mounted.contains_key(*by));
        assert_eq!(other, None, "unmounted with {point}");
    }
}

fn title(pid: u32) -> String {
    let pid = pid.to_string();
    let out = Command::new("ps")
        .args(["-o", "args=", "-p", &pid])
        .output();
    let out = String::from_utf8_lossy(&out.expect("ps").stdout).into_owned();
    out.trim().to_string()
}

#[test]
fn device_number_reuse_unmounts_no_other_mount() {
    if skip("device_number_reuse_unmounts_no_other_mount") {
        return;
    }
    let dir = Dir::new("numbers");
    let mnt = dir.mnt();
    let mnt = mnt.to_str().expect("UTF-8");
    let others: Vec<String> = (0..6).map(|n| format!("{mnt}{n}")).collect();
    let mut conf = dir.conf();
    for other in &others {
        fs::create_dir(other).expect("mkdir");
        conf += &format!("mount \"{other}\" {{ auto no }}\n");
    }
    dir.put("conf", &conf);
    let mut dfsd = start_traced(&dir, &["-e", "trace=openat,mount,umount2"]);
    dfsd.wait_for("serving");
    let calls = || fs::read_to_string(trace(&dir)).expect("trace");
    // A slow remount makes it likelier that another mount starts in between.
    let between = |other: &String| {
        let calls = calls();
        let at = |point: &str| calls.rfind(&format!(", \"{point}\", \"fuse"));
        at(other) < at(mnt)
    };
    let came_between = others.iter().any(|other| {
        let mut fused = dfsd.children("fused");
        fused.retain(|pid| title(*pid) == format!("fused: {mnt}"));
        lose_mount(&dir, &mut dfsd, one(fused));
        must(mount_dfs(&dir, &[other]), 0, "");
        dfsd.wait_for(&format!("mount {mnt}: serving"));
        between(other)
    });
    assert!(came_between);

    let mut devices = Devices::default();
    for call in calls().lines() {
        let mut strings = call.split('"').skip(1).step_by(2);
        let mut string = || strings.next().expect("a string");
        if call.starts_with("openat(") && string() == "/dev/fuse" {
            devices.open(call.rsplit(" = ").next().expect("a result"));
        } else if call.starts_with("mount(") {
            let _source = string();
            let point = string();
            let _kind = string();
            let data = string();
            let fd = data.split(['=', ',']).nth(1).expect("fd=");
            devices.mount(fd, point);
        } else if call.starts_with("umount2(") && call.ends_with("= 0") {
            devices.unmount(string());
        } else if call.contains("si_status=1,") {
            // The successor has failed, so the parent closes the device.
            devices.fused_lost(mnt);
        }
    }
}
