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

//! Sets the limits on open files and on core dumps, before privileges are dropped.

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::io;

/// The highest limit for one process.  On OpenBSD it is an eighth of the system-wide kern.maxfiles,
/// so that raftd and three mounts leave half of that free.
#[cfg(target_os = "openbsd")]
fn ceiling() -> io::Result<u64> {
    let name = [libc::CTL_KERN, libc::KERN_MAXFILES];
    let mut max: libc::c_int = 0;
    let mut len = size_of_val(&max);
    let old = (&raw mut max).cast();
    let new = std::ptr::null_mut();
    // SAFETY: `name` has two numbers, and `max` has room for `len` bytes; nothing is set.
    nix::Error::result(unsafe { libc::sysctl(name.as_ptr(), 2, old, &mut len, new, 0) })?;
    Ok(u64::try_from(max).unwrap_or(0) / 8)
}

#[cfg(not(target_os = "openbsd"))]
fn ceiling() -> io::Result<u64> {
    Ok(u64::MAX)
}

/// Raises the limit to `want`, or as far as possible.  Returns the limit now in force.
pub fn raise_nofile(want: u64) -> io::Result<u64> {
    raise(want, ceiling()?)
}

/// Sets the soft limit on open files to `want`, at most `ceiling`, unless it is already between
/// them.  Raises the hard limit too if permitted.  Returns the limit now in force.
fn raise(want: u64, ceiling: u64) -> io::Result<u64> {
    let want = want.min(ceiling);
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    if (want..=ceiling).contains(&soft) {
        return Ok(soft);
    }
    let raised = hard < want && setrlimit(Resource::RLIMIT_NOFILE, want, want).is_ok();
    if !raised {
        setrlimit(Resource::RLIMIT_NOFILE, want.min(hard), hard)?;
    }
    // OpenBSD silently caps the value.
    Ok(getrlimit(Resource::RLIMIT_NOFILE)?.0)
}

/// Disables core dumps where a mount can block path lookups.  The kernel looks up the core file
/// while the process still has its descriptors, so nothing would notice the crash.
pub fn disable_blocking_core_dumps() -> io::Result<()> {
    if super::mount::blocks_lookups() {
        setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_file_limit_is_capped() {
        let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        let free = |n| setrlimit(Resource::RLIMIT_NOFILE, n, hard);
        // The login class may grant more than the share, or less.
        for given in [200, 100] {
            free(given).unwrap();
            assert_eq!(raise(4096, 125).unwrap(), 125);
        }
        free(100).unwrap();
        assert_eq!(raise(110, 125).unwrap(), 110);
        assert_eq!(raise(90, 125).unwrap(), 110);
        free(soft).unwrap();
    }
}
