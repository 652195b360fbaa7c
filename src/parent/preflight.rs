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

//! The installed dfsd's side of the check before dfsctl restart (see restart_check.rs).  A failed
//! start would end the mounts, so this tries what startup needs while the old programs still run.

use super::inherit::InUse;
use super::raftd::config_messages;
use super::{Options, read_secret};
use crate::child::{START_LIMIT, exec_error};
use crate::setup::{self, EMPTY};
use crate::{libexec, mount};
use common::conf::Conf;
use common::imsg::{IMSG_VERSION, Imsgbuf};
use common::log::reason;
use common::msg::{PARENT_FRAME_MAX, ParentToRaftd, RaftdToParent};
use common::proc;
use common::sys::bind;
use common::sys::mount::check_kernel;
use common::sys::poll::{self, PollFlags};
use common::sys::socket::socketpair;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::{fs, io};

/// The answer that permits the restart.  Older releases compare it, so it never changes.
pub const PASSED: &str = "restart OK";
/// A second line, which says that this dfsd can inherit running children.
pub const INHERITS_CHILDREN: &str = "inherits children";
pub const NEW_SOCKET: &str = "socket cannot change: stop dfsd and start it";

/// In dfsd -n: prints `PASSED` or the obstacle, if the running dfsd has asked for that.
pub fn answer(options: &Options, conf: &Conf) {
    if let Some(in_use) = InUse::from_environment() {
        let result = in_use.and_then(|in_use| check(options, conf, &in_use));
        println!("{}", result.err().as_deref().unwrap_or(PASSED));
        println!("{INHERITS_CHILDREN}");
    }
}

/// Tries what the startup of this release needs, and returns the first obstacle.  `in_use` has the
/// addresses that the running dfsd occupies.
fn check(options: &Options, conf: &Conf, in_use: &InUse) -> Result<(), String> {
    // dfsctl could not learn the result.
    if conf.socket != in_use.socket {
        return Err(NEW_SOCKET.into());
    }
    let user = proc::check_privileges()?;
    check_kernel()?;
    setup::prepare_empty_dir().map_err(|e| format!("{EMPTY}: {e}"))?;
    check_listen(conf.listen, in_use.listen)?;
    read_secret(options, conf)?;
    // Otherwise the error would show only when the service moves here.
    for (_, m) in conf.volumes() {
        mount::check_at_start(m).map_err(|e| format!("mount {}: {e}", m.point.display()))?;
    }
    for program in ["raftd", "fused"] {
        let release = proc::version_line(program);
        check_version(&libexec::path(program, options.debug), &release)?;
    }
    let is_new = !conf.data.exists();
    setup::prepare_data_dir(&conf.data, user)
        .map_err(|e| format!("{}: {e}", conf.data.display()))?;
    let checked = check_data_dir(conf, &libexec::path("raftd", options.debug));
    if is_new {
        // The directory was created only for this check.
        let _ = fs::remove_dir(&conf.data);
    }
    checked
}

/// Checks that `new` can be bound once the running raftd has released `old`.
fn check_listen(new: SocketAddr, old: SocketAddr) -> Result<(), String> {
    let has_wildcard = new.ip().is_unspecified() || old.ip().is_unspecified();
    let overlaps = new == old || (new.port() == old.port() && has_wildcard);
    match bind::tcp(new) {
        Err(e) if overlaps && e.kind() == io::ErrorKind::AddrInUse => Ok(()),
        Err(e) => Err(format!("bind: {new}: {}", reason(&e))),
        Ok(_) => Ok(()),
    }
}

/// For a reload: checks that the installed fused runs, and understands the running programs.
pub fn check_fused(debug: bool) -> Result<(), String> {
    let protocol = format!(" protocol {IMSG_VERSION}");
    check_version(&libexec::path("fused", debug), &protocol)
}

/// Checks that `path` runs, and that its `proc::version_line` ends in `wanted`.
fn check_version(path: &Path, wanted: &str) -> Result<(), String> {
    let run = || {
        let mut child = Command::new(path)
            .arg("-V")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        let stdout = child.stdout.as_ref().map(AsFd::as_fd);
        let is_late = |fd| !poll::wait(fd, PollFlags::POLLIN, Some(START_LIMIT)).unwrap_or(false);
        if stdout.is_some_and(is_late) {
            child.kill()?;
            return Err(io::ErrorKind::TimedOut.into());
        }
        child.wait_with_output()
    };
    let out = run().map_err(|e| exec_error(path, &e))?;
    let path = path.display();
    if !out.status.success() {
        return Err(format!("{path} -V: {}", failure(&out)));
    }
    if !out.stdout.trim_ascii_end().ends_with(wanted.as_bytes()) {
        return Err(format!("{path}: not of the same release as dfsd"));
    }
    Ok(())
}

/// Has `raftd` compare the data directory with `conf`: root reads nothing there.
fn check_data_dir(conf: &Conf, raftd: &Path) -> Result<(), String> {
    let run = || {
        let (ours, theirs) = socketpair()?;
        let child = Command::new(raftd)
            .arg("-n")
            .stdin(theirs)
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        let mut channel = Imsgbuf::<ParentToRaftd, RaftdToParent>::new(ours, PARENT_FRAME_MAX);
        let queued = config_messages(conf).try_for_each(|msg| channel.compose(&msg, 0, None, &[]));
        // After an error the channel is closed, so that raftd fails.
        let _open = queued
            .and_then(|()| Ok(channel.flush_blocking()?))
            .map(|()| channel);
        child.wait_with_output()
    };
    match run().map_err(|e| exec_error(raftd, &e))? {
        out if out.status.success() => Ok(()),
        out => Err(failure(&out)),
    }
}

/// The last message of a failed program, or else its exit status.
fn failure(out: &Output) -> String {
    let errors = String::from_utf8_lossy(&out.stderr);
    errors
        .lines()
        .last()
        .map_or_else(|| out.status.to_string(), String::from)
}
