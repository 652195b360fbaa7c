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

//! Reads dfsd.conf(5) into a `Conf`, and reports every error in it rather than the first.
//! Apart from reading files and resolving host names it has no side effects.
//!
//! The text passes through `file`, `lex`, `parser` with the tables of `grammar`, and `check`.

mod check;
mod file;
mod grammar;
mod hook;
mod host;
mod lex;
mod mount;
mod parser;
mod print;
mod service;
mod value;

pub use file::read_secret;
pub use print::print_config;

use common::conf::Conf;
use common::{log, log_warnx, node_name, sys};
use std::path::Path;

/// Reads the configuration, with the command line's `macros`.  Logs all errors; returns the first.
pub fn load(path: &Path, macros: &[(String, String)]) -> Result<Conf, String> {
    let mut parser = parser::Parser::new(grammar::KEYWORDS, macros);
    let mut draft = check::Draft::default();
    let conf = match parser.parse_file(path, grammar::STATEMENTS, &mut draft) {
        Ok(()) => {
            parser.check_unused_macros(grammar::STATEMENTS);
            check::finish(&mut parser, path, draft)
        }
        Err(e) => {
            parser.errors.push(format!("{}: {e}", path.display()));
            None
        }
    };
    for error in &parser.errors {
        log::logit(log::Priority::Err, format_args!("{error}"));
    }
    let conf = conf.ok_or_else(|| parser.errors.first().cloned().unwrap_or_default())?;
    hook::warn(&conf);
    if log::log_verbose() {
        check::warn(&conf);
    }
    Ok(conf)
}

/// Names the node after its host, unless dfsd.conf names it.  `load` does not, so that the output
/// of dfsd -nv can be copied to another machine.
pub fn with_default_name(mut conf: Conf) -> Conf {
    if conf.name.is_empty() {
        let host = sys::host::name();
        match node_name::from_host(&host) {
            Some(name) => conf.name = name,
            None => log_warnx!("host name \"{host}\": not a node name: add \"name\" to dfsd.conf"),
        }
    }
    conf
}
