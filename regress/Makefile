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

# For the make of BSD and for GNU make alike: no conditionals, no functions.
# On OpenBSD "make regress" is "make test"; what needs root stands apart, as in
# bsd.regress.mk, and is skipped aloud without it.

REGRESS_TARGETS =	fmt lint man semantics walls install clippy unit sim fuzz
REGRESS_ROOT_TARGETS =	cluster-quick

# Prints the scripts that "make test" runs: one for each subject.
QUICK =	awk '/^[a-z]/ { print "cluster/" $$1 ".sh" }' cluster/subjects

HAS_SIM =	getconf GNU_LIBC_VERSION >/dev/null 2>&1
# Selects the simulator and the fuzz targets too.
WORKSPACE =	$$($(HAS_SIM) && echo --workspace)
# The simulator draws the same faults as these scripts, so "make full" omits them.
SIMULATED =	$$($(HAS_SIM) && printf 'cluster/%s.sh\n' joinkills majority)

# Read by each line that needs it: finds the cargo that setup chose, and goes
# to the source tree.
RUST =	. ./lib.sh && find_cargo && cd ..

.PHONY: all setup setup-test build demo test regress full thorough ahead kernels bench compare
.PHONY: fmt lint man semantics walls openbsd install packages clippy unit sim fuzz before
.PHONY: packages-cargo packages-deb cluster cluster-quick cluster-rest openbsd-kit clean
.NOTPARALLEL:

all: test

setup:
	@sh ./setup

build: setup

demo:
	@sh ./setup demo
	@sh cluster/demo

regress: test

setup-test:
	@sh ./setup test

test: setup-test $(REGRESS_TARGETS) $(REGRESS_ROOT_TARGETS)

# The remaining checks of CI.  The one for OpenBSD only compiles, in a directory of its
# own, and runs beside the cluster scripts.  The scripts use tmpfs here, because many
# nodes on one disk spend much of their time in flushes.
full: setup packages-deb
	@TMPFS=$${TMPFS:-yes} BESIDE="$(MAKE) openbsd" $(MAKE) cluster-rest

# Runs selected scripts at length, and tests cargo package and cargo install; some hours
# with two processors.  For the other mode: OPTIONS="ahead yes" make thorough.
thorough: setup
	PROFILE=sim SEEDS=2000 $(MAKE) sim
	OPS=100000 sh cluster/fsx.sh
	RECORDS=10000 sh cluster/append.sh
	ENTRIES=1000000 sh cluster/listing.sh
	ENTRIES=300000 sh cluster/names.sh
	OPS=3000 sh cluster/storms.sh
	ROUNDS=300 sh cluster/seen.sh
	FILES=300000 sh cluster/away.sh
	ROUNDS=50 SEED=$$(date +%s) sh cluster/joinkills.sh
	ROUNDS=50 SEED=$$(date +%s) sh cluster/majority.sh
	CUT=30 sh cluster/deadlink.sh
	SIZE=50 TOGETHER=yes sh cluster/slowlink.sh
	ROUNDS=300 sh cluster/rot.sh
	ROUNDS=100 SEED=$$(date +%s) sh cluster/rotany.sh
	ROUNDS=20 sh cluster/turnkills.sh
	ROUNDS=5 sh cluster/surviveload.sh
	for fs in ext4 xfs btrfs; do \
	    DISKFS=$$fs ROUNDS=30 sh cluster/powercut.sh && \
	    DISKFS=$$fs sh cluster/diskfull.sh && \
	    DISKFS=$$fs COUNT=3 sh cluster/overwrite.sh || exit; \
	done
	$(RUST) && SEEDS=100 $$CARGO test --locked --profile regress $(WORKSPACE) \
	    --test state_machine random_operations_match_the_reference_node
	$(MAKE) packages-cargo

# The cluster scripts once more, with early acknowledgement; half an hour.
ahead: setup before
	OPTIONS="ahead yes" sh cluster/run

# The POSIX and coherence scripts on Debian's own kernel, under qemu; hours without KVM.
kernels:
	@sh ./setup kernels
	@sh ./kernels

# Not every system packages rustfmt and clippy with its compiler.
fmt:
	@. ./lib.sh && find_cargo && cd .. && \
	if $$CARGO fmt --version >/dev/null 2>&1; then \
		echo "==> fmt" && $$CARGO fmt --all --check; \
	else \
		echo "SKIPPED: fmt: no rustfmt"; \
	fi

lint:
	@echo "==> lint" && sh ./lint

clippy:
	@$(RUST) && if $$CARGO clippy --version >/dev/null 2>&1; then \
		echo "==> clippy" && $$CARGO clippy --locked --profile regress \
		    $(WORKSPACE) --all-targets -- -D warnings; \
	else \
		echo "SKIPPED: clippy: no clippy"; \
	fi

# Inside man, for only there are the references between the pages found.
man:
	@echo "==> man" && cd ../man && mandoc -Tlint *.[578]

# Each promise of the manual has its test.
semantics:
	@echo "==> semantics" && sh ./semantics

walls:
	@echo "==> walls" && sh ./walls

# A skipped check is no failure.
openbsd:
	@echo "==> openbsd" && { sh ./openbsd-check && sh ./openbsd-kit -c || \
	    [ $$? -eq 77 ]; }

# Into a directory of its own, which goes away again.
install:
	@echo "==> install" && sh ./install

unit:
	@$(RUST) && echo "==> unit" && $$CARGO test --locked --profile regress $(WORKSPACE)

sim:
	@echo "==> sim" && { sh sim/run || [ $$? -eq 77 ]; }

fuzz:
	@echo "==> fuzz" && { sh fuzz/run || [ $$? -eq 77 ]; }

packages: packages-cargo packages-deb

packages-cargo:
	@echo "==> packages-cargo" && { sh ./packages cargo || [ $$? -eq 77 ]; }

packages-deb:
	@echo "==> packages-deb" && { sh ./packages deb || [ $$? -eq 77 ]; }

# The programs of the last release, for cluster/upgrade.sh.
before:
	@sh ./before || [ $$? -eq 77 ]

cluster: before
	@sh cluster/run

cluster-quick:
	@sh cluster/run $$($(QUICK))

cluster-rest: before
	@quick=$$($(QUICK)) && sh cluster/run \
	    $$(ls cluster/*.sh | grep -vxF "$$quick" | grep -vxF "$(SIMULATED)")

bench: setup
	@sh bench/run

compare:
	@sh ./setup compare
	@ONLY=compare sh bench/run

# For a real OpenBSD machine.
openbsd-kit: setup
	@sh ./openbsd-kit

clean:
	@sh cluster/ctl -x down
