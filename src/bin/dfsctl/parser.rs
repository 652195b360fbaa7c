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

//! The commands of dfsctl(8): tables, and the one function that matches words
//! against them.  Runs in dfsctl; it never prints, connects or exits.

#![forbid(unsafe_code)]

use crate::getopt::getopt;
use common::conf::{parse_size, DEFAULTS};
use common::ctl::{CtlReq, MemberRole};
use common::fs::NodeId;
use common::log::reason;
use std::ffi::OsString;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::{Component, PathBuf};

/// What fits a request.
const PATH_MAX: usize = 4096;

/// One word of a command: what to ask when it is the last, or the words that
/// may follow.
struct Token {
    word: &'static str,
    then: Then,
}

/// The words that may stand at one position, in one group for each release that added
/// any, oldest first.  A released group never changes, so that its abbreviations last.
type Table = &'static [&'static [Token]];

enum Then {
    Ask(CtlReq),
    /// Options and operands of its own.
    Parse(fn(&[String]) -> Result<CtlReq, Invalid>),
    Next(Table),
    /// The words behind it are no words of ours.
    Lock,
    Recover,
}

/// What is to be done.
#[derive(Debug, PartialEq, Eq)]
pub enum Parsed<'a> {
    Ask(CtlReq),
    /// The arguments of dfsctl lock.
    Lock(&'a [String]),
    /// Somebody has to type what for.
    Recover,
}

const fn ask(word: &'static str, req: CtlReq) -> Token {
    Token {
        word,
        then: Then::Ask(req),
    }
}

const fn parsed(word: &'static str, by: fn(&[String]) -> Result<CtlReq, Invalid>) -> Token {
    Token {
        word,
        then: Then::Parse(by),
    }
}

const fn next(word: &'static str, table: Table) -> Token {
    Token {
        word,
        then: Then::Next(table),
    }
}

const MAIN: Table = &[
    &[
        parsed("cancel", cancel),
        Token {
            word: "lock",
            then: Then::Lock,
        },
        next("log", LOG),
        parsed("quota", quota),
        ask("reload", CtlReq::Reload),
        next("show", SHOW),
        ask("status", CtlReq::ShowSummary),
        ask("stop", CtlReq::Stop),
    ],
    &[
        parsed("address", address),
        parsed("demote", |words| {
            let votes = false;
            number(words).map(|node| CtlReq::SetVoter { node, votes })
        }),
        parsed("init", init),
        parsed("join", join),
        ask("leave", CtlReq::Leave),
        parsed("promote", |words| {
            let votes = true;
            number(words).map(|node| CtlReq::SetVoter { node, votes })
        }),
        Token {
            word: "recover",
            then: Then::Recover,
        },
        parsed("remove", |words| number(words).map(CtlReq::Remove)),
        parsed("replace", |words| number(words).map(CtlReq::Replace)),
        parsed("token", |words| optional(words).map(CtlReq::CreateToken)),
        parsed("transfer", |words| optional(words).map(CtlReq::Transfer)),
        ask("verify", CtlReq::Verify),
    ],
    // Not released yet: new commands go here.
    &[],
];

const LOG: Table = &[&[
    ask("brief", CtlReq::LogVerbose(false)),
    ask("verbose", CtlReq::LogVerbose(true)),
]];

const SHOW: Table = &[
    &[
        ask("locks", CtlReq::ShowLocks),
        ask("log", CtlReq::ShowLog),
        ask("mounts", CtlReq::ShowMounts),
        ask("peers", CtlReq::ShowPeers),
        ask("summary", CtlReq::ShowSummary),
    ],
    &[
        ask("discovery", CtlReq::ShowDiscovery),
        ask("recoveries", CtlReq::ShowRecoveries),
        ask("sync", CtlReq::ShowSync),
    ],
];

/// Why words are no command, and the words that would have been one here.
#[derive(Debug, PartialEq, Eq)]
pub struct Invalid {
    error: String,
    valid: Vec<&'static str>,
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.error)?;
        if !self.valid.is_empty() {
            f.write_str("\nvalid commands/args:")?;
        }
        for word in &self.valid {
            write!(f, "\n  {word}")?;
        }
        Ok(())
    }
}

fn invalid(error: String, table: Table) -> Invalid {
    let tokens = table.iter().copied().flatten();
    let mut valid: Vec<_> = tokens.map(|token| token.word).collect();
    valid.sort_unstable();
    Invalid { error, valid }
}

/// The oldest group in which `word` is a word, or the prefix of exactly one, decides.
/// A prefix that is ambiguous in one group can only be a whole word of a later one.
fn match_token(word: &str, table: Table) -> Result<&'static Token, Invalid> {
    let mut is_ambiguous = false;
    for group in table {
        if let Some(token) = group.iter().find(|token| token.word == word) {
            return Ok(token);
        }
        let mut found = group.iter().filter(|token| token.word.starts_with(word));
        match (found.next(), found.next()) {
            (Some(token), None) if !is_ambiguous => return Ok(token),
            (Some(_), _) => is_ambiguous = true,
            (None, _) => {}
        }
    }
    Err(match is_ambiguous {
        true => invalid(format!("ambiguous argument: {word}"), table),
        false => invalid(format!("unknown argument: {word}"), table),
    })
}

pub fn parse(words: &[String]) -> Result<Parsed<'_>, Invalid> {
    let mut table = MAIN;
    let mut words = words;
    loop {
        let (word, rest) = match words.split_first() {
            Some((word, rest)) if !word.is_empty() => (word, rest),
            _ => return Err(invalid("missing argument:".into(), table)),
        };
        match &match_token(word, table)?.then {
            Then::Next(next) => table = next,
            Then::Parse(by) => return by(rest).map(Parsed::Ask),
            Then::Ask(req) => {
                return match rest {
                    [] => Ok(Parsed::Ask(req.clone())),
                    [word, ..] => Err(superfluous(word)),
                }
            }
            Then::Lock => return Ok(Parsed::Lock(rest)),
            Then::Recover => {
                return match rest {
                    [] => Ok(Parsed::Recover),
                    [word, ..] => Err(superfluous(word)),
                }
            }
        }
        words = rest;
    }
}

fn superfluous(word: &str) -> Invalid {
    invalid(format!("superfluous argument: {word}"), &[])
}

/// The words behind `cancel`.
fn cancel(words: &[String]) -> Result<CtlReq, Invalid> {
    match words {
        [] => Err(invalid("missing argument: number".into(), &[])),
        [number] => match number.parse() {
            Ok(number) => Ok(CtlReq::CancelLock(number)),
            Err(_) => Err(invalid(format!("no number: {number}"), &[])),
        },
        [_, word, ..] => Err(superfluous(word)),
    }
}

/// A node or none.
fn optional(words: &[String]) -> Result<Option<NodeId>, Invalid> {
    match words {
        [] => Ok(None),
        _ => number(words).map(Some),
    }
}

/// The number of a node, and nothing else.
fn number(words: &[String]) -> Result<NodeId, Invalid> {
    match words {
        [] => Err(invalid("missing argument: number".into(), &[])),
        [node] => match node.parse() {
            Ok(node) => Ok(NodeId(node)),
            Err(_) => Err(invalid(format!("no number: {node}"), &[])),
        },
        [_, word, ..] => Err(superfluous(word)),
    }
}

fn ip(text: &str) -> Result<IpAddr, Invalid> {
    let ip = text.parse::<IpAddr>();
    ip.map_err(|_| invalid(format!("no address: {text}"), &[]))
}

/// The words behind `address`: a node, its address, and maybe the port.
fn address(words: &[String]) -> Result<CtlReq, Invalid> {
    let (node, words) = words.split_at(words.len().min(1));
    let node = number(node)?;
    let (ip, port) = match words {
        [] => return Err(invalid("missing argument: address".into(), &[])),
        [addr] => (ip(addr)?, Some(DEFAULTS.port)),
        [addr, port] => (ip(addr)?, port.parse().ok().filter(|port| *port > 0)),
        [_, _, word, ..] => return Err(superfluous(word)),
    };
    let port = port.ok_or_else(|| invalid("not a port".into(), &[]))?;
    let addr = SocketAddr::new(ip, port);
    Ok(CtlReq::SetAddress { node, addr })
}

/// The words behind `init`.
fn init(words: &[String]) -> Result<CtlReq, Invalid> {
    let (cluster, addr) = match words {
        [] => return Err(invalid("missing argument: name of the cluster".into(), &[])),
        [cluster] => (cluster, None),
        [cluster, addr] => (cluster, Some(ip(addr)?)),
        [_, _, word, ..] => return Err(superfluous(word)),
    };
    let cluster = cluster.clone();
    Ok(CtlReq::Init { cluster, addr })
}

/// The words behind `join`.
fn join(words: &[String]) -> Result<CtlReq, Invalid> {
    let usage = || invalid("usage: dfsctl join [-l | -w] token".into(), &[]);
    let args = getopt(words.iter().map(OsString::from), "lw").ok_or_else(usage)?;
    let role = match args.options[..] {
        [] => MemberRole::Voter,
        [('l', _)] => MemberRole::Learner,
        [('w', _)] => MemberRole::Witness,
        _ => return Err(usage()),
    };
    match args.operands.as_slice() {
        [token] => Ok(CtlReq::Join {
            token: token.clone(),
            role,
        }),
        _ => Err(usage()),
    }
}

/// The words behind `quota`.
fn quota(words: &[String]) -> Result<CtlReq, Invalid> {
    let usage = || {
        invalid(
            "usage: dfsctl quota [-d] [-b bytes] [-i inodes] [path]".into(),
            &[],
        )
    };
    let args = getopt(words.iter().map(OsString::from), "b:di:").ok_or_else(usage)?;
    let (mut bytes, mut inodes, mut drops) = (None, None, false);
    for (option, value) in args.options {
        let limit = || match parse_size(&value) {
            Some(Some(n)) => Ok(Some(n)),
            _ => Err(invalid(format!("not a size: {value}"), &[])),
        };
        match option {
            'b' => bytes = limit()?,
            'i' => inodes = limit()?,
            _ => drops = true,
        }
    }
    let sets = bytes.is_some() || inodes.is_some();
    let path = match args.operands.as_slice() {
        [] if sets || drops => return Err(usage()),
        [] => return Ok(CtlReq::ShowQuota(None)),
        [path] => absolute(path)?.into(),
        [_, word, ..] => return Err(superfluous(word)),
    };
    match (sets, drops) {
        (true, true) => Err(usage()),
        (true, false) => Ok(CtlReq::SetQuota {
            path,
            bytes,
            inodes,
        }),
        (false, true) => Ok(CtlReq::DropQuota(path)),
        (false, false) => Ok(CtlReq::ShowQuota(Some(path))),
    }
}

/// A path without `.` and `..`; symbolic links are raftd's to refuse.
fn absolute(path: &str) -> Result<String, Invalid> {
    let bad = |why: &str| invalid(format!("{path}: {why}"), &[]);
    if path.len() > PATH_MAX {
        return Err(bad("path too long"));
    }
    let whole = std::path::absolute(path).map_err(|e| bad(&reason(&e)))?;
    let mut plain = PathBuf::new();
    for part in whole.components() {
        match part {
            Component::ParentDir => drop(plain.pop()),
            part => plain.push(part),
        }
    }
    let plain = plain.into_os_string().into_string();
    plain.map_err(|_| bad("not a text"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The words of each release, at each position.  Append here when a release is made.
    const RELEASED: &[(Table, &str)] = &[
        // 9942f08
        (MAIN, "cancel lock log quota reload show status stop"),
        (LOG, "brief verbose"),
        (SHOW, "locks log mounts peers summary"),
        // 174c48a
        (
            MAIN,
            "address cancel demote init join leave lock log promote quota recover reload \
             remove replace show status stop token transfer verify",
        ),
        (LOG, "brief verbose"),
        (
            SHOW,
            "discovery locks log mounts peers recoveries summary sync",
        ),
    ];

    fn meaning(word: &str, table: Table) -> Option<&'static str> {
        match_token(word, table).ok().map(|token| token.word)
    }

    #[test]
    fn released_abbreviations_keep_their_meaning() {
        for (table, words) in RELEASED {
            for word in words.split(' ') {
                for prefix in (1..=word.len()).map(|len| &word[..len]) {
                    let matches = words.split(' ').filter(|w| w.starts_with(prefix));
                    if prefix == word || matches.count() == 1 {
                        assert_eq!(meaning(prefix, table), Some(word), "{prefix}");
                    }
                }
            }
        }
    }

    /// Fails for a new word that is an abbreviation of an older one.
    #[test]
    fn every_word_can_be_typed() {
        for (table, _) in RELEASED {
            for token in table.iter().copied().flatten() {
                assert_eq!(meaning(token.word, table), Some(token.word));
            }
        }
    }

    #[test]
    fn later_words_take_only_free_prefixes() {
        const TABLE: Table = &[
            &[ask("status", CtlReq::Stop), ask("stop", CtlReq::Stop)],
            &[ask("stash", CtlReq::Stop), ask("st", CtlReq::Stop)],
            &[ask("salvage", CtlReq::Stop)],
        ];
        for (word, want) in [
            ("s", None),
            ("st", Some("st")),
            ("sta", Some("status")),
            ("stas", Some("stash")),
            ("sa", Some("salvage")),
            ("x", None),
        ] {
            assert_eq!(meaning(word, TABLE), want, "{word}");
        }
    }
}
