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

//! Attributes, extended attributes and permissions.

mod dir_cache;
mod getattr;
mod groups;
mod revoked;
mod setattr;
mod xattr;

use self::dir_cache::DirCache;
pub use self::setattr::PendingSetattr;
use common::fs::{Attr, InodeNo, Statfs};
use common::msg::FsOp;

#[derive(Default)]
pub(super) struct Attrs {
    dir_cache: DirCache,
    statfs: Option<Statfs>,
    root_attr: Option<Attr>,
}

impl Attrs {
    pub fn invalidate(&mut self, ino: InodeNo) {
        self.dir_cache.forget(ino);
    }

    pub fn invalidate_all(&mut self) {
        self.dir_cache.clear();
    }

    /// Records the attributes that this mount's `op` has given to `dirs`, at log `index`.
    pub fn note_mutation(&mut self, op: &FsOp, dirs: Vec<Attr>, index: u64) {
        self.dir_cache.update(op, dirs, index);
    }
}
