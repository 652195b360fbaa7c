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

//! Stands between OpenBSD's FUSE device and fuser, so that a mount outlasts a killed fused.
//!
//! That kernel cannot send a request again, and its caller cannot be interrupted.  But it accepts a
//! reply from any holder of the device.  fuser reads into a buffer of its own, so it gets a socket:
//!
//! ```text
//! device --read--> inbox in the saved state --> Fact::Request --> socket --> fuser
//! device <--write------ `flush`, which then drops that fact <-- socket <--+
//! ```
//!
//! Each unanswered request is in the saved state, wherever this process dies.  A successor passes
//! those on first, in their order, as if Linux had sent them again.  Of a long request only
//! the beginning is kept, so it fails with EIO, as does a WRITE, which may have been an append.  The
//! last reply may already have been written; the kernel rejects the second one.
//!
//! The most frequent requests and their replies bypass the socket and fuser (`Direct`).

use crate::ops::Ops;
use crate::ops::errno::RESTART;
use crate::state::saved::{self, Fact, Inheritance, REQUEST_MAX, Saved};
use crate::util::{lock, spawn};
use common::fatal;
use common::fs::{IO_MAX, InodeNo};
use common::sys::mount::LOSES_PARENTS;
use common::sys::shared::read_into;
use common::sys::socket::set_bufs;
use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockType, getsockopt, recv, socketpair, sockopt,
};
use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

const FUSE_WRITE: u32 = 16;
const FUSE_STATFS: u32 = 17;
const FUSE_READDIR: u32 = 28;
const FUSE_DESTROY: u32 = 38;
/// The offsets of the opcode, of the ID in a request or reply, of the inode, and of READDIR's size.
const OPCODE_AT: usize = 4;
const ID_AT: usize = 8;
const INODE_AT: usize = 16;
const READDIR_SIZE_AT: usize = 56;
/// Room for the longest message, a WRITE or the reply to a READ.
const MESSAGE_MAX: usize = IO_MAX + 8192;
/// The offset of the negated errno in a reply, and its value for OpenBSD's ERESTART.
const ERROR_AT: usize = 4;
const ERROR_RESTART: i32 = 1;
const OUT_HEADER: usize = 16;
const FLUSH_DELAY: Duration = Duration::from_millis(50);

/// Executes a request, given whether it is inherited.  Returns false if it is for fuser.
pub type Direct = Box<dyn Fn(&[u8], bool) -> bool + Send + Sync>;

struct Unanswered {
    is_resent: bool,
    /// For a READDIR, the size of the caller's buffer.
    dir_size: Option<u32>,
    _saved: Saved,
}

struct Relay {
    device: File,
    /// fuser has the other end.
    socket: File,
    unanswered: Mutex<HashMap<u64, Unanswered>>,
    /// The buffer for a reply.
    reply: Mutex<Vec<u8>>,
    /// Set when the session begins.
    direct: OnceLock<Direct>,
}

static RELAY: OnceLock<Relay> = OnceLock::new();

/// The `N` bytes at offset `at` of `message`, or zeros if it is too short.
fn field<const N: usize>(message: &[u8], at: usize) -> [u8; N] {
    let bytes = message.get(at..).and_then(<[u8]>::first_chunk);
    bytes.copied().unwrap_or([0; N])
}

fn id_of(message: &[u8]) -> u64 {
    u64::from_ne_bytes(field(message, ID_AT))
}

fn opcode_of(request: &[u8]) -> u32 {
    u32::from_ne_bytes(field(request, OPCODE_AT))
}

/// The beginnings of the requests that a predecessor has left unanswered, oldest first.
fn inherited_requests(inheritance: &Inheritance) -> io::Result<Vec<Vec<u8>>> {
    let mut saved = BTreeMap::new();
    inheritance.for_each(|fact| {
        if let Fact::Request { number, bytes } = fact {
            saved.insert(number, bytes.to_vec());
        }
    })?;
    Ok(saved.into_values().chain(saved::inbox_request()).collect())
}

/// The relay's and fuser's ends of their socket.
pub struct Sockets(OwnedFd, OwnedFd);

impl Sockets {
    /// Creates the socket pair, with buffers for the longest message.  Call this as root, which may
    /// have larger buffers.
    pub fn new() -> io::Result<Sockets> {
        let kind = SockType::SeqPacket;
        let flags = SockFlag::SOCK_CLOEXEC;
        let (ours, theirs) = socketpair(AddressFamily::Unix, kind, None, flags)?;
        for end in [&ours, &theirs] {
            set_bufs(end.as_fd(), 2 * IO_MAX)?;
            // OpenBSD refuses a large buffer while it is short of mbufs.
            if LOSES_PARENTS && getsockopt(end, sockopt::SndBuf)? < MESSAGE_MAX {
                return Err(Errno::ENOBUFS.into());
            }
        }
        Ok(Sockets(ours, theirs))
    }
}

/// Starts to relay.  Returns fuser's socket, and a channel that closes at the end of the unmount.
/// `pause` is called after each STATFS.
pub fn start(
    Sockets(socket, for_fuser): Sockets,
    device: File,
    inheritance: Option<&Inheritance>,
    ops: &Ops,
    pause: fn(),
) -> io::Result<(OwnedFd, Receiver<()>)> {
    let mut resent = inheritance.map_or(Ok(Vec::new()), inherited_requests)?;
    let relay = RELAY.get_or_init(|| Relay {
        device,
        socket: socket.into(),
        unanswered: Mutex::default(),
        reply: Mutex::new(vec![0; MESSAGE_MAX]),
        direct: OnceLock::new(),
    });
    let mut numbers = saved::first_unique()..;
    // A predecessor may have saved a request twice.
    resent.retain(|request| relay.save(numbers.next().unwrap_or(0), request, true));
    // The kernel discards the error if it was writing back a mapping.
    for write in resent
        .iter()
        .filter(|request| opcode_of(request) == FUSE_WRITE)
    {
        ops.note_lost_write(InodeNo(u64::from_ne_bytes(field(write, INODE_AT))));
    }
    saved::clear_inbox();
    saved::begin(true);
    let (running, ended) = mpsc::channel();
    let (passed_on, requests) = mpsc::sync_channel(1);
    // No callback flushes fuser's own reply to a request that it cannot parse.
    spawn("flush", move || {
        for () in requests {
            loop {
                std::thread::sleep(FLUSH_DELAY);
                flush();
                if unanswered() == 0 {
                    break;
                }
            }
        }
    });
    let needs_init = inheritance.is_none();
    spawn("relay", move || {
        resent.iter().for_each(|request| relay.resend(request));
        if let Err(e) = relay.run(numbers, needs_init, &passed_on, pause) {
            fatal!(e, "FUSE device");
        }
        drop(running);
    });
    Ok((for_fuser, ended))
}

impl Relay {
    /// Enters a request in the saved state.  False if it is there already.
    fn save(&self, number: u64, request: &[u8], is_resent: bool) -> bool {
        let bytes = request.get(..REQUEST_MAX).unwrap_or(request);
        let dir_size = u32::from_ne_bytes(field(request, READDIR_SIZE_AT));
        let unanswered = Unanswered {
            is_resent,
            dir_size: (opcode_of(request) == FUSE_READDIR).then_some(dir_size),
            _saved: Fact::Request { number, bytes }.save(),
        };
        let before = lock(&self.unanswered).insert(id_of(request), unanswered);
        before.is_none()
    }

    /// Executes a request that the predecessor has left unanswered, of which `start` was saved.  It
    /// fails with EIO instead if that is not all of it, or if it is a WRITE, which may have been an
    /// append.
    fn resend(&self, start: &[u8]) {
        let whole = start.get(..u32::from_ne_bytes(field(start, 0)) as usize);
        if let Some(request) = whole.filter(|_| opcode_of(start) != FUSE_WRITE) {
            if !self.direct.wait()(request, true) {
                self.pass_to_fuser(request)
                    .unwrap_or_else(|e| fatal!(e, "FUSE device"));
            }
            return;
        }
        answer(id_of(start), Err(Errno::EIO));
    }

    /// Sends `request` to fuser.
    fn pass_to_fuser(&self, request: &[u8]) -> io::Result<()> {
        (&self.socket).write_all(request)
    }

    /// Reads the device until the kernel has finished the unmount.  After DESTROY it frees state by
    /// device number, so no new mount may get that number before.
    fn run(
        &self,
        numbers: impl Iterator<Item = u64>,
        mut needs_init: bool,
        passed_on: &SyncSender<()>,
        pause: fn(),
    ) -> io::Result<()> {
        let mut buffer = vec![0; MESSAGE_MAX];
        let mut is_destroyed = false;
        for number in numbers {
            let len = match read_into(self.device.as_fd(), saved::inbox(), &mut buffer) {
                Err(e) if e.kind() == ErrorKind::Interrupted => continue,
                Ok(0) | Err(_) if is_destroyed => break,
                Err(e) if e.raw_os_error() == Some(libc::ENODEV) => {
                    return self.pass_to_fuser(&destroy_request());
                }
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                read => read?,
            };
            if is_destroyed {
                saved::clear_inbox();
                continue;
            }
            let request = buffer.get(..len).unwrap_or_default();
            self.save(number, request, false);
            saved::clear_inbox();
            // The first message begins the session, or else ends this process.
            if !std::mem::take(&mut needs_init) && self.direct.wait()(request, false) {
                continue;
            }
            self.pass_to_fuser(request)?;
            // Wake the "flush" thread.  If the channel is full, a wakeup is already pending.
            let _ = passed_on.try_send(());
            match opcode_of(request) {
                FUSE_STATFS => pause(),
                FUSE_DESTROY => is_destroyed = true,
                _ => (),
            }
        }
        Ok(())
    }

    /// Writes one reply to the device, with `RESTART` turned into OpenBSD's ERESTART, and forgets
    /// its request.  The caller must hold the lock `self.reply`, because the kernel cannot take
    /// concurrent replies.
    fn write_reply(&self, reply: &mut [u8]) {
        let error = reply.get_mut(ERROR_AT..).and_then(<[u8]>::first_chunk_mut);
        if let Some(error) = error.filter(|it| i32::from_ne_bytes(**it) == -(RESTART as i32)) {
            *error = ERROR_RESTART.to_ne_bytes();
        }
        // This fails after the unmount, and for a second reply.
        let _ = (&self.device).write(reply);
        lock(&self.unanswered).remove(&id_of(reply));
    }
}

/// A DESTROY that ends fuser's session, for a mount that is gone without one.
fn destroy_request() -> Vec<u8> {
    let words: [u32; 10] = [40, FUSE_DESTROY, 1, 0, 0, 0, 0, 0, 0, 0];
    words.map(u32::to_ne_bytes).concat()
}

/// Writes fuser's replies to the device.  Does nothing on Linux.
pub fn flush() {
    let Some(relay) = RELAY.get() else {
        return;
    };
    let mut buffer = lock(&relay.reply);
    loop {
        match recv(
            relay.socket.as_raw_fd(),
            &mut buffer,
            MsgFlags::MSG_DONTWAIT,
        ) {
            Ok(len @ 1..) => relay.write_reply(buffer.get_mut(..len).unwrap_or_default()),
            Err(Errno::EINTR) => (),
            _ => return,
        }
    }
}

/// Installs the handler for the requests that bypass fuser.  The relay waits for this before it
/// executes any request after INIT.  Does nothing on Linux.
pub fn begin(direct: Direct) {
    RELAY.get().map(|relay| relay.direct.set(direct));
}

/// Writes the reply to request `id`, with this body or error, without fuser.
pub fn answer(id: u64, result: Result<Vec<u8>, Errno>) {
    let Some(relay) = RELAY.get() else {
        return;
    };
    let error = result.as_ref().map_or_else(|e| -(*e as i32), |_| 0);
    let body = result.unwrap_or_default();
    let len = ((OUT_HEADER + body.len()) as u32).to_ne_bytes();
    let mut reply = [&len[..], &error.to_ne_bytes(), &id.to_ne_bytes(), &body].concat();
    let _serialized = lock(&relay.reply);
    relay.write_reply(&mut reply);
}

pub fn is_running() -> bool {
    RELAY.get().is_some()
}

/// Applies `read` to the record of the unanswered request `id`.  None if there is none, as on
/// Linux.
fn with_request<T>(id: u64, read: impl FnOnce(&Unanswered) -> T) -> Option<T> {
    lock(&RELAY.get()?.unanswered).get(&id).map(read)
}

/// Whether the previous fused had read request `id` and left it unanswered.
pub fn is_resent(id: u64) -> bool {
    with_request(id, |request| request.is_resent) == Some(true)
}

/// The size of the kernel's buffer for READDIR `id`, which fuser does not pass on.
pub fn dir_size(id: u64) -> Option<u32> {
    with_request(id, |request| request.dir_size)?
}

/// Records that request `id`, which gets no reply, has been executed.
pub fn finish(id: u64) {
    RELAY.get().map(|relay| lock(&relay.unanswered).remove(&id));
}

/// The number of requests that have been read and not answered.
pub fn unanswered() -> usize {
    RELAY.get().map_or(0, |relay| lock(&relay.unanswered).len())
}
