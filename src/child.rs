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

//! A child process: its program, and the imsg channel to it.  An undecodable message is fatal.

use common::fatal;
use common::imsg::{Imsgbuf, Message, ReadStatus};
use common::log::{self, reason};
use common::msg::PARENT_FRAME_MAX;
use common::proc::{self, Pid};
use common::sys::poll::{PollFd, PollFlags};
use common::sys::process;
use common::sys::signal::Signal;
use common::sys::socket::{set_bufs, socketpair};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::{env, fs, io};

pub struct Child<Tx, Rx> {
    pub program: &'static str,
    pub pid: Pid,
    /// None once either side has closed it.  That also closes the descriptors in its queue: a
    /// leftover copy of the FUSE device would keep programs waiting for a dead fused.
    chan: Option<Imsgbuf<Tx, Rx>>,
}

impl<Tx: Message, Rx: Message> Child<Tx, Rx> {
    /// Forks and executes `program`.  Apart from -d and -v, its settings are sent as messages.
    pub fn start(program: &'static str, debug: bool) -> Result<Self, String> {
        let path = program_path(program, debug);
        let (ours, theirs) = socketpair().map_err(|e| format!("socketpair: {}", reason(&e)))?;
        let flags = [debug.then_some("-d"), log::log_verbose().then_some("-v")];
        let args: Vec<&str> = flags.into_iter().flatten().collect();
        let pid = proc::spawn(&path, &args, theirs, debug)
            .map_err(|e| format!("exec: {}: {}", path.display(), reason(&e)))?;
        let mut chan = Imsgbuf::new(ours, PARENT_FRAME_MAX);
        chan.allow_fdpass();
        Ok(Child {
            program,
            pid,
            chan: Some(chan),
        })
    }

    /// Queues a message and tries to send it.  It is dropped if the channel is closed: wait(2)
    /// reports the child's exit.
    pub fn send(&mut self, msg: Tx, fd: Option<OwnedFd>) {
        let Some(chan) = &mut self.chan else {
            return;
        };
        if let Err(e) = chan.compose(&msg, 0, fd, &[]) {
            fatal!(e, "{}: compose {}", self.program, msg.name());
        }
        self.flush();
    }

    /// Sends as much as the socket accepts without blocking.
    pub fn flush(&mut self) {
        if let Some(chan) = &mut self.chan {
            if chan.write().is_err() {
                self.close();
            }
        }
    }

    /// Returns all messages that have arrived, without blocking.
    pub fn receive(&mut self) -> Vec<Rx> {
        let mut msgs = Vec::new();
        while let Some(chan) = &mut self.chan {
            let name = self.program;
            let status = chan
                .read()
                .unwrap_or_else(|e| fatal!(e, "{name}: imsg_read"));
            while let Some(imsg) = chan.get().unwrap_or_else(|e| fatal!(e, "{name}: imsg_get")) {
                msgs.push(imsg.msg);
            }
            match status {
                ReadStatus::Data => (),
                ReadStatus::WouldBlock => break,
                ReadStatus::Closed => self.close(),
            }
        }
        msgs
    }

    /// Closes the channel, which tells the child to exit.
    pub fn close(&mut self) {
        self.chan = None;
    }

    pub fn kill(&self) {
        // This fails only if the child no longer exists.
        let _ = proc::kill(self.pid, Signal::SIGKILL);
    }

    /// Whether the main thread has exited.  wait(2) may not report that while other threads block.
    pub fn is_zombie(&self) -> bool {
        process::is_zombie(self.pid.as_raw())
    }

    pub fn poll_fd(&self) -> Option<PollFd<'_>> {
        let chan = self.chan.as_ref()?;
        let mut events = PollFlags::POLLIN;
        events.set(PollFlags::POLLOUT, chan.queued_bytes() > 0);
        Some(PollFd::new(chan.as_fd(), events))
    }
}

/// A socket pair with buffers of `bytes` at both ends.
pub fn channel_pair(bytes: usize) -> io::Result<(OwnedFd, OwnedFd)> {
    let (a, b) = socketpair()?;
    set_bufs(a.as_fd(), bytes)?;
    set_bufs(b.as_fd(), bytes)?;
    Ok((a, b))
}

/// The directory to which `make install` copies raftd and fused; fixed at build time.
pub const LIBEXECDIR: &str = match option_env!("DFSD_LIBEXECDIR") {
    Some(dir) => dir,
    None => "/usr/local/libexec/dfsd",
};

/// Returns the path of `program`: in the directory of dfsd itself if both programs are there,
/// as after `cargo install`, and otherwise in LIBEXECDIR.  With `debug`, the environment variable
/// DFSD_LIBEXEC overrides both, for the tests.  PATH is never searched.
pub fn program_path(program: &str, debug: bool) -> PathBuf {
    // Decided once, because unveil(2) permits only the paths that were chosen at startup.
    static DIR: OnceLock<PathBuf> = OnceLock::new();
    let find = || {
        let named = env::var_os("DFSD_LIBEXEC").filter(|_| debug);
        let own = || dir_with_children(&env::current_exe().ok()?);
        let dir = named.map(PathBuf::from).or_else(own);
        dir.unwrap_or_else(|| LIBEXECDIR.into())
    };
    DIR.get_or_init(find).join(program)
}

/// Returns the directory of `dfsd` if it contains raftd and fused with the same owner.  A directory
/// such as /tmp does not qualify, since any user could put or link a program there.
fn dir_with_children(dfsd: &Path) -> Option<PathBuf> {
    let is_private = |dir: &Path| fs::metadata(dir).is_ok_and(|meta| meta.mode() & 0o002 == 0);
    let dir = dfsd.parent();
    let dir = dir.filter(|dir| dir.is_absolute() && is_private(dir))?;
    let owner = |path: &Path| fs::symlink_metadata(path).ok().map(|meta| meta.uid());
    let uid = owner(dfsd)?;
    let is_there = |program| owner(&dir.join(program)) == Some(uid);
    (is_there("raftd") && is_there("fused")).then(|| dir.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn the_environment_is_ignored_without_debug() {
        env::set_var("DFSD_LIBEXEC", "/somewhere");
        let installed = Path::new(LIBEXECDIR).join("raftd");
        assert_eq!(program_path("raftd", false), installed);
    }

    #[test]
    fn both_programs_must_be_there_and_have_the_owner_of_dfsd() {
        let dir = env::temp_dir().join(format!("dfsd-libexec-{}", std::process::id()));
        fs::create_dir(&dir).unwrap();
        let dfsd = dir.join("dfsd");
        for program in ["dfsd", "raftd", "fused"] {
            assert_eq!(dir_with_children(&dfsd), None);
            fs::write(dir.join(program), "").unwrap();
        }
        assert_eq!(dir_with_children(&dfsd), Some(dir.clone()));
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o1777)).unwrap();
        assert_eq!(dir_with_children(&dfsd), None);
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o755)).unwrap();
        // Only root can give a file away.
        if std::os::unix::fs::chown(dir.join("fused"), Some(12345), None).is_ok() {
            assert_eq!(dir_with_children(&dfsd), None);
        }
        fs::remove_dir_all(dir).unwrap();
    }
}
