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

//! The output of dfsctl top.  The tables show rates, and JSON the sums over the time of the query.

use crate::client::Records;
use crate::files::escape;
use crate::json::{Object, array, object, quoted};
use crate::output::{size, visible};
use common::fs::NodeId;
use common::load::{Load, Missing, NodeLoad, Query, Requester, Row, Subject};
use common::snapshot::split_ino;
use common::sys::privilege::name_of_user;

/// The JSON key and the last headings of each table, in the order of `Subject::table`.
const TABLES: [(&str, &str); 3] = [
    ("users", "User"),
    ("processes", "User         PID  Command"),
    ("paths", "Path"),
];
const FIGURES: [&str; 5] = ["Ops/s", "Read/s", "Write/s", "Avg-ms", "Max-ms"];

/// The heaviest rows of one table, from all nodes.
fn heaviest(query: Query, records: &Records, table: usize) -> Vec<&(NodeId, Row)> {
    let rows = records.load_rows.iter();
    let mut rows: Vec<_> = rows.filter(|it| it.1.subject.table() == table).collect();
    rows.sort_by_key(|it| it.1.load.rank(query.order));
    rows.truncate(query.rows.into());
    rows
}

fn total(records: &Records) -> Load {
    let mut sum = Load::default();
    for node in &records.loads {
        sum.include(&node.total.unwrap_or_default());
    }
    sum
}

/// The state of a node as a word for JSON, and as text.
fn state(node: &NodeLoad) -> (&'static str, &'static str) {
    match node.total {
        Ok(_) if node.is_partial => ("partial", "a mount does not answer"),
        Ok(_) => ("ok", "ok"),
        Err(Missing::NoAnswer | Missing::OldRelease) => ("down", "no answer"),
        Err(Missing::Busy) => ("busy", "too many watchers"),
    }
}

fn mean_seconds(load: &Load) -> f64 {
    load.time.as_secs_f64() / load.operations.max(1) as f64
}

/// Formats the cells under the headings `FIGURES`: three rates, and the mean and longest latency.
fn figures(query: Query, load: &Load) -> [String; 5] {
    let rate = |sum: u64| sum.div_ceil(query.seconds.into());
    let millis = |seconds: f64| {
        let decimals: usize = if seconds < 0.1 { 2 } else { 0 };
        format!("{:.decimals$}", seconds * 1e3)
    };
    [
        rate(load.operations).to_string(),
        size(rate(load.bytes.read)),
        size(rate(load.bytes.written)),
        millis(mean_seconds(load)),
        millis(load.longest.as_secs_f64()),
    ]
}

fn user(uid: Option<u32>) -> String {
    let name = |uid: u32| name_of_user(uid).unwrap_or_else(|| uid.to_string());
    uid.map_or("-".into(), |uid| visible(&name(uid)))
}

/// Formats the last cell of a row: the user, process or file to which its load belongs.
fn subject(row: &Row) -> String {
    match row.subject {
        Subject::User(uid) => user(uid),
        Subject::Process(Requester { uid, process }) => {
            let pid = process.map_or("-".to_string(), |it| it.pid.to_string());
            let command = process.map(|it| escape(it.command())).unwrap_or_default();
            format!("{:<8} {pid:>7}  {command}", user(uid))
        }
        Subject::Inode(ino) => {
            let (slot, ino) = split_ino(ino);
            let place = if slot == 0 { "" } else { "snapshot: " };
            match &row.path {
                Some(path) => format!("{place}{}", escape(path)),
                None => format!("{place}inode {ino}"),
            }
        }
    }
}

/// The table of nodes, and each other table that has a row.
pub fn text(query: Query, records: &Records) -> String {
    let label = |node: NodeId| match records.names.get(node) {
        Some(name) => visible(&format!("{node}={name}")),
        None => node.to_string(),
    };
    let widths = records.loads.iter().map(|it| label(it.node).len());
    let width = widths.fold("Node".len(), usize::max);
    let line = |node: &str, cells: [String; 5], rest: &str| {
        let cells = cells.map(|cell| format!(" {cell:>7}")).concat();
        let line = format!("{node:<width$}{cells}  {rest}");
        format!("{}\n", line.trim_end())
    };
    let heading = |rest: &str| line("Node", FIGURES.map(String::from), rest);
    let mut out = heading("State");
    for node in &records.loads {
        let cells = match &node.total {
            Ok(load) => figures(query, load),
            Err(_) => ["-"; 5].map(String::from),
        };
        out += &line(&label(node.node), cells, state(node).1);
    }
    out += &line("all", figures(query, &total(records)), "");
    for (table, (_, rest)) in TABLES.into_iter().enumerate() {
        let rows = heaviest(query, records, table);
        if !rows.is_empty() {
            out += &format!("\n{}", heading(rest));
        }
        for (node, row) in rows {
            out += &line(&label(*node), figures(query, &row.load), &subject(row));
        }
    }
    out
}

/// Like `text`, with as many rows as fit a terminal.  Long lines wrap, since a path ends with its
/// most specific part.
pub fn screen(query: Query, records: &Records, (lines, columns): (usize, usize)) -> String {
    let full = text(query, records);
    let mut tables: Vec<Vec<&str>> = full.split("\n\n").map(|it| it.lines().collect()).collect();
    loop {
        let parts: Vec<String> = tables.iter().map(|table| table.join("\n")).collect();
        let out = parts.join("\n\n") + "\n";
        let height = |line: &str| line.chars().count().div_ceil(columns).max(1);
        let fits = out.lines().map(height).sum::<usize>() < lines;
        // All nodes stay, and the heading and first row of each other table.
        match tables.iter_mut().skip(1).max_by_key(|table| table.len()) {
            Some(table) if !fits && table.len() > 2 => table.truncate(table.len() - 1),
            _ => return out,
        }
    }
}

pub fn json(query: Query, records: &Records) -> String {
    let node = |it: &NodeLoad| {
        object(|o| {
            add_node(o, records, it.node);
            o.string("state", &state(it).0);
            add_load(o, it.total.ok());
        })
    };
    let reply = object(|o| {
        o.plain("seconds", query.seconds);
        o.plain("total", object(|o| add_load(o, Some(total(records)))));
        o.plain("nodes", array(&records.loads, node));
        for (table, (key, _)) in TABLES.into_iter().enumerate() {
            let rows = heaviest(query, records, table);
            o.plain(
                key,
                array(&rows, |it| object(|o| add_row(o, records, it.0, &it.1))),
            );
        }
    });
    reply + "\n"
}

fn add_node(o: &mut Object, records: &Records, node: NodeId) {
    o.plain("node", node);
    o.node_name("node_name", &records.names, Some(node));
}

fn add_row(o: &mut Object, records: &Records, node: NodeId, row: &Row) {
    let name = |bytes: &[u8]| (!bytes.is_empty()).then(|| quoted(&escape(bytes)));
    add_node(o, records, node);
    match row.subject {
        Subject::User(uid) => o.nullable("uid", uid),
        Subject::Process(Requester { uid, process }) => {
            o.nullable("uid", uid);
            o.nullable("pid", process.map(|it| it.pid));
            o.nullable("command", process.and_then(|it| name(it.command())));
        }
        Subject::Inode(ino) => {
            let (slot, ino) = split_ino(ino);
            o.plain("inode", ino);
            o.plain("snapshot", slot != 0);
            o.nullable("path", row.path.as_deref().and_then(name));
        }
    }
    add_load(o, Some(row.load));
}

fn add_load(o: &mut Object, load: Option<Load>) {
    o.nullable("operations", load.map(|it| it.operations));
    o.nullable("read_bytes", load.map(|it| it.bytes.read));
    o.nullable("written_bytes", load.map(|it| it.bytes.written));
    o.nullable("mean_seconds", load.as_ref().map(mean_seconds));
    o.nullable("max_seconds", load.map(|it| it.longest.as_secs_f64()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::top::DEFAULT;
    use common::fs::InodeNo;
    use common::load::Process;

    fn records() -> Records {
        let mut records = Records::default();
        let name = b"/\x1b[2J\n\n\"\xff";
        let uid = None;
        let process = Some(Process::new(7, name));
        let inodes = (2..30).map(|n| Subject::Inode(InodeNo(n)));
        for subject in inodes.chain([Subject::Process(Requester { uid, process })]) {
            let row = Row {
                subject,
                load: Load::default(),
                path: Some(name.to_vec()),
            };
            records.load_rows.push((NodeId(1), row));
        }
        records.loads.push(NodeLoad {
            node: NodeId(2),
            total: Err(Missing::NoAnswer),
            is_partial: false,
        });
        records
    }

    #[test]
    fn names_stay_text() {
        let text = text(DEFAULT, &records());
        let json = json(DEFAULT, &records());
        assert_eq!(text.matches(r#"/\x1b[2J\x0a\x0a"\xff"#).count(), 11);
        assert_eq!(json.matches(r#""/\\x1b[2J\\x0a\\x0a\"\\xff""#).count(), 11);
    }

    #[test]
    fn a_screen_fits_and_keeps_the_nodes() {
        for (lines, want) in [(50, 18), (12, 11), (1, 9)] {
            let screen = screen(DEFAULT, &records(), (lines, 200));
            assert_eq!(screen.lines().count(), want, "{screen}");
            assert!(screen.contains("-  no answer\n"), "{screen}");
        }
    }
}
