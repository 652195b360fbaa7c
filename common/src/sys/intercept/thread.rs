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

//! Real threads that run only while they hold a baton.

use super::{Call, THREAD, direct, emulate, is_diverted, terminate};
use std::ffi::{c_int, c_void};
use std::ptr;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

pub(super) type Routine = extern "C" fn(*mut c_void) -> *mut c_void;

/// One thread's permission to run.
#[derive(Default)]
pub struct Baton(AtomicU32);

impl Baton {
    pub fn give(&self) {
        self.0.store(1, Ordering::Release);
        self.futex(libc::FUTEX_WAKE, 1);
    }

    pub fn wait(&self) {
        while self.0.swap(0, Ordering::Acquire) == 0 {
            self.futex(libc::FUTEX_WAIT, 0);
        }
    }

    fn futex(&self, op: c_int, value: u32) {
        let op = op | libc::FUTEX_PRIVATE_FLAG;
        // SAFETY: the word outlives the call, and there is no timeout.
        direct(|| unsafe { libc::syscall(libc::SYS_futex, self.0.as_ptr(), op, value, 0usize) });
    }
}

struct Start {
    routine: Routine,
    arg: *mut c_void,
    baton: Baton,
    id: AtomicUsize,
}

/// Its destructor runs after those of Rust's thread-local values, which may still make calls.
static EXIT_KEY: LazyLock<libc::pthread_key_t> = LazyLock::new(|| {
    extern "C" fn exit(_: *mut c_void) {
        let _ = emulate(Call::ThreadExit);
        THREAD.set(None);
    }
    let mut key = 0;
    // SAFETY: `key` outlives the call.
    assert_eq!(unsafe { libc::pthread_key_create(&mut key, Some(exit)) }, 0);
    key
});

extern "C" fn begin(arg: *mut c_void) -> *mut c_void {
    // SAFETY: `create` has leaked this value.
    let start = unsafe { &*arg.cast::<Start>() };
    start.baton.wait();
    // SAFETY: the key is valid, and its destructor ignores the value.
    unsafe { libc::pthread_setspecific(*EXIT_KEY, arg) };
    THREAD.set(Some(start.id.load(Ordering::Relaxed)));
    (start.routine)(start.arg)
}

/// # Safety
/// The arguments must be valid for pthread_create(3).
pub(super) unsafe fn create(
    handle: *mut libc::pthread_t,
    attr: *const libc::pthread_attr_t,
    routine: Routine,
    arg: *mut c_void,
) -> c_int {
    let (baton, id) = Default::default();
    let start: &Start = Box::leak(Box::new(Start {
        routine,
        arg,
        baton,
        id,
    }));
    let arg = ptr::from_ref(start).cast_mut().cast();
    // SAFETY: the caller vouches for the pointers, and `start` is never freed.
    let error = direct(|| unsafe { libc::pthread_create(handle, attr, begin, arg) });
    if error == 0 {
        // SAFETY: pthread_create has just filled it.
        let handle = unsafe { *handle };
        let id = emulate(Call::Spawn(handle, &start.baton)).expect("thread ID");
        start.id.store(id, Ordering::Relaxed);
    }
    error
}

/// Keeps this thread and its descendants on the present processor, and stops a woken thread from
/// preempting its waker.  Passing the baton is then a single context switch.
pub fn pin_to_cpu() {
    // SAFETY: zeros are valid for both structures, which outlive the calls.
    unsafe {
        let mut set = std::mem::zeroed();
        libc::CPU_SET(libc::sched_getcpu().max(0) as usize, &mut set);
        libc::sched_setaffinity(0, size_of_val(&set), &set);
        libc::sched_setscheduler(0, libc::SCHED_BATCH, &std::mem::zeroed());
    }
}

/// Reports the signals that a corrupt memory-mapped file can cause as `Call::Exit`.
pub(super) fn catch_fatal_signals() {
    extern "C" fn caught(signal: c_int) {
        if is_diverted() {
            let _ = emulate(Call::Exit(Some(signal)));
        }
        terminate(128 + signal)
    }
    for signal in [libc::SIGBUS, libc::SIGSEGV, libc::SIGABRT, libc::SIGFPE] {
        // SAFETY: these signals are synchronous, and the interrupted code never resumes.
        unsafe { libc::signal(signal, caught as *const () as libc::sighandler_t) };
    }
}
