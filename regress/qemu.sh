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

# qemu.sh: what the scripts that boot Debian's kernels share.  They set WORK, the directory for the
# kernels and the initrd.
# shellcheck shell=sh

PATH=$PATH:/usr/sbin:/sbin
# With random addresses, qemu would translate each program again every time it starts.
# shellcheck disable=SC2034
KERNEL_PARAMETERS="quiet panic=-1 mitigations=off norandmaps init_on_alloc=0"

# need_host TARGET TOOL...: skips the script unless this machine can boot the guest.
need_host() {
	[ "$(uname -sm)" = "Linux x86_64" ] || skip "needs Linux on x86_64"
	command -v apt-get >/dev/null || skip "needs Debian"
	[ "$(id -u)" -eq 0 ] || skip "needs root"
	target=$1
	shift
	for tool in depmod cpio xz mkfs.ext4 "$@"; do
		command -v "$tool" >/dev/null || skip "no $tool: run regress/setup $target"
	done
}

# unpack_kernel PACKAGE: sets ROOT, which has its files, and RELEASE.  A metapackage is followed.
unpack_kernel() {
	package=$(apt-cache depends "$1" | awk '/Depends: linux-image-/ { print $2; exit }')
	package=${package:-$1}
	ROOT=$WORK/$package
	if [ ! -d "$ROOT" ]; then
		rm -rf "$WORK/new" && mkdir -p "$WORK/new" || exit 1
		(cd "$WORK/new" && apt-get -qq download "$package" 2>/dev/null &&
		    dpkg -x ./*.deb . && rm ./*.deb) || fail "$package: cannot be downloaded"
		[ -d "$WORK/new/lib" ] || ln -s usr/lib "$WORK/new/lib"
		depmod -b "$WORK/new" "$(ls "$WORK/new/lib/modules")" || fail "depmod"
		mv "$WORK/new" "$ROOT" || exit 1
	fi
	RELEASE=$(ls "$ROOT/lib/modules")
}

# make_initrd BUSYBOX MOUNT SCRIPT MODULE...: creates $WORK/initrd.cpio.  It loads the modules, mounts
# the root file system with the arguments MOUNT, and runs SCRIPT there as process 1.
make_initrd() {
	rm -rf "$WORK/initrd" && mkdir -p "$WORK/initrd/root" "$WORK/initrd/dev" || exit 1
	cp "$1" "$WORK/initrd/busybox" || exit 1
	mount=$2 script=$3
	shift 3
	modules=$(modprobe -d "$ROOT" -S "$RELEASE" --show-depends -a "$@" |
	    awk '$1 == "insmod" && !seen[$2]++ { print $2 }')
	{
		echo '#!/busybox sh'
		for module in $modules; do
			name=$(basename "$module" .xz)
			xz -dcf "$module" >"$WORK/initrd/$name" || exit 1
			echo "/busybox insmod /$name"
		done
		echo "/busybox mount -t devtmpfs dev /dev"
		echo "/busybox mount $mount /root"
		echo "exec /busybox switch_root /root /bin/sh '$script'"
	} >"$WORK/initrd/init"
	(cd "$WORK/initrd" && chmod +x init && find . | cpio -o -H newc --quiet >../initrd.cpio) ||
	    exit 1
}
