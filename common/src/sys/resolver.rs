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

//! res_query(3), for record types that getaddrinfo(3) cannot fetch.  On Linux it needs musl or
//! glibc 2.34, before which the function was in another library.

use std::ffi::{CString, c_char, c_int};
use std::io;

const CLASS_IN: c_int = 1;
const ANSWER_MAX: usize = 16384;

unsafe extern "C" {
    fn res_query(name: *const c_char, class: c_int, kind: c_int, buf: *mut u8, len: c_int)
    -> c_int;
}

/// Queries the DNS for records of the type `kind`, and returns the raw answer (RFC 1035).
pub fn query(name: &str, kind: u16) -> io::Result<Vec<u8>> {
    let name = CString::new(name)?;
    let mut answer = vec![0; ANSWER_MAX];
    let buf = answer.as_mut_ptr();
    let size = ANSWER_MAX as c_int;
    // SAFETY: the name ends in a NUL, the buffer has the length passed, and both outlive the call.
    let len = unsafe { res_query(name.as_ptr(), CLASS_IN, kind.into(), buf, size) };
    // The length may exceed the buffer; truncate() then does nothing.
    match usize::try_from(len) {
        Ok(len) => answer.truncate(len),
        Err(_) => return Err(io::Error::new(io::ErrorKind::NotFound, "no answer")),
    }
    Ok(answer)
}
