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

//! Looks up DNS SRV records (RFC 2782).

use common::sys::resolver;
use std::io;

/// The record type.
const SRV: u16 = 33;
/// The longest domain name as text, with its final dot.
const NAME_MAX: usize = 254;

/// Returns the host and port of each SRV record of `name`.
pub fn query(name: &str) -> io::Result<Vec<(String, u16)>> {
    Ok(decode(&resolver::query(name, SRV)?).ok_or(io::ErrorKind::InvalidData)?)
}

/// Extracts the host and port of each SRV record from a DNS response; None if it is malformed.  The
/// header has 12 bytes, with the numbers of questions and answers at offset 4.
pub fn decode(answer: &[u8]) -> Option<Vec<(String, u16)>> {
    let mut cursor = Cursor { answer, at: 4 };
    let questions = cursor.number()?;
    let answers = cursor.number()?;
    cursor.at = 12;
    for _ in 0..questions {
        cursor.name()?;
        cursor.at += 4;
    }
    let mut found = Vec::new();
    for _ in 0..answers {
        cursor.name()?;
        let kind = cursor.number()?;
        // Class and time to live.
        cursor.at += 6;
        let len = usize::from(cursor.number()?);
        let next = cursor.at + len;
        if kind == SRV {
            // Priority and weight are ignored: every host is tried.
            cursor.at += 4;
            let port = cursor.number()?;
            found.push((cursor.name()?, port));
            if cursor.at != next {
                return None;
            }
        }
        cursor.at = next;
    }
    Some(found)
}

struct Cursor<'a> {
    answer: &'a [u8],
    at: usize,
}

impl Cursor<'_> {
    /// Reads a big-endian 16-bit number, and advances past it.
    fn number(&mut self) -> Option<u16> {
        let bytes = self.answer.get(self.at..)?.first_chunk()?;
        self.at += 2;
        Some(u16::from_be_bytes(*bytes))
    }

    /// Reads a domain name, following compression pointers.  The result ends in a dot.
    fn name(&mut self) -> Option<String> {
        let mut name = String::new();
        let mut at = self.at;
        let mut end = None;
        // No valid name has more labels; the limit ends pointer loops.
        for _ in 0..128 {
            let len = usize::from(*self.answer.get(at)?);
            at += 1;
            match len {
                0 => {
                    self.at = end.unwrap_or(at);
                    return (name.len() <= NAME_MAX).then_some(name);
                }
                1..=63 => {
                    let label = self.answer.get(at..at + len)?;
                    // As text, a label with a dot would name another host.
                    name += str::from_utf8(label).ok().filter(|s| !s.contains('.'))?;
                    name.push('.');
                    at += len;
                }
                192.. => {
                    let low = usize::from(*self.answer.get(at)?);
                    end.get_or_insert(at + 1);
                    at = (len - 192) << 8 | low;
                }
                _ => return None,
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_a_valid_name_that_ends_with_its_record() {
        let is_accepted = |labels: &[u8], excess: i16| {
            let head = b"\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\x21\0\x01\0\0\0\0";
            let len = (labels.len() as i16 + 7 + excess).to_be_bytes();
            decode(&[&head[..], &len, &[0; 6], labels, &[0; 2]].concat()).is_some()
        };
        assert!(is_accepted(&b"\x01a".repeat(127), 0));
        assert!(!is_accepted(&b"\x02ab".repeat(85), 0));
        assert!(!is_accepted(b"\x03a.b", 0));
        assert!(!is_accepted(b"\x01a", -1) && !is_accepted(b"\x01a", 1));
    }

    #[test]
    fn compressed_truncated_and_looping_answers() {
        let mut answer = vec![0, 1, 0x81, 0x80, 0, 1, 0, 2, 0, 0, 0, 0];
        answer.extend(b"\x04_dfs\x04_tcp\x01a\x00\x00\x21\x00\x01");
        // A CNAME record, then an SRV record whose target points into the question.
        answer.extend(b"\xc0\x0c\x00\x05\x00\x01\x00\x00\x00\x00\x00\x02\xc0\x0c");
        answer.extend(b"\xc0\x0c\x00\x21\x00\x01\x00\x00\x00\x00\x00\x0b");
        answer.extend(b"\x00\x01\x00\x02\x1c\xe8\x02n1\xc0\x16");
        assert_eq!(decode(&answer), Some(vec![("n1.a.".into(), 7400)]));
        for len in 0..answer.len() {
            assert_eq!(decode(&answer[..len]), None, "{len}");
        }
        let last = answer.len() - 1;
        answer[last] = last as u8 - 1;
        assert_eq!(decode(&answer), None);
    }
}
