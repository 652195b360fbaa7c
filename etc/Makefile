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

# What goes where on a machine, or below DESTDIR for a package.  For the make
# of BSD and for GNU make alike: no conditionals, no functions.
#
#	make install	the programs, which have to be built, the manual, the
#			examples, the shell completions, and what starts dfsd
#			on this system
#	make uninstall	removes them, and nothing else
#	make deb	builds the programs and a Debian package, in ../target
#	make deb ARCH=arm64
#			cross-builds the package for arm64 (such as a Raspberry
#			Pi) on amd64, or prints how to install the missing tools
#	make openbsd	on Linux, fetches the missing tools and cross-builds an
#			archive for OpenBSD 8.0 on amd64, in ../target.  It has
#			the default PREFIX; openbsd/install is its installer
#	make dist	the distfile of the port, from the last commit
#
# The directory of raftd and fused is compiled into dfsd: with another PREFIX
# build it with DFSD_LIBEXECDIR=PREFIX/libexec/dfsd in the environment.

PREFIX =	/usr/local
DESTDIR =
BIN =		../target/release
SYSTEM !=	uname -s
# -s for packages.
STRIP =

SBINDIR =	${PREFIX}/sbin
LIBEXECDIR =	${PREFIX}/libexec/dfsd
EXAMPLEDIR =	${PREFIX}/share/examples/dfsd
DOCDIR =	${PREFIX}/share/doc/dfsd
DATADIR =	${PREFIX}/share/dfsd
BASHDIR =	${PREFIX}/share/bash-completion/completions
ZSHDIR =	${PREFIX}/share/zsh/site-functions
MANDIR_Linux =	${PREFIX}/share/man
MANDIR_OpenBSD = ${PREFIX}/man
MANDIR =	${MANDIR_${SYSTEM}}
# In the sample, new files get their group as on the system's own file system.
GRPID_Linux =	no
GRPID_OpenBSD =	yes
# The command of the hook in the sample and the manual.
RELOAD_Linux =	systemctl try-reload-or-restart nginx
RELOAD_OpenBSD = rcctl reload httpd
# The manual cites the README of the port.
README_Linux =	dfsd/README.OpenBSD
README_OpenBSD = pkg-readmes/dfsd
README =	${PREFIX}/share/doc/${README_${SYSTEM}}

# OpenBSD
RCDIR =		/etc/rc.d
LOGINDIR =	/etc/login.conf.d
# Linux.  The last is where mount(8) looks for a helper.
UNITDIR =	/etc/systemd/system
RESTARTDIR =	/etc/needrestart/restart.d
HELPERDIR =	/sbin

SBIN =		dfsd dfsctl mount_dfs
LIBEXEC =	raftd fused
UNITS =		dfsd.service dfsd-running.target dfsd-users.target
MAN5 =		dfsd.conf.5
MAN7 =		dfs.7 dfs-backup.7 dfs-guide.7 dfs-posix.7 dfs-repair.7
MAN8 =		dfsctl.8 dfsd.8 fused.8 mount_dfs.8 raftd.8

# Files name PREFIX as it is by default.
FILL =		sed -e 's,/usr/local,${PREFIX},g' \
		    -e 's,${RELOAD_OpenBSD},${RELOAD_${SYSTEM}},' \
		    -e 's,${README_OpenBSD},${README_${SYSTEM}},'

.PHONY: all install install-common install-Linux install-OpenBSD
.PHONY: uninstall uninstall-common uninstall-Linux uninstall-OpenBSD
.PHONY: built deb openbsd dist
.NOTPARALLEL:

all:
	@echo "make install, uninstall, deb, openbsd or dist" && exit 1

# dfsd itself knows best where it will look for the others.
built:
	@case '${PREFIX}' in \
	/usr/local) build='cargo build --release' ;; \
	*) build='DFSD_LIBEXECDIR=${LIBEXECDIR} cargo build --release' ;; \
	esac; \
	for f in ${SBIN} ${LIBEXEC}; do \
		[ -x "${BIN}/$$f" ] && continue; \
		echo "$$f: not in ${BIN}; build it: $$build" >&2; \
		exit 1; \
	done; \
	version=$$(${BIN}/dfsd -V) || exit 1; \
	dir=$${version#dfsd * }; \
	if [ "$$dir" != '${LIBEXECDIR}' ]; then \
		echo "dfsd: built for $$dir; build it: $$build" >&2; \
		exit 1; \
	fi

install: built install-common install-${SYSTEM}

install-common:
	@umask 022; set -e; \
	install -d -m 755 ${DESTDIR}${SBINDIR} ${DESTDIR}${LIBEXECDIR} \
	    ${DESTDIR}${EXAMPLEDIR} ${DESTDIR}${MANDIR}/man5 \
	    ${DESTDIR}${MANDIR}/man7 ${DESTDIR}${MANDIR}/man8 \
	    ${DESTDIR}${DOCDIR} ${DESTDIR}${BASHDIR} ${DESTDIR}${ZSHDIR}; \
	install -m 644 ../man/CHANGELOG.md \
	    ports/sysutils/dfsd/files/openbsd-faults.txt ${DESTDIR}${DOCDIR}; \
	install -m 644 completions/dfsctl.bash ${DESTDIR}${BASHDIR}/dfsctl; \
	install -m 644 completions/dfsctl.zsh ${DESTDIR}${ZSHDIR}/_dfsctl; \
	install -m 644 completions/dfsctl.ksh examples/dfsd.rules.yml \
	    ${DESTDIR}${EXAMPLEDIR}; \
	for f in ${SBIN}; do \
		install ${STRIP} -m 755 ${BIN}/$$f ${DESTDIR}${SBINDIR}/$$f; \
	done; \
	for f in ${LIBEXEC}; do \
		install ${STRIP} -m 755 ${BIN}/$$f ${DESTDIR}${LIBEXECDIR}/$$f; \
	done; \
	for f in ${MAN5} ${MAN7} ${MAN8}; do \
		to=${DESTDIR}${MANDIR}/man$${f##*.}/$$f; \
		rm -f $$to; ${FILL} ../man/$$f >$$to; chmod 644 $$to; \
	done; \
	to=${DESTDIR}${README}; mkdir -p $${to%/*}; rm -f $$to; \
	${FILL} -e 's,$${PKGSTEM},dfsd,g' -e 's,$${SYSCONFDIR},/etc,g' \
	    -e 's,$${TRUEPREFIX},${PREFIX},g' \
	    ports/sysutils/dfsd/pkg/README >$$to; chmod 644 $$to; \
	to=${DESTDIR}${EXAMPLEDIR}/dfsd.conf; rm -f $$to; \
	sed -e 's,grpid no,grpid ${GRPID_${SYSTEM}},' \
	    -e 's,${RELOAD_Linux},${RELOAD_${SYSTEM}},' examples/dfsd.conf >$$to; \
	chmod 644 $$to

install-OpenBSD:
	@umask 022; set -e; \
	install -d -m 755 ${DESTDIR}${RCDIR} ${DESTDIR}${LOGINDIR}; \
	to=${DESTDIR}${RCDIR}/dfsd; \
	rm -f $$to; ${FILL} rc.d/dfsd >$$to; chmod 555 $$to; \
	install -m 644 login.conf.d/dfsd ${DESTDIR}${LOGINDIR}/dfsd

install-Linux:
	@umask 022; set -e; \
	install -d -m 755 ${DESTDIR}${UNITDIR} ${DESTDIR}${HELPERDIR} \
	    ${DESTDIR}${RESTARTDIR} ${DESTDIR}${DATADIR}; \
	install -m 644 systemd/needs-dfsd.conf ${DESTDIR}${DATADIR}; \
	to=${DESTDIR}${LIBEXECDIR}/unitctl; \
	rm -f $$to; ${FILL} systemd/unitctl >$$to; chmod 755 $$to; \
	to=${DESTDIR}${RESTARTDIR}/dfsd.service; \
	rm -f $$to; ${FILL} needrestart/dfsd.service >$$to; chmod 755 $$to; \
	for f in ${UNITS}; do \
		to=${DESTDIR}${UNITDIR}/$$f; \
		rm -f $$to; ${FILL} systemd/$$f >$$to; chmod 644 $$to; \
	done; \
	ln -sf ${SBINDIR}/mount_dfs ${DESTDIR}${HELPERDIR}/mount.dfs

uninstall: uninstall-${SYSTEM} uninstall-common

# Of the directories only those that are dfsd's own, unless something else
# has been put there.
uninstall-common:
	@for f in ${SBIN}; do rm -f ${DESTDIR}${SBINDIR}/$$f; done
	@for f in ${LIBEXEC}; do rm -f ${DESTDIR}${LIBEXECDIR}/$$f; done
	@for f in ${MAN5} ${MAN7} ${MAN8}; do \
		rm -f ${DESTDIR}${MANDIR}/man$${f##*.}/$$f; \
	done
	@rm -f ${DESTDIR}${EXAMPLEDIR}/dfsd.conf ${DESTDIR}${DOCDIR}/CHANGELOG.md \
	    ${DESTDIR}${DOCDIR}/openbsd-faults.txt ${DESTDIR}${README} \
	    ${DESTDIR}${BASHDIR}/dfsctl ${DESTDIR}${ZSHDIR}/_dfsctl \
	    ${DESTDIR}${EXAMPLEDIR}/dfsctl.ksh ${DESTDIR}${EXAMPLEDIR}/dfsd.rules.yml
	@for d in ${DESTDIR}${LIBEXECDIR} ${DESTDIR}${EXAMPLEDIR} \
	    ${DESTDIR}${DOCDIR}; do \
		rmdir $$d 2>/dev/null || :; \
	done

uninstall-OpenBSD:
	@rm -f ${DESTDIR}${RCDIR}/dfsd ${DESTDIR}${LOGINDIR}/dfsd

uninstall-Linux:
	@for f in ${UNITS}; do rm -f ${DESTDIR}${UNITDIR}/$$f; done
	@rm -f ${DESTDIR}${RESTARTDIR}/dfsd.service ${DESTDIR}${LIBEXECDIR}/unitctl \
	    ${DESTDIR}${HELPERDIR}/mount.dfs ${DESTDIR}${DATADIR}/needs-dfsd.conf
	@rmdir ${DESTDIR}${DATADIR} 2>/dev/null || :

deb:
	@sh debian/build

openbsd:
	@sh openbsd/build

dist:
	@set -e; cd ..; \
	name=dfsd-$$(sed -n 's/^version = "\(.*\)"$$/\1/p' Cargo.toml); \
	git archive --prefix="$$name/" HEAD | gzip -9n >"target/$$name.tar.gz"; \
	echo "target/$$name.tar.gz"
