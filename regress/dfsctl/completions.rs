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

//! Generates the rows in etc/completions from those of commands.rs, and fails if a file is stale.
//! This is a unit test of dfsctl.  completions.py tries the files in the shells.

use crate::commands::{Action::Next, GLOBAL_OPTIONS, MAIN, Row, row, rows};
use crate::flags::Operand;

/// The program itself as a command, with the texts that zsh shows for its options.
static TOP: Row = row("dfsctl", GLOBAL_OPTIONS, &[], Next(MAIN), "", OPTIONS);
const OPTIONS: &str = "
  -D directory read the data directory of a stopped node
  -I           ask before destroying anything
  -j           print JSON
  -N           show the names of nodes
  -s socket    use this control socket
  -V           print the version
  -y           do not ask, even with -I";

fn children(row: &Row) -> impl Iterator<Item = &'static Row> {
    rows(match row.action {
        Next(table) => table,
        _ => &[],
    })
}

fn words(row: &Row) -> String {
    Vec::from_iter(children(row).map(Row::word)).join(" ")
}

fn letters(row: &Row) -> impl Iterator<Item = char> {
    row.options.chars().filter(|c| !":h".contains(*c))
}

/// The arms of a case statement for `row` and all commands below it.
fn arms(name: &str, row: &Row, assignments: fn(&Row) -> String) -> String {
    let mut text = String::new();
    if row.options.len() + row.operands.len() + children(row).count() > 0 {
        text = format!("\t{name}) {} ;;\n", assignments(row));
    }
    text.extend(children(row).map(|c| arms(&format!("{name}-{}", c.word()), c, assignments)));
    text
}

fn bash(row: &Row) -> String {
    let kinds = Vec::from_iter(row.operands.iter().map(|kind| format!("{kind:?}"))).join(" ");
    match row.action {
        Next(_) => format!("options='{}' commands='{}'", row.options, words(row)),
        _ => format!("options='{}' operands=({kinds})", row.options),
    }
}

fn zsh_option(row: &Row, letter: char) -> String {
    let mut lines = row.details.lines().chain(OPTIONS.lines());
    let line = lines.find_map(|line| line.strip_prefix(&format!("  -{letter} ")));
    let (value, text) = line.and_then(|line| line.split_once(' ')).expect("no help");
    let text = text.trim().replace(':', "\\:");
    match value {
        "" => format!("-{letter}[{text}]"),
        "directory" => format!("-{letter}+[{text}]:{value}:_files -/"),
        "socket" => format!("-{letter}+[{text}]:{value}:_files"),
        _ => format!("-{letter}+[{text}]:{value}: "),
    }
}

fn zsh(row: &Row) -> String {
    let quote = |text: &str| format!("'{}'", text.replace('\'', r"'\''"));
    let mut specs = Vec::from_iter(letters(row).map(|letter| quote(&zsh_option(row, letter))));
    let operands = row.operands.iter().map(|kind| match kind {
        Operand::Word => "':argument: '",
        Operand::Node => "':node: '",
        Operand::Path | Operand::File => ":file:_files",
        Operand::Directory => "':directory:_files -/'",
        Operand::Program => "'*:::program:_normal'",
    });
    specs.extend(Some(Vec::from_iter(operands).join(" ")).filter(|line| !line.is_empty()));
    let entry = |c: &Row| quote(format!("{}:{}", c.word(), c.about).trim_end_matches(':'));
    let commands = Vec::from_iter(children(row).map(entry));
    let arrays = [("specs", specs), ("subcommands", commands)].into_iter();
    let arrays = arrays.filter(|(_, items)| !items.is_empty());
    let arrays = arrays.map(|(name, items)| format!("{name}=({})", items.join("\n\t\t")));
    Vec::from_iter(arrays).join("\n\t\t")
}

fn ksh() -> String {
    let options = String::from_iter(letters(&TOP).map(|letter| format!("-{letter} ")));
    let second = Vec::from_iter(rows(MAIN).flat_map(children).map(Row::word)).join(" ");
    format!("set -A complete_dfsctl_1 -- -h {options}{}\n", words(&TOP))
        + &format!("set -A complete_dfsctl_2 -- {second}\n")
}

fn check(shell: &str, file: &str, rows: &str) {
    let (_, rest) = file.split_once("# BEGIN rows").expect("no beginning");
    let (_, rest) = rest.split_once('\n').expect("no end");
    let end = &rest[rest.find("# END rows").expect("no end")..];
    let want = file.replace(rest, &format!("{rows}{end}"));
    let path = format!("etc/completions/dfsctl.{shell}");
    if std::env::var("GOLDEN").is_ok_and(|mode| mode == "add") {
        std::fs::write(path, want).expect("write");
    } else {
        assert!(file == want, "{path} is stale: repeat with GOLDEN=add");
    }
}

#[test]
fn files_match_the_rows() {
    let file = include_str!("../../etc/completions/dfsctl.bash");
    check("bash", file, &arms("dfsctl", &TOP, bash));
    let file = include_str!("../../etc/completions/dfsctl.zsh");
    check("zsh", file, &arms("dfsctl", &TOP, zsh));
    let file = include_str!("../../etc/completions/dfsctl.ksh");
    check("ksh", file, &ksh());
}
