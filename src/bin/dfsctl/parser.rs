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

//! Finds the row of a command line or its abbreviation, and formats the help.

use crate::arguments::superfluous;
use crate::commands::{Action::*, MAIN, Row, Table, rows};
use crate::files::report::{Failure, Outcome};
use crate::flags::{Flags, Operand};
use common::ctl::CtlReq;
use common::getopt::{Args, getopt};
use common::node_name;
use common::text::escape;
use std::ffi::OsString;

const ASKS: &str = "  -I           ask before destroying anything
  -y           do not ask, even with -I
";

pub struct Command {
    pub row: &'static Row,
    /// The synopsis of the row, after the words that lead to it.
    pub synopsis: String,
    /// The arguments, without the options in `Flags`.  For help, the words of the topic.
    pub words: Vec<OsString>,
}

impl Command {
    pub fn args(&self) -> Outcome<Args> {
        getopt(self.words.clone(), self.row.options).ok_or(Failure::Usage)
    }

    /// The position of the operand that is a node.
    fn node_position(&self) -> Option<usize> {
        self.row.operands.iter().position(|it| *it == Operand::Node)
    }

    /// That operand, if it gives the node by its name.
    pub fn node_name(&self) -> Option<&str> {
        let name = self.words.get(self.node_position()?)?.to_str()?;
        node_name::check(name).is_ok().then_some(name)
    }

    /// Builds the control request for the arguments, with the ID `node` in place of a node's name.
    /// Returns None for a command that is not a single request.
    pub fn request(&self, node: u64) -> Outcome<Option<CtlReq>> {
        let mut words = self.words.clone();
        let word = self.node_position().and_then(|at| words.get_mut(at));
        if let (Some(_), Some(word)) = (self.node_name(), word) {
            *word = node.to_string().into();
        }
        match (&self.row.action, words.first()) {
            (Send(_) | Recover, Some(word)) => Err(superfluous(word)),
            (Send(req), None) => Ok(Some(req.clone())),
            (Words(parse), _) => parse(&words).map(Some),
            (Options(parse), _) => parse(self.args()?).map(Some),
            (Top, _) => crate::top::parse(self.args()?).map(Some),
            (Backup(..) | Files(..) | Health | Help | Lock | Next(_) | Recover, _) => Ok(None),
        }
    }
}

/// An entry for each command of `table`, in alphabetical order.  `prefix` leads to that table.
pub fn list(prefix: &str, table: Table) -> String {
    let entry = |k: &Row| match (&k.action, format!("{prefix}{}", k.synopsis)) {
        (Next(next), word) => list(&format!("{word} "), next),
        (_, synopsis) if synopsis.len() <= 40 => format!("  {synopsis:<40}  {}\n", k.about),
        (_, synopsis) => format!("  {synopsis}\n{:44}{}\n", "", k.about),
    };
    let mut entries = Vec::from_iter(rows(table).map(entry));
    entries.sort();
    entries.concat()
}

/// The usage of the command with which `words` begin.  None if there is no such command.
pub fn describe(words: &[OsString]) -> Option<String> {
    let mut table = MAIN;
    let mut prefix = String::new();
    let mut text = None;
    for word in words {
        let row = find_row(&word.to_string_lossy(), table).ok()?;
        let Next(next) = row.action else {
            let synopsis = row.synopsis;
            let details = row.details;
            let asks = if row.options.contains('I') { ASKS } else { "" };
            let text = format!("usage: dfsctl {prefix}{synopsis}\n{details}\n{asks}");
            return Some(text + reference(&(prefix + row.word())));
        };
        table = next;
        prefix = format!("{prefix}{} ", row.word());
        let commands = list(&prefix, table) + reference(&prefix);
        text = Some(format!("usage: dfsctl {prefix}command ...\n\n{commands}"));
    }
    text
}

/// An empty line, and the manual page for the command or group of commands `name`.
fn reference(name: &str) -> &'static str {
    if name.contains("snapshot") || matches!(name, "export" | "import" | "mirror") {
        "\nSee dfs-backup(7)."
    } else {
        "\nSee dfsctl(8)."
    }
}

/// A usage error, with the words that are valid at its position.
fn invalid(error: String, table: Table) -> String {
    let mut valid = Vec::from_iter(rows(table).map(Row::word));
    valid.sort_unstable();
    let lines = Vec::from_iter(valid.chunks(8).map(|words| words.join(" ")));
    escape(&error) + "\nvalid commands/args:\n  " + &lines.join("\n  ")
}

/// Finds the row that `word` is or abbreviates.  The first group with a match decides.  A
/// prefix that is ambiguous in one group must be a whole word of a later one.
fn find_row(word: &str, table: Table) -> Result<&'static Row, String> {
    let mut is_ambiguous = false;
    for group in table {
        if let Some(row) = group.iter().find(|k| k.word() == word) {
            return Ok(row);
        }
        let mut found = group.iter().filter(|k| k.word().starts_with(word));
        match (found.next(), found.next()) {
            (Some(row), None) if !is_ambiguous => return Ok(row),
            (Some(_), _) => is_ambiguous = true,
            (None, _) => {}
        }
    }
    let problem = if is_ambiguous { "ambiguous" } else { "unknown" };
    Err(invalid(format!("{problem} argument: {word}"), table))
}

/// Whether `word` is the command health, or an abbreviation of it.
pub fn is_health(word: &OsString) -> bool {
    find_row(&word.to_string_lossy(), MAIN).is_ok_and(|k| k.word() == "health")
}

/// Parses a command.  Its common options are added to `flags`.
pub fn parse(mut words: &[OsString], flags: &mut Flags) -> Result<Command, String> {
    let mut table = MAIN;
    let mut name = Vec::new();
    let mut prefix = String::new();
    let help = find_row("help", MAIN)?;
    let mut row = loop {
        let word = match words.split_off_first().filter(|word| !word.is_empty()) {
            Some(word) if flags.take(word) => continue,
            Some(word) => word,
            None if flags.wants_help => break help,
            None => return Err(invalid("missing argument:".into(), table)),
        };
        name.push(word.clone());
        let row = find_row(&word.to_string_lossy(), table)?;
        match row.action {
            Next(next) => {
                table = next;
                prefix = prefix + row.word() + " ";
            }
            _ => break row,
        }
    };
    let mut words = flags.strip(row.options, row.operands, words);
    if flags.wants_help && (words.is_empty() || !matches!(row.action, Help)) {
        row = help;
        words = name;
    }
    Ok(Command {
        row,
        synopsis: prefix + row.synopsis,
        words,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{LOG, SHOW, SNAPSHOT, row};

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
        // 3825b969; 0af6e589 added none
        (
            MAIN,
            "address cancel demote export get health help import init join leave lock log ls \
             minfree mirror promote put quota recover rekey reload remove replace restart revoke \
             rm show snapshot status stop token top transfer txn verify",
        ),
        (LOG, "brief verbose"),
        (
            SHOW,
            "discovery hooks locks log metrics mounts names peers recoveries requests snapshots \
             summary sync tokens",
        ),
        (SNAPSHOT, "diff drop every hold release restore take"),
        // 2169d3a2
        (
            SHOW,
            "cluster discovery hooks locks log metrics mounts names peers recoveries requests \
             snapshots summary sync tokens",
        ),
    ];

    fn meaning(word: &str, table: Table) -> Option<&'static str> {
        find_row(word, table).ok().map(Row::word)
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
            for word in rows(table).map(Row::word) {
                assert_eq!(meaning(word, table), Some(word));
            }
        }
    }

    /// The getopt string, the synopsis and the help must have the same options.
    #[test]
    fn every_command_and_option_is_described() {
        for (prefix, table) in [
            ("", MAIN),
            ("log", LOG),
            ("show", SHOW),
            ("snapshot", SNAPSHOT),
        ] {
            for row in rows(table) {
                let name = format!("{prefix} {}", row.word());
                let words = Vec::from_iter(name.split_whitespace().map(OsString::from));
                let text = describe(&words).expect(&name);
                let groups = row.synopsis.split([' ', '[', ']']);
                let shown = groups.filter_map(|w| w.strip_prefix('-'));
                let mut shown = Vec::from_iter(shown.flat_map(str::chars));
                let mut letters = Vec::from_iter(row.options.replace([':', 'I', 'y'], "").chars());
                shown.sort_unstable();
                letters.sort_unstable();
                assert_eq!(shown, letters, "{name}");
                for letter in letters {
                    let (_, line) = text.split_once(&format!("\n  -{letter} ")).expect(&name);
                    let has_value = row.options.contains(&format!("{letter}:"));
                    assert_eq!(has_value, !line.starts_with(' '), "{name} -{letter}");
                }
                assert!(text.lines().all(|line| line.len() <= 80), "{text}");
            }
        }
    }

    #[test]
    fn later_words_take_only_free_prefixes() {
        const TABLE: Table = &[
            &[
                row("status", "", &[], Help, "", ""),
                row("stop", "", &[], Help, "", ""),
            ],
            &[
                row("stash", "", &[], Help, "", ""),
                row("st", "", &[], Help, "", ""),
            ],
            &[row("salvage", "", &[], Help, "", "")],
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
