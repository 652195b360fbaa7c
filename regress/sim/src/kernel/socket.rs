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

//! Stream sockets.  A Unix socket hands its segments to its peer at once, and a TCP socket passes
//! them through `net`.  Only receiving can block: raftd never blocks in the other calls.

use super::net::{self, Route, Segment, State};
use super::poll::{self, Watch};
use super::process::Object;
use super::sched::{self, Channel};
use super::{HARNESS, Kernel, SocketId, with};
use crate::intercept::{Outcome, SocketCall, Timeout};
use std::collections::VecDeque;
use std::io::{IoSlice, IoSliceMut};
use std::os::fd::RawFd;

const UNIX_BUFFER: usize = 256 << 10;

#[derive(Default)]
pub struct Socket {
    pub host: usize,
    pub state: State,
    pub descriptors: usize,
    pub peer: Option<SocketId>,
    /// None for a Unix socket.
    pub route: Option<Route>,
    pub watches: Vec<Watch>,
    /// Of a listener, the new connections.  Of an epoll instance, the sockets that have changed.
    pub pending: VecDeque<SocketId>,
    is_nonblocking: bool,
    resets_on_close: bool,
    received: VecDeque<(Vec<u8>, Option<RawFd>)>,
    /// Bytes that were sent and that the peer has not read.
    unread: usize,
    has_sent_fin: bool,
    is_at_end: bool,
    error: i32,
}

impl Socket {
    fn free_space(&self) -> usize {
        self.route
            .as_ref()
            .map_or(UNIX_BUFFER, |route| route.window)
            - self.unread
    }

    /// The events of epoll(7), which have the same values for poll(2).
    pub fn events(&self) -> u32 {
        let has_input = !self.received.is_empty() || !self.pending.is_empty();
        let events = [
            (has_input || self.state == State::Event, libc::EPOLLIN),
            (
                self.state == State::Connected && self.free_space() > 0,
                libc::EPOLLOUT,
            ),
            (self.is_at_end, libc::EPOLLIN | libc::EPOLLRDHUP),
            (
                self.is_at_end && self.has_sent_fin,
                libc::EPOLLOUT | libc::EPOLLHUP,
            ),
            (self.error != 0, libc::EPOLLERR),
        ];
        events
            .iter()
            .filter(|e| e.0)
            .fold(0, |all, e| all | e.1 as u32)
    }
}

impl Kernel {
    pub(super) fn socket_of(&self, fd: RawFd) -> SocketId {
        match self.processes.object(fd) {
            Some(Object::Socket(id)) => id,
            _ => panic!("descriptor {fd} is not a socket"),
        }
    }

    fn socket(&mut self, fd: RawFd) -> &mut Socket {
        let id = self.socket_of(fd);
        &mut self.sockets[id]
    }

    fn add_socket(&mut self, host: usize, state: State, is_nonblocking: bool) -> SocketId {
        self.sockets.push(Socket {
            host,
            state,
            is_nonblocking,
            ..Socket::default()
        });
        self.sockets.len() - 1
    }

    fn create(&mut self, state: State, is_nonblocking: bool) -> RawFd {
        let id = self.add_socket(self.me().host, state, is_nonblocking);
        self.open_socket(id, self.me().pid)
    }

    fn pair(&mut self, a: SocketId, b: SocketId) {
        self.sockets[a].peer = Some(b);
        self.sockets[b].peer = Some(a);
    }

    fn emit(&mut self, from: SocketId, segment: Segment) {
        match self.sockets[from].route {
            Some(_) => self.enqueue(from, segment),
            None => self.deliver(from, segment),
        }
    }

    /// Hands a segment to the peer of `from`.
    pub(super) fn deliver(&mut self, from: SocketId, segment: Segment) {
        let Some(to) = self.sockets[from].peer else {
            return;
        };
        let socket = &mut self.sockets[to];
        let is_gone = matches!(socket.state, State::Closed | State::Reset);
        match segment {
            Segment::Reset => return self.reset(to),
            _ if is_gone => return self.emit(to, Segment::Reset),
            Segment::Syn(addr) => {
                let Some(&listener) = self.net.listeners.get(&addr) else {
                    return self.close_socket(to);
                };
                socket.state = State::Connected;
                self.sockets[listener].pending.push_back(to);
                self.notify(listener);
                self.emit(to, Segment::SynAck);
            }
            Segment::SynAck => socket.state = State::Connected,
            Segment::Data(bytes, passed) => socket.received.push_back((bytes, passed)),
            Segment::Fin => socket.is_at_end = true,
        }
        self.notify(to);
    }

    pub(super) fn reset(&mut self, id: SocketId) {
        let socket = &mut self.sockets[id];
        socket.error = match socket.state {
            State::Idle => libc::ECONNREFUSED,
            State::Connected if socket.route.is_none() || socket.is_at_end => 0,
            State::Connected => libc::ECONNRESET,
            _ => return,
        };
        socket.state = State::Reset;
        socket.is_at_end = true;
        socket.has_sent_fin = true;
        socket.route.iter_mut().for_each(Route::discard);
        self.notify(id);
    }

    pub(super) fn close_socket(&mut self, id: SocketId) {
        let socket = &mut self.sockets[id];
        let was = std::mem::replace(&mut socket.state, State::Closed);
        let received = socket.received.split_off(0);
        let pending = socket.pending.split_off(0);
        let is_orderly = was == State::Connected
            && socket.route.is_some()
            && !socket.resets_on_close
            && received.is_empty();
        socket.watches.clear();
        if is_orderly {
            self.emit(id, Segment::Fin);
        } else if matches!(was, State::Idle | State::Connected) {
            socket.route.iter_mut().for_each(Route::discard);
            self.emit(id, Segment::Reset);
        }
        for passed in received.into_iter().filter_map(|chunk| chunk.1) {
            self.close(passed);
        }
        if self.net.listeners.values().any(|listener| *listener == id) {
            self.net.listeners.retain(|_, listener| *listener != id);
            pending.into_iter().for_each(|new| self.close_socket(new));
        }
    }

    fn connect(&mut self, id: SocketId, addr: &[u8]) -> Outcome {
        let here = self.sockets[id].host;
        let there = net::host_of(addr);
        let server = self.add_socket(there.unwrap_or(here), State::Idle, true);
        self.pair(id, server);
        if let Some(there) = there {
            self.sockets[id].route = Some(Route::new(there));
            self.sockets[server].route = Some(Route::new(here));
        }
        self.emit(id, Segment::Syn(addr.into()));
        match self.sockets[id].state {
            State::Connected => Ok(0),
            State::Idle => Err(libc::EINPROGRESS),
            _ => Err(libc::ECONNREFUSED),
        }
    }

    fn accept(&mut self, fd: RawFd, from: &mut Vec<u8>) -> Outcome {
        let id = self.socket(fd).pending.pop_front().ok_or(libc::EAGAIN)?;
        *from = match &self.sockets[id].route {
            Some(route) => net::sockaddr(route.to, id as u16),
            None => (libc::AF_UNIX as u16).to_ne_bytes().into(),
        };
        Ok(self.open_socket(id, self.me().pid) as usize)
    }

    pub(super) fn shutdown(&mut self, id: SocketId, how: i32) {
        let socket = &mut self.sockets[id];
        socket.is_at_end |= how != libc::SHUT_WR;
        if how == libc::SHUT_RDWR && socket.route.is_none() {
            socket.has_sent_fin = true;
            self.emit(id, Segment::Reset);
        } else if how != libc::SHUT_RD && !std::mem::replace(&mut socket.has_sent_fin, true) {
            self.emit(id, Segment::Fin);
        }
        self.notify(id);
    }

    fn send(&mut self, id: SocketId, data: &[IoSlice<'_>], passed: Option<RawFd>) -> Outcome {
        let socket = &mut self.sockets[id];
        let len = socket
            .free_space()
            .min(data.iter().map(|part| part.len()).sum());
        if socket.state == State::Event {
            self.notify(id);
        } else if socket.has_sent_fin {
            return Err(libc::EPIPE);
        } else if socket.free_space() == 0 {
            return Err(libc::EAGAIN);
        } else if len > 0 {
            let mut bytes = Vec::with_capacity(len);
            for part in data {
                bytes.extend_from_slice(&part[..part.len().min(len - bytes.len())]);
            }
            socket.unread += len;
            let passed = passed.map(|fd| self.duplicate(fd, HARNESS));
            self.emit(id, Segment::Data(bytes, passed));
        }
        Ok(len)
    }

    /// As in real kernels, a receive ends after data that carried a descriptor.
    fn receive(
        &mut self,
        id: SocketId,
        mut to: &mut [IoSliceMut<'_>],
        passed: &mut Option<RawFd>,
    ) -> Outcome {
        let socket = &mut self.sockets[id];
        if socket.received.is_empty() {
            return match std::mem::take(&mut socket.error) {
                0 if socket.is_at_end => Ok(0),
                0 => Err(libc::EAGAIN),
                error => Err(error),
            };
        }
        let mut total = 0;
        let mut filled = 0;
        while let (Some((bytes, fd)), Some(part)) = (socket.received.front_mut(), to.first_mut()) {
            let len = bytes.len().min(part.len() - filled);
            part[filled..][..len].copy_from_slice(&bytes[..len]);
            bytes.drain(..len);
            total += len;
            filled += len;
            *passed = passed.or(fd.take_if(|_| len > 0));
            if !bytes.is_empty() {
                to = &mut to[1..];
                filled = 0;
            } else if socket.received.pop_front().is_some() && passed.is_some() {
                break;
            }
        }
        let sender = socket.peer.expect("connected");
        let was_full = self.sockets[sender].free_space() == 0;
        self.sockets[sender].unread -= total;
        if was_full {
            self.notify(sender);
        }
        if let Some(fd) = *passed {
            self.processes.set_owner(fd, self.me().pid);
        }
        Ok(total)
    }
}

pub fn dispatch(call: SocketCall<'_, '_>) -> Outcome {
    let create = |state, is_nonblocking| with(|k| k.create(state, is_nonblocking));
    match call {
        SocketCall::Create { is_nonblocking } => {
            return Ok(create(State::Idle, is_nonblocking) as usize);
        }
        SocketCall::CreateEpoll => return Ok(create(State::Idle, true) as usize),
        SocketCall::CreateEvent => return Ok(create(State::Event, true) as usize),
        SocketCall::Pair {
            is_nonblocking,
            fds,
        } => {
            fds.fill_with(|| create(State::Connected, is_nonblocking));
            with(|k| k.pair(k.socket_of(fds[0]), k.socket_of(fds[1])));
        }
        SocketCall::SetNonblocking(fd, on) => with(|k| k.socket(fd).is_nonblocking = on),
        SocketCall::SetZeroLinger(fd) => with(|k| k.socket(fd).resets_on_close = true),
        SocketCall::TakeError(fd) => {
            return Ok(with(|k| std::mem::take(&mut k.socket(fd).error)) as usize);
        }
        SocketCall::Bind(fd, addr) => {
            _ = with(|k| k.net.listeners.insert(addr.into(), k.socket_of(fd)))
        }
        SocketCall::Connect(fd, addr) => return with(|k| k.connect(k.socket_of(fd), addr)),
        SocketCall::Accept(fd, from) => return with(|k| k.accept(fd, from)),
        SocketCall::Shutdown(fd, how) => with(|k| k.shutdown(k.socket_of(fd), how)),
        SocketCall::Send { fd, data, passed } => {
            let sent = with(|k| k.send(k.socket_of(fd), data, passed));
            sched::preempt();
            return sent;
        }
        SocketCall::Receive {
            fd,
            data,
            flags,
            passed,
        } => loop {
            let (id, is_nonblocking) = with(|k| (k.socket_of(fd), k.socket(fd).is_nonblocking));
            let got = with(|k| k.receive(id, data, passed));
            if got != Err(libc::EAGAIN) || is_nonblocking || flags & libc::MSG_DONTWAIT != 0 {
                return got;
            }
            sched::wait(&[Channel::Socket(id)], Timeout::Never);
        },
        SocketCall::Poll(fds, timeout) => return Ok(poll::poll(fds, timeout)),
        SocketCall::Watch { epoll, fd, token } => with(|k| k.watch(epoll, fd, token)),
        SocketCall::EpollWait {
            epoll,
            max,
            events,
            timeout,
        } => *events = poll::epoll_wait(epoll, max, timeout),
    }
    Ok(0)
}
