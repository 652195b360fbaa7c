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

//! poll(2), and epoll(7) as tokio uses it: edge-triggered, and for all events.

use super::sched::{self, Channel};
use super::{Kernel, SocketId, with};
use crate::intercept::Timeout;
use std::os::fd::RawFd;

/// The registration of a socket with an epoll instance.
pub struct Watch {
    epoll: SocketId,
    fd: RawFd,
    token: u64,
}

impl Kernel {
    /// Wakes the threads that wait for a change of this socket.
    pub(super) fn notify(&mut self, id: SocketId) {
        self.sched.wake_all(Channel::Socket(id));
        for i in 0..self.sockets[id].watches.len() {
            let epoll = self.sockets[id].watches[i].epoll;
            if !self.sockets[epoll].pending.contains(&id) {
                self.sockets[epoll].pending.push_back(id);
            }
            self.sched.wake_all(Channel::Socket(epoll));
        }
    }

    pub(super) fn watch(&mut self, epoll: RawFd, fd: RawFd, token: Option<u64>) {
        let epoll = self.socket_of(epoll);
        let id = self.socket_of(fd);
        let watches = &mut self.sockets[id].watches;
        watches.retain(|watch| (watch.epoll, watch.fd) != (epoll, fd));
        if let Some(token) = token {
            watches.push(Watch { epoll, fd, token });
            self.notify(id);
        }
    }

    fn take_events(&mut self, epoll: SocketId) -> Vec<(u64, u32)> {
        let mut ready = Vec::new();
        while let Some(id) = self.sockets[epoll].pending.pop_front() {
            let events = self.sockets[id].events();
            let watches = self.sockets[id].watches.iter();
            let watches = watches.filter(|watch| watch.epoll == epoll && events != 0);
            ready.extend(watches.map(|watch| (watch.token, events)));
        }
        ready
    }
}

pub fn epoll_wait(epoll: RawFd, max: usize, timeout: Timeout) -> Vec<(u64, u32)> {
    let epoll = with(|k| k.socket_of(epoll));
    let timeout = sched::absolute(timeout);
    loop {
        let ready = with(|k| k.take_events(epoll));
        assert!(ready.len() <= max, "too many events");
        if !ready.is_empty() || !sched::wait(&[Channel::Socket(epoll)], timeout) {
            return ready;
        }
    }
}

pub fn poll(fds: &mut [libc::pollfd], timeout: Timeout) -> usize {
    let timeout = sched::absolute(timeout);
    let ids: Vec<_> = with(|k| fds.iter().map(|fd| k.socket_of(fd.fd)).collect());
    let channels: Vec<_> = ids.iter().map(|id| Channel::Socket(*id)).collect();
    let mut has_timed_out = false;
    loop {
        for (fd, id) in fds.iter_mut().zip(&ids) {
            let wanted = fd.events | libc::POLLHUP | libc::POLLERR;
            fd.revents = with(|k| k.sockets[*id].events()) as i16 & wanted;
        }
        let ready = fds.iter().filter(|fd| fd.revents != 0).count();
        if ready > 0 || has_timed_out {
            return ready;
        }
        has_timed_out = !sched::wait(&channels, timeout);
    }
}
