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

//! Checks the guarantees of dfs(7) on the mounts of two or more nodes, on Linux and OpenBSD alike.
//! `options.rs` has the usage, and `checks/` one file for each subject.

#![forbid(unsafe_code)]

mod checks;
mod churn;
mod fault;
mod files;
mod hook;
mod node;
mod options;
mod relay;
mod report;
mod run;
mod suite;

use std::process::ExitCode;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let result = match args.split_first() {
        Some((mode, rest)) if mode == "relay" => relay::main(rest),
        Some((mode, rest)) if mode == checks::groups::CHILD => checks::groups::child(rest),
        _ => options::parse(&args).and_then(|options| suite::main(&options)),
    };
    result.unwrap_or_else(|fault| {
        eprintln!("conform: {fault}");
        ExitCode::from(2)
    })
}
