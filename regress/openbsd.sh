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
# OR IN CONNECTION WITH THE USE OR PERFORMANCE OF THIS SOFTWARE.

# openbsd.sh: functions for the scripts that build dfsd for OpenBSD.  Read it after lib.sh.
# shellcheck shell=sh

# Gives cargo the C compiler and linker that find_zig has found, and sets OPENBSD_RUSTFLAGS.
# The kernel enforces indirect branch tracking where the processor has it.  So, like OpenBSD's own
# compiler, rustc marks the targets of indirect calls and uses no jump tables.
use_openbsd_cc() {
	export CC_x86_64_unknown_openbsd="$TOP/regress/openbsd-cc"
	export AR_x86_64_unknown_openbsd=ar
	export CARGO_TARGET_X86_64_UNKNOWN_OPENBSD_LINKER="$TOP/regress/openbsd-cc"
	# shellcheck disable=SC2034
	OPENBSD_RUSTFLAGS="-Z cf-protection=branch -C jump-tables=no"
}

# new_kinds FILE: prints the libraries, notes and headers in this output of openbsd-elf that
# openbsd-elf.ok does not have.
new_kinds() {
	awk '{ what = $1 " " $2 }
	    NR == FNR { known[what] = 1; next }
	    /^(needs|note|header) / && !(what in known) { print what }' \
	    "$TOP/regress/openbsd-elf.ok" "$1"
}

# Ends the script on an OpenBSD that neither has a recent enough Rust nor can get it from its
# packages.  Only kern.version tells -current from the release before it.
refuse_old_openbsd() {
	[ "$(uname -s)" = OpenBSD ] && ! find_cargo || return 0
	case $(sysctl -n kern.version) in
	"OpenBSD 8.0-current "*) ;;
	"OpenBSD "[0-7].*|"OpenBSD 8.0"*)
		echo "$NAME: OpenBSD $(uname -r): the packaged Rust is too old: a native build needs" \
		    "-current" >&2
		echo "$NAME: to install on 8.0, run \"make -C etc openbsd\" on Linux; see README.md" >&2
		exit 1 ;;
	esac
}
