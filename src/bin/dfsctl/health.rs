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

//! dfsctl health: prints the problems of the cluster, and exits like a monitoring plugin.

use crate::client::{self, Records, Reply, restrict};
use crate::files::report::{Failure, Outcome};
use crate::json;
use crate::output::{duration, label, legend, size};
use crate::watchdog::Watchdog;
use common::ctl::CtlReq;
use common::ctl::health::{CtlProblem, Severity};
use common::fs::NodeId;
use common::getopt::Args;
use common::log::reason;
use common::node_name::NodeNames;
use common::text::escape;
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

/// raftd answers within 3.5 seconds, even if its peers do not.
const LIMIT: Duration = Duration::from_millis(4500);
/// The seconds of -t.  With less, a peer that is down would make raftd appear to hang.
const LIMIT_RANGE: RangeInclusive<u64> = 4..=3600;

/// The exit status when the health of the cluster could not be determined.
pub const UNKNOWN: u8 = 3;
/// The names of the exit statuses.
const STATUS: [&str; 4] = ["ok", "warning", "critical", "unknown"];

struct Health {
    code: u8,
    /// The first line, after the status.
    summary: String,
    records: Records,
}

#[derive(Clone, Copy)]
struct Options {
    as_json: bool,
    with_names: bool,
    has_performance_data: bool,
    limit: Duration,
}

fn parse(args: Args, as_json: bool, with_names: bool) -> Outcome<Options> {
    if !args.operands.is_empty() {
        return Err(Failure::Usage);
    }
    let mut options = Options {
        as_json,
        with_names,
        has_performance_data: false,
        limit: LIMIT,
    };
    for (option, value) in args.options {
        match (option, value.to_string_lossy().parse::<u64>()) {
            ('p', _) => options.has_performance_data = true,
            (_, Ok(n)) if LIMIT_RANGE.contains(&n) => options.limit = Duration::from_secs(n),
            _ => {
                let (low, high) = LIMIT_RANGE.into_inner();
                return Err(Failure::Error(format!(
                    "-t: not a number of seconds from {low} to {high}"
                )));
            }
        }
    }
    Ok(options)
}

/// Runs dfsctl health, and returns the exit status of a monitoring plugin.  If raftd does not
/// answer in time, a watchdog thread reports that as critical and exits.
pub fn main(args: Args, socket: &Path, as_json: bool, with_names: bool) -> Outcome<ExitCode> {
    let options = parse(args, as_json, with_names)?;
    let name = socket.display().to_string();
    let watchdog = Watchdog::start(options.limit, move || {
        let remedy = "check the disk of the data directory and the log, or restart dfsd";
        let health = Health::local_failure("hung", "raftd does not answer", &name, remedy);
        std::process::exit(health.print(options).into());
    });
    let health = query(socket);
    drop(watchdog);
    Ok(ExitCode::from(health.print(options)))
}

/// Asks raftd for the problems of the cluster.  A dfsd that is not running is a critical problem;
/// any other failure gives the status "unknown".
fn query(socket: &Path) -> Health {
    use io::ErrorKind::{ConnectionRefused, NotFound};
    let name = socket.display();
    let mut connection = match client::connect(socket) {
        Ok(connection) => connection,
        // OpenBSD also refuses a connection when the listen backlog is full.
        Err(e) if matches!(e.kind(), NotFound | ConnectionRefused) => {
            let cause = format!("{name}: {}", reason(&e));
            return Health::local_failure("down", "dfsd is not running", &cause, "start dfsd");
        }
        Err(e) => return Health::unknown(format!("connect: {name}: {}", reason(&e))),
    };
    restrict("stdio");
    Health::unknown(
        match client::request(&mut connection, &CtlReq::ShowHealth, |_| ()) {
            Ok(Reply::Records(records)) if !records.nodes.is_empty() => {
                return Health::new(*records);
            }
            Ok(Reply::Error(e)) => e,
            Ok(Reply::Result(result)) => result.to_string(),
            Ok(_) => format!("{name}: closed by dfsd: it is stopping"),
            Err(e) => format!("{name}: {}", reason(&e)),
        },
    )
}

impl Health {
    /// Summarizes raftd's reply.  The exit status is 2 with a critical problem, 1 with only
    /// warnings, and otherwise 0.
    fn new(records: Records) -> Health {
        let nodes = &records.nodes;
        let problems = &records.problems;
        let count = |severity| problems.iter().filter(|p| p.severity == severity).count();
        let critical = count(Severity::Critical);
        let warning = count(Severity::Warning);
        let reporting = nodes.iter().filter(|node| node.has_reported).count();
        let all = nodes.len();
        let mut summary =
            format!("{critical} critical, {warning} warning, {reporting} of {all} nodes reporting");
        if let Some(totals) = records.snapshot_totals {
            summary += &format!(", {} kept by snapshots", size(totals.kept_bytes));
            summary.extend(
                totals
                    .age
                    .map(|age| format!(", newest {} old", duration(age))),
            );
        }
        Health {
            code: match (critical, warning) {
                (0, 0) => 0,
                (0, _) => 1,
                _ => 2,
            },
            summary,
            records,
        }
    }

    /// The report for a local daemon that is down or hung, and so cannot be asked.  It has one
    /// problem, which is critical whatever the state of the other nodes.
    fn local_failure(kind: &str, summary: &str, cause: &str, remedy: &str) -> Health {
        let text = format!("{summary}: {cause}");
        let problem = CtlProblem::new(Severity::Critical, kind, text, remedy);
        Health {
            summary: summary.into(),
            ..Health::new(Records {
                problems: vec![problem.of(NodeId(0))],
                ..Records::default()
            })
        }
    }

    fn unknown(summary: String) -> Health {
        Health {
            code: UNKNOWN,
            summary,
            records: Records::default(),
        }
    }

    /// Prints the report, and returns the exit status, which is `UNKNOWN` if writing fails.
    fn print(&self, options: Options) -> u8 {
        let status = STATUS[usize::from(self.code)];
        let text = if options.as_json {
            json::health(status, &self.summary, &self.records)
        } else {
            let first = format!("DFSD {}: {}", status.to_uppercase(), self.summary);
            let problems = &self.records.problems;
            let names = options.with_names.then_some(&self.records.names);
            // The text of a problem can refer to further nodes by their IDs.
            let legend = names.and_then(|names| legend(names.members()));
            let lines = [first]
                .into_iter()
                .chain(problems.iter().map(|p| line(p, names)))
                .chain(legend.filter(|_| !problems.is_empty()));
            // To a monitoring system, a bar begins the performance data.
            let printable = |line: String| escape(&line).replace('|', r"\u{7c}") + "\n";
            let text: String = lines.map(printable).collect();
            if options.has_performance_data && !self.records.nodes.is_empty() {
                text.replacen('\n', &performance_data(&self.records), 1)
            } else {
                text
            }
        };
        let mut out = io::stdout().lock();
        match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
            Err(e) if e.kind() != io::ErrorKind::BrokenPipe => {
                eprintln!("dfsctl: stdout: {}", reason(&e));
                UNKNOWN
            }
            _ => self.code,
        }
    }
}

/// The end of the first line for -p, in the format of the Monitoring Plugins.
fn performance_data(records: &Records) -> String {
    let nodes = &records.nodes;
    let problems = &records.problems;
    let count = |severity| problems.iter().filter(|p| p.severity == severity).count();
    let mut text = format!(
        " | critical={} warning={} reporting={};;;0;{}",
        count(Severity::Critical),
        count(Severity::Warning),
        nodes.iter().filter(|node| node.has_reported).count(),
        nodes.len()
    );
    for (id, disk) in nodes.iter().filter_map(|node| Some((node.id, node.disk?))) {
        text += &format!(" free_{id}={}B;;;0;{}", disk.bytes_free, disk.bytes);
    }
    if let Some(totals) = records.snapshot_totals {
        text += &format!(" snapshots_kept={}B", totals.kept_bytes);
        text.extend(totals.age.map(|age| format!(" snapshot_age={age}s")));
    }
    text + "\n"
}

/// Formats one problem as `severity: node: text: remedy`.
fn line(p: &CtlProblem, names: Option<&NodeNames>) -> String {
    let subject = match p.node {
        None => "cluster".into(),
        Some(NodeId(0)) => "this node".into(),
        Some(node) => format!("node {}", label(node, names)),
    };
    let line = format!("{}: {subject}: {}", p.severity, p.text);
    // Some alarms end with their remedy.
    if line.ends_with(&p.remedy) {
        line
    } else {
        format!("{line}: {}", p.remedy)
    }
}
