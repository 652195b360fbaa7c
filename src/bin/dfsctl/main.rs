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

//! dfsctl(8): sends a request to raftd over the control socket and prints the reply.  It has no
//! privileges of its own: raftd authorizes each request by the user ID of the connection.
//!
//! | module           | job                                           |
//! | ---------------- | --------------------------------------------- |
//! | `commands`       | one row for each command                      |
//! | `parser`         | finding a row; abbreviations and help         |
//! | `flags`          | the options that every command has            |
//! | `arguments`      | the request for the arguments of a command    |
//! | `resolve`        | the node ID for a name                        |
//! | `confirm`        | the question before something is destroyed    |
//! | `impact`         | what a control request would destroy          |
//! | `audit`          | having raftd log the file and backup commands |
//! | `client`         | one request and its reply                     |
//! | `output`, `json` | replies as tables, and as JSON                |
//! | `cluster`        | the output of show cluster                    |
//! | `service`        | show services; waiting for a service command  |
//! | `files`          | get, put, ls, rm and txn                      |
//! | `backup`         | export, import, mirror, diff and restore      |
//! | `join`, `lock`   | waiting for a join; running a locked command  |
//! | `own_locks`      | the locks under which this process runs       |
//! | `recover`        | the question before a recovery, with its loss |
//! | `restart`        | restarting a dfsd of this or another release  |
//! | `health`         | the monitoring plugin                         |
//! | `top`            | the load by node, user, process and path      |
//! | `watchdog`       | the time limit of a request                   |

#![forbid(unsafe_code)]

mod arguments;
mod audit;
mod backup;
mod client;
mod cluster;
mod commands;
#[cfg(test)]
#[path = "../../../regress/dfsctl/completions.rs"]
mod completions;
mod confirm;
mod files;
mod flags;
mod health;
mod impact;
mod join;
mod json;
mod lock;
mod output;
mod own_locks;
mod parser;
mod recover;
mod resolve;
mod restart;
mod service;
mod top;
mod watchdog;

use backup::Target;
use client::{Records, Reply, restrict};
use commands::Action;
use common::conf::DEFAULTS;
use common::ctl::audit::Audited;
use common::ctl::describe::{Flag, Report};
use common::ctl::{CtlReq, CtlResult, CtlVerified};
use common::getopt::{Args, getopt};
use common::sys::privilege::is_root;
use common::text::escape;
use common::{fatal, fatalx, log};
use files::report::{Failure, Outcome};
use flags::Flags;
use output::{print, show_progress};
use parser::Command;
use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::io::{self, BufRead};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use watchdog::Watchdog;

const USAGE: &str = "usage: dfsctl [-hIjNVy] [-D directory | -s socket] command [argument ...]";

fn main() -> ExitCode {
    common::proc::abort_on_panic();
    log::log_init("dfsctl", true, false);
    let args: Vec<OsString> = std::env::args_os().skip(1).collect();
    let mut socket = None;
    let mut directory = None;
    let mut as_json = false;
    let mut flags = Flags::default();
    let mut with_names = false;
    let Some(args) = getopt(args.clone(), commands::GLOBAL_OPTIONS) else {
        if let Some(topic) = args.split(|arg| arg == "--help").nth(1) {
            return help(topic);
        }
        eprintln!("{USAGE}");
        return usage_status(args.iter().any(parser::is_health));
    };
    for (option, value) in args.options {
        match option {
            'D' => directory = Some(PathBuf::from(value)),
            'h' => return help(&args.operands),
            'I' => flags.is_interactive = true,
            'j' => as_json = true,
            'N' => with_names = true,
            'V' => return succeed(concat!("dfsctl ", env!("CARGO_PKG_VERSION"))),
            'y' => flags.is_confirmed = true,
            _ => socket = Some(PathBuf::from(value)),
        }
    }
    let usage_error = |message: &dyn Display| {
        eprintln!("{message}");
        usage_status(args.operands.first().is_some_and(parser::is_health))
    };
    if directory.is_some() && socket.is_some() {
        return usage_error(&USAGE);
    }
    let socket = socket.unwrap_or_else(|| DEFAULTS.socket.into());
    let command = match parser::parse(&args.operands, &mut flags) {
        Ok(command) => command,
        Err(invalid) if args.operands.is_empty() => {
            return usage_error(&format_args!("{USAGE}\n{invalid}"));
        }
        Err(invalid) => return usage_error(&invalid),
    };
    let row = command.row;
    let synopsis = &command.synopsis;
    let invalid = |failure| match failure {
        Failure::Error(text) => usage_error(&escape(&text)),
        _ => usage_error(&format_args!("usage: dfsctl {synopsis}")),
    };
    let exit_status =
        |outcome: Outcome| outcome.map_or_else(|f| f.report(synopsis), |()| ExitCode::SUCCESS);
    // Usage errors are found before raftd is asked for the ID of a node.
    let mut req = match command.request(0) {
        Ok(req) => req,
        Err(failure) => return invalid(failure),
    };
    as_json |= flags.wants_json;
    confirm::init(flags);
    if let (Some(promises), None) = (row.promises(as_json), &directory) {
        restrict(promises);
    }
    if let (Some(name), None) = (command.node_name(), &directory) {
        req = command
            .request(resolve::node_id(name, &socket).0)
            .unwrap_or(None);
    }
    let req = match (&row.action, req, directory) {
        (Action::Help | Action::Next(_), ..) => return help(&command.words),
        (Action::Backup(run, _), _, Some(directory)) => {
            let target = Target::Directory(directory);
            return exit_status(command.args().and_then(|args| run(args, &target)));
        }
        (_, Some(CtlReq::ShowSnapshots), Some(directory)) => {
            let show = |records| show(Report::Snapshots, &records, as_json, with_names);
            return exit_status(backup::read_snapshots(&directory).map(show));
        }
        (_, _, Some(_)) => return usage_error(&"-D: this command needs a running dfsd"),
        (Action::Backup(run, name), ..) => {
            let run = |args| run(args, &Target::Socket(socket.clone()));
            let name = name.filter(|_| !command.args().is_ok_and(|args| args.has('n')));
            return exit_status(run_logged(name, &command, &socket, run));
        }
        (Action::Files(run, name), ..) => {
            let run = |args| run(args, &socket, as_json);
            return exit_status(run_logged(*name, &command, &socket, run));
        }
        (Action::Health, ..) => {
            let run = |args| health::main(args, &socket, as_json, with_names);
            return command.args().and_then(run).unwrap_or_else(invalid);
        }
        (Action::Lock, ..) => return lock::main(command.args().ok(), &socket),
        (Action::Recover, ..) => confirm_recovery(&socket, with_names),
        (_, Some(CtlReq::ShowLoad(query)), _) => return top::main(query, &socket, as_json),
        (_, Some(CtlReq::Restart), _) => return restart::main(&socket),
        (_, Some(req), _) => req,
        (Action::Send(_) | Action::Words(_) | Action::Options(_) | Action::Top, None, _) => {
            return invalid(Failure::Usage);
        }
    };
    let description = req.describe(None);
    match description.report {
        Some(Report::Metrics) if as_json => fatalx!("show metrics: has no JSON form: omit -j"),
        Some(_) => (),
        None => as_json = flags.wants_json,
    }
    // raftd refuses any change by another user.
    let asks = confirm::will_ask() && is_root();
    let loss = description.loss.filter(|_| asks);
    if let Some(Err(failure)) = loss.map(|loss| impact::confirm(loss, &socket)) {
        return failure.report(synopsis);
    }
    let words = if req.has(Flag::Secret) {
        row.word().into()
    } else {
        args.operands.join(OsStr::new(" "))
    };
    let words = words.to_string_lossy();
    match req {
        CtlReq::Service(..) | CtlReq::Drain { .. } => service::main(&req, &socket, &words),
        _ => run(&req, &socket, as_json, with_names, &words),
    }
}

/// The exit status after a usage error.  To a monitoring system, 1 would mean a warning.
fn usage_status(is_health: bool) -> ExitCode {
    ExitCode::from(if is_health { health::UNKNOWN } else { 1 })
}

/// Runs a file or backup command, and has raftd log it if it has a `name`.
fn run_logged(
    name: Option<Audited>,
    command: &Command,
    socket: &Path,
    run: impl FnOnce(Args) -> Outcome,
) -> Outcome {
    let entry = name.and_then(|name| audit::Entry::begin(socket, name, &command.words));
    let outcome = command.args().and_then(run);
    if let Some(entry) = entry {
        entry.end(&outcome);
    }
    outcome.inspect_err(|_| confirm::print_advice())
}

/// Describes the command that `topic` names, or else lists all commands.
fn help(topic: &[OsString]) -> ExitCode {
    if let Some(text) = parser::describe(topic) {
        return succeed(&text);
    }
    let footer = "Commands may be abbreviated.  For one command, use -h after it.  See dfsctl(8).";
    succeed(&format!(
        "{USAGE}\n\n{}\n{footer}",
        parser::list("", commands::MAIN)
    ))
}

/// Prints the records of a reply, as JSON or as tables.
fn show(report: Report, records: &Records, as_json: bool, with_names: bool) {
    print(&match report {
        Report::Cluster if as_json => cluster::json(records),
        Report::Cluster => cluster::text(records),
        Report::Services if as_json => service::json(records),
        Report::Services => service::text(&records.services, with_names.then_some(&records.names)),
        _ if as_json => json::format(report, records),
        _ => output::columns(report, records, with_names),
    });
}

fn succeed(line: &str) -> ExitCode {
    print(&format!("{line}\n"));
    ExitCode::SUCCESS
}

/// Shows the status and a warning, reads the cluster's name as confirmation, and returns the
/// request that forces this node to continue alone.  raftd checks the name.
fn confirm_recovery(socket: &Path, with_names: bool) -> CtlReq {
    let name = socket.display();
    let req = CtlReq::ShowSummary;
    let watchdog = Watchdog::for_request(&req, socket);
    let mut connection = client::connect(socket).unwrap_or_else(|e| fatal!(e, "connect: {name}"));
    let reply = client::request(&mut connection, &req, |_| ());
    drop(watchdog);
    let records = match reply {
        Ok(Reply::Records(records)) => records,
        Ok(_) => fatalx!("{name}: closed by dfsd: see the log"),
        Err(e) => fatal!(e, "{name}"),
    };
    drop(connection);
    show(Report::Summary, &records, false, with_names);
    print(&recover::question(&records));
    let mut line = Vec::new();
    let read = io::stdin().lock().read_until(b'\n', &mut line);
    read.unwrap_or_else(|e| fatal!(e, "stdin"));
    CtlReq::Recover(String::from_utf8_lossy(&line).trim().into())
}

/// Sends `req` and prints the reply.  An error message begins with `command`.
fn run(req: &CtlReq, socket: &Path, as_json: bool, with_names: bool, command: &str) -> ExitCode {
    let name = socket.display();
    let watchdog = Watchdog::for_request(req, socket);
    let connection = client::connect(socket).unwrap_or_else(|e| fatal!(e, "connect: {name}"));
    let joins = req.has(Flag::Joins);
    let stops = matches!(req, CtlReq::Stop);
    if !joins && !stops {
        restrict("stdio");
    }
    let send = |mut connection| {
        if !req.is_show() {
            audit::claim_login(&mut connection);
        }
        let progress = |verified: &CtlVerified| show_progress(&output::verify_progress(verified));
        client::request(&mut connection, req, progress)
    };
    let reply = match send(connection) {
        // A raftd that is being replaced cannot pass the request on, but its successor can.
        Ok(Reply::Closed) if stops => client::connect(socket).map_or(Ok(Reply::Closed), send),
        reply => reply,
    };
    drop(watchdog);
    match reply {
        Err(e) => fatal!(e, "{name}"),
        Ok(Reply::Closed) => fatalx!("{name}: closed by dfsd: see the log"),
        Ok(Reply::Error(e)) => fatalx!("{command}: {e}"),
        Ok(Reply::Token(token)) if as_json => succeed(&json::object(|o| o.string("token", &token))),
        Ok(Reply::Token(token)) => succeed(&output::visible(&token)),
        Ok(Reply::Result(CtlResult::Ok)) if joins => join::wait(socket),
        Ok(Reply::Result(CtlResult::Ok)) => succeed(&match req {
            CtlReq::TakeSnapshot(name) if as_json => json::object(|o| o.string("snapshot", name)),
            _ => "ok".into(),
        }),
        Ok(Reply::Result(result)) => fatalx!("{command}: {result}"),
        Ok(Reply::Records(records)) => {
            if records.verified.is_some() {
                show_progress("");
            }
            let report = req.describe(None).report.unwrap_or(Report::Summary);
            show(report, &records, as_json, with_names);
            ExitCode::from(u8::from(!is_healthy(req, &records)))
        }
    }
}

/// Whether the reply to status or verify shows no problem, which is their exit status.
fn is_healthy(req: &CtlReq, records: &Records) -> bool {
    match (req, &records.summary) {
        (CtlReq::ShowSummary, Some(summary)) => summary.quorum && summary.current,
        (CtlReq::ShowSummary, None) => false,
        (CtlReq::Verify, _) => {
            let verified = records.verified.as_ref();
            records.differing.is_empty()
                && verified.is_some_and(|v| v.complete && v.missing.is_empty() && v.changing == 0)
        }
        _ => true,
    }
}
