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

//! The library half of raftd, so that the tests can reach its parts; only the
//! raftd binary and the tests use it.

#![deny(unsafe_code)]

pub mod age;
pub mod ahead;
pub mod barrier;
mod chores;
pub mod control;
pub mod discovery;
pub mod engine;
pub mod expelled;
pub mod fs;
pub mod fused;
mod health;
mod join;
pub mod lease;
mod lend;
pub mod locks;
pub mod log_space;
mod members;
pub mod parent;
pub mod payload;
pub mod peer;
pub mod propose;
pub mod quota;
pub mod raft;
pub mod readers;
pub mod ready;
mod rejoin;
mod repair;
mod replace;
pub mod resync;
pub mod store;
mod tick;
mod transfer;
mod verify;
