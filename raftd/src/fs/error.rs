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

//! The error of file system operations.

use crate::meta::MetaError;
use common::fs::FsError;
use std::fmt;

pub type OpResult<T> = Result<T, OpError>;

/// Either an ordinary error for the caller, such as `NotFound`, or a failure of the metadata store.
#[derive(Debug)]
pub enum OpError {
    Fs(FsError),
    Meta(MetaError),
}

impl From<FsError> for OpError {
    fn from(e: FsError) -> OpError {
        OpError::Fs(e)
    }
}

impl From<MetaError> for OpError {
    fn from(e: MetaError) -> OpError {
        OpError::Meta(e)
    }
}

impl fmt::Display for OpError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OpError::Fs(e) => e.fmt(f),
            OpError::Meta(e) => e.fmt(f),
        }
    }
}

impl std::error::Error for OpError {}
