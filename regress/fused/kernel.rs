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

//! Simulates the FUSE device of OpenBSD 8.0 on a SEQPACKET socket pair: its requests, their layout,
//! and its validation of replies.  A socket cannot reject a write, so an invalid reply is recorded
//! and fails the test.
//!
//! A request is this header and the arguments of its opcode, in native byte order:
//!
//! | offset | size | field                      |
//! | ------ | ---- | -------------------------- |
//! |      0 |    8 | length, opcode             |
//! |      8 |   16 | request ID (random), inode |
//! |     24 |   16 | uid, gid, thread ID, 0     |
//!
//! A reply is this header and, on success, a fixed part.  READLINK, READ and READDIR add data.
//!
//! | offset | size | field                               |
//! | ------ | ---- | ----------------------------------- |
//! |      0 |    8 | length, negated errno               |
//! |      8 |    8 | request ID, or 0 for a notification |

#![forbid(unsafe_code)]

use common::fs::IO_MAX;
use common::sys::socket::set_bufs;
use nix::Result;
use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, getsockopt, socketpair, sockopt};
use std::collections::HashMap;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

/// Longer than any request may take.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

pub const IN_HEADER: usize = 40;
const OUT_HEADER: usize = 16;
pub const INIT: u32 = 26;
/// OpenBSD's ERESTART, after which the kernel repeats the system call.
const RESTART: i32 = -1;
/// How the simulation reports that.
pub const RESTARTED: Errno = Errno::UnknownErrno;

thread_local! {
    /// The thread ID, in the range that OpenBSD uses.
    static THREAD: u32 = {
        static NEXT: AtomicU32 = AtomicU32::new(100_001);
        NEXT.fetch_add(1, Ordering::Relaxed)
    };
}

/// The opcodes that the simulation sends, other than INIT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Op {
    Lookup = 1,
    Forget = 2,
    Getattr = 3,
    Setattr = 4,
    Readlink = 5,
    Symlink = 6,
    Mknod = 8,
    Mkdir = 9,
    Unlink = 10,
    Rmdir = 11,
    Rename = 12,
    Link = 13,
    Open = 14,
    Read = 15,
    Write = 16,
    Statfs = 17,
    Release = 18,
    Fsync = 20,
    Flush = 25,
    Opendir = 27,
    Readdir = 28,
    Releasedir = 29,
    Destroy = 38,
    Fallocate = 43,
    Lseek = 46,
}

impl Op {
    /// The size of the fixed part of a successful reply.
    fn fixed(self) -> usize {
        match self {
            Op::Lookup | Op::Symlink | Op::Mknod | Op::Mkdir | Op::Link => 128,
            Op::Getattr | Op::Setattr => 104,
            Op::Open | Op::Opendir => 16,
            Op::Write | Op::Lseek => 8,
            Op::Statfs => 80,
            _ => 0,
        }
    }

    /// Whether data may follow the fixed part.
    fn has_data(self) -> bool {
        matches!(self, Op::Readlink | Op::Read | Op::Readdir)
    }
}

/// A thread that waits for a reply.
struct Caller {
    /// None for a hand-made request, whose reply is not validated.
    op: Option<Op>,
    /// The most data that the reply may have.
    size: usize,
    answer: Sender<Result<Vec<u8>>>,
}

#[derive(Default)]
struct State {
    callers: HashMap<u64, Caller>,
    /// fused has closed its end.
    dead: bool,
    /// A description of each invalid reply or kernel fault.
    rejected: Vec<String>,
    /// The number of notifications, which OpenBSD ignores.
    notified: u64,
    /// How often each opcode was sent.
    sent: HashMap<u32, u64>,
    random: u64,
    /// How many second replies are harmless: one for each fused that was killed.
    repeats_allowed: u32,
}

impl State {
    /// A request ID, by xorshift; never 0.
    fn unique(&mut self) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random
    }
}

pub struct Device {
    /// None after the unmount.
    socket: Mutex<Option<Arc<OwnedFd>>>,
    state: Mutex<State>,
    /// The largest READ or WRITE, in bytes.
    pub io_max: usize,
}

pub fn u32s(values: &[u32]) -> Vec<u8> {
    values.iter().flat_map(|v| v.to_ne_bytes()).collect()
}

pub fn u64s(values: &[u64]) -> Vec<u8> {
    values.iter().flat_map(|v| v.to_ne_bytes()).collect()
}

pub fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_ne_bytes(bytes[at..at + 4].try_into().unwrap())
}

pub fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_ne_bytes(bytes[at..at + 8].try_into().unwrap())
}

/// Encodes a request.
pub fn message(op: u32, unique: u64, node: u64, uid: u32, body: &[u8]) -> Vec<u8> {
    let mut message = u32s(&[(IN_HEADER + body.len()) as u32, op]);
    message.extend(u64s(&[unique, node]));
    message.extend(u32s(&[uid, uid, THREAD.with(|id| *id), 0]));
    message.extend(body);
    message
}

impl Device {
    /// Creates a device, and returns it with the descriptor for fused.
    pub fn new() -> (Arc<Device>, OwnedFd) {
        let (ours, theirs) = socketpair(
            AddressFamily::Unix,
            SockType::SeqPacket,
            None,
            SockFlag::SOCK_CLOEXEC,
        )
        .unwrap();
        for end in [&ours, &theirs] {
            set_bufs(end.as_fd(), 4 * IO_MAX).unwrap();
        }
        // An unprivileged process gets smaller buffers, and a message must fit in one.
        let room = getsockopt(&ours, sockopt::SndBuf).unwrap();
        let ours = Arc::new(ours);
        let device = Arc::new(Device {
            socket: Mutex::new(Some(ours.clone())),
            state: Mutex::new(State {
                random: 0x9e37_79b9_7f4a_7c15,
                ..State::default()
            }),
            io_max: IO_MAX.min(room / 4),
        });
        let reader = device.clone();
        thread::spawn(move || reader.read_answers(&ours));
        (device, theirs)
    }

    /// Sends INIT for protocol 7.19, as mount(2) does.  The reply must have the old, short format.
    pub fn init(self: &Arc<Self>) -> Receiver<Result<Vec<u8>>> {
        let (unique, answer) = self.expect(None, usize::MAX);
        self.send(&message(INIT, unique, 0, 0, &u32s(&[7, 19, 0, 0])));
        answer
    }

    pub fn check_init(answer: Receiver<Result<Vec<u8>>>) {
        let init = answer.recv_timeout(REPLY_TIMEOUT).unwrap().unwrap();
        assert_eq!(init.len(), 24);
        assert!(u32_at(&init, 0) == 7 && u32_at(&init, 4) >= 9);
        assert_eq!(u32_at(&init, 12), 0, "a capability that was not offered");
        assert_eq!(u32_at(&init, 20), IO_MAX as u32, "max_write");
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn expect(&self, op: Option<Op>, size: usize) -> (u64, Receiver<Result<Vec<u8>>>) {
        let (answer, receiver) = channel();
        let mut state = self.state();
        let unique = state.unique();
        if state.dead {
            answer.send(Err(Errno::ENXIO)).unwrap();
        } else {
            state.callers.insert(unique, Caller { op, size, answer });
        }
        (unique, receiver)
    }

    /// Writes raw bytes to fused.
    pub fn send(&self, message: &[u8]) {
        if message.len() >= 8 {
            let op = u32_at(message, 4);
            *self.state().sent.entry(op).or_default() += 1;
        }
        let socket = self.socket.lock().unwrap().clone();
        if let Some(socket) = socket {
            // This fails if fused has exited.  The reader thread then fails all callers.
            let _ = nix::unistd::write(&socket, message);
        }
    }

    /// Sends a request and returns the body of the reply.  The real kernel would wait forever;
    /// this panics after `PATIENCE`.
    pub fn call(&self, op: Op, node: u64, uid: u32, body: &[u8]) -> Result<Vec<u8>> {
        self.call_sized(op, node, uid, body, 0)
    }

    /// Like `call`, for a reply with up to `size` bytes of data.
    pub fn call_sized(
        &self,
        op: Op,
        node: u64,
        uid: u32,
        body: &[u8],
        size: usize,
    ) -> Result<Vec<u8>> {
        let (unique, answer) = self.expect(Some(op), size);
        self.send(&message(op as u32, unique, node, uid, body));
        answer
            .recv_timeout(REPLY_TIMEOUT)
            .unwrap_or_else(|_| panic!("{op:?} is not answered"))
    }

    /// Sends a hand-made request, which `message` builds from the request ID, and returns the
    /// reply.
    pub fn send_raw(&self, message: impl FnOnce(u64) -> Vec<u8>) -> Result<Vec<u8>> {
        let (unique, answer) = self.expect(None, usize::MAX);
        self.send(&message(unique));
        answer
            .recv_timeout(REPLY_TIMEOUT)
            .expect("it is not answered")
    }

    pub fn forget(&self, node: u64, nlookup: u64) {
        let unique = self.state().unique();
        self.send(&message(
            Op::Forget as u32,
            unique,
            node,
            0,
            &u64s(&[nlookup]),
        ));
    }

    pub fn allow_repeated_reply(&self) {
        self.state().repeats_allowed += 1;
    }

    pub fn sent(&self, op: Op) -> u64 {
        self.state().sent.get(&(op as u32)).copied().unwrap_or(0)
    }

    pub fn notified(&self) -> u64 {
        self.state().notified
    }

    /// Records that fused has driven the kernel into a state from which it cannot recover.
    pub fn fault(&self, what: String) {
        self.state().rejected.push(what);
    }

    /// Returns and clears the recorded faults.
    pub fn take_faults(&self) -> Vec<String> {
        std::mem::take(&mut self.state().rejected)
    }

    /// The faults and invalid replies recorded so far.
    pub fn rejected(&self) -> Vec<String> {
        self.state().rejected.clone()
    }

    /// Sends DESTROY, then end of file.  fused must keep the device open until then, or another
    /// mount could get its number.  Writing more than the socket buffers shows whether it does.
    pub fn unmount(&self) -> Result<()> {
        self.call(Op::Destroy, 0, 0, &[])?;
        let socket = self.socket.lock().unwrap().clone();
        let bytes = vec![0; self.io_max];
        let mut read = (0..16).map(|_| nix::unistd::write(socket.as_ref().unwrap(), &bytes));
        if read.any(|written| written.is_err()) {
            self.fault("fused let go of the device before it was told to".into());
        }
        self.hang_up();
        Ok(())
    }

    pub fn hang_up(&self) {
        let socket = self.socket.lock().unwrap().take();
        if let Some(socket) = socket {
            let _ = nix::sys::socket::shutdown(
                std::os::fd::AsRawFd::as_raw_fd(&*socket),
                nix::sys::socket::Shutdown::Both,
            );
        }
    }

    fn read_answers(&self, socket: &OwnedFd) {
        let mut buf = vec![0; 2 * IO_MAX];
        loop {
            match nix::unistd::read(socket, &mut buf) {
                Ok(0) | Err(_) => break,
                Ok(n) => self.answered(&buf[..n]),
            }
        }
        let mut state = self.state();
        state.dead = true;
        for (_, caller) in state.callers.drain() {
            let _ = caller.answer.send(Err(Errno::ENXIO));
        }
    }

    fn answered(&self, message: &[u8]) {
        let mut state = self.state();
        if message.len() < OUT_HEADER {
            return state.rejected.push(format!("{} bytes", message.len()));
        }
        let len = u32_at(message, 0) as usize;
        let error = u32_at(message, 4) as i32;
        let unique = u64_at(message, 8);
        if unique == 0 {
            state.notified += 1;
            return;
        }
        let Some(caller) = state.callers.remove(&unique) else {
            if let Some(left) = state.repeats_allowed.checked_sub(1) {
                state.repeats_allowed = left;
                return;
            }
            return state.rejected.push(format!("nobody asked for {unique:x}"));
        };
        let body = &message[OUT_HEADER..];
        if let Some(wrong) = wrong(&caller, len, message.len(), error) {
            state.rejected.push(wrong);
            let _ = caller.answer.send(Err(Errno::EIO));
        } else if error == -RESTART {
            let _ = caller.answer.send(Err(RESTARTED));
        } else if error != 0 {
            let _ = caller.answer.send(Err(Errno::from_raw(-error)));
        } else {
            let _ = caller.answer.send(Ok(body.to_vec()));
        }
    }
}

/// Describes a reply that the kernel would reject with EINVAL, or that disables the operation.
fn wrong(caller: &Caller, len: usize, got: usize, error: i32) -> Option<String> {
    let op = caller.op?;
    let data = len.checked_sub(OUT_HEADER + op.fixed());
    let fits = match (error, data) {
        (0, Some(0)) => true,
        (0, Some(data)) => op.has_data() && data <= caller.size,
        (0, None) => false,
        _ => len == OUT_HEADER && ((-4095..0).contains(&error) || error == -RESTART),
    };
    let what = format!("{op:?}: {len} bytes, {got} written, error {error}");
    if !fits || len != got {
        return Some(what);
    }
    (error == -(Errno::ENOSYS as i32)).then_some(what)
}
