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

//! Scripts of dfsctl txn: a plan is within the limits, survives being printed with every path
//! quoted, and is refused without its final `commit`.

use crate::Target;
use crate::conf::check_path;
use common::transaction::{Access, Expect, ITEMS_MAX};
use files::plan::{Action, Plan, UserPath};
use files::script::parse;

pub const TARGET: Target = Target {
    name: "script",
    count: 30_000,
    separator: b"\n",
    samples,
    check,
};

#[allow(dead_code)]
#[path = "../parsers/files"]
mod files {
    pub mod plan;
    pub mod quote;
    pub mod report;
    pub mod script;
}

/// The imports of report.rs for its progress line, which the parser does not show.
pub mod output {
    pub fn show_progress(_: &str) {}

    pub fn size(bytes: u64) -> String {
        bytes.to_string()
    }
}

fn samples() -> Vec<Vec<u8>> {
    let scripts = [
        "if /a version 7.1\nif /b absent\nif / exists\nrm /a\ncommit\n",
        "# comment\n\tput \"/a \\\"b\\\\\" from /dev/null mode 600 owner root\ncommit",
        "mkdir /d owner 3:4\nmkdir /d/e owner :0 mode 7777\ncommit\n",
        "rename /x /y#z exchange # comment\nrename \"/d/e\" /f\ncommit\n# end\n",
    ];
    scripts.map(Vec::from).into()
}

fn quote(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

fn path(path: &UserPath) -> String {
    check_path(path.as_path(), 4096);
    assert!(
        path.as_path()
            .iter()
            .all(|name| name.len() <= common::fs::NAME_MAX)
    );
    quote(&path.to_string())
}

fn options(access: &Access) -> String {
    assert!(access.mode <= Some(0o7777) && access.uid.max(access.gid) < Some(u32::MAX));
    let mode = access.mode.map(|mode| format!(" mode {mode:o}"));
    let owner = access.uid.or(access.gid).map(|_| " owner ".into());
    let uid = access.uid.map(|uid| uid.to_string());
    let gid = access.gid.map(|gid| format!(":{gid}"));
    [mode, owner, uid, gid].into_iter().flatten().collect()
}

/// Checks the values of each statement, and prints it on its original line.
fn print(plan: &Plan, lines: usize) -> String {
    let mut out = vec![String::new(); lines];
    for item in &plan.conditions {
        let name = path(&item.path);
        out[item.line.expect("line") - 1] = match item.what {
            Expect::Absent => format!("if {name} absent"),
            Expect::Exists => format!("if {name} exists"),
            Expect::Version(version) => format!("if {name} version {version}"),
        };
    }
    for item in &plan.steps {
        let name = path(&item.path);
        out[item.line.expect("line") - 1] = match &item.what {
            Action::Put(file, access) => {
                format!(
                    "put {name} from {}{}",
                    quote(&file.to_string()),
                    options(access)
                )
            }
            Action::Mkdir(access) => format!("mkdir {name}{}", options(access)),
            Action::Remove => format!("rm {name}"),
            Action::Rename { to, exchange } => {
                let option = if *exchange { " exchange" } else { "" };
                format!("rename {name} {}{option}", path(to))
            }
        };
    }
    out.join("\n")
}

fn check(input: &[u8]) -> bool {
    let Ok(plan) = parse(input) else {
        return false;
    };
    assert!(plan.conditions.len() + plan.steps.len() <= ITEMS_MAX);
    let text = print(&plan, input.split(|byte| *byte == b'\n').count());
    assert!(parse(text.as_bytes()).is_err(), "accepted without commit");
    assert_eq!(parse(format!("{text}\ncommit").as_bytes()), Ok(plan));
    true
}
