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

# image.sh: makes the files of the guest on the host, because that is slow in an emulator.
# shellcheck shell=sh

SUITE=bookworm
PACKAGES="?essential usr-is-merged mawk passwd mount iproute2 procps e2fsprogs python3 strace
    libseccomp2 busybox-static"

# Makes apt use the packages for arm64, without changing the host's own state.
use_arm64_apt() {
	# shellcheck disable=SC2016
	mirror=${MIRROR:-$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)}
	[ -n "$mirror" ] || fail "no Debian mirror: run apt-get update, or set MIRROR"
	mkdir -p "$WORK/apt/lists/partial" "$WORK/apt/archives/partial" "$WORK/apt/none" || exit 1
	printf "deb %s %s main\n" "$mirror" $SUITE "$mirror" $SUITE-backports >"$WORK/apt/sources.list"
	: >"$WORK/apt/status"
	cat >"$WORK/apt/conf" <<-EOF
		APT { Architecture "arm64"; Architectures { "arm64"; }; Install-Recommends "no"; };
		APT::Sandbox::User "root";
		Dir::Cache "$WORK/apt";
		Dir::State { Lists "$WORK/apt/lists"; status "$WORK/apt/status"; };
		Dir::Etc { SourceList "$WORK/apt/sources.list"; SourceParts "$WORK/apt/none"; };
	EOF
	export APT_CONFIG="$WORK/apt/conf"
	apt-get -qq update || fail "apt-get update"
}

# add_package FILE DIRECTORY: unpacks a package and records it as installed, without its scripts.
add_package() {
	dpkg-deb --fsys-tarfile "$1" | tar -x --keep-directory-symlink -C "$2" || return
	echo /. >"$2/var/lib/dpkg/info/$(dpkg-deb -W --showformat "\${Package}" "$1").list"
	{ dpkg-deb -f "$1" && printf 'Status: install ok installed\n\n'; } >>"$2/var/lib/dpkg/status"
}

# Unpacks Debian into $WORK/debian, unless that has these packages.
make_debian() {
	[ "$(cat "$WORK/debian/packages" 2>/dev/null)" != "$SUITE $PACKAGES" ] || return 0
	new=$WORK/debian
	rm -rf "$new" && mkdir -p "$new/var/lib/dpkg/info" "$new/var/lib/dpkg/updates" || exit 1
	for merged in bin sbin lib; do
		mkdir -p "$new/usr/$merged" && ln -s "usr/$merged" "$new/$merged" || exit 1
	done
	echo "$PACKAGES" | xargs apt-get -qq -y --download-only install || fail "apt-get install"
	for deb in "$WORK"/apt/archives/*.deb; do
		add_package "$deb" "$new" && rm "$deb" && continue
		fail "$deb: cannot be unpacked"
	done
	# What the scripts of the packages would do.
	cp "$new/usr/share/base-passwd/passwd.master" "$new/etc/passwd" &&
	    cp "$new/usr/share/base-passwd/group.master" "$new/etc/group" &&
	    cp "$new/usr/share/libc-bin/nsswitch.conf" "$new/etc" &&
	    ln -s mawk "$new/usr/bin/awk" || exit 1
	python3 -m compileall -q "$new"/usr/lib/python3.* || exit 1
	echo "$SUITE $PACKAGES" >"$new/packages"
}

# make_disk IMAGE PACKAGE CONFORM: Debian, the package in /dfsd.deb, and the tests in /src.
make_disk() {
	files=$WORK/files
	rm -rf "$files" && cp -al "$WORK/debian" "$files" && mkdir -p "$files/src/bin" || exit 1
	cp -R "$TOP/man" "$TOP/raftd" "$TOP/regress" "$files/src" &&
	    cp "$2" "$files/dfsd.deb" && cp "$3" "$files/src/bin" || exit 1
	mkfs.ext4 -q -b 4096 -E lazy_itable_init=0 -d "$files" "$1" 8G >/dev/null || fail "mkfs.ext4"
	rm -rf "$files"
}
