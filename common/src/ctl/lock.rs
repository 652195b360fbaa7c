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

//! The messages of dfsctl lock.
//!
//! | request   | replies                                                            |
//! | --------- | ------------------------------------------------------------------ |
//! | `Acquire` | `Granted`; `CtlRep::Result` if refused; `CtlRep::LockLost`         |
//! | `Renew`   | `Valid`; `CtlRep::LockLost`                                        |
//! | `Release` | `Released`                                                         |
//!
//! A random key names the lock, so any request can be repeated on a new connection, to a new raftd.
//! After `LockLost` the client releases the key, and a waiter starts again with another.
//!
//! A client outlives upgrades, and then announces the protocol version of the new raftd.  So the
//! encoding and the meaning of these requests and replies never change.

use super::CtlPath;
use crate::fs::InodeNo;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The first protocol version that has these messages.
pub const FIRST_VERSION: u32 = 16;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockReq {
    pub key: u64,
    pub action: LockAction,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockAction {
    /// Requests an exclusive lock on the whole file.  Until the first `Renew`, a disconnect
    /// releases it.
    Acquire {
        path: CtlPath,
        /// The client's process ID, for display only.
        pid: u32,
        wait: bool,
    },
    /// Asks how long the command may run.  `ino` is from `Granted`.
    Renew { ino: InodeNo },
    /// The command has ended, or was never started.
    Release,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockRep {
    Granted {
        fence: u64,
        ino: InodeNo,
    },
    /// Without a `Release`, nobody else gets the lock for `left`, counted from when the client sent
    /// the request.  The client starts to terminate the command when only `grace` remains.
    Valid {
        left: Duration,
        grace: Duration,
    },
    Released,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ctl::{CtlRep, CtlReq, CtlResult};
    use crate::fs::FsError;
    use crate::imsg::Message;

    #[test]
    fn encoding_never_changes() {
        assert_eq!((CtlReq::CHANNEL, CtlRep::CHANNEL), (7, 8));
        let ino = InodeNo(3);
        let path = "/a".into();
        let pid = 4;
        let wait = true;
        let request = |action| postcard::to_vec(&CtlReq::Lock(LockReq { key: 9, action }));
        let acquire = request(LockAction::Acquire { path, pid, wait });
        assert_eq!(acquire.unwrap(), [13, 9, 0, 2, b'/', b'a', 4, 1]);
        assert_eq!(request(LockAction::Renew { ino }).unwrap(), [13, 9, 1, 3]);
        assert_eq!(request(LockAction::Release).unwrap(), [13, 9, 2]);

        let left = Duration::new(8, 1);
        let grace = Duration::new(2, 0);
        let refusal = |e| CtlRep::Result(CtlResult::Lock(e));
        let replies: [(CtlRep, &[u8]); 6] = [
            (
                CtlRep::Locked(LockRep::Granted { fence: 7, ino }),
                &[5, 0, 7, 3],
            ),
            (
                CtlRep::Locked(LockRep::Valid { left, grace }),
                &[5, 1, 8, 1, 2, 0],
            ),
            (CtlRep::Locked(LockRep::Released), &[5, 2]),
            (CtlRep::LockLost, &[6]),
            (refusal(FsError::NoQuorum), &[8, 12, 16]),
            (refusal(FsError::NoLocks), &[8, 12, 28]),
        ];
        for (reply, bytes) in replies {
            assert_eq!(postcard::to_vec(&reply).unwrap(), bytes, "{reply:?}");
        }
    }
}
