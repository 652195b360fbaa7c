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

//! The audit log: each administrative command, with its user and its result.
//!
//! ```text
//! audit: uid 0 (root), claimed login "anna": snapshot drop old: ok
//!        ---------------------------------  -----------------  --
//!        user                               command            result
//! ```
//!
//! The user ID is from the kernel, and the login name from the client.  Only refusals for lack of
//! privilege are rate-limited, because any user of the socket can cause them.

use common::conf::{Conf, MountId};
use common::ctl::audit::{shorten, AuditReq, LOGIN_MAX, TEXT_MAX};
use common::ctl::snapshot::Period;
use common::ctl::{CtlPath, CtlRep, CtlReq, CtlResult};
use common::fs::NodeId;
use common::getopt::shell_word;
use common::log::{logit, Priority};
use common::log_info;
use common::text::escape;
use std::fmt;

/// No join token has fewer hexadecimal digits.
const TOKEN_MIN: usize = 80;

/// The user of a control connection.
pub struct User {
    pub uid: u32,
    pub login: Option<String>,
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.uid {
            0 => f.write_str("uid 0 (root)")?,
            uid => write!(f, "uid {uid}")?,
        }
        match &self.login {
            Some(login) => write!(f, ", claimed login {:?}", shorten(login, LOGIN_MAX)),
            None => Ok(()),
        }
    }
}

/// A command in progress.  If it is dropped without a result, it is logged as interrupted.
pub struct Entry {
    /// The user and the command.  None if there is nothing to log, or nothing more.
    subject: Option<String>,
}

impl Entry {
    /// An entry that logs nothing unless `req` is an administrative command.
    pub fn new(user: &User, req: &CtlReq, conf: &Conf) -> Entry {
        let subject = describe(req, conf).map(|(name, arguments)| match arguments.is_empty() {
            true => format!("{user}: {name}"),
            false => format!("{user}: {name} {}", loggable(&arguments)),
        });
        Entry { subject }
    }

    /// For a command that runs for long, or that raftd may not outlive.
    pub fn log_start(&self) {
        self.log("started");
    }

    pub fn finish(mut self, result: &str) {
        self.log(result);
        self.subject = None;
    }

    /// Call it before sending `reply`, so that the line exists when the command returns.
    pub fn finish_with(self, reply: &CtlRep) {
        self.finish(&match reply {
            CtlRep::Error(text) => format!("failed: {text}"),
            CtlRep::Result(CtlResult::Failed) => "failed".into(),
            CtlRep::Result(result) if *result != CtlResult::Ok => format!("failed: {result}"),
            _ => "ok".into(),
        });
    }

    fn log(&self, result: &str) {
        if let Some(subject) = &self.subject {
            let result = loggable(result);
            logit(Priority::Info, format_args!("audit: {subject}: {result}"));
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.log("interrupted");
    }
}

/// Logs that `req` needs root.  The line has no text of the user, which would evade the rate limit.
pub fn log_refusal(uid: u32, req: &CtlReq, conf: &Conf) {
    if let Some((name, _)) = describe(req, conf) {
        let cause = CtlResult::Permission;
        log_info!("audit: uid {uid}: {name}: refused: {cause}");
    }
}

/// Escapes and shortens `text`, and hides any token that was typed in the wrong place.
fn loggable(text: &str) -> String {
    let mut hidden = String::new();
    for part in text.split_inclusive(|c: char| !c.is_ascii_hexdigit()) {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_hexdigit());
        match part.len() - rest.len() >= TOKEN_MIN {
            true => hidden.extend(["[hidden]", rest]),
            false => hidden += part,
        }
    }
    shorten(&escape(&hidden), TEXT_MAX)
}

/// The command that sends `req`, and its arguments without secrets.  None if it is not logged.
fn describe(req: &CtlReq, conf: &Conf) -> Option<(&'static str, String)> {
    let none = String::new;
    let optional = |node: &Option<NodeId>| node.map_or(none(), |node| node.to_string());
    let path = |path: &CtlPath| shell_word(&path.to_string_lossy());
    let point = |id: MountId| match conf.mount(id) {
        Some(mount) => shell_word(&mount.point.to_string_lossy()),
        None => none(),
    };
    Some(match req {
        CtlReq::Audit(AuditReq::Begin { command, arguments }) => {
            (command.name(), arguments.clone())
        }
        CtlReq::CancelLock(number) => ("cancel", number.to_string()),
        CtlReq::CreateToken(node) => ("token", optional(node)),
        CtlReq::DropQuota(dir) => ("quota -d", path(dir)),
        CtlReq::DropSnapshot(name) => ("snapshot drop", shell_word(name)),
        CtlReq::HoldSnapshot { name, is_held } => match is_held {
            true => ("snapshot hold", shell_word(name)),
            false => ("snapshot release", shell_word(name)),
        },
        CtlReq::Init { cluster, addr } => {
            let addr = addr.map_or(none(), |addr| format!(" {addr}"));
            ("init", shell_word(cluster) + &addr)
        }
        CtlReq::Join { role, .. } => ("join", format!("as {role}")),
        CtlReq::Rekey => ("rekey", none()),
        CtlReq::Leave => ("leave", none()),
        CtlReq::LogVerbose(false) => ("log brief", none()),
        CtlReq::LogVerbose(true) => ("log verbose", none()),
        CtlReq::Mount(attach) => ("mount_dfs", point(attach.mount)),
        CtlReq::Recover(_) => ("recover", none()),
        CtlReq::Reload => ("reload", none()),
        CtlReq::Remove(node) => ("remove", node.to_string()),
        CtlReq::Replace(node) => ("replace", node.to_string()),
        CtlReq::Restart => ("restart", none()),
        CtlReq::RevokeToken(_) => ("revoke", none()),
        CtlReq::SetAddress { node, addr } => {
            ("address", format!("{node} {} {}", addr.ip(), addr.port()))
        }
        CtlReq::SetQuota {
            path: dir,
            bytes,
            inodes,
        } => ("quota", amounts(*bytes, *inodes) + &path(dir)),
        CtlReq::SetMinFree { bytes, inodes } => {
            ("minfree", amounts(*bytes, *inodes).trim_end().into())
        }
        CtlReq::SetSchedule(schedule, grace) => {
            let (period, keep) = (Period(schedule.period), schedule.keep);
            let grace = grace.map_or(none(), |grace| match grace.seconds() {
                Some(seconds) => format!(" grace {}", Period(seconds)),
                None => " grace never".into(),
            });
            ("snapshot every", format!("{period} keep {keep}{grace}"))
        }
        CtlReq::SetVoter { node, votes: false } => ("demote", node.to_string()),
        CtlReq::SetVoter { node, votes: true } => ("promote", node.to_string()),
        CtlReq::Stop => ("stop", none()),
        CtlReq::TakeSnapshot(name) => ("snapshot take", shell_word(name)),
        CtlReq::Transfer(node) => ("transfer", optional(node)),
        CtlReq::Umount(mount) => ("mount_dfs -u", point(*mount)),
        _ => return None,
    })
}

/// The options -b and -i, each followed by a space.
fn amounts(bytes: Option<u64>, inodes: Option<u64>) -> String {
    let option = |name, n: Option<u64>| n.map_or(String::new(), |n| format!("{name} {n} "));
    option("-b", bytes) + &option("-i", inodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logged_text_is_one_short_line_without_tokens() {
        let (token, checksum) = ("0a".repeat(45), "0a".repeat(32));
        let text = format!("{token}: /{checksum}\n{token}");
        assert_eq!(loggable(&text), format!("[hidden]: /{checksum}\\n[hidden]"));
        assert!(loggable(&"\u{1b}".repeat(5000)).len() <= TEXT_MAX);
    }
}
