# Copyright (c) 2026 The dfsd authors
#
# Permission to use, copy, modify, and distribute this software for any
# purpose with or without fee is hereby granted, provided that the above
# copyright notice and this permission notice appear in all copies.
#
# THE SOFTWARE IS PROVIDED "AS IS" AND THE AUTHOR DISCLAIMS ALL WARRANTIES
# WITH REGARD TO THIS SOFTWARE INCLUDING ALL IMPLIED WARRANTIES OF
# MERCHANTABILITY AND FITNESS. IN NO EVENT SHALL THE AUTHOR BE LIABLE FOR
# ANY SPECIAL, DIRECT, INDIRECT, OR CONSEQUENTIAL DAMAGES OR ANY DAMAGES
# WHATSOEVER RESULTING FROM LOSS OF USE, DATA OR PROFITS, WHETHER IN AN
# ACTION OF CONTRACT, NEGLIGENCE OR OTHER TORTIOUS ACTION, ARISING OUT OF

# rust.sh: finds a Rust that compiles for Linux on arm64, on top of ../lib.sh.
# shellcheck shell=sh

TRIPLE=aarch64-unknown-linux-gnu

# Where rustup has not added the target, cargo compiles Rust's library from source.  Do not use
# the default target directory then: RUSTC_BOOTSTRAP would outdate all that is compiled there.
find_arm64_rust() {
	find_cargo || fail "no cargo"
	[ ! -d "$(rustc --print target-libdir --target $TRIPLE)" ] || return 0
	find_rust_source || skip "no Rust library for $TRIPLE, and no source of it: sh regress/setup"
	export RUSTC_BOOTSTRAP=1 CARGO_UNSTABLE_BUILD_STD=std,panic_abort
}
