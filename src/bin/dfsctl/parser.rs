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

//! The commands of dfsctl(8): their tables, their help, and the parsing of their arguments.

use crate::flags::{Flags, Tail};
use crate::{backup, files, health, top, usage};
use common::conf::DEFAULTS;
use common::ctl::snapshot::Period;
use common::ctl::{CtlPath, CtlReq, MemberRole};
use common::fs::NodeId;
use common::getopt::getopt;
use common::log::reason;
use common::node_name;
use common::snapshot::{is_valid_name, Grace, Schedule};
use common::text::{escape, parse_size};
use std::ffi::{OsStr, OsString};
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::path::{Component, Path, PathBuf};
use std::str::FromStr;
use std::{fmt, io};

/// The longest path in a request, in bytes.
const PATH_MAX: usize = 4096;
/// Longer than any join token, in bytes.
const TOKEN_MAX: usize = 1024;
const NAME_RULE: &str =
    "invalid name: use up to 63 letters, digits and ._-+:@, beginning with a letter or digit";

#[derive(Debug, PartialEq, Eq)]
pub enum Command {
    Request(CtlReq),
    /// A request whose node ID is yet to be replaced by that of the node with this name.
    ByName(CtlReq, String),
    /// With the words that name the command to describe.
    Help(Vec<OsString>),
    /// With the arguments, which lock.rs parses.
    Lock(Vec<OsString>),
    /// With the arguments, which files/mod.rs parses.
    Files(files::Command, Vec<OsString>),
    /// With the arguments, which the modules of backup/ parse.
    Backup(backup::Command, Vec<OsString>),
    Recover,
    /// With the arguments, which health.rs parses.
    Health(Vec<OsString>),
}

struct Keyword {
    /// The keyword, then its arguments as help shows them.
    synopsis: &'static str,
    about: &'static str,
    action: Action,
}

/// The keywords of one position, in one group for each release that added any, oldest
/// first.  A released group never changes, so that its abbreviations keep their meaning.
type Table = &'static [&'static [Keyword]];

type ParseFn = fn(&[OsString]) -> Result<CtlReq, Invalid>;

enum Action {
    /// Takes no arguments.
    Send(CtlReq),
    Parse(ParseFn),
    /// The first argument is a node ID, for which the user may give a name.
    OnNode(ParseFn),
    /// Another keyword follows.
    Next(Table),
    Health,
    Help,
    Lock,
    Files(files::Command),
    Backup(backup::Command),
    Recover,
}

use Action::{Backup, Files, Health, Help, Lock, Next, OnNode, Parse, Recover, Send};

const fn keyword(synopsis: &'static str, about: &'static str, action: Action) -> Keyword {
    Keyword {
        synopsis,
        about,
        action,
    }
}

impl Keyword {
    fn word(&self) -> &'static str {
        self.synopsis.split(' ').next().unwrap_or_default()
    }

    fn tail(&self) -> Tail {
        match self.action {
            Lock => Tail::Program,
            Files(files::Command::Put) | Backup(backup::Command::Mirror) => Tail::LocalFile,
            _ => Tail::Words,
        }
    }
}

#[rustfmt::skip]
const MAIN: Table = &[
    &[
        keyword("cancel number", "end a wait that show locks lists",
            Parse(|w| number(w).map(CtlReq::CancelLock))),
        keyword("lock [-w seconds] path command ...", "run a command under a file lock", Lock),
        keyword("log", "", Next(LOG)),
        keyword(QUOTA, "show, set or delete a quota", Parse(quota)),
        keyword("reload", "reread dfsd.conf", Send(CtlReq::Reload)),
        keyword("show", "", Next(SHOW)),
        keyword("status", "show this node, peers and mounts", Send(CtlReq::ShowSummary)),
        keyword("stop", "unmount and stop dfsd", Send(CtlReq::Stop)),
    ],
    &[
        keyword("address node address [port]", "change the address of a node", OnNode(address)),
        keyword("demote node", "make a voter a learner", OnNode(|w| set_voter(w, false))),
        keyword(INIT, "create a cluster on this node", Parse(init)),
        keyword(JOIN, "join (-l: learner, -w: witness)", Parse(join)),
        keyword("leave", "remove this node from the cluster", Send(CtlReq::Leave)),
        keyword("promote node", "make a learner a voter", OnNode(|w| set_voter(w, true))),
        keyword("recover", "continue alone after loss of quorum", Recover),
        keyword("remove node", "remove a node that is down",
            OnNode(|w| node(w).map(CtlReq::Remove))),
        keyword("replace node", "readmit a peer that lost its disk",
            OnNode(|w| node(w).map(CtlReq::Replace))),
        keyword("token [-j] [node]", "print a join token (removing node)",
            OnNode(|w| optional_node(w).map(CtlReq::CreateToken))),
        keyword("transfer [node]", "move leadership to another node",
            OnNode(|w| optional_node(w).map(CtlReq::Transfer))),
        keyword("verify", "compare the data of all nodes", Send(CtlReq::Verify)),
    ],
    &[
        keyword(backup::EXPORT, "write a pax archive to stdout", Backup(backup::Command::Export)),
        keyword(files::GET, "copy a file to stdout", Files(files::Command::Get)),
        keyword(health::SYNOPSIS, "list the problems of the cluster", Health),
        keyword("help [command]", "show this list, or a command's usage", Help),
        keyword(backup::IMPORT, "read a pax archive from stdin", Backup(backup::Command::Import)),
        keyword(files::LS, "list files (-l: with versions)", Files(files::Command::Ls)),
        keyword(backup::MIRROR, "update a copy in a local directory",
            Backup(backup::Command::Mirror)),
        keyword(files::PUT, "replace a file atomically", Files(files::Command::Put)),
        keyword("restart", "run new programs, keeping the mounts", Send(CtlReq::Restart)),
        keyword("revoke id | token", "make a join token invalid", Parse(revoke)),
        keyword(files::RM, "remove a file or empty directory", Files(files::Command::Rm)),
        keyword("snapshot", "", Next(SNAPSHOT)),
        keyword(files::TXN, "change many paths atomically", Files(files::Command::Txn)),
    ],
    // Not released yet: new commands go here.
    &[
        keyword(MINFREE, "show or set the reserve for root", Parse(minfree)),
        keyword(top::SYNOPSIS, "show who causes load, and where",
            Parse(|w| top::parse(w).map_err(|e| invalid(e, &[])))),
        keyword("rekey", "replace the key of this node", Send(CtlReq::Rekey)),
    ],
];

const INIT: &str = "init name [address]";
const JOIN: &str = "join [-f] [-l | -w] token";
const EVERY: &str = "every period keep number [grace period | never]";
const MINFREE: &str = "minfree [-b bytes] [-i inodes]";
const QUOTA: &str = "quota [-d] [-b bytes] [-i inodes] [path]";

#[rustfmt::skip]
const LOG: Table = &[&[
    keyword("brief", "log state changes only", Send(CtlReq::LogVerbose(false))),
    keyword("verbose", "log debug messages too", Send(CtlReq::LogVerbose(true))),
]];

#[rustfmt::skip]
const SHOW: Table = &[
    &[
        keyword("locks", "list file locks and waiters", Send(CtlReq::ShowLocks)),
        keyword("log", "show the state of the Raft log", Send(CtlReq::ShowLog)),
        keyword("mounts", "list the mounts of this node", Send(CtlReq::ShowMounts)),
        keyword("peers", "list the nodes of the cluster", Send(CtlReq::ShowPeers)),
        keyword("summary", "the same as status", Send(CtlReq::ShowSummary)),
    ],
    &[
        keyword("discovery", "query the discovery sources", Send(CtlReq::ShowDiscovery)),
        keyword("recoveries", "list past uses of recover", Send(CtlReq::ShowRecoveries)),
        keyword("sync", "show the progress of resyncs", Send(CtlReq::ShowSync)),
    ],
    &[
        keyword("hooks", "list the hooks of this node", Send(CtlReq::ShowHooks)),
        keyword("metrics", "print metrics for Prometheus", Send(CtlReq::ShowMetrics)),
        keyword("requests", "list the requests that wait", Send(CtlReq::ShowRequests)),
        keyword("snapshots", "list the snapshots and schedules", Send(CtlReq::ShowSnapshots)),
        keyword("tokens", "list the valid join tokens", Send(CtlReq::ShowTokens)),
    ],
    // Not released yet: new words go here.
    &[keyword("names", "list the names of the nodes", Send(CtlReq::ShowNames))],
];

/// The part of a synopsis after the word "snapshot".
const fn subcommand(synopsis: &'static str) -> &'static str {
    synopsis.split_at("snapshot ".len()).1
}

#[rustfmt::skip]
const SNAPSHOT: Table = &[
    &[
        keyword(subcommand(backup::DIFF), "list what has changed", Backup(backup::Command::Diff)),
        keyword("drop name", "remove a snapshot", Parse(|w| name(w).map(CtlReq::DropSnapshot))),
        keyword(EVERY, "set a schedule (keep 0: end it)", Parse(schedule)),
        keyword(subcommand(backup::RESTORE), "restore a file or directory",
            Backup(backup::Command::Restore)),
        keyword("take [-j] name", "take a snapshot of all files",
            Parse(|w| name(w).map(CtlReq::TakeSnapshot))),
    ],
    // Not released yet: new words go here.
    &[
        keyword("hold name", "keep a snapshot from being dropped", Parse(|w| hold(w, true))),
        keyword("release name", "end the holds of a snapshot", Parse(|w| hold(w, false))),
    ],
];

fn keywords(table: Table) -> impl Iterator<Item = &'static Keyword> {
    table.iter().copied().flatten()
}

/// An entry for each command of `table`, in alphabetical order.  `prefix` leads to that table.
fn list(prefix: &str, table: Table) -> String {
    let entry = |k: &Keyword| match (&k.action, format!("{prefix}{}", k.synopsis)) {
        (Next(next), word) => list(&format!("{word} "), next),
        (_, synopsis) if synopsis.len() <= 40 => format!("  {synopsis:<40}  {}\n", k.about),
        (_, synopsis) => format!("  {synopsis}\n{:44}{}\n", "", k.about),
    };
    let mut entries = Vec::from_iter(keywords(table).map(entry));
    entries.sort();
    entries.concat()
}

pub fn list_commands() -> String {
    list("", MAIN)
}

/// The usage of the command with which `words` begin.  None if there is no such command.
pub fn describe(words: &[OsString]) -> Option<String> {
    let (mut table, mut prefix, mut text) = (MAIN, String::new(), None);
    for word in words {
        let keyword = match_keyword(&word.to_string_lossy(), table).ok()?;
        let Next(next) = keyword.action else {
            let details = usage::details(&format!("{prefix}{}", keyword.word()))?;
            let synopsis = keyword.synopsis;
            return Some(format!("usage: dfsctl {prefix}{synopsis}\n{details}"));
        };
        (table, prefix) = (next, format!("{prefix}{} ", keyword.word()));
        let commands = list(&prefix, table) + usage::reference(&prefix);
        text = Some(format!("usage: dfsctl {prefix}command ...\n\n{commands}"));
    }
    text
}

/// A usage error, with the keywords that are valid at its position.
#[derive(Debug, PartialEq, Eq)]
pub struct Invalid {
    error: String,
    valid: Vec<&'static str>,
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&escape(&self.error))?;
        if !self.valid.is_empty() {
            f.write_str("\nvalid commands/args:")?;
        }
        self.valid.iter().try_for_each(|w| write!(f, "\n  {w}"))
    }
}

fn invalid(error: String, table: Table) -> Invalid {
    let mut valid: Vec<_> = keywords(table).map(Keyword::word).collect();
    valid.sort_unstable();
    Invalid { error, valid }
}

/// Finds the keyword that `word` is or abbreviates.  The first group with a match decides.  A
/// prefix that is ambiguous in one group must be a whole word of a later one.
fn match_keyword(word: &str, table: Table) -> Result<&'static Keyword, Invalid> {
    let mut is_ambiguous = false;
    for group in table {
        if let Some(keyword) = group.iter().find(|k| k.word() == word) {
            return Ok(keyword);
        }
        let mut found = group.iter().filter(|k| k.word().starts_with(word));
        match (found.next(), found.next()) {
            (Some(keyword), None) if !is_ambiguous => return Ok(keyword),
            (Some(_), _) => is_ambiguous = true,
            (None, _) => {}
        }
    }
    let problem = if is_ambiguous { "ambiguous" } else { "unknown" };
    Err(invalid(format!("{problem} argument: {word}"), table))
}

/// Whether `word` is the command health, or an abbreviation of it.
pub fn is_health(word: &OsString) -> bool {
    match_keyword(&word.to_string_lossy(), MAIN).is_ok_and(|k| k.word() == "health")
}

/// Parses a command.  Its common options are added to `flags`.
pub fn parse(mut words: &[OsString], flags: &mut Flags) -> Result<Command, Invalid> {
    let (mut table, mut name) = (MAIN, Vec::new());
    let keyword = loop {
        let word = words.split_off_first().filter(|word| !word.is_empty());
        let word = match word {
            Some(word) if flags.take(word) => continue,
            Some(word) => word,
            None if flags.wants_help => return Ok(Command::Help(name)),
            None => return Err(invalid("missing argument:".into(), table)),
        };
        name.push(word.clone());
        let keyword = match_keyword(&word.to_string_lossy(), table)?;
        match keyword.action {
            Next(next) => table = next,
            _ => break keyword,
        }
    };
    let words = flags.strip(keyword.synopsis, keyword.tail(), words);
    match (&keyword.action, words.first()) {
        (Help, Some(_)) => Ok(Command::Help(words)),
        _ if flags.wants_help => Ok(Command::Help(name)),
        (Help | Next(_), _) => Ok(Command::Help(words)),
        (Health, _) => Ok(Command::Health(words)),
        (Parse(parse), _) => parse(&words).map(Command::Request),
        (OnNode(parse), _) => on_node(*parse, words),
        (Lock, _) => Ok(Command::Lock(words)),
        (Files(command), _) => Ok(Command::Files(*command, words)),
        (Backup(command), _) => Ok(Command::Backup(*command, words)),
        (Send(req), None) => Ok(Command::Request(req.clone())),
        (Recover, None) => Ok(Command::Recover),
        (Send(_) | Recover, Some(word)) => Err(superfluous(word)),
    }
}

fn missing(what: &str) -> Invalid {
    invalid(format!("missing argument: {what}"), &[])
}

fn superfluous(word: &OsStr) -> Invalid {
    invalid(format!("superfluous argument: {}", word.display()), &[])
}

fn bad(word: &OsStr, cause: &str) -> Invalid {
    invalid(format!("{}: {cause}", word.display()), &[])
}

fn value<T: FromStr>(word: &OsStr, cause: &str) -> Result<T, Invalid> {
    word.to_string_lossy().parse().map_err(|_| bad(word, cause))
}

fn ip(word: &OsStr) -> Result<IpAddr, Invalid> {
    value(word, "not an IP address: a numeric address is required")
}

/// Parses `words` as exactly one number.
fn number(words: &[OsString]) -> Result<u64, Invalid> {
    match words {
        [] => Err(missing("number")),
        [word] => value(word, "not a number"),
        [_, word, ..] => Err(superfluous(word)),
    }
}

fn node(words: &[OsString]) -> Result<NodeId, Invalid> {
    match words {
        [] => Err(missing("node")),
        [word] => value(word, "not the ID or name of a node").map(NodeId),
        [_, word, ..] => Err(superfluous(word)),
    }
}

/// Parses arguments that may begin with the name of a node, so that all usage errors are found
/// before raftd is asked for its ID.
fn on_node(parse: ParseFn, mut words: Vec<OsString>) -> Result<Command, Invalid> {
    let name = match words.first_mut() {
        Some(word) if node_name::check(&word.to_string_lossy()).is_ok() => {
            std::mem::replace(word, OsString::from("0"))
        }
        _ => return parse(&words).map(Command::Request),
    };
    parse(&words).map(|req| Command::ByName(req, name.to_string_lossy().into()))
}

fn optional_node(words: &[OsString]) -> Result<Option<NodeId>, Invalid> {
    words.first().map(|_| node(words)).transpose()
}

fn set_voter(words: &[OsString], votes: bool) -> Result<CtlReq, Invalid> {
    node(words).map(|node| CtlReq::SetVoter { node, votes })
}

fn address(words: &[OsString]) -> Result<CtlReq, Invalid> {
    let (first, words) = words.split_at(words.len().min(1));
    let node = node(first)?;
    let parse_port = |word| value(word, "not a port number").map(NonZeroU16::get);
    let addr = match words {
        [] => return Err(missing("address")),
        [addr] => SocketAddr::new(ip(addr)?, DEFAULTS.port),
        [addr, port] => SocketAddr::new(ip(addr)?, parse_port(port)?),
        [_, _, word, ..] => return Err(superfluous(word)),
    };
    Ok(CtlReq::SetAddress { node, addr })
}

fn init(words: &[OsString]) -> Result<CtlReq, Invalid> {
    let usage = || invalid(format!("usage: dfsctl {INIT}"), &[]);
    let args = getopt(words.to_vec(), "").ok_or_else(usage)?;
    let (cluster, addr) = match args.operands.as_slice() {
        [] => return Err(missing("name of the cluster")),
        [word] if ip(word).is_ok() => {
            return Err(bad(
                word,
                "is an address: put the name of the cluster before it",
            ));
        }
        [cluster] => (cluster, None),
        [cluster, addr] => (cluster, Some(ip(addr)?)),
        [_, _, word, ..] => return Err(superfluous(word)),
    };
    let cluster = cluster.to_string_lossy().into();
    Ok(CtlReq::Init { cluster, addr })
}

fn join(words: &[OsString]) -> Result<CtlReq, Invalid> {
    let usage = || invalid(format!("usage: dfsctl {JOIN}"), &[]);
    let mut args = getopt(words.to_vec(), "flw").ok_or_else(usage)?;
    let force = args.options.iter().any(|(option, _)| *option == 'f');
    args.options.retain(|(option, _)| *option != 'f');
    let role = match args.options[..] {
        [] => MemberRole::Voter,
        [('l', _)] => MemberRole::Learner,
        [('w', _)] => MemberRole::Witness,
        _ => return Err(usage()),
    };
    let [token] = args.operands.try_into().map_err(|_| usage())?;
    let token = token.to_string_lossy().trim().into();
    Ok(CtlReq::Join { token, role, force })
}

fn revoke(words: &[OsString]) -> Result<CtlReq, Invalid> {
    match words {
        [token] if token.len() <= TOKEN_MAX => {
            Ok(CtlReq::RevokeToken(token.to_string_lossy().trim().into()))
        }
        // The arguments may be secrets, so the message does not repeat them.
        _ => Err(invalid("usage: dfsctl revoke id | token".into(), &[])),
    }
}

/// Parses `words` as exactly one name of a snapshot.
fn name(words: &[OsString]) -> Result<String, Invalid> {
    match words {
        [] => Err(missing("name of the snapshot")),
        [word] => match word.to_str().filter(|name| is_valid_name(name)) {
            Some(name) => Ok(name.into()),
            None => Err(bad(word, NAME_RULE)),
        },
        [_, word, ..] => Err(superfluous(word)),
    }
}

fn hold(words: &[OsString], is_held: bool) -> Result<CtlReq, Invalid> {
    name(words).map(|name| CtlReq::HoldSnapshot { name, is_held })
}

fn schedule(words: &[OsString]) -> Result<CtlReq, Invalid> {
    let usage = || invalid(format!("usage: dfsctl snapshot {EVERY}"), &[]);
    let seconds = |word| value(word, "not a period from 1s to 366d, such as 15m or 1h");
    let seconds = |word| seconds(word).map(|Period(seconds)| seconds);
    let (schedule, rest) = match words {
        [period, word, keep, rest @ ..] if word == "keep" => {
            let (period, keep) = (seconds(period)?, value(keep, "not a number of snapshots")?);
            (Schedule { period, keep }, rest)
        }
        _ => return Err(usage()),
    };
    let grace = match rest {
        [] => None,
        [word, time] if word == "grace" && time == "never" => Some(Grace::Never),
        [word, time] if word == "grace" => Some(Grace::Seconds(seconds(time)?)),
        _ => return Err(usage()),
    };
    Ok(CtlReq::SetSchedule(schedule, grace))
}

fn amount(value: &OsStr) -> Result<u64, Invalid> {
    match parse_size(&value.to_string_lossy()) {
        Some(Some(n)) => Ok(n),
        Some(None) => Err(bad(value, "too large")),
        None => Err(bad(value, "not a size such as 256M or 1.5G")),
    }
}

fn minfree(words: &[OsString]) -> Result<CtlReq, Invalid> {
    let usage = || invalid(format!("usage: dfsctl {MINFREE}"), &[]);
    let args = getopt(words.to_vec(), "b:i:").ok_or_else(usage)?;
    let (mut bytes, mut inodes) = (None, None);
    for (option, value) in args.options {
        match option {
            'b' => bytes = Some(amount(&value)?),
            _ => inodes = Some(amount(&value)?),
        }
    }
    match (args.operands.first(), bytes.or(inodes)) {
        (Some(word), _) => Err(superfluous(word)),
        (None, None) => Ok(CtlReq::ShowMinFree),
        (None, Some(_)) => Ok(CtlReq::SetMinFree { bytes, inodes }),
    }
}

fn quota(words: &[OsString]) -> Result<CtlReq, Invalid> {
    let usage = || invalid(format!("usage: dfsctl {QUOTA}"), &[]);
    let args = getopt(words.to_vec(), "b:di:").ok_or_else(usage)?;
    let (mut bytes, mut inodes, mut drops) = (None, None, false);
    for (option, value) in args.options {
        match option {
            'b' => bytes = Some(amount(&value)?),
            'i' => inodes = Some(amount(&value)?),
            _ => drops = true,
        }
    }
    let sets = bytes.is_some() || inodes.is_some();
    let path = match args.operands.as_slice() {
        [] if sets || drops => return Err(usage()),
        [] => return Ok(CtlReq::ShowQuota(None)),
        [path] => quota_path(path)?,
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

fn quota_path(word: &OsStr) -> Result<CtlPath, Invalid> {
    if word.len() > PATH_MAX {
        return Err(bad(word, "path too long"));
    }
    let path = normalize(Path::new(word)).map_err(|e| bad(word, &reason(&e)))?;
    Ok(path.into())
}

/// Makes `path` absolute and removes "." and "..", without following symbolic links.
pub fn normalize(path: &Path) -> io::Result<PathBuf> {
    let mut normal = PathBuf::new();
    for part in std::path::absolute(path)?.components() {
        match part {
            Component::ParentDir => drop(normal.pop()),
            part => normal.push(part),
        }
    }
    Ok(normal)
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
        // 08799d31
        (
            MAIN,
            "address cancel demote export get health help import init join leave lock log ls \
             mirror promote put quota recover reload remove replace restart revoke rm show \
             snapshot status stop token transfer txn verify",
        ),
        (LOG, "brief verbose"),
        (
            SHOW,
            "discovery hooks locks log metrics mounts peers recoveries requests snapshots \
             summary sync tokens",
        ),
        (SNAPSHOT, "diff drop every restore take"),
    ];

    fn meaning(word: &str, table: Table) -> Option<&'static str> {
        match_keyword(word, table).ok().map(Keyword::word)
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
        for table in [MAIN, LOG, SHOW, SNAPSHOT] {
            for word in keywords(table).map(Keyword::word) {
                assert_eq!(meaning(word, table), Some(word));
            }
        }
    }

    /// Fails for a new command or option that usage.rs lacks.
    #[test]
    fn every_command_and_option_is_described() {
        for (prefix, table) in [
            ("", MAIN),
            ("log", LOG),
            ("show", SHOW),
            ("snapshot", SNAPSHOT),
        ] {
            for keyword in keywords(table) {
                let name = format!("{prefix} {}", keyword.word());
                let words = Vec::from_iter(name.split_whitespace().map(OsString::from));
                let text = describe(&words).expect(&name);
                let groups = keyword.synopsis.split([' ', '[', ']']);
                for letter in groups
                    .filter_map(|w| w.strip_prefix('-'))
                    .flat_map(str::chars)
                {
                    assert!(
                        text.contains(&format!("\n  -{letter} ")),
                        "{name} -{letter}"
                    );
                }
                assert!(text.lines().all(|line| line.len() <= 80), "{text}");
            }
        }
    }

    #[test]
    fn later_words_take_only_free_prefixes() {
        const TABLE: Table = &[
            &[keyword("status", "", Help), keyword("stop", "", Help)],
            &[keyword("stash", "", Help), keyword("st", "", Help)],
            &[keyword("salvage", "", Help)],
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
