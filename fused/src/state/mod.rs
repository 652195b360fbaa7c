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

//! Bookkeeping of the mount.

pub mod backing;
pub mod changes;
pub mod dir_cache;
pub mod dotdot;
pub mod estale;
pub mod handle;
pub mod inode;
pub mod invalidate;
pub mod kernel_cache;
pub mod name_cache;
pub mod pending;
pub mod readahead;
pub mod readdir;
pub mod stale_dentries;

use std::time::Duration;

/// Who keeps what was told of names, attributes and bytes.  It is decided
/// when the kernel says in its INIT what it can.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CacheMode {
    /// The kernel, until a notification.
    Kernel,
    /// This process, since the kernel asks again each time.
    Fused,
}

/// How long the kernel may keep what nobody invalidates.
pub const TTL: Duration = Duration::from_secs(3600);

/// The same for names, where the kernel cannot drop all of them at once.
pub const SHORT_TTL: Duration = Duration::from_secs(1);
