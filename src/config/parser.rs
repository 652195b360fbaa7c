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

//! A recursive descent parser for the tables of grammar.rs, with macros and error recovery.

use super::file::{FileId, read_config};
use super::lex::{Kind, Token, is_macro_char, lex};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::mem::replace;
use std::path::Path;
use std::rc::Rc;

/// Marks an error that is already in `Parser::errors`.  The caller skips the statement.
pub struct Reported;

pub type Parsed<T> = Result<T, Reported>;

/// Parses the arguments of a statement or option into a `T`.
type Action<T> = fn(&mut Parser, &mut T, &Location) -> Parsed<()>;

/// A statement, or an option of a block.
pub struct Rule<T: 'static> {
    name: &'static str,
    repeats: bool,
    /// Its name is taken for a mistake in an unused macro, or after a CR in a comment.
    pub is_reserved: bool,
    action: Action<T>,
}

/// A rule that may occur once in its scope.
pub const fn one<T>(name: &'static str, action: Action<T>) -> Rule<T> {
    Rule {
        name,
        repeats: false,
        is_reserved: true,
        action,
    }
}

/// A rule that may occur repeatedly.
pub const fn many<T>(name: &'static str, action: Action<T>) -> Rule<T> {
    Rule {
        repeats: true,
        ..one(name, action)
    }
}

impl<T> Rule<T> {
    /// Lets a file use the rule's name for an unused macro, or after a CR in a comment.  This is
    /// for rules of later releases, which must not make an existing file invalid.
    pub const fn unreserved(self) -> Rule<T> {
        Rule {
            is_reserved: false,
            ..self
        }
    }
}

/// The rule whose name begins with the word `word`.
pub fn lookup<T>(table: &'static [Rule<T>], word: &str) -> Option<&'static Rule<T>> {
    let begins_with_word = |rule: &&Rule<T>| rule.name.split(' ').next() == Some(word);
    table.iter().find(begins_with_word)
}

/// Which words begin a rule.
#[derive(Clone, Copy)]
pub struct Keywords {
    pub is_statement: fn(&str) -> bool,
    pub is_statement_or_option: fn(&str) -> bool,
}

#[derive(Clone)]
pub struct Location {
    file: Rc<Path>,
    line: u32,
}

impl Location {
    /// Formats this location for a message that is reported at `error`: "line 2", or "other.conf:2"
    /// if `error` is in another file.
    pub fn relative_to(&self, error: &Location) -> String {
        if self.file == error.file {
            format!("line {}", self.line)
        } else {
            self.to_string()
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file.display(), self.line)
    }
}

/// The scope of statements.  Each block has a scope of its own, numbered from 1.
const TOP_LEVEL: u32 = 0;

pub struct Parser {
    pub errors: Vec<String>,
    /// The file that `tokens` come from.
    pub file: Rc<Path>,
    /// The name of the statement or option that was begun last.
    pub rule: &'static str,
    tokens: VecDeque<Token>,
    keywords: Keywords,
    /// Macros from the command line, which override those of the file.
    overrides: BTreeMap<String, String>,
    macros: BTreeMap<String, String>,
    /// The macros that are defined but not referred to so far, and where.
    unused: BTreeMap<String, Location>,
    /// Where each rule first occurred, by scope and name.
    seen: BTreeMap<(u32, &'static str), Location>,
    last_scope: u32,
    /// The files being read, each included by the one before it.
    include_stack: Vec<FileId>,
}

/// The token stream.
impl Parser {
    pub fn new(keywords: Keywords, overrides: &[(String, String)]) -> Parser {
        Parser {
            errors: Vec::new(),
            file: Path::new("").into(),
            rule: "",
            tokens: VecDeque::new(),
            keywords,
            overrides: overrides.iter().cloned().collect(),
            macros: BTreeMap::new(),
            unused: BTreeMap::new(),
            seen: BTreeMap::new(),
            last_scope: TOP_LEVEL,
            include_stack: Vec::new(),
        }
    }

    /// Records an error message.  Parsing continues unless the caller returns the result as `Err`.
    pub fn error(&mut self, at: &Location, text: impl fmt::Display) -> Reported {
        self.errors.push(format!("{at}: {text}"));
        Reported
    }

    /// Returns the next token without consuming it, after expanding macros.
    pub fn peek(&mut self) -> Kind {
        loop {
            match self.tokens.front().map(|t| (t.kind.clone(), t.line)) {
                Some((Kind::Macro(name), line)) => {
                    self.tokens.pop_front();
                    self.expand(&name, line);
                }
                Some((kind, _)) => return kind,
                None => return Kind::End,
            }
        }
    }

    /// Pushes the tokens of a macro's value, without the lexer's final Newline and End, to the
    /// front of the input.  Definitions on the command line win.  Macros do not nest.
    fn expand(&mut self, name: &str, line: u32) {
        self.unused.remove(name);
        let kinds = match self.overrides.get(name).or(self.macros.get(name)) {
            None => vec![Kind::Bad(format!("macro '{name}' not defined"))],
            Some(value) => {
                let mut tokens = lex(value, |_| false);
                tokens.truncate(tokens.len().saturating_sub(2));
                tokens.into_iter().map(|t| t.kind).collect()
            }
        };
        for kind in kinds.into_iter().rev() {
            let kind = match kind {
                Kind::Newline | Kind::Macro(_) => {
                    Kind::Bad(format!("unexpected {kind} in macro '{name}'"))
                }
                kind => kind,
            };
            self.tokens.push_front(Token { kind, line });
        }
    }

    fn location(&self) -> Location {
        let line = self.tokens.front().map_or(0, |t| t.line);
        let file = self.file.clone();
        Location { file, line }
    }

    /// Reports the next token as unexpected, and leaves it: `skip` must see each brace and newline.
    pub fn expected(&mut self, wanted: &str) -> Reported {
        let text = match self.peek() {
            Kind::Bad(text) => text,
            kind => format!("expected {wanted}, found {kind}"),
        };
        self.error(&self.location(), text)
    }

    /// Consumes the next token if it is `kind`.
    fn take(&mut self, kind: &Kind) -> bool {
        self.peek() == *kind && self.tokens.pop_front().is_some()
    }

    /// Consumes the next token, which must be `kind`.
    pub fn require(&mut self, kind: &Kind) -> Parsed<()> {
        if self.take(kind) {
            Ok(())
        } else {
            Err(self.expected(&kind.to_string()))
        }
    }

    /// Consumes the next token if it is `word`, unquoted.
    pub fn take_word(&mut self, word: &str) -> bool {
        self.take(&Kind::Word(word.into()))
    }

    /// Consumes an unquoted word.  `wanted` describes it for the error message.
    pub fn word(&mut self, wanted: &str) -> Parsed<String> {
        match self.peek() {
            Kind::Word(_) => self.string(wanted),
            _ => Err(self.expected(wanted)),
        }
    }

    /// Consumes a word or a quoted string.  `wanted` describes it for the error message.
    pub fn string(&mut self, wanted: &str) -> Parsed<String> {
        match self.peek() {
            Kind::Word(text) | Kind::Quoted(text) => {
                self.tokens.pop_front();
                Ok(text)
            }
            _ => Err(self.expected(wanted)),
        }
    }

    /// Whether the line after the next token, a newline, begins a statement or a macro.
    fn statement_follows(&self) -> bool {
        let kind = |i| self.tokens.get(i).map(|token: &Token| &token.kind);
        matches!(kind(1), Some(Kind::Word(word))
            if kind(2) == Some(&Kind::Equal) || (self.keywords.is_statement)(word))
    }

    /// Recovers from an error: skips the rest of the statement or option, with any blocks in
    /// it.  With `in_block` it also stops before the brace that closes the enclosing block.
    fn skip(&mut self, in_block: bool) {
        let mut depth = 0u32;
        while let Some(token) = self.tokens.front() {
            match &token.kind {
                Kind::End => return,
                Kind::Newline if depth == 0 => return,
                Kind::Close if depth == 0 && in_block => return,
                // The closing brace is missing, or the opening one was a mistake.
                Kind::Newline if self.statement_follows() => return,
                Kind::Open => depth += 1,
                Kind::Close => depth = depth.saturating_sub(1),
                Kind::Macro(name) => drop(self.unused.remove(name)),
                _ => (),
            }
            self.tokens.pop_front();
        }
    }
}

/// Files, statements and blocks.
impl Parser {
    /// Parses a whole file, then resumes the current one.  Fails only if it cannot be read.
    pub fn parse_file<T>(
        &mut self,
        path: &Path,
        table: &'static [Rule<T>],
        into: &mut T,
    ) -> Result<(), String> {
        let (text, id) = read_config(path)?;
        if self.include_stack.contains(&id) {
            return Err("includes itself".into());
        }
        let file = replace(&mut self.file, path.into());
        let tokens = lex(&text, self.keywords.is_statement_or_option);
        let tokens = replace(&mut self.tokens, tokens);
        self.include_stack.push(id);
        while self.peek() != Kind::End {
            if !self.take(&Kind::Newline) && self.statement(table, into).is_err() {
                self.skip(false);
            }
        }
        self.include_stack.pop();
        self.file = file;
        self.tokens = tokens;
        Ok(())
    }

    /// Parses one line: a macro definition `name = value`, or a statement from `table`.
    fn statement<T>(&mut self, table: &'static [Rule<T>], into: &mut T) -> Parsed<()> {
        let at = self.location();
        let word = self.word("a statement")?;
        if self.take(&Kind::Equal) {
            self.define(word, at)?;
        } else {
            self.apply_rule("statement", table, TOP_LEVEL, &word, into, &at)?;
        }
        self.require(&Kind::Newline)
    }

    /// Parses the value of the macro `name`, and tracks the macro as unused until it is expanded.
    fn define(&mut self, name: String, at: Location) -> Parsed<()> {
        if !name.chars().all(is_macro_char) {
            return Err(self.error(&at, format!("bad macro name \"{name}\"")));
        }
        let value = self.string("a macro value")?;
        if self.macros.insert(name.clone(), value).is_none() {
            self.unused.insert(name, at);
        }
        Ok(())
    }

    /// Reports each line like `data = "/x"` that was probably meant as a statement.  A macro
    /// may have such a name if it is used, or if the statement is given as well.
    pub fn check_unused_macros<T>(&mut self, table: &'static [Rule<T>]) {
        for (name, at) in std::mem::take(&mut self.unused) {
            let is_named = |rule: &&Rule<T>| {
                rule.name.replace(' ', "_") == name || rule.name.strip_suffix(" on") == Some(&name)
            };
            let rule = table.iter().filter(|rule| rule.is_reserved).find(is_named);
            if let Some(rule) = rule.filter(|rule| !self.has_statement(rule.name)) {
                let fix = format!("write \"{}\" without \"=\"", rule.name);
                let text = format!("\"{name} =\" defines a macro that is never used: {fix}");
                self.error(&at, text);
            }
        }
    }

    /// Whether the statement has occurred, even with errors.
    pub fn has_statement(&self, name: &'static str) -> bool {
        self.seen.contains_key(&(TOP_LEVEL, name))
    }

    /// Whether the option has occurred in the last block.
    pub fn has_option(&self, name: &'static str) -> bool {
        self.seen.contains_key(&(self.last_scope, name))
    }

    /// Parses the rest of the statement or option that begins with `word`, and reports a duplicate
    /// within `scope` (the top level or one block).  `what` names the kind of rule for messages.
    fn apply_rule<T>(
        &mut self,
        what: &str,
        table: &'static [Rule<T>],
        scope: u32,
        word: &str,
        into: &mut T,
        at: &Location,
    ) -> Parsed<()> {
        // Rules may share their first word.
        let is_named = |rule: &&Rule<T>| match rule.name.split_once(' ') {
            Some((first, second)) => first == word && self.peek() == Kind::Word(second.into()),
            None => false,
        };
        let Some(rule) = table.iter().find(is_named).or(lookup(table, word)) else {
            return Err(self.error(at, format!("unknown {what} \"{word}\"")));
        };
        for part in rule.name.split(' ').skip(1) {
            self.require(&Kind::Word(part.into()))?;
        }
        let key = (scope, rule.name);
        if let Some(first) = self.seen.get(&key).filter(|_| !rule.repeats) {
            let line = first.relative_to(at);
            self.error(at, format!("{} already set at {line}", rule.name));
        } else {
            self.seen.insert(key, at.clone());
        }
        self.rule = rule.name;
        (rule.action)(self, into, at)
    }

    /// Parses options between braces, one on each line; `what` names the enclosing statement.  A
    /// statement keyword that is no option is reported as a missing closing brace.
    pub fn block<T>(&mut self, what: &str, table: &'static [Rule<T>], into: &mut T) -> Parsed<()> {
        let opened = self.location().line;
        self.require(&Kind::Open)?;
        self.last_scope += 1;
        let scope = self.last_scope;
        while !self.take(&Kind::Close) {
            match self.peek() {
                Kind::Newline => drop(self.tokens.pop_front()),
                Kind::End => return Err(self.unclosed(opened)),
                Kind::Word(word)
                    if (self.keywords.is_statement)(&word) && lookup(table, &word).is_none() =>
                {
                    self.unclosed(opened);
                    // End the current statement, so that the next one is parsed normally.
                    let kind = Kind::Newline;
                    let line = self.location().line;
                    self.tokens.push_front(Token { kind, line });
                    break;
                }
                _ => {
                    if self.option(what, table, scope, into).is_err() {
                        self.skip(true);
                    }
                }
            }
        }
        Ok(())
    }

    /// Reports that the block which began in line `opened` has no closing brace.
    fn unclosed(&mut self, opened: u32) -> Reported {
        let text = format!("missing \"}}\" for line {opened} before {}", self.peek());
        self.error(&self.location(), text)
    }

    /// Parses one option in the block of the statement `what`.  It leaves the newline or closing
    /// brace that must follow.
    fn option<T>(
        &mut self,
        what: &str,
        table: &'static [Rule<T>],
        scope: u32,
        into: &mut T,
    ) -> Parsed<()> {
        let at = self.location();
        let what = format!("{what} option");
        let word = self.word(&format!("a {what}"))?;
        self.apply_rule(&what, table, scope, &word, into, &at)?;
        match self.peek() {
            Kind::Newline | Kind::Close => Ok(()),
            _ => Err(self.expected("end of line")),
        }
    }
}
