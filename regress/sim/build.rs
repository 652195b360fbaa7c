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

//! Makes the linker send the calls that the simulator handles to their wrappers.

const CALLS: &str = "src/intercept/calls.rs";

fn main() {
    println!("cargo::rerun-if-changed={CALLS}");
    let source = std::fs::read_to_string(CALLS).expect(CALLS);
    let wrappers = source
        .lines()
        .filter_map(|line| line.trim().strip_prefix("wrap fn "));
    // raftd has its own wrapper for msync(2).
    for name in wrappers
        .filter_map(|rest| rest.split('(').next())
        .chain(["msync"])
    {
        println!("cargo::rustc-link-arg=-Wl,--wrap={name}");
    }
    println!("cargo::rustc-link-arg=-Wl,--export-dynamic-symbol=getrandom");
}
