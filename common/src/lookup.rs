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
//! request = id ("P" path / "T" decimal-thread "/" tail) NUL
//! answer  = id call                                  one for each request, in any order
//! ```
//!
//! `id` has 8 bytes, and `call` is a `Call` in one byte.

pub mod dirs;

use std::time::Duration;

/// The longest path or tail, in bytes.  The kernel accepts no more.
pub const PATH_LEN_MAX: usize = 4095;
/// The longest request without its ID.
pub const BODY_LEN_MAX: usize = "T4294967295/\0".len() + PATH_LEN_MAX;
/// How many requests may be unanswered.  They fit in the socket buffer.
pub const PENDING_MAX: usize = 100;
/// How long the answer about a thread may take.  The thread must first go to sleep, and on a busy
/// machine it may have to wait for a processor to do that.
pub const THREAD_TIMEOUT: Duration = Duration::from_secs(5);
pub const ID_LEN: usize = 8;
pub const ANSWER_LEN: usize = ID_LEN + 1;

#[derive(Debug, PartialEq, Eq)]
pub enum Request<'a> {
    /// Looks up a path below the root of the mount, and fetches its attributes.
    Path(&'a [u8]),
    /// Asks which system call a thread is in.  For a LOOKUP, the *tail* is the name, preceded by
    /// any directories through which the call is suspected to have come.
    Thread(u32, &'a [u8]),
}

/// The kind of system call that has caused a FUSE request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// It cannot be seen.  Also the usual answer to `Request::Path`.
    Unknown = 0,
    /// It changes the attributes of an inode that it names by a path.
    Changes = 1,
    /// It creates the name at the end of the tail, and fails with EEXIST if a lookup finds that.
    Creates = 2,
    /// It creates such a name, but its paths do not show that the LOOKUP is for that one.
    MayCreate = 3,
    Other = 4,
    /// The answer to a `Request::Path` that has failed with ESTALE.
    Stale = 5,
}

fn components(path: &[u8]) -> Vec<&[u8]> {
    let all = path.split(|byte| *byte == b'/');
    all.filter(|name| !matches!(name, [] | [b'.'])).collect()
}

impl Call {
    /// Classifies a call that creates the path `new`.  link(2) also resolves `source`.
    pub fn creating(new: &[u8], source: &[u8], tail: &[u8]) -> Call {
        let [new, source, tail] = [new, source, tail].map(components);
        let Some((_, dirs)) = new.split_last().filter(|_| new.last() == tail.last()) else {
            return Call::Other;
        };
        let has_tail = |path: &[&[u8]]| path.windows(tail.len()).any(|part| part == tail);
        match (new.ends_with(&tail), has_tail(dirs) || has_tail(&source)) {
            (true, false) => Call::Creates,
            (false, true) => Call::Other,
            _ => Call::MayCreate,
        }
    }

    pub fn may_create(self) -> bool {
        matches!(self, Call::Creates | Call::MayCreate)
    }

    pub fn decode(byte: u8) -> Call {
        let known = [
            Call::Changes,
            Call::Creates,
            Call::MayCreate,
            Call::Other,
            Call::Stale,
        ];
        let call = known.into_iter().find(|call| *call as u8 == byte);
        call.unwrap_or(Call::Unknown)
    }
}

impl Request<'_> {
    pub fn encode(&self, id: u64) -> Vec<u8> {
        let body = match self {
            Request::Path(path) => [b"P", *path].concat(),
            Request::Thread(thread, tail) => [format!("T{thread}/").as_bytes(), tail].concat(),
        };
        [&id.to_ne_bytes(), &body[..], b"\0"].concat()
    }

    /// Decodes what follows the ID, up to and including the NUL.
    pub fn decode(body: &[u8]) -> Option<Request<'_>> {
        match body.strip_suffix(b"\0")?.split_first()? {
            (b'P', path) => Some(Request::Path(path)),
            (b'T', rest) => {
                let mut parts = rest.splitn(2, |byte| *byte == b'/');
                let thread = std::str::from_utf8(parts.next()?).ok()?.parse().ok()?;
                Some(Request::Thread(thread, parts.next()?))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_survive_encoding() {
        for request in [Request::Path(b"a/\n"), Request::Thread(7, b"a/b")] {
            assert_eq!(Request::decode(&request.encode(1)[ID_LEN..]), Some(request));
        }
        for bad in [&b""[..], b"\0", b"Pa", b"T7\0", b"T-1/\0", b"X\0"] {
            assert_eq!(Request::decode(bad), None);
        }
        assert_eq!(Call::decode(Call::Creates as u8), Call::Creates);
        assert_eq!(Call::decode(9), Call::Unknown);
    }

    #[test]
    fn only_the_last_component_is_created() {
        for (new, source, tail, want) in [
            ("/a/d/x", "", "x", Call::Creates),
            ("d/.//x/", "", "d/x", Call::Creates),
            ("d/x", "e/x", "d/x", Call::Creates),
            ("x", "", "d/x", Call::MayCreate),
            ("old/x", "", "d/x", Call::MayCreate),
            ("x/x", "", "x", Call::MayCreate),
            ("a/d/x", "b/d/x", "d/x", Call::MayCreate),
            ("d/x/x", "", "d/x", Call::Other),
            ("d/x/y", "", "x", Call::Other),
            ("e/x", "d/x", "d/x", Call::Other),
            ("x", "", "", Call::Other),
            ("", "", "", Call::Other),
        ] {
            let got = Call::creating(new.as_bytes(), source.as_bytes(), tail.as_bytes());
            assert_eq!(got, want, "{new} {source} {tail}");
        }
    }
}
