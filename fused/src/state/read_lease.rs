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

//! The mount's share of its node's read lease.

use crate::util::boottime;
use common::fs::{InodeNo, ReqId};
use common::sys::socket::has_writer;
use std::ops::Range;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

/// See `RaftdToFused::ReadLease`.
pub struct ReadLease {
    until: Duration,
    except: Vec<Range<u64>>,
    pipe: OwnedFd,
    /// The first request that was sent after the lease had arrived.
    first_request: ReqId,
}

impl ReadLease {
    pub fn new(until: Duration, except: Vec<Range<u64>>, pipe: OwnedFd, next: ReqId) -> ReadLease {
        ReadLease {
            until,
            except,
            pipe,
            first_request: next,
        }
    }

    /// Whether every change to `inodes` that any node has acknowledged has been reported to fused.
    pub fn covers(&self, inodes: &[InodeNo]) -> bool {
        let excludes = |range: &Range<u64>| inodes.iter().any(|ino| range.contains(&ino.0));
        let is_excluded = self.except.iter().any(excludes);
        !is_excluded && boottime() < self.until && has_writer(self.pipe.as_fd())
    }

    /// The time since the lease has expired; zero before that.
    pub fn expired_for(&self) -> Duration {
        boottime().saturating_sub(self.until)
    }

    /// Whether `request` was sent after the lease had arrived.  An earlier one may see older state.
    pub fn precedes(&self, request: ReqId) -> bool {
        request >= self.first_request
    }
}
