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

//! Unnamed semaphores in place of LMDB's named ones; raftd/build.rs redirects the calls.
//!
//! On OpenBSD a named semaphore is a file, which LMDB creates at each start and a full disk
//! refuses.  The name is not needed: the lock on the data directory keeps other processes out.

use libc::sem_t;
use std::ffi::c_int;

/// Replaces sem_open(3), and ignores its arguments: LMDB uses each semaphore as a mutex.
#[unsafe(no_mangle)]
extern "C" fn __wrap_sem_open() -> *mut sem_t {
    // SAFETY: the memory has the size of a sem_t, and is freed only if it is not returned.
    unsafe {
        let sem = libc::malloc(size_of::<sem_t>()).cast::<sem_t>();
        if sem.is_null() || libc::sem_init(sem, 0, 1) != 0 {
            libc::free(sem.cast());
            return libc::SEM_FAILED;
        }
        sem
    }
}

/// Replaces sem_close(3).
///
/// # Safety
///
/// `sem` comes from `__wrap_sem_open`, and is not used again.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_sem_close(sem: *mut sem_t) -> c_int {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let result = libc::sem_destroy(sem);
        libc::free(sem.cast());
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_semaphore_is_a_mutex_of_its_own() {
        let both = [__wrap_sem_open(), __wrap_sem_open()];
        // SAFETY: both are open until the last line.
        unsafe {
            assert_eq!(both.map(|sem| libc::sem_trywait(sem)), [0, 0]);
            assert_eq!(both.map(|sem| libc::sem_trywait(sem)), [-1, -1]);
            assert_eq!(both.map(|sem| __wrap_sem_close(sem)), [0, 0]);
        }
    }
}
