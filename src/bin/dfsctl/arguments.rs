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

//! Turns the arguments of a command into its control request.

use crate::files::report::{Failure, Outcome};
use common::conf::{DEFAULTS, is_cluster_name};
use common::ctl::service::ServiceCommand;
use common::ctl::snapshot::Period;
use common::ctl::{CtlPath, CtlReq, MemberRole};
use common::fs::NodeId;
use common::getopt::Args;
use common::log::reason;
use common::snapshot::{Grace, Schedule, is_valid_name};
use common::text::parse_size;
use std::ffi::{OsStr, OsString};
use std::io::{self, BufRead, Read};
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::path::{Component, Path, PathBuf};
use std::str::FromStr;

/// The longest path in a request, in bytes.
const PATH_MAX: usize = 4096;
/// Longer than any join token, in bytes.
const TOKEN_MAX: usize = 1024;
const NAME_RULE: &str =
    "invalid name: use up to 63 letters, digits and ._-+:@, beginning with a letter or digit";

fn missing(what: &str) -> Failure {
    Failure::Error(format!("missing argument: {what}"))
}

pub fn superfluous(word: &OsStr) -> Failure {
    Failure::Error(format!("superfluous argument: {}", word.display()))
}

fn bad(word: &OsStr, cause: &str) -> Failure {
    Failure::Error(format!("{}: {cause}", word.display()))
}

/// Parses `word` as a `T`.  `cause` is the error message if that fails.
fn value<T: FromStr>(word: &OsStr, cause: &str) -> Outcome<T> {
    word.to_string_lossy().parse().map_err(|_| bad(word, cause))
}

fn ip(word: &OsStr) -> Outcome<IpAddr> {
    value(word, "not an IP address: a numeric address is required")
}

/// Parses `words` as exactly one number.
pub fn number(words: &[OsString]) -> Outcome<u64> {
    match words {
        [] => Err(missing("number")),
        [word] => value(word, "not a number"),
        [_, word, ..] => Err(superfluous(word)),
    }
}

/// Parses `words` as exactly one node ID.  `Command::request` has already replaced a name by its
/// ID.
pub fn node(words: &[OsString]) -> Outcome<NodeId> {
    match words {
        [] => Err(missing("node")),
        [word] => value(word, "not the ID or name of a node").map(NodeId),
        [_, word, ..] => Err(superfluous(word)),
    }
}

pub fn optional_node(words: &[OsString]) -> Outcome<Option<NodeId>> {
    words.first().map(|_| node(words)).transpose()
}

/// Builds the request of dfsctl promote (`votes` is true) or demote.
pub fn set_voter(words: &[OsString], votes: bool) -> Outcome<CtlReq> {
    node(words).map(|node| CtlReq::SetVoter { node, votes })
}

/// Builds the request of dfsctl drain (`is_drained` is true) or undrain.
pub fn drain(words: &[OsString], is_drained: bool) -> Outcome<CtlReq> {
    node(words).map(|node| CtlReq::Drain { node, is_drained })
}

/// Parses `words` as exactly one name of a service, which is to get `command`.
pub fn service(words: &[OsString], command: ServiceCommand) -> Outcome<CtlReq> {
    match words {
        [] => Err(missing("name of the service")),
        [word] => match word.to_str().filter(|name| is_cluster_name(name)) {
            Some(name) => Ok(CtlReq::Service(name.into(), command)),
            None => Err(bad(word, "not the name of a service")),
        },
        [_, word, ..] => Err(superfluous(word)),
    }
}

/// Parses the arguments of dfsctl service move: `name node`.
pub fn move_service(words: &[OsString]) -> Outcome<CtlReq> {
    let (name, rest) = words
        .split_at_checked(1)
        .ok_or_else(|| missing("name of the service"))?;
    service(name, ServiceCommand::Move(node(rest)?))
}

/// Parses the arguments of dfsctl address: `node address [port]`.
pub fn address(words: &[OsString]) -> Outcome<CtlReq> {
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

/// Parses the arguments of dfsctl init: `name [address]`.
pub fn init(args: Args) -> Outcome<CtlReq> {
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

/// Parses the arguments of dfsctl join: `[-f] [-l | -w] token`.  The token "-" is read from
/// standard input, where ps(1) does not show it.
pub fn join(mut args: Args) -> Outcome<CtlReq> {
    let force = args.has('f');
    args.options.retain(|(option, _)| *option != 'f');
    let role = match args.options[..] {
        [] => MemberRole::Voter,
        [('l', _)] => MemberRole::Learner,
        [('w', _)] => MemberRole::Witness,
        _ => return Err(Failure::Usage),
    };
    let [token] = args.operands.try_into().map_err(|_| Failure::Usage)?;
    let mut token = token.into_encoded_bytes();
    if token == b"-" {
        token.clear();
        let mut stdin = io::stdin().lock().take(TOKEN_MAX as u64);
        let read = stdin.read_until(b'\n', &mut token);
        read.map_err(|e| Failure::error(e).at("stdin"))?;
    }
    let token = String::from_utf8_lossy(&token).trim().into();
    Ok(CtlReq::Join { token, role, force })
}

/// Parses the argument of dfsctl revoke: a join token or its ID.
pub fn revoke(words: &[OsString]) -> Outcome<CtlReq> {
    match words {
        [token] if token.len() <= TOKEN_MAX => {
            Ok(CtlReq::RevokeToken(token.to_string_lossy().trim().into()))
        }
        // The arguments may be secrets, so the message does not repeat them.
        _ => Err(Failure::Usage),
    }
}

/// Parses `words` as exactly one name of a snapshot.
pub fn name(words: &[OsString]) -> Outcome<String> {
    match words {
        [] => Err(missing("name of the snapshot")),
        [word] => match word.to_str().filter(|name| is_valid_name(name)) {
            Some(name) => Ok(name.into()),
            None => Err(bad(word, NAME_RULE)),
        },
        [_, word, ..] => Err(superfluous(word)),
    }
}

/// Builds the request of dfsctl snapshot hold (`is_held` is true) or snapshot release.
pub fn hold(words: &[OsString], is_held: bool) -> Outcome<CtlReq> {
    name(words).map(|name| CtlReq::HoldSnapshot { name, is_held })
}

/// Parses the arguments of dfsctl snapshot every: `period keep number [grace period | never]`.
pub fn schedule(words: &[OsString]) -> Outcome<CtlReq> {
    let seconds = |word| value(word, "not a period from 1s to 366d, such as 15m or 1h");
    let seconds = |word| seconds(word).map(|Period(seconds)| seconds);
    let (schedule, rest) = match words {
        [period, word, keep, rest @ ..] if word == "keep" => {
            let period = seconds(period)?;
            let keep = value(keep, "not a number of snapshots")?;
            (Schedule { period, keep }, rest)
        }
        _ => return Err(Failure::Usage),
    };
    let grace = match rest {
        [] => None,
        [word, time] if word == "grace" && time == "never" => Some(Grace::Never),
        [word, time] if word == "grace" => Some(Grace::Seconds(seconds(time)?)),
        _ => return Err(Failure::Usage),
    };
    Ok(CtlReq::SetSchedule(schedule, grace))
}

/// Parses a number of bytes or inodes, which may have a unit, as in 256M.
fn amount(value: &OsStr) -> Outcome<u64> {
    match parse_size(&value.to_string_lossy()) {
        Some(Some(n)) => Ok(n),
        Some(None) => Err(bad(value, "too large")),
        None => Err(bad(value, "not a size such as 256M or 1.5G")),
    }
}

/// Parses the options of dfsctl minfree.  -b and -i set the bytes and inodes that are reserved for
/// root; without either, the request shows them.
pub fn minfree(args: Args) -> Outcome<CtlReq> {
    let mut bytes = None;
    let mut inodes = None;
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

/// Parses the arguments of dfsctl quota.  -b and -i set the limits of a path, and -d deletes its
/// quota.  Without options, the request shows one quota or all.
pub fn quota(args: Args) -> Outcome<CtlReq> {
    let mut bytes = None;
    let mut inodes = None;
    let mut drops = false;
    for (option, value) in args.options {
        match option {
            'b' => bytes = Some(amount(&value)?),
            'i' => inodes = Some(amount(&value)?),
            _ => drops = true,
        }
    }
    let sets = bytes.is_some() || inodes.is_some();
    let path = match args.operands.as_slice() {
        [] if sets || drops => return Err(Failure::Usage),
        [] => return Ok(CtlReq::ShowQuota(None)),
        [path] => quota_path(path)?,
        [_, word, ..] => return Err(superfluous(word)),
    };
    match (sets, drops) {
        (true, true) => Err(Failure::Usage),
        (true, false) => Ok(CtlReq::SetQuota {
            path,
            bytes,
            inodes,
        }),
        (false, true) => Ok(CtlReq::DropQuota(path)),
        (false, false) => Ok(CtlReq::ShowQuota(Some(path))),
    }
}

fn quota_path(word: &OsStr) -> Outcome<CtlPath> {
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
