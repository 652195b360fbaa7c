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

//! The lookup process on OpenBSD.  It keeps open the directories that fused names, so that the
//! kernel keeps their vnodes (fused/src/ops/names/openbsd/open_parents.rs).  common/src/lookup/dirs.rs has the
//! protocol.
//!
//! It runs as root in order to traverse any directory, but is pledged to reading.  It reports only
//! whether a directory is open.  It cannot use unveil(2), under which each openat(2) would walk up
//! ".." to the root, through directories that are not open.  A chroot would keep the mount busy.

use crate::covered::open_dir;
use common::fatal;
use common::fs::InodeNo;
use common::lookup::dirs::{BEGUN, GRACE, OPEN_MAX, REQUEST_LEN, Request, name_of};
use common::sys::dir::Dir;
use common::sys::pledge::pledge;
use common::sys::rlimit::raise_nofile;
use std::collections::HashMap;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::mpsc;
use std::thread;

/// Serves fused until it closes `socket`.
pub fn serve(point: &Path, mut socket: UnixStream) {
    raise_nofile(2 * OPEN_MAX as u64).unwrap_or_else(|e| fatal!(e, "setrlimit"));
    pledge("stdio rpath").unwrap_or_else(|e| fatal!(e, "cannot be confined: pledge"));
    // The parent waits for this byte.
    let _ = socket.write_all(&[0]);
    // close(2) blocks while a program has the directory locked, and that program may be waiting for
    // the next request.  So another thread closes.
    let (closer, closes) = mpsc::channel::<Dir>();
    thread::spawn(move || closes.into_iter().for_each(drop));

    let mut open = HashMap::new();
    let mut bytes = [0; REQUEST_LEN];
    while socket.read_exact(&mut bytes).is_ok() {
        let unused = match Request::decode(bytes) {
            Request::Close(dir) => open.remove(&dir),
            Request::Open { parent, dir } => {
                // If fused has exited, the next read tells.
                let _ = socket.write_all(&[BEGUN]);
                let opened = match dir {
                    InodeNo::ROOT => open_dir(point).map(Dir).ok(),
                    _ => open
                        .get(&parent)
                        .and_then(|parent: &Dir| parent.open_dir(name_of(dir).as_bytes()).ok()),
                };
                let _ = socket.write_all(&[opened.is_some().into()]);
                opened.and_then(|opened| open.insert(dir, opened))
            }
        };
        unused.map(|dir| closer.send(dir));
    }
    thread::sleep(GRACE);
}
