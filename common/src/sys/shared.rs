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

//! Memory that outlives the process that writes it.  The parent holds the descriptor, so all that a
//! child has stored is there for its successor, even after SIGKILL.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

/// Creates an empty memory object.
#[cfg(not(target_os = "openbsd"))]
pub fn create(_scratch: &Path) -> io::Result<OwnedFd> {
    use nix::sys::memfd::{MFdFlags, memfd_create};
    Ok(memfd_create(c"dfsd", MFdFlags::MFD_CLOEXEC)?)
}

/// Creates an empty memory object.  It is a file, which has the name `scratch` for a moment.
#[cfg(target_os = "openbsd")]
pub fn create(scratch: &Path) -> io::Result<OwnedFd> {
    use std::os::unix::fs::OpenOptionsExt;
    let _ = std::fs::remove_file(scratch);
    let mut options = File::options();
    options.read(true).write(true).create_new(true).mode(0o600);
    let file = options.open(scratch)?;
    std::fs::remove_file(scratch)?;
    Ok(file.into())
}

/// Maps the first `words` of a memory object until the process exits.  A smaller object is
/// extended with zeros.
pub fn map(object: OwnedFd, words: usize) -> io::Result<&'static [AtomicU64]> {
    let file = File::from(object);
    let bytes = words * size_of::<AtomicU64>();
    if file.metadata()?.len() < bytes as u64 {
        file.set_len(bytes as u64)?;
    }
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let fd = file.as_raw_fd();
    // SAFETY: the kernel chooses the address, so no existing mapping is replaced.
    let at = unsafe { libc::mmap(std::ptr::null_mut(), bytes, access, libc::MAP_SHARED, fd, 0) };
    if at == libc::MAP_FAILED {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the mapping is aligned, has this length and is never removed.  Every bit pattern is
    // a valid atomic, and atomics may be changed through other references.
    Ok(unsafe { std::slice::from_raw_parts(at.cast(), words) })
}

/// Reads one message from `fd` into `buffer`, and returns its length.  The kernel itself stores the
/// beginning in `shared`, so that is not lost if this process is killed during the call.  No other
/// thread may use `shared` meanwhile.
pub fn read_into(fd: BorrowedFd<'_>, shared: &[AtomicU64], buffer: &mut [u8]) -> io::Result<usize> {
    let parts = buffer.split_at_mut_checked(size_of_val(shared));
    let (start, rest) = parts.ok_or(io::ErrorKind::InvalidInput)?;
    let vectors = [
        (shared.as_ptr().cast_mut().cast(), start.len()),
        (rest.as_mut_ptr().cast(), rest.len()),
    ];
    let vectors = vectors.map(|(iov_base, iov_len)| libc::iovec { iov_base, iov_len });
    // SAFETY: both vectors describe memory that is borrowed for the call.  Atomics may be changed
    // through a shared reference, and every bit pattern is valid.
    let len = nix::Error::result(unsafe { libc::readv(fd.as_raw_fd(), vectors.as_ptr(), 2) })?;
    for (bytes, word) in start.as_chunks_mut().0.iter_mut().zip(shared) {
        *bytes = word.load(Ordering::Acquire).to_ne_bytes();
    }
    Ok(len as usize)
}
