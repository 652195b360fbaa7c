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

//! A shared, writable mapping of a file, for tests of mounts.

use std::io;
use std::os::fd::{AsFd, AsRawFd};

/// Gives out no references, because other processes and nodes can change the bytes.
pub struct Mapping {
    start: *mut libc::c_void,
    len: usize,
}

// SAFETY: a mapping belongs to the process, and only its owner has the address.
unsafe impl Send for Mapping {}

impl Mapping {
    /// Maps the first `len` bytes.  A store beyond the end of the file raises SIGBUS.
    pub fn new(file: impl AsFd, len: usize) -> io::Result<Mapping> {
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let fd = file.as_fd().as_raw_fd();
        // SAFETY: the kernel chooses the address, so no existing mapping is replaced.
        let start =
            unsafe { libc::mmap(std::ptr::null_mut(), len, access, libc::MAP_SHARED, fd, 0) };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        Ok(Mapping { start, len })
    }

    /// Panics if the bytes do not fit.
    pub fn store(&mut self, offset: usize, bytes: &[u8]) {
        assert!(offset <= self.len && bytes.len() <= self.len - offset);
        for (i, &byte) in bytes.iter().enumerate() {
            // SAFETY: the address is inside the mapping, which is writable.
            unsafe { self.start.cast::<u8>().add(offset + i).write_volatile(byte) };
        }
    }

    /// Calls msync(2) with MS_SYNC.
    pub fn sync(&self) -> io::Result<()> {
        // SAFETY: the range is this mapping, whose contents do not change by the call.
        match unsafe { libc::msync(self.start, self.len, libc::MS_SYNC) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: the range is this mapping, and nothing refers to it.
        unsafe { libc::munmap(self.start, self.len) };
    }
}
