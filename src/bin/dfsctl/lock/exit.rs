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

//! The exit codes of dfsctl lock, from sysexits(3).

use common::ctl::CtlResult;
use common::fs::FsError;
use common::log::reason;
use std::fmt::Display;

pub const EX_USAGE: u8 = 64;
pub const EX_NOINPUT: u8 = 66;
pub const EX_UNAVAILABLE: u8 = 69;
pub const EX_SOFTWARE: u8 = 70;
pub const EX_OSERR: u8 = 71;
const EX_TEMPFAIL: u8 = 75;
const EX_NOPERM: u8 = 77;

/// An exit code and its error message.
pub type Failure = (u8, String);

/// Returns a function that turns an error into the exit code `code` and a message about `object`.
pub fn fail<E: Display>(code: u8, object: impl Display) -> impl FnOnce(E) -> Failure {
    move |e| (code, format!("{object}: {}", reason(&e)))
}

/// The failure for a lock on `path` that was not granted.
pub fn refusal(path: impl Display, result: CtlResult) -> Failure {
    let code = match result {
        CtlResult::Permission => EX_NOPERM,
        CtlResult::Lock(FsError::WouldBlock) => EX_TEMPFAIL,
        CtlResult::Lock(FsError::NotFound | FsError::NotDir | FsError::NameTooLong) => EX_NOINPUT,
        _ => EX_UNAVAILABLE,
    };
    let text = match result {
        CtlResult::Lock(FsError::Stale) => {
            "it has been removed, or the directory of its mount has been renamed: see dfsctl health"
        }
        CtlResult::Lock(FsError::NoPermission) => "belongs to a service: see dfsctl show services",
        _ => return fail(code, path)(result),
    };
    fail(code, path)(text)
}
