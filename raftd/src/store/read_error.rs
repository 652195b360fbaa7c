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

//! Maps the errors of reads to `FsError`.

use crate::fs::OpError;
use crate::meta::MetaError;
use common::fatal;
use common::fs::FsError;

/// Converts the error of a read for the client.  A damaged record fails only this read; any other
/// error of the store is fatal.
pub fn fs_error(e: impl Into<OpError>) -> FsError {
    match e.into() {
        OpError::Fs(e) => e,
        OpError::Meta(MetaError::Damaged { .. }) => FsError::Io,
        OpError::Meta(e) => fatal!(e, "store"),
    }
}
