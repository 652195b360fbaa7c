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

//! What only Linux needs, because it caches names.
//!
//! | files                          | job                                         |
//! | ------------------------------ | ------------------------------------------- |
//! | `dentries`, `dentry_table`     | the names that the kernel has cached        |
//! | `gate`, `gate_table`, `recall` | long TTLs, and how they are taken back      |
//! | `follow`                       | moved directories and changed owners        |
//! | `moves`                        | the locks that moving a directory needs     |
//! | `mounts`                       | the mounts below such a directory           |
//! | `replay`                       | the same names, for `events yes`            |

mod dentries;
pub(super) mod dentry_table;
pub(super) mod follow;
pub(super) mod gate;
mod gate_table;
mod mounts;
mod moves;
pub(in crate::ops) mod recall;
mod replay;
