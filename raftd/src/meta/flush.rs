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

//! Makes LMDB's commits through a writable map durable.
//!
//! LMDB commits such a map with two calls of msync(2): one for the data pages, then one
//! for the meta page that refers to them.  On OpenBSD msync(2) only copies pages to the
//! buffer cache, which reaches the disk later and in any order.  Each call therefore needs
//! an fsync(2) before LMDB continues.  An fsync(2) after the commit is too late: by then
//! the kernel may have written the meta page ahead of its data.
//!
//! LMDB has no hook between the two calls, so raftd is linked with `--wrap=msync`
//! (build.rs).  Some linkers accept its absence, so `verify_wrapper` checks at each start.

use crate::env::file::{Durable, fs::File};
use nix::errno::Errno;
use std::cell::RefCell;
use std::ffi::{c_int, c_void};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Syncs the database file.  Tests replace it to observe the order of writes.
pub type Flush = Arc<dyn Fn() -> io::Result<()> + Send + Sync>;

thread_local! {
    /// The flush of the database that this thread is committing.
    static FLUSH: RefCell<Option<Flush>> = const { RefCell::new(None) };
}

pub fn fsync(file: File) -> Flush {
    Arc::new(move || file.persist_all())
}

/// Runs `commit`, and `flush` after each msync(2) in it.
pub fn durably<T>(flush: &Flush, commit: impl FnOnce() -> T) -> T {
    FLUSH.set(Some(flush.clone()));
    let result = commit();
    FLUSH.set(None);
    result
}

/// Runs `sync`, which calls msync(2), with `flush` after that call.  Fails if `flush` has not run:
/// the linker has then not redirected msync(2) to `__wrap_msync`.
pub fn verify_wrapper<E: From<io::Error>>(
    flush: &Flush,
    sync: impl FnOnce() -> Result<(), E>,
) -> Result<(), E> {
    let has_run = Arc::new(AtomicBool::new(false));
    let flush = flush.clone();
    let flag = has_run.clone();
    let observed: Flush = Arc::new(move || {
        flag.store(true, Ordering::Relaxed);
        flush()
    });
    durably(&observed, sync)?;
    let text = "commits would not be durable: link raftd with --wrap=msync";
    if has_run.load(Ordering::Relaxed) {
        Ok(())
    } else {
        Err(io::Error::other(text).into())
    }
}

/// Replaces LMDB's msync(2).  It fails outside `durably`, so that no commit can skip its flush.
#[allow(unsafe_code)]
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_msync(addr: *mut c_void, len: usize, flags: c_int) -> c_int {
    unsafe extern "C" {
        fn __real_msync(addr: *mut c_void, len: usize, flags: c_int) -> c_int;
    }
    // SAFETY: the caller's own call, with its arguments unchanged.
    if unsafe { __real_msync(addr, len, flags) } != 0 {
        return -1;
    }
    let errno = match FLUSH.with_borrow(|flush| flush.as_ref().map(|flush| flush())) {
        Some(Ok(())) => return 0,
        Some(Err(e)) => e.raw_os_error().unwrap_or(libc::EIO),
        None => libc::EINVAL,
    };
    Errno::set_raw(errno);
    -1
}
