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

//! Reads dfsd.conf, its included files and dfsd.key, after checking their owner and mode.

use common::conf::{Secret, parse_hex};
use common::log::reason;
use common::sys::privilege;
use common::{log_warnx, text};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The largest configuration file, in bytes.  Each included file has this limit for itself.
const SIZE_MAX: u64 = 1 << 20;

/// Device and inode number, which identify a file under any of its names.
pub type FileId = (u64, u64);

/// Reads a configuration file.  It controls what root does, so only root may write it.
pub fn read_config(path: &Path) -> Result<(String, FileId), String> {
    read(path, 0o022, "group or world writable").map_err(|e| reason(&e))
}

/// Reads the cluster secret, with which peers authenticate their first handshake, from
/// dfsd.key beside the configuration file `conf`.  A node whose data directory already has
/// known peers starts without it, because the first release had no secret.
pub fn read_secret(conf: &Path, data: &Path) -> Result<Option<Secret>, String> {
    let path = conf.with_file_name("dfsd.key");
    let fail = |cause: &str| format!("{}: {cause}", path.display());
    if !path.is_symlink() && !path.exists() && data.join("peers").exists() {
        log_warnx!("{}", fail("missing: accepting known peers only"));
        return Ok(None);
    }
    let (text, _) = read(&path, 0o077, "group or world readable").map_err(|e| match e.kind() {
        io::ErrorKind::NotFound => fail("missing: each node needs the same key: see dfs-guide(7)"),
        _ => fail(&reason(&e)),
    })?;
    match parse_hex(text.trim()).map(TryInto::try_into) {
        Some(Ok(bytes)) => Ok(Some(Secret(bytes))),
        _ => Err(fail("not 64 hexadecimal digits")),
    }
}

/// Fails with `mode_error` if the mode has any of the `forbidden` bits.  It checks the open
/// file, not the name, so the file cannot be swapped in between.
fn read(path: &Path, forbidden: u32, mode_error: &str) -> io::Result<(String, FileId)> {
    let file = File::open(path)?;
    let meta = file.metadata()?;
    // Other users can only run dfsd -n, and may do so on a file of any owner.
    if privilege::is_root() && meta.uid() != 0 {
        return Err(io::Error::other("owner not root"));
    }
    if meta.mode() & forbidden != 0 {
        return Err(io::Error::other(mode_error));
    }
    let mut bytes = Vec::new();
    if file.take(SIZE_MAX + 1).read_to_end(&mut bytes)? as u64 > SIZE_MAX {
        return Err(io::Error::other("larger than 1 MiB"));
    }
    Ok((text::decode(&bytes), (meta.dev(), meta.ino())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn key_as_editors_save_it() {
        let dir = std::env::temp_dir().join(format!("dfsd-key.{}", std::process::id()));
        fs::create_dir(&dir).unwrap();
        let read = |bytes: &[u8]| {
            let key = dir.join("dfsd.key");
            fs::write(&key, bytes).unwrap();
            fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
            Some(read_secret(&dir.join("dfsd.conf"), &dir).ok()??.0)
        };
        let hex = "aB".repeat(32);
        let windows = format!("\u{feff}{hex}\r\n");
        let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let padded = format!("\n {hex} \r");
        for form in [hex.clone().into(), windows.into(), padded.into(), utf16] {
            assert_eq!(read(&form), Some([0xab; 32]));
        }
        assert_eq!(read(format!("{hex}\n{hex}\n").as_bytes()), None);
        fs::remove_dir_all(&dir).unwrap();
    }
}
