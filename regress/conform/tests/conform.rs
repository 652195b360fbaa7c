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

//! Runs the program on a local directory, which has all the guarantees, so that a failure on
//! mounts is not the fault of a check.

use std::fs;
use std::process::{Command, Stdio};

/// Returns the exit status and the output.
fn conform(name: &str, args: &[&str]) -> (Option<i32>, String) {
    let dir = std::env::temp_dir().join(format!("dfsd-conform-{name}.{}", std::process::id()));
    fs::create_dir(&dir).unwrap();
    // The kit runs this test on another machine.
    let program = std::env::var("CARGO_BIN_EXE_conform");
    let mut command = Command::new(program.as_deref().unwrap_or(env!("CARGO_BIN_EXE_conform")));
    command
        .args(args)
        .args([&dir, &dir])
        .stderr(Stdio::inherit());
    let output = command.output().unwrap();
    let left = fs::read_dir(&dir).unwrap().count();
    fs::remove_dir_all(&dir).unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(left == 0 || text.contains("no progress"), "files are left");
    (output.status.code(), text)
}

#[test]
fn a_local_directory_conforms() {
    // Not every local file system has holes and attributes; sync(2) would wait for other tests.
    let except = "-x /rare -x outage -x fallocate -x setxattr -x visible-sync -x durable";
    let mut args = vec!["-j", "8", "-n", "10", "-v", "10", "-e", "true"];
    args.extend(except.split(' '));
    args.extend(["-x", "coherent"]);
    let (status, text) = conform("local", &args);
    assert_eq!(status, Some(0), "{text}");
    assert!(text.contains(" passed, 0 failed, "), "{text}");
}

/// Has only one round, because each waits for its files to be quiet.
#[test]
fn a_local_directory_is_coherent() {
    let (status, text) = conform("coherent", &["-r", "1", "-n", "10", "-c", "coherent"]);
    assert_eq!(status, Some(0), "{text}");
    assert!(text.ends_with("2 passed, 0 failed, 0 skipped\n"), "{text}");
}

#[test]
fn a_failure_is_counted() {
    let (status, text) = conform(
        "failure",
        &["-e", "false", "-c", "snapshot", "-c", "inherit"],
    );
    assert_eq!(status, Some(1), "{text}");
    assert!(text.ends_with("0 passed, 1 failed, 1 skipped\n"), "{text}");
}

#[test]
fn a_hang_is_named() {
    // This hook ends with the program.
    let hook = "while kill -0 $PPID 2>/dev/null; do sleep 0.1; done; true";
    let (status, text) = conform("hang", &["-t", "2", "-e", hook, "-c", "snapshot"]);
    assert_eq!(status, Some(1), "{text}");
    assert!(text.contains("FAILED: no progress for 2 s"), "{text}");
}
