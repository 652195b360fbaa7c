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

//! The scripts of dfsctl txn: UTF-8, with one statement on each line.
//!
//! ```text
//!   if PATH absent | exists | version VERSION
//!   put PATH from FILE [mode MODE] [owner OWNER]
//!   mkdir PATH [mode MODE] [owner OWNER]
//!   rename PATH PATH [exchange]
//!   rm PATH
//!   commit
//! ```
//!
//! Lines end with LF, with CRLF or, throughout the script, with CR.
//!
//! Blanks separate words.  A word in double quotes may contain blanks, `\"` and `\\`.  A word that
//! begins with `#` starts a comment.  The final `commit` shows that the script was not cut off.

use super::plan::{self, Action, Item, Plan, Source, UserPath};
use super::report::{Failure, Outcome};
use common::transaction::{Access, Expect, ITEMS_MAX};
use std::io::Read;

/// The longest script, in bytes.
const SCRIPT_MAX: usize = 1 << 20;

const SYNTAX: &[&str] = &[
    "if path absent | exists | version version",
    "put path from file [mode mode] [owner owner]",
    "mkdir path [mode mode] [owner owner]",
    "rename path path [exchange]",
    "rm path",
    "commit",
];

/// Reads and parses a script of dfsctl txn.  A leading byte order mark is ignored.
pub fn read(source: &Source) -> Outcome<Plan> {
    let mut bytes = Vec::new();
    let mut input = source.open()?.take(SCRIPT_MAX as u64 + 1);
    let read = input.read_to_end(&mut bytes);
    read.map_err(|e| Failure::error(e).at(source))?;
    if bytes.len() > SCRIPT_MAX {
        return Err(Failure::error("script is longer than 1 MiB"));
    }
    parse(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes))
}

/// Parses a script of dfsctl txn.  Its last statement must be `commit`, which shows that the script
/// was not cut off.
pub fn parse(script: &[u8]) -> Outcome<Plan> {
    let mut plan = Plan::default();
    let mut is_complete = false;
    let line_end = if script.contains(&b'\n') {
        b'\n'
    } else {
        b'\r'
    };
    for (number, line) in (1..).zip(script.split(|byte| *byte == line_end)) {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let added = words(line).and_then(|words| {
            match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
                [] => {}
                _ if is_complete => return Err(Failure::error("statement after commit")),
                ["commit"] => is_complete = true,
                ref words => add_statement(&mut plan, number, words)?,
            }
            Ok(())
        });
        added.map_err(|failure| failure.at(format_args!("line {number}")))?;
    }
    if is_complete {
        Ok(plan)
    } else {
        Err(Failure::error(
            "script is incomplete: its last line must be commit",
        ))
    }
}

/// Parses the `words` of one script line, and adds them to `plan` as a condition or a step.
fn add_statement(plan: &mut Plan, line: usize, words: &[&str]) -> Outcome {
    if plan.conditions.len() + plan.steps.len() == ITEMS_MAX {
        return Err(Failure::error(format!("more than {ITEMS_MAX} statements")));
    }
    let line = Some(line);
    let (path, what) = match *words {
        ["if", path, ref test @ ..] => {
            let what = match *test {
                ["absent"] => Expect::Absent,
                ["exists"] => Expect::Exists,
                ["version", version] => Expect::Version(plan::version(version)?),
                _ => return Err(syntax_error(words)),
            };
            let path = UserPath::parse(path)?;
            plan.conditions.push(Item { line, path, what });
            return Ok(());
        }
        ["put", path, "from", file, ref options @ ..] => {
            let access = access(options)?.ok_or_else(|| syntax_error(words))?;
            (path, Action::Put(Source::file(file.into())?, access))
        }
        ["mkdir", path, ref options @ ..] => {
            let access = access(options)?.ok_or_else(|| syntax_error(words))?;
            (path, Action::Mkdir(access))
        }
        ["rename", path, to] | ["rename", path, to, "exchange"] => {
            let to = UserPath::parse(to)?;
            let exchange = words.len() == 4;
            (path, Action::Rename { to, exchange })
        }
        ["rm", path] => (path, Action::Remove),
        _ => return Err(syntax_error(words)),
    };
    let path = UserPath::parse(path)?;
    plan.steps.push(Item { line, path, what });
    Ok(())
}

/// Parses the options of put and mkdir; None if one is unknown, repeated or without a value.
fn access(options: &[&str]) -> Outcome<Option<Access>> {
    let mut access = plan::default_access();
    for option in options.chunks(2) {
        match *option {
            ["mode", mode] if access.mode.is_none() => access.mode = Some(plan::mode(mode)?),
            ["owner", owner] if access.uid.or(access.gid).is_none() => {
                (access.uid, access.gid) = plan::owner(owner)?;
            }
            _ => return Ok(None),
        }
    }
    Ok(Some(access))
}

/// The error for a malformed statement: the syntax of its keyword, or else the valid keywords.
fn syntax_error(words: &[&str]) -> Failure {
    let first = words.first().copied().unwrap_or_default();
    let matches = |syntax: &&&str| syntax.split(' ').next() == Some(first);
    Failure::error(match SYNTAX.iter().find(matches) {
        Some(syntax) => format!("expected: {syntax}"),
        None => format!("\"{first:.40}\": expected if, put, mkdir, rename, rm or commit"),
    })
}

/// Splits a line into words at blanks, removes their quotes, and drops a comment.
fn words(line: &[u8]) -> Outcome<Vec<String>> {
    if line.contains(&b'\r') {
        return Err(Failure::error("carriage return within the line"));
    }
    let mut rest = str::from_utf8(line).map_err(|_| Failure::error("not valid UTF-8"))?;
    let mut words = Vec::new();
    loop {
        rest = rest.trim_start_matches(is_blank);
        if rest.is_empty() || rest.starts_with('#') {
            return Ok(words);
        }
        let word;
        (word, rest) = match rest.strip_prefix('"') {
            Some(quoted) => unquote(quoted)?,
            None => {
                let end = rest.find(|c| is_blank(c) || c == '"');
                let (word, after) = rest.split_at(end.unwrap_or(rest.len()));
                (word.into(), after)
            }
        };
        if !rest.is_empty() && !rest.starts_with(is_blank) {
            return Err(Failure::error("quotes must enclose a whole word"));
        }
        words.push(word);
    }
}

fn is_blank(c: char) -> bool {
    c == ' ' || c == '\t'
}

/// Splits `text`, which follows an opening quote, into the word and what follows its closing quote.
fn unquote(text: &str) -> Outcome<(String, &str)> {
    let mut word = String::new();
    let mut chars = text.chars();
    loop {
        word.push(match chars.next() {
            None => return Err(Failure::error("missing closing quote")),
            Some('"') => return Ok((word, chars.as_str())),
            Some('\\') => match chars.next() {
                Some(c @ ('"' | '\\')) => c,
                _ => return Err(Failure::error("only \" and \\ may follow a backslash")),
            },
            Some(c) => c,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCRIPT: &str = "# é\nif /a version 7.1\n\tput \"/a \\\"b\\\\\" from /dev/null mode 600\n\
                          rename /x /y#z exchange # why\nmkdir /d owner 3:4\nrm /e\ncommit";

    #[test]
    fn statements() {
        let plan = parse(SCRIPT.as_bytes()).unwrap();
        let steps: Vec<String> = plan.steps.iter().map(Item::to_string).collect();
        assert_eq!(
            steps,
            ["line 3: /a \"b\\", "line 4: /x", "line 5: /d", "line 6: /e"]
        );
        let to = UserPath::parse("/y#z").unwrap();
        let exchange = true;
        assert_eq!(plan.steps[1].what, Action::Rename { to, exchange });
        assert_eq!(
            plan.conditions[0].what,
            Expect::Version("7.1".parse().unwrap())
        );
    }

    #[test]
    fn line_ends() {
        let plan = |script: &str| parse(script.as_bytes()).map(|p| (p.conditions, p.steps));
        let want = plan(SCRIPT).unwrap();
        for end in ["\r\n", "\r"] {
            let script = SCRIPT.replace('\n', end);
            assert_eq!(plan(&script).as_ref(), Ok(&want));
            assert_eq!(plan(&(script + end)).as_ref(), Ok(&want));
        }
        assert_eq!(plan(&SCRIPT.replacen('\n', "\r\n", 2)), Ok(want));
        // An editor may show the statement after the carriage return as a line of its own.
        assert!(plan("# why\rif /a absent\nrm /a\ncommit\n").is_err());
    }

    #[test]
    fn a_script_that_is_cut_anywhere_is_refused() {
        for len in 0..SCRIPT.len() {
            assert!(parse(&SCRIPT.as_bytes()[..len]).is_err(), "{len}");
        }
    }
}
