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

//! The parent's queue for syslogd, with its own lines and those of its children.  A child chooses
//! only the priority and the text, which is escaped and cut; the parent adds name and pid.

use super::device::{self, Device};
use super::{LINE_MAX, Priority, truncate};
use crate::sys::poll::{self, PollFd, PollFlags};
use crate::sys::socket;
use crate::text::escape;
use nix::sys::socket::{Shutdown, shutdown};
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind, IoSliceMut};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

/// The bytes that the processes of one role may have queued.  Debug messages get half of that, and fatal ones
/// `FATAL_RESERVE` more.
const SHARE: usize = 1 << 20;
const FATAL_RESERVE: usize = 64 << 10;
/// The most lines read from one child at a time: more than its socket holds, but not a flood.
const BATCH: usize = 8192;
/// While syslogd does not run, the parent wakes to look for it at doubling intervals, until the
/// last line is this old.  It also looks whenever it wakes for another reason.
const RETRY_MAX: Duration = Duration::from_secs(600);
const RETRY_MIN: Duration = Duration::from_secs(1);
/// The role of the children that log under the name of the parent.
const HELPERS: &str = "helper processes";

struct Source {
    name: String,
    pid: u32,
    socket: OwnedFd,
}

struct Record {
    role: String,
    pid: u32,
    text: String,
}

#[derive(Default)]
struct Share {
    bytes: usize,
    lost: u64,
}

pub struct Relay {
    name: String,
    sources: Vec<Source>,
    device: Device,
    queue: VecDeque<Record>,
    /// By role: the name of the program, or `HELPERS`.
    shares: BTreeMap<String, Share>,
    last_queued: Instant,
}

/// Decodes a child's packet into a priority and an escaped, truncated line.  An unknown priority
/// counts as an error message.  None if the packet is empty, as at the end of the stream.
fn decode(packet: &[u8]) -> Option<(Priority, String)> {
    let (level, text) = packet.split_first()?;
    let known = [Priority::Crit, Priority::Info, Priority::Debug];
    let priority = known.into_iter().find(|known| *known as u8 == *level);
    let mut line = escape(&String::from_utf8_lossy(text));
    truncate(&mut line);
    Some((priority.unwrap_or(Priority::Err), line))
}

impl Relay {
    pub fn new(name: String) -> Relay {
        Relay {
            name,
            sources: Vec::new(),
            device: Device::default(),
            queue: VecDeque::new(),
            shares: BTreeMap::new(),
            last_queued: Instant::now(),
        }
    }

    /// Starts to relay the lines that the child `pid` sends on `socket`, under this `name`.
    pub fn add(&mut self, name: &str, pid: u32, socket: OwnedFd) {
        let name = name.into();
        self.sources.push(Source { name, pid, socket });
    }

    /// Logs a line of the parent.  The children go first: their last words precede `lost child`.
    pub fn write(&mut self, priority: Priority, line: &str) {
        self.receive();
        self.push(self.name.clone(), std::process::id(), priority, line);
        self.send();
    }

    /// Waits for `fds`, the children or syslogd, and then relays what it can.
    pub fn poll(&mut self, fds: Vec<PollFd<'_>>, timeout: Option<Duration>) -> io::Result<()> {
        let mut fds = fds;
        let mut timeout = timeout;
        let sources = self.sources.iter().map(|source| source.socket.as_fd());
        fds.extend(sources.map(|fd| PollFd::new(fd, PollFlags::POLLIN)));
        let age = self.last_queued.elapsed();
        match self.device.fd() {
            _ if self.queue.is_empty() => (),
            Some(fd) => fds.push(PollFd::new(fd, PollFlags::POLLOUT)),
            None if age < RETRY_MAX => {
                timeout = timeout.into_iter().chain([age.max(RETRY_MIN)]).min();
            }
            None => (),
        }
        poll::poll(&mut fds, timeout)?;
        self.receive();
        self.send();
        Ok(())
    }

    /// Sends all lines, unless syslogd does not run or needs longer than `limit`.
    pub fn flush(&mut self, limit: Duration) {
        let start = Instant::now();
        // From now on the children log directly, or count what they lose.
        for source in &self.sources {
            let _ = shutdown(source.socket.as_raw_fd(), Shutdown::Read);
        }
        self.receive();
        loop {
            self.send();
            let fd = self.device.fd().filter(|_| !self.queue.is_empty());
            let (Some(fd), Some(left)) = (fd, limit.checked_sub(start.elapsed())) else {
                return;
            };
            let _ = poll::wait(fd, PollFlags::POLLOUT, Some(left));
        }
    }

    /// Queues the lines that the children have sent, and forgets the children that have exited.
    fn receive(&mut self) {
        let mut sources = std::mem::take(&mut self.sources);
        let mut buf = [0; 1 + LINE_MAX];
        sources.retain(|source| {
            for _ in 0..BATCH {
                let iov = &mut [IoSliceMut::new(&mut buf)];
                let len = match socket::recv(source.socket.as_fd(), iov, false) {
                    Ok((len, _)) => len,
                    Err(e) => return e.kind() == ErrorKind::WouldBlock,
                };
                let Some((priority, line)) = buf.get(..len).and_then(decode) else {
                    return false;
                };
                self.push(source.name.clone(), source.pid, priority, &line);
            }
            true
        });
        self.sources = sources;
    }

    /// Queues a line for syslogd.  Each role (a program, or all helpers together) has its own share
    /// of the queue, so that no role can fill it.  A line beyond that share is counted as lost.
    fn push(&mut self, name: String, pid: u32, priority: Priority, line: &str) {
        let max = match priority {
            Priority::Crit => SHARE + FATAL_RESERVE,
            Priority::Err | Priority::Info => SHARE,
            Priority::Debug => SHARE / 2,
        };
        let is_helper = name == self.name && pid != std::process::id();
        let role = if is_helper { HELPERS } else { &name }.to_string();
        let share = self.shares.entry(role.clone()).or_default();
        if share.bytes >= max {
            share.lost += 1;
            return;
        }
        let text = device::format(priority, &name, pid, line);
        share.bytes += text.len();
        self.queue.push_back(Record { role, pid, text });
        self.last_queued = Instant::now();
    }

    /// Sends as much as syslogd takes, and after the last line the counts of those that were lost.
    fn send(&mut self) {
        while let Some(record) = self.queue.front() {
            // The pid of a child that has exited may belong to another process by now.
            let runs = self.sources.iter().any(|source| source.pid == record.pid);
            let sent = self.device.send(&record.text, runs.then_some(record.pid));
            if sent.is_err() {
                return;
            }
            if let Some(share) = self.shares.get_mut(&record.role) {
                share.bytes -= record.text.len();
            }
            self.queue.pop_front();
            if self.queue.is_empty() {
                self.push_losses();
            }
        }
    }

    /// Queues a line for each role that has lost lines, and resets all shares.  The queue must be
    /// empty.
    fn push_losses(&mut self) {
        for (role, Share { lost, .. }) in std::mem::take(&mut self.shares) {
            if lost > 0 {
                let line = format!("log: lost {lost} of {role}: syslogd did not keep up");
                self.push(self.name.clone(), std::process::id(), Priority::Err, &line);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packet_becomes_one_line_of_limited_length() {
        assert_eq!(decode(b""), None);
        assert_eq!(decode(b"\x06up"), Some((Priority::Info, "up".into())));
        let want = "a\\n\\u{0}\u{fffd}".into();
        assert_eq!(decode(b"\x00a\n\0\xff"), Some((Priority::Err, want)));
        for byte in [b'\n', 0xff] {
            let (_, line) = decode(&[byte; 1 + LINE_MAX]).unwrap();
            assert!((LINE_MAX - 3..=LINE_MAX).contains(&line.len()));
        }
    }

    #[test]
    fn a_flood_leaves_room_for_other_programs_and_higher_priorities() {
        let mut relay = Relay::new("dfsd".into());
        let line = "x".repeat(1000);
        let mut queued = |name: &str, priority| {
            let before = relay.queue.len();
            (0..2000).for_each(|_| relay.push(name.into(), 1, priority, &line));
            relay.queue.len() - before
        };
        let priorities = [Priority::Debug, Priority::Err, Priority::Crit];
        assert_eq!(priorities.map(|p| queued("raftd", p)), [510, 509, 63]);
        assert_eq!(queued("fused", Priority::Info), 1019);
        assert_eq!(relay.shares["raftd"].lost, 6000 - 1082);
    }

    #[test]
    fn a_helper_leaves_room_for_the_parent() {
        let mut relay = Relay::new("dfsd".into());
        let line = "x".repeat(1000);
        let parent = std::process::id();
        (0..2000).for_each(|_| relay.push("dfsd".into(), parent + 1, Priority::Err, &line));
        relay.push("dfsd".into(), parent, Priority::Err, &line);
        assert!(relay.shares[HELPERS].lost > 0);
        assert_eq!(relay.shares["dfsd"].lost, 0);
    }
}
