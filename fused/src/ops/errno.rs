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

//! Maps raftd's `FsError` to an errno.

use common::fs::FsError;
use common::sys;
use nix::errno::Errno;

/// Has OpenBSD repeat the system call.  That kernel sends no lock requests, so the value is free to
/// stand for its ERESTART, which is not an errno (kernel/relay.rs).
pub const RESTART: Errno = Errno::EDEADLK;

/// The errno for `e` in any request but OpenBSD's LOOKUP.
pub(super) fn errno(e: FsError) -> Errno {
    match e {
        FsError::NotFound => Errno::ENOENT,
        FsError::Exists => Errno::EEXIST,
        FsError::NotDir => Errno::ENOTDIR,
        FsError::IsDir => Errno::EISDIR,
        FsError::NotEmpty => Errno::ENOTEMPTY,
        FsError::Stale => Errno::ESTALE,
        FsError::NameTooLong => Errno::ENAMETOOLONG,
        FsError::Invalid | FsError::Loop => Errno::EINVAL,
        FsError::TooManyLinks => Errno::EMLINK,
        FsError::TooBig => Errno::EFBIG,
        FsError::NoSpace => Errno::ENOSPC,
        FsError::NoPermission => Errno::EACCES,
        FsError::NotOwner => Errno::EPERM,
        FsError::ReadOnly => Errno::EROFS,
        // Never ENOSYS: the kernel would disable the operation for the whole mount.
        FsError::Unsupported => Errno::EOPNOTSUPP,
        FsError::Quota => Errno::EDQUOT,
        FsError::NoAttr => sys::file::no_attr(),
        FsError::Range => Errno::ERANGE,
        FsError::TooLong => Errno::E2BIG,
        FsError::WouldBlock => Errno::EAGAIN,
        FsError::Deadlock => Errno::EDEADLK,
        FsError::CrossTree => Errno::EXDEV,
        FsError::NoOffset => Errno::ENXIO,
        FsError::Busy => Errno::EBUSY,
        FsError::NoLocks => Errno::ENOLCK,
        _ => Errno::EIO,
    }
}

/// The errno for a failed LOOKUP on OpenBSD.  That kernel treats every error except ENXIO as "no
/// such name", and may then create the name.  So only errors that mean this are reported as ENOENT.
pub(super) fn lookup_errno(e: FsError) -> Errno {
    match e {
        FsError::NotFound | FsError::Stale => Errno::ENOENT,
        FsError::NameTooLong | FsError::Invalid => Errno::ENOENT,
        _ => Errno::ENXIO,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors() {
        for (e, want) in [
            (FsError::NotFound, Errno::ENOENT),
            (FsError::Exists, Errno::EEXIST),
            (FsError::NotEmpty, Errno::ENOTEMPTY),
            (FsError::Stale, Errno::ESTALE),
            (FsError::Loop, Errno::EINVAL),
            (FsError::TooBig, Errno::EFBIG),
            (FsError::NoSpace, Errno::ENOSPC),
            (FsError::NoPermission, Errno::EACCES),
            (FsError::NotOwner, Errno::EPERM),
            (FsError::ReadOnly, Errno::EROFS),
            (FsError::Unsupported, Errno::EOPNOTSUPP),
            (FsError::NoQuorum, Errno::EIO),
            (FsError::TimedOut, Errno::EIO),
            (FsError::Io, Errno::EIO),
        ] {
            assert_eq!(errno(e), want);
        }
        for (e, kernel, fused) in [
            (FsError::NotFound, Errno::ENOENT, Errno::ENOENT),
            (FsError::Stale, Errno::ESTALE, Errno::ENOENT),
            (FsError::TimedOut, Errno::EIO, Errno::ENXIO),
            (FsError::NoQuorum, Errno::EIO, Errno::ENXIO),
        ] {
            assert_eq!(errno(e), kernel);
            assert_eq!(lookup_errno(e), fused);
        }
    }
}
