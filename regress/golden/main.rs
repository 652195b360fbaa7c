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

//! Golden bytes: the encoding of everything that is stored or sent, compared with the
//! .ok files here.
//!
//! A new enum variant, log operation or database key fails until it has a sample.
//! `GOLDEN=add cargo test --test golden` appends the missing samples; it never
//! changes a line.  The bytes of a line that a release has written must not change, except
//! in imsg.ok: there, raise IMSG_VERSION, delete the line and add it again.  A message
//! between nodes may lose its fields once no release that can be a peer sends it.  After a
//! rename, edit the names in the file by hand.
//!
//! Log records, tokens, resync records and discovery datagrams are private to their
//! modules, and have their samples in the unit tests there.

#![forbid(unsafe_code)]

#[macro_use]
#[path = "../built.rs"]
mod built;
#[path = "../raftd/dir.rs"]
mod dir;

mod files;
mod handshake;
mod operations;
mod records;
mod sample;
mod samples;
mod types;
