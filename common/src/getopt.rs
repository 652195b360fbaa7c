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

//! Command-line parsing in the style of getopt(3).  Arguments need not be UTF-8.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

pub struct Args {
    /// Each option letter with its value, which is empty if it takes none.
    pub options: Vec<(char, OsString)>,
    pub operands: Vec<OsString>,
}

impl Args {
    pub fn has(&self, letter: char) -> bool {
        self.options.iter().any(|(option, _)| *option == letter)
    }
}

/// `spec` lists the option letters, with a colon after each one that takes a value.
/// Returns None for an unknown option or a missing value.
pub fn getopt(args: impl IntoIterator<Item = OsString>, spec: &str) -> Option<Args> {
    let mut args = args.into_iter().peekable();
    let mut options = Vec::new();
    while let Some(arg) = args.next_if(|arg| matches!(arg.as_bytes(), [b'-', _, ..])) {
        if arg == "--" {
            break;
        }
        let mut rest = arg.as_bytes().get(1..)?;
        while let Some(&letter) = rest.split_off_first() {
            let letter = char::from(letter);
            let (_, after) = spec.split_once(letter).filter(|_| letter != ':')?;
            let value = if !after.starts_with(':') {
                OsString::new()
            } else if rest.is_empty() {
                args.next()?
            } else {
                OsStr::from_bytes(std::mem::take(&mut rest)).into()
            };
            options.push((letter, value));
        }
    }
    let operands = args.collect();
    Some(Args { options, operands })
}

/// Quotes `word` if a shell would not take it as it is.
pub fn shell_word(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+:@,".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.into()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(line: &[u8]) -> Option<String> {
        let words = line.split(|b| *b == b' ').filter(|word| !word.is_empty());
        let args = getopt(words.map(|w| OsStr::from_bytes(w).into()), "df:nv")?;
        let show = |arg: &OsString| format!("{} ", arg.as_bytes().escape_ascii());
        let options = args.options.iter().map(|(c, v)| format!("{c}{}", show(v)));
        let operands: String = args.operands.iter().map(show).collect();
        Some(options.collect::<String>() + "| " + &operands)
    }

    #[test]
    fn options() {
        for (line, want) in [
            (&b""[..], "| "),
            (b"-nv", "n v | "),
            (b"-n -fx", "n fx | "),
            (b"-nf x a", "n fx | a "),
            (b"-d a -n", "d | a -n "),
            (b"-d -- -n", "d | -n "),
            (b"-", "| - "),
            (b"-f\xff \xfe", "f\\xff | \\xfe "),
        ] {
            assert_eq!(get(line).as_deref(), Some(want));
        }
        for bad in [&b"-x"[..], b"-f", b"-:", b"-n-", b"-\xff"] {
            assert_eq!(get(bad), None);
        }
    }
}
