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
//! ```text
//! request = id ("P" path / "T" decimal-thread) NUL
//! answer  = id call                                  one for each request, in any order
//! ```
//!
//! `id` has 8 bytes, and `call` is a `Call` in one byte.

/// The longest path, in bytes.  The kernel accepts no more.
pub const PATH_LEN_MAX: usize = 4095;
pub const ID_LEN: usize = 8;
pub const ANSWER_LEN: usize = ID_LEN + 1;

#[derive(Debug, PartialEq, Eq)]
pub enum Request<'a> {
    /// Looks up a path below the root of the mount, and fetches its attributes.
    Path(&'a [u8]),
    /// Asks which system call a thread is in.
    Thread(u32),
}

/// The kind of system call that has caused a FUSE request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// It cannot be seen.  Also the answer to `Request::Path`.
    Unknown = 0,
    /// It changes the attributes of an inode that it names by a path.
    Changes = 1,
    /// It creates a name, and fails with EEXIST if a lookup finds that name.
    Creates = 2,
    Other = 3,
}

impl Call {
    pub fn decode(byte: u8) -> Call {
        let known = [Call::Changes, Call::Creates, Call::Other];
        let call = known.into_iter().find(|call| *call as u8 == byte);
        call.unwrap_or(Call::Unknown)
    }
}

impl Request<'_> {
    pub fn encode(&self, id: u64) -> Vec<u8> {
        let body = match self {
            Request::Path(path) => [b"P", *path].concat(),
            Request::Thread(thread) => format!("T{thread}").into_bytes(),
        };
        [&id.to_ne_bytes(), &body[..], b"\0"].concat()
    }

    /// Decodes what follows the ID, up to and including the NUL.
    pub fn decode(body: &[u8]) -> Option<Request<'_>> {
        match body.strip_suffix(b"\0")?.split_first()? {
            (b'P', path) => Some(Request::Path(path)),
            (b'T', digits) => Some(Request::Thread(
                std::str::from_utf8(digits).ok()?.parse().ok()?,
            )),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_survive_encoding() {
        for request in [Request::Path(b"a/\n"), Request::Thread(7)] {
            assert_eq!(Request::decode(&request.encode(1)[ID_LEN..]), Some(request));
        }
        for bad in [&b""[..], b"\0", b"Pa", b"T\0", b"T-1\0", b"X\0"] {
            assert_eq!(Request::decode(bad), None);
        }
        assert_eq!(Call::decode(Call::Creates as u8), Call::Creates);
        assert_eq!(Call::decode(9), Call::Unknown);
    }
}
