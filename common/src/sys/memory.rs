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

//! Tunes the allocator, and keeps the resident set small by returning free heap memory and the pages
//! of mapped files.  Does nothing on OpenBSD, whose allocator returns memory by itself.

/// Limits the number of arenas.  glibc adds one whenever threads contend, and memory freed in one
/// arena cannot be reused in another.
pub fn limit_arenas() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: mallopt takes two integers; a refusal changes nothing.
    unsafe {
        const ARENAS: libc::c_int = 2;
        libc::mallopt(libc::M_ARENA_MAX, ARENAS);
    }
}

/// Keeps up to 8 MiB of free heap.  By default glibc returns large buffers to the system at once,
/// so a stream of them costs a fault for each page.
pub fn keep_buffers() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: mallopt takes two integers; a refusal changes nothing.
    unsafe {
        const BYTES: libc::c_int = 8 << 20;
        libc::mallopt(libc::M_MMAP_THRESHOLD, BYTES);
        libc::mallopt(libc::M_TRIM_THRESHOLD, BYTES);
    }
}

/// Returns the free pages of the heap to the system.
pub fn trim_heap() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: malloc_trim takes one integer and touches free memory only.
    unsafe {
        libc::malloc_trim(0);
    }
}

pub use os::{open_maps, release_mapped};

#[cfg(not(target_os = "linux"))]
mod os {
    pub fn open_maps() {}

    pub fn release_mapped(_path: &str) {}
}

#[cfg(target_os = "linux")]
mod os {
    use std::fs::File;
    use std::io::{Read, Seek, SeekFrom};
    use std::os::raw::c_void;
    use std::sync::{Mutex, PoisonError};

    /// /proc/self/maps, kept open because it cannot be reached after the chroot.
    static MAPS: Mutex<Option<File>> = Mutex::new(None);

    /// Opens /proc/self/maps for `release_mapped`.  Must be called before the chroot.
    pub fn open_maps() {
        let maps = File::open("/proc/self/maps").ok();
        *MAPS.lock().unwrap_or_else(PoisonError::into_inner) = maps;
    }

    /// Drops the resident pages of all shared mappings of files whose name ends in `path`.  They
    /// stay in the page cache.
    pub fn release_mapped(path: &str) {
        let mut maps = MAPS.lock().unwrap_or_else(PoisonError::into_inner);
        let mut text = String::new();
        let Some(file) = maps.as_mut() else { return };
        if file.seek(SeekFrom::Start(0)).is_err() || file.read_to_string(&mut text).is_err() {
            return;
        }
        for (start, end) in text
            .lines()
            .filter_map(|line| parse_shared_mapping(line, path))
        {
            // SAFETY: the kernel has just listed the range as a shared file mapping, and it stays
            // one, because LMDB unmaps only when it is closed.  Dropping its pages does not change
            // their contents: the next access maps them again.
            unsafe {
                libc::madvise(start as *mut c_void, end - start, libc::MADV_DONTNEED);
            }
        }
    }

    /// Parses a line "START-END rw-s OFFSET DEVICE INODE PATH".  Returns the address range if it is
    /// a shared mapping of a file whose name ends in `path`.
    fn parse_shared_mapping(line: &str, path: &str) -> Option<(usize, usize)> {
        let mut fields = line.split_whitespace();
        let (start, end) = fields.next()?.split_once('-')?;
        let is_shared = fields.next()?.ends_with('s');
        let named = fields.last()?.ends_with(path);
        let start = usize::from_str_radix(start, 16).ok()?;
        let end = usize::from_str_radix(end, 16).ok()?;
        (is_shared && named && start < end).then_some((start, end))
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn parses_shared_mappings() {
            let map = "7f00-7f10 r--s 00000000 fe:00 42   /db/meta/data.mdb";
            assert_eq!(
                parse_shared_mapping(map, "/meta/data.mdb"),
                Some((0x7f00, 0x7f10))
            );
            assert_eq!(parse_shared_mapping(map, "/meta/lock.mdb"), None);
            assert_eq!(
                parse_shared_mapping(&map.replace("r--s", "r--p"), "/data.mdb"),
                None
            );
            assert_eq!(
                parse_shared_mapping("7f00-7f10 rw-p 00000000 00:00 0", "0"),
                None
            );
            assert_eq!(parse_shared_mapping("", "/data.mdb"), None);
        }
    }
}
