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

//! Runs the selected checks in a directory of their own, and removes it.

use crate::checks::{self, Check, Load};
use crate::churn::Churn;
use crate::fault::{During, Fault, Result};
use crate::files;
use crate::node::Node;
use crate::options::Options;
use crate::report::{Progress, Report, Verdict};
use crate::run::{Run, in_parallel, meanwhile};
use std::process::ExitCode;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, SystemTime};

/// The pause of the reader that keeps a node busy: well above 16 reads a second.
const BUSY_INTERVAL: Duration = Duration::from_millis(15);
/// Enough reads for a node to get a lease, and to share it with fused.
const READS_FOR_LEASE: usize = 40;
const DESCRIPTORS: u64 = 1024;
const BUSY_FILE: &str = "busy";

struct Suite<'a> {
    options: &'a Options,
    nodes: Vec<Node>,
    report: Arc<Report>,
    churn: Arc<Churn>,
}

pub fn main(options: &Options) -> Result<ExitCode> {
    let checks = select(options)?;
    if options.list {
        for check in &checks {
            println!("{:<28}{}", check.name, check.guarantee);
        }
        return Ok(ExitCode::SUCCESS);
    }
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let name = format!("conform.{}.{}", std::process::id(), now.as_secs());
    let mut nodes = Vec::new();
    for (index, mount) in options.mounts.iter().enumerate() {
        let mount = std::path::absolute(mount).on("resolve", mount)?;
        nodes.push(Node::new(index + 1, mount.join(&name)));
    }
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    // OpenBSD's default limit is too low for several jobs.
    common::sys::rlimit::raise_nofile(DESCRIPTORS).during("setrlimit")?;
    let churn = Arc::new(Churn::new(&name, options.churn_files));
    let suite = Suite {
        options,
        nodes,
        report: Arc::default(),
        churn,
    };

    let report = suite.report.clone();
    let churn = suite.churn.clone();
    let limit = options.limit;
    let top = suite.nodes[0].top.clone();
    thread::spawn(move || report.watch(limit, &top, || churn.remove()));

    let top = &suite.nodes[0].top;
    if suite.chore("setup", |_| files::mkdir(top)) {
        if suite.chore("setup", |_| suite.share_file()) {
            suite.run_all(&checks);
        }
        suite.chore("cleanup", |progress| {
            files::remove_tree(top, || progress.tick())
        });
    }
    suite.churn.remove();
    Ok(ExitCode::from(u8::from(!suite.report.summarize())))
}

fn select(options: &Options) -> Result<Vec<Check>> {
    let mut checks = checks::all();
    for word in options.only.iter().chain(&options.except) {
        if !checks.iter().any(|check| check.name.contains(word)) {
            return Err(Fault::new(format!("{word}: no such check; -l lists them")));
        }
    }
    checks.retain(|check| options.selects(&check.name));
    if checks.is_empty() {
        return Err(Fault::new("no check is selected"));
    }
    Ok(checks)
}

impl Suite<'_> {
    /// Work between the checks, which is watched like them but has a line only if it fails.
    fn chore(&self, name: &str, body: impl FnOnce(&Progress) -> Result) -> bool {
        let progress = self.report.begin(name);
        let result = body(&progress);
        let failure = result
            .as_ref()
            .err()
            .map(|fault| Verdict::Failed(fault.to_string()));
        self.report.end(&progress, failure);
        result.is_ok()
    }

    /// Also shows that all mounts have the same directory.
    fn share_file(&self) -> Result {
        files::create(&self.nodes[0].top.join(BUSY_FILE), BUSY_FILE)?;
        self.nodes.iter().try_for_each(read_busy_file)
    }

    fn run_all(&self, checks: &[Check]) {
        let with = |load| {
            checks
                .iter()
                .filter(|check| check.load == load)
                .collect::<Vec<_>>()
        };
        // First, while no mount has a shared lease from another check.
        self.run_group(&with(Load::Rare));
        self.run_busy(&with(Load::Busy));
        self.run_group(&with(Load::Any));
    }

    fn run_busy(&self, checks: &[&Check]) {
        if checks.is_empty() {
            return;
        }
        self.chore("busy-readers", |progress| {
            let warm_up = |node| {
                (0..READS_FOR_LEASE)
                    .try_for_each(|_| read_busy_file(node).map(|()| progress.tick()))
            };
            in_parallel(&self.nodes, warm_up).into_iter().collect()
        });
        let failure = Mutex::new(Ok(()));
        let read = |node: &mut &Node| {
            let progress = self.report.begin("busy-readers");
            if let Err(fault) = read_busy_file(node) {
                *failure.lock().unwrap() = Err(fault);
            }
            self.report.end(&progress, None);
            thread::sleep(BUSY_INTERVAL);
        };
        meanwhile(&self.nodes, read, || self.run_group(checks));
        self.chore("busy-readers", |_| failure.into_inner().unwrap());
    }

    fn run_group(&self, checks: &[&Check]) {
        let queue = Mutex::new(checks.iter().filter(|check| !check.alone));
        let next = || queue.lock().unwrap().next();
        in_parallel(0..self.options.jobs.min(checks.len()), |_| {
            while let Some(check) = next() {
                self.run_one(check);
            }
        });
        for check in checks.iter().filter(|check| check.alone) {
            self.run_one(check);
        }
    }

    fn run_one(&self, check: &Check) {
        let progress = self.report.begin(&check.name);
        let run = Run {
            options: self.options,
            nodes: &self.nodes,
            churn: &self.churn,
            progress: &progress,
            dir_name: check.name.replace('/', "."),
            rare: check.load == Load::Rare,
            alone: check.alone,
            tally: Mutex::default(),
        };
        let dir = run.dir(&self.nodes[0]);
        if let Err(fault) = files::mkdir(&dir).and_then(|()| (check.body)(&run)) {
            run.record("aborted", Err(fault));
        }
        run.step("cleanup");
        if let Err(fault) = files::remove_tree(&dir, || progress.tick()) {
            run.record("cleanup", Err(fault));
        }
        self.report.end(&progress, Some(run.verdict()));
    }
}

fn read_busy_file(node: &Node) -> Result {
    files::expect_data(&node.top.join(BUSY_FILE), BUSY_FILE)
}
