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

//! Passing the kernel's connection from one fused to the next.
//!
//! A request that fused has read belongs to it.  So for a planned restart it stops its readers and
//! answers those requests, while new ones wait in the kernel.  A reader can be stopped only between
//! two requests; it stops after a STATFS, which the parent keeps causing.
//!
//! After a crash the successor has the kernel send the unanswered requests again, which Linux can
//! since 6.9.  Before that it refuses to take over.  On OpenBSD they are in the saved state (relay.rs).

use super::raw::resend;
use super::relay;
use super::serial::unanswered;
use crate::ops::Ops;
use crate::state::handle::Unapplied;
use crate::state::saved::{self, Fact, Inheritance, Init};
use crate::util::{lock, wait};
use common::fs::IO_MAX;
use fuser::{InitFlags, KernelConfig, Request, Version};
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::{Condvar, Mutex, OnceLock};
use std::thread::sleep;
use std::time::{Duration, Instant};

const FUSE_INIT: u32 = 26;
/// Set in the ID of a request that is sent again.
pub(super) const RESENT: u64 = 1 << 63;
/// An answer may depend on a request that is not read yet.  So if the requests do not end within a
/// time, which doubles between these bounds, the readers run for a moment.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(3);
const RUN: Duration = Duration::from_millis(20);
const POLL: Duration = Duration::from_millis(1);
/// How long programs may wait for locks, if the kernel cannot send their requests again.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long other requests may wait, as they do without a quorum.  After 15 seconds the parent
/// kills fused, which ends the mount if the kernel cannot send requests again.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(10);
/// The timeout of requests that begin near or after that limit.
const LAST_TIMEOUT: Duration = Duration::from_millis(500);

struct Readers {
    must_stop: bool,
    stopped: usize,
}

static READERS: Mutex<Readers> = Mutex::new(Readers {
    must_stop: false,
    stopped: 0,
});
static MAY_RUN: Condvar = Condvar::new();
static INIT: OnceLock<Init> = OnceLock::new();

fn can_resend(init: &Init) -> bool {
    InitFlags::from_bits_retain(init.flags).contains(InitFlags::FUSE_HAS_RESEND)
}

/// Whether the predecessor may have executed this request.
pub(super) fn is_resent(req: &Request) -> bool {
    let id = req.request_id().0;
    (id & RESENT != 0 && INIT.get().is_some_and(can_resend)) || relay::is_resent(id)
}

/// Saves what the kernel has sent in INIT, which a successor must replay since the kernel sends it
/// only once.  The `Saved` is leaked on purpose, so that the fact is never removed.
pub(super) fn save_init(config: &KernelConfig) {
    let Version(major, minor) = config.kernel_abi();
    let flags = config.capabilities().bits();
    // fuser hides this flag, without which the upper half is ignored.
    let flags = match flags >> 32 {
        0 => flags,
        _ => flags | InitFlags::FUSE_INIT_EXT.bits(),
    };
    std::mem::forget(
        Fact::Init(*INIT.get_or_init(|| Init {
            major,
            minor,
            flags,
        }))
        .save(),
    );
}

/// Blocks the calling reader during a handover.
pub(super) fn stop_if_asked() {
    let mut readers = lock(&READERS);
    readers.stopped += 1;
    while readers.must_stop {
        readers = wait(&MAY_RUN, readers);
    }
    readers.stopped -= 1;
}

/// Prepares a planned restart: stops the device readers, and waits until the requests that they
/// have read are answered.  Returns once the readers have stopped for good, and the saved state is
/// final.
pub fn hand_over(ops: &Ops) {
    let began = Instant::now();
    let mut pause = PAUSE_MIN;
    let leaves_locks = INIT.get().is_some_and(can_resend);
    loop {
        lock(&READERS).must_stop = true;
        let until = Instant::now() + pause;
        while Instant::now() < until {
            if began.elapsed() > REQUEST_WAIT_MAX - LAST_TIMEOUT {
                ops.limit_requests(Instant::now() + LAST_TIMEOUT);
            }
            if lock(&READERS).stopped == ops.device_readers {
                if !leaves_locks && began.elapsed() > LOCK_WAIT_MAX {
                    ops.fail_lock_waits();
                }
                let (locks, others) = unanswered();
                if others + relay::unanswered() == 0 && !Unapplied::exists() && !ops.has_preopened()
                {
                    if locks == 0 || leaves_locks {
                        return saved::finish();
                    }
                    // Only lock waits are left, and their holders' unlocks may be unread.  So
                    // let the readers run soon, and do not lengthen the next pause.
                    if until - Instant::now() < pause - RUN && began.elapsed() < LOCK_WAIT_MAX {
                        pause = PAUSE_MIN / 2;
                        break;
                    }
                }
            }
            sleep(POLL);
        }
        lock(&READERS).must_stop = false;
        MAY_RUN.notify_all();
        sleep(RUN);
        pause = PAUSE_MAX.min(2 * pause);
    }
}

/// fuser begins only with an INIT, which the kernel sends once.  So a successor lets it read the
/// predecessor's from this socket, and then puts the device in the socket's place.  It must come to
/// the same agreement as the predecessor, whichever release that was.
pub struct InitReplay {
    pub(super) socket: OwnedFd,
    pub(super) resender: Resender,
}

pub(super) struct Resender {
    /// Takes the reply to INIT.
    _peer: UnixStream,
    init: Init,
}

impl InitReplay {
    /// Prepares a socket from which fuser can read the INIT that the predecessor has saved.  Fails
    /// if the mount cannot be taken over.  Call it before the sandbox is entered.
    pub fn new(inheritance: &Inheritance) -> io::Result<InitReplay> {
        let mut found = None;
        inheritance.for_each(|fact| {
            if let Fact::Init(init) = fact {
                found = Some(init);
            }
        })?;
        let init = found.ok_or_else(|| io::Error::other("its state is incomplete"))?;
        if !inheritance.is_finished && !inheritance.has_requests && !can_resend(&init) {
            return Err(io::Error::other("this kernel cannot resend requests"));
        }
        // The header has a length, an opcode and a request ID; the rest of its 40 bytes is unused.
        let mut words = [0u32; 26];
        let low = init.flags as u32;
        let high = (init.flags >> 32) as u32;
        words[..3].copy_from_slice(&[4 * 26, FUSE_INIT, 1]);
        words[10..15].copy_from_slice(&[init.major, init.minor, IO_MAX as u32, low, high]);
        let (socket, mut peer) = UnixStream::pair()?;
        peer.write_all(words.map(u32::to_ne_bytes).as_flattened())?;
        let socket = socket.into();
        let resender = Resender { _peer: peer, init };
        Ok(InitReplay { socket, resender })
    }
}

impl Resender {
    /// Asks the kernel to send the predecessor's unanswered requests again, if it is able to.
    pub(super) fn resend(self, device: &File) -> io::Result<()> {
        if can_resend(&self.init) {
            resend(device)
        } else {
            Ok(())
        }
    }
}
