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

//! The secret by which the nodes of a cluster know each other when they first meet.
//! Runs in dfsd, the parent, as root, which reads it at the start and hands it to
//! raftd.  It stands in dfsd.key beside the configuration.

#![forbid(unsafe_code)]

use common::conf::{parse_hex, Secret};
use common::log::reason;
use common::log_warnx;
use common::sys::privilege;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// More than the 64 digits and a newline.
const LEN_MAX: u64 = 128;

/// A node whose data directory already knows peers starts without it, because the first
/// release had none.
pub fn read(conf: &Path, data: &Path) -> Result<Option<Secret>, String> {
    let path = conf.with_file_name("dfsd.key");
    let found = path.symlink_metadata();
    let is_missing = found.is_err_and(|e| e.kind() == io::ErrorKind::NotFound);
    if is_missing && data.join("peers").exists() {
        log_warnx!("{}: missing: accepting known peers only", path.display());
        return Ok(None);
    }
    let secret = read_secret(&path).map_err(|e| format!("{}: {e}", path.display()));
    secret.map(Some)
}

/// Opens first and checks what was opened, so that nothing changes between.
fn read_secret(path: &Path) -> Result<Secret, String> {
    let file = File::open(path).map_err(|e| match e.kind() {
        io::ErrorKind::NotFound => "missing: each node needs the same, see dfsd(8)".into(),
        _ => reason(&e),
    })?;
    let meta = file.metadata().map_err(|e| reason(&e))?;
    if privilege::is_root() && meta.uid() != 0 {
        return Err("owner not root".into());
    }
    if meta.mode() & 0o077 != 0 {
        return Err("group or world readable".into());
    }
    let mut text = String::new();
    let read = file.take(LEN_MAX).read_to_string(&mut text);
    read.map_err(|e| reason(&e))?;
    let secret = parse_hex(text.trim_end()).and_then(|bytes| bytes.try_into().ok());
    secret
        .map(Secret)
        .ok_or_else(|| "not 64 hexadecimal digits".into())
}
