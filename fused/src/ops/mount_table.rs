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

//! Reads the mounts of dfsd's mount namespace from proc_pid_mountinfo(5).  Linux only.

use super::Ops;
use crate::util::lock;
use std::io::{BufRead, BufReader, Seek};

/// The positions of fields in a line.
const DEVICE: usize = 2;
const POINT: usize = 4;

fn field(line: &[u8], at: usize) -> &[u8] {
    line.split(|byte| *byte == b' ').nth(at).unwrap_or_default()
}

/// A path as the table shows it.
fn escape(path: &[u8]) -> Vec<u8> {
    Vec::from_iter(path.iter().flat_map(|&byte| match byte {
        b' ' | b'\t' | b'\n' | b'\\' => format!("\\{byte:03o}").into_bytes(),
        _ => vec![byte],
    }))
}

impl Ops {
    /// The line of the last mount whose escaped mount point is `wanted`.
    fn last_mount(&self, wanted: impl Fn(&[u8]) -> bool) -> Option<Vec<u8>> {
        let mut table = lock(self.mountinfo.get()?);
        table.rewind().ok()?;
        let lines = BufReader::new(&*table).split(b'\n').map_while(Result::ok);
        lines.filter(|line| wanted(field(line, POINT))).last()
    }

    /// The line of a mount at or below the directory with the path `dir`.
    pub(super) fn mount_within(&self, dir: &[u8]) -> Option<Vec<u8>> {
        let dir = escape(dir);
        self.last_mount(|point| matches!(point.strip_prefix(&*dir), Some([] | [b'/', ..])))
    }

    /// The major and minor device number of this mount.
    pub(super) fn device(&self) -> Option<(u32, u32)> {
        let own = escape(self.mount.point.as_os_str().as_encoded_bytes());
        let line = self.last_mount(|point| point == own)?;
        let (major, minor) = str::from_utf8(field(&line, DEVICE)).ok()?.split_once(':')?;
        Some((major.parse().ok()?, minor.parse().ok()?))
    }
}
