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

//! The options that every command has: -h, --help, -I, -y; and -j, where its row lists it.
//! They are taken out of the arguments before the command parses them.

use Operand::{Directory, File, Program};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    pub wants_help: bool,
    /// -I: a person runs the command.
    pub is_interactive: bool,
    /// -y: do not ask.
    pub is_confirmed: bool,
    /// -j after the command.  With -j before it, scripts rely on a plain token or "ok".
    pub wants_json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operand {
    Word,
    /// A node ID, for which the user may give a name.  A command has at most one.
    Node,
    /// A path in the replicated file system, possibly through a mount.
    Path,
    /// A local file.
    File,
    /// A local directory.
    Directory,
    /// Another program, with its own options.
    Program,
}

pub fn is_help(word: &OsStr) -> bool {
    word == "-h" || word == "--help"
}

impl Flags {
    /// If `word` is exactly -h, --help, -I or -y, sets its flag and returns true.
    pub fn take(&mut self, word: &OsStr) -> bool {
        self.wants_help |= is_help(word);
        self.is_confirmed |= word == "-y";
        self.is_interactive |= word == "-I";
        is_help(word) || word == "-I" || word == "-y"
    }

    /// Records the common options among the arguments `words` of a command, and returns the other
    /// words.  `options` is the command's getopt(3) string and `kinds` are its operands; they tell
    /// which words are values or belong to another program.
    pub fn strip(&mut self, options: &str, kinds: &[Operand], words: &[OsString]) -> Vec<OsString> {
        let mut words = words.iter();
        let mut kept = Vec::new();
        let mut operands = 0;
        let mut is_value = false;
        // A local file or a program may be called -y.
        let may_trail = !matches!(kinds, [_, File | Directory | Program]);
        for word in words.by_ref() {
            let is_option = operands == 0 && matches!(word.as_bytes(), [b'-', _, ..]);
            if is_help(word) {
                self.wants_help = true;
            } else if std::mem::take(&mut is_value) {
                kept.push(word.clone());
            } else if word == "--" || kinds.get(operands) == Some(&Program) {
                kept.push(word.clone());
                break;
            } else if may_trail && self.take(word) {
                continue;
            } else if is_option {
                let rest;
                (rest, is_value) = self.strip_group(options, word.as_bytes());
                kept.extend((rest != "-").then_some(rest));
            } else {
                operands += 1;
                kept.push(word.clone());
            }
        }
        kept.extend(words.cloned());
        kept
    }

    /// Records and removes I, y and, if `options` has it, j from a group such as -dy.  Returns the
    /// rest, and whether the next word is the value of the group's last option.
    fn strip_group(&mut self, options: &str, mut group: &[u8]) -> (OsString, bool) {
        let mut kept = Vec::new();
        let mut is_value_next = false;
        // An unknown long option is left for the command to refuse.
        let is_long = group.starts_with(b"--");
        while let Some(&letter) = group.split_off_first() {
            if b"Iy".contains(&letter) && !is_long {
                self.take(OsStr::from_bytes(&[b'-', letter]));
                continue;
            }
            if letter == b'j' && !is_long && options.contains('j') {
                self.wants_json = true;
                continue;
            }
            kept.push(letter);
            if options.contains(&format!("{}:", char::from(letter))) {
                kept.extend(group);
                is_value_next = group.is_empty();
                break;
            }
        }
        (OsString::from_vec(kept), is_value_next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The letters of the flags that are found, a colon, and the remaining words.
    fn strip(tail: Operand, line: &str) -> String {
        let words: Vec<_> = line.split(' ').map(OsString::from).collect();
        let mut flags = Flags::default();
        let kept = flags.strip("dlno:w", &[Operand::Path, tail], &words);
        let found = [
            (flags.wants_help, "h"),
            (flags.is_interactive, "I"),
            (flags.is_confirmed, "y"),
        ];
        let found: String = found.iter().filter(|f| f.0).map(|f| f.1).collect();
        format!("{found}:{}", kept.join(OsStr::new(" ")).display())
    }

    #[test]
    fn only_options_are_taken() {
        use Operand::Word;
        for (tail, line, want) in [
            (Word, "-y a", "y:a"),
            (Word, "-yy -dyn a", "y:-dn a"),
            (Word, "-l -y a", "y:-l a"),
            (Word, "a b -y", "y:a b"),
            (Word, "-o -y a", ":-o -y a"),
            (Word, "-yo -y a", "y:-o -y a"),
            (Word, "-otony -y a", "y:-otony a"),
            (Word, "-- -y -h", ":-- -y -h"),
            (Word, "-o -- -y", "y:-o --"),
            (Word, "--yes a", ":--yes a"),
            (Word, "a -n", ":a -n"),
            (Word, "a b --help", "h:a b"),
            (File, "-y a -y", "y:a -y"),
            (Word, "-dI a -I", "I:-d a"),
            (File, "-I a -I", "I:a -I"),
            (Program, "a xargs -I", ":a xargs -I"),
            (File, "a -h", "h:a"),
            (Program, "-o 1 -y a rm -y -h", "y:-o 1 a rm -y -h"),
            (Program, "a -y --help", ":a -y --help"),
            (Program, "a --help", "h:a"),
        ] {
            assert_eq!(strip(tail, line), want, "{line}");
        }
    }
}
