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

//! What only OpenBSD needs, because it caches no names and resolves ".." by itself.
//!
//! | files                                | job                              |
//! | ------------------------------------ | -------------------------------- |
//! | `resolve`, `name_cache`              | LOOKUP, and fused's own cache    |
//! | `dotdot`, `open_parents`, `dir_tree` | keeping ".." safe and correct    |
//! | `self_move`                          | refusing a rename that can hang  |

mod dir_tree;
mod dotdot;
pub(super) mod name_cache;
pub(super) mod open_parents;
mod resolve;
pub(super) mod self_move;
