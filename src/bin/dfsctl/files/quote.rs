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

//! Turns a file name, which can have any bytes, into text for a message or for a shell.

use common::getopt::shell_word;
use common::text::is_unprintable;

/// `name` as text, if it is UTF-8 without a character on which a terminal may act.
pub fn printable(name: &[u8]) -> Option<&str> {
    let text = str::from_utf8(name).ok();
    text.filter(|text| !text.chars().any(is_unprintable))
}

/// Writes a backslash as `\\`, and each byte of a control character or of invalid UTF-8 as `\xNN`.
pub fn escape(name: &[u8]) -> String {
    let hex = |bytes: &[u8]| String::from_iter(bytes.iter().map(|byte| format!("\\x{byte:02x}")));
    let mut out = String::new();
    for chunk in name.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\\' => out += "\\\\",
                c if is_unprintable(c) => out += &hex(c.to_string().as_bytes()),
                c => out.push(c),
            }
        }
        out += &hex(chunk.invalid());
    }
    out
}

/// Printable text that sh(1) reads as the one word `word`.  Not every shell knows `$'...'`, so
/// printf(1) produces the bytes that cannot be printed.  The shell drops final newlines.
pub fn for_shell(word: &[u8]) -> String {
    if let Some(text) = printable(word) {
        return shell_word(text);
    }
    let encode = |&byte: &u8| match byte {
        b'/' | b'.' | b'_' | b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' => {
            char::from(byte).to_string()
        }
        _ => format!("\\{byte:03o}"),
    };
    let format = String::from_iter(word.iter().map(encode));
    format!("\"$(printf '{format}')\"")
}
