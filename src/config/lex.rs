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

//! Splits the text of a configuration file into tokens.

use common::text::INVALID;
use std::collections::VecDeque;
use std::fmt;

#[derive(Clone, PartialEq)]
pub enum Kind {
    Word(String),
    Quoted(String),
    Macro(String),
    Open,
    Close,
    Equal,
    Newline,
    End,
    /// A lexical error, with its message.  The rest of its line is dropped.
    Bad(String),
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Kind::Word(s) | Kind::Quoted(s) => write!(f, "\"{s}\""),
            Kind::Macro(s) => write!(f, "\"${s}\""),
            Kind::Open => f.write_str("\"{\""),
            Kind::Close => f.write_str("\"}\""),
            Kind::Equal => f.write_str("\"=\""),
            Kind::Newline => f.write_str("end of line"),
            Kind::End => f.write_str("end of file"),
            Kind::Bad(s) => f.write_str(s),
        }
    }
}

pub struct Token {
    pub kind: Kind,
    pub line: u32,
}

type Chars<'a> = std::iter::Peekable<std::str::Chars<'a>>;

/// Splits configuration text into tokens, which always end with Newline and End.  `is_keyword`
/// recognizes the first word of a statement, to detect one hidden in a comment.
pub fn lex(text: &str, is_keyword: fn(&str) -> bool) -> VecDeque<Token> {
    let mut chars = text.chars().peekable();
    let mut tokens = VecDeque::new();
    let mut line = 1;
    while let Some(c) = chars.next() {
        let kind = match c {
            ' ' | '\t' => continue,
            '\\' if chars.next_if_eq(&'\n').is_some() => {
                line += 1;
                continue;
            }
            '#' if hides_statement(&rest_of_line(&mut chars), is_keyword) => Kind::Bad(
                "carriage return in a comment hides a statement: use one kind of line end".into(),
            ),
            '#' => continue,
            '\n' | '\r' => Kind::Newline,
            '{' => Kind::Open,
            '}' => Kind::Close,
            '=' => Kind::Equal,
            '"' | '\'' => lex_quoted(c, &mut chars),
            '$' => Kind::Macro(take_while(String::new(), &mut chars, is_macro_char)),
            c if is_word_char(c) => Kind::Word(take_while(c.into(), &mut chars, is_word_char)),
            c => unexpected(c, ""),
        };
        let kind = check_end(kind, &mut chars);
        if let Kind::Bad(_) = kind {
            rest_of_line(&mut chars);
        }
        let newline = kind == Kind::Newline;
        tokens.push_back(Token { kind, line });
        line += u32::from(newline);
    }
    tokens.extend([Kind::Newline, Kind::End].map(|kind| Token { kind, line }));
    tokens
}

/// Whether a keyword follows a bare CR in a comment, which an editor may show as a new line.
fn hides_statement(comment: &str, is_keyword: fn(&str) -> bool) -> bool {
    let is_statement = |line: &str| line.split_whitespace().next().is_some_and(is_keyword);
    comment.split('\r').skip(1).any(is_statement)
}

/// Returns the error token for the character `c`.  `INVALID` stands for bytes that were not UTF-8.
fn unexpected(c: char, context: &str) -> Kind {
    match c {
        INVALID => Kind::Bad("not UTF-8: convert the file".into()),
        c => Kind::Bad(format!("unexpected character {c:?}{context}")),
    }
}

/// Reads a string up to `quote` on the same line.  A backslash escapes the quote and itself.
fn lex_quoted(quote: char, chars: &mut Chars<'_>) -> Kind {
    let mut text = String::new();
    loop {
        match chars.next_if(|&c| c != '\n') {
            None => return Kind::Bad("missing closing quote".into()),
            Some(c) if c == quote => return Kind::Quoted(text),
            Some('\\') => text.push(chars.next_if(|&c| c == quote || c == '\\').unwrap_or('\\')),
            // It would end up in process titles and the mount table.
            Some(c) if c.is_control() => return unexpected(c, ""),
            Some(c) => text.push(c),
        }
    }
}

/// Rejects a token that touches the next, as in a$b or "a""b": there is no concatenation.
fn check_end(kind: Kind, chars: &mut Chars<'_>) -> Kind {
    let (Kind::Word(_) | Kind::Quoted(_) | Kind::Macro(_)) = kind else {
        return kind;
    };
    if kind == Kind::Macro(String::new()) {
        return Kind::Bad("missing name after \"$\"".into());
    }
    match chars.peek() {
        None | Some(' ' | '\t' | '\n' | '\r' | '{' | '}' | '=' | '#' | '\\') => kind,
        Some(&c) => unexpected(c, &format!(" after {kind}")),
    }
}

fn rest_of_line(chars: &mut Chars<'_>) -> String {
    take_while(String::new(), chars, |c| c != '\n')
}

/// Consumes characters as long as they are `allowed`, and returns `text` with them appended.
fn take_while(mut text: String, chars: &mut Chars<'_>, allowed: fn(char) -> bool) -> String {
    while let Some(c) = chars.next_if(|&c| allowed(c)) {
        text.push(c);
    }
    text
}

pub fn is_word_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | ':' | '/' | '-')
}

pub fn is_macro_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}
