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

//! The mount's share of its node's read lease, and the names found missing under it.
//!
//! The kernel must not cache negative dentries.  A remote create would have to wait for their
//! invalidation, which needs the directory's lock, and a local create may hold that.

use crate::util::boottime;
use common::fs::{InodeNo, ReqId};
use common::sys::socket::has_writer;
use std::collections::HashSet;
use std::ops::Range;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

/// Most missing names that are cached.
const MISSING_MAX: usize = 4096;

/// See `RaftdToFused::ReadLease`.
pub struct ReadLease {
    until: Duration,
    except: Vec<Range<u64>>,
    pipe: OwnedFd,
    /// The first request that was sent after the lease had arrived.
    first_request: ReqId,
    missing: HashSet<(InodeNo, Vec<u8>)>,
}

impl ReadLease {
    pub fn new(until: Duration, except: Vec<Range<u64>>, pipe: OwnedFd, next: ReqId) -> ReadLease {
        ReadLease {
            until,
            except,
            pipe,
            first_request: next,
            missing: HashSet::new(),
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

    /// Records that `request` has not found `name`.  An earlier request may have seen older state.
    pub fn note_missing(&mut self, request: ReqId, dir: InodeNo, name: &[u8]) {
        if request >= self.first_request && self.missing.len() < MISSING_MAX {
            self.missing.insert((dir, name.to_vec()));
        }
    }

    pub fn is_missing(&self, dir: InodeNo, name: &[u8]) -> bool {
        self.missing.contains(&(dir, name.to_vec())) && self.covers(&[dir])
    }
}
