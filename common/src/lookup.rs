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

//! The protocol between fused and dfsd's lookup process on Linux (src/lookup/linux.rs).
//!
//! The process first sends its `Reach` in one byte.
//!
//! fused sends a path below the root of the mount, followed by a NUL.  The process looks it up,
//! fetches its attributes, and answers with one byte.  At most one request is unanswered.
//!
//! A path that begins with `UNANSWERED` gets no answer, and may be sent at any time.

pub mod dirs;

/// The longest path, in bytes.  The kernel accepts no more.
pub const PATH_LEN_MAX: usize = 4095;
pub const UNANSWERED: u8 = b'/';
/// The answer if the lookup has failed with ESTALE.
pub const STALE: u8 = 1;
/// The answer after any other result.
pub const DONE: u8 = 0;

/// The directories of the mount in which the process can look up names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reach {
    #[default]
    Nothing = 0,
    /// Those that its user can search, because it has no capability.
    Searchable = 1,
    All = 2,
}

impl Reach {
    /// Decodes the first byte that the lookup process sends.  An unknown value means `Nothing`.
    pub fn from_byte(byte: u8) -> Reach {
        let wider = [Reach::Searchable, Reach::All];
        let found = wider.into_iter().find(|reach| *reach as u8 == byte);
        found.unwrap_or_default()
    }
}
