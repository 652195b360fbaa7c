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

//! The programs that run as root share their package with dfsctl, but none of its archive libraries.

#[macro_use]
#[path = "../built.rs"]
mod built;

use std::process::Command;

/// miniz_oxide, which flate2 uses, is also part of the standard library.
const LIBRARIES: [&str; 5] = [
    "tar_core",
    "flate2",
    "libbz2_rs_sys",
    "lzma_rust2",
    "ruzstd",
];

/// Whether the program has a symbol of the crate, whose name the mangling precedes with its length.
fn links(program: &str, library: &str) -> bool {
    let symbol = format!("{}{library}", library.len());
    let grep = Command::new("grep")
        .args(["-qF", &symbol, program])
        .env("LC_ALL", "C")
        .status();
    let status = grep.unwrap().code();
    assert!(matches!(status, Some(0 | 1)), "grep {program}: {status:?}");
    status == Some(0)
}

#[test]
fn only_dfsctl_links_archive_libraries() {
    let dfsctl: String = built!("CARGO_BIN_EXE_dfsctl");
    let others: [String; 2] = [
        built!("CARGO_BIN_EXE_dfsd"),
        built!("CARGO_BIN_EXE_mount_dfs"),
    ];
    for library in LIBRARIES {
        assert!(links(&dfsctl, library), "no symbols of {library} in dfsctl");
        for program in &others {
            assert!(!links(program, library), "{program} links {library}");
        }
    }
}
