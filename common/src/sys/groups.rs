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

//! The supplementary groups and the process of another thread, from the process table of OpenBSD.
//! Any user may read that.  For Linux, see pending.rs.

use crate::fs::Cred;
use crate::load::Process;

/// The pledge(2) promises that this module needs.
pub const PROMISES: &[&str] = if cfg!(target_os = "openbsd") {
    &["ps"]
} else {
    &[]
};

/// Returns the supplementary groups of `thread`.  None unless it exists and has the effective IDs
/// `cred`.  This lists all threads of that user, so it is slow.
#[cfg(target_os = "openbsd")]
pub fn of_thread(thread: u32, cred: Cred) -> Option<Vec<u32>> {
    /// The list can outgrow its buffer between the two calls of sysctl(2).
    const ATTEMPTS: usize = 3;
    let threads = (0..ATTEMPTS).find_map(|_| threads_of(cred.uid))?;
    // Each process also has an entry of its own, with the thread ID -1.
    let mut threads = threads.iter();
    let entry = threads.find(|entry| u32::try_from(entry.p_tid) == Ok(thread))?;
    let groups = entry
        .p_groups
        .get(..usize::try_from(entry.p_ngroups).ok()?)?;
    ((entry.p_uid, entry.p_gid) == (cred.uid, cred.gid)).then(|| groups.to_vec())
}

#[cfg(not(target_os = "openbsd"))]
pub fn of_thread(_thread: u32, _cred: Cred) -> Option<Vec<u32>> {
    None
}

/// Lists each thread with the effective user ID `uid`, and its process.  Empty if that fails.
#[cfg(target_os = "openbsd")]
pub fn processes_by_thread(uid: u32) -> Vec<(u32, Process)> {
    let pair = |entry: &libc::kinfo_proc| {
        let name = entry.p_comm.map(|c| c.to_ne_bytes()[0]);
        let process = Process::new(u32::try_from(entry.p_pid).ok()?, &name);
        Some((u32::try_from(entry.p_tid).ok()?, process))
    };
    let threads = threads_of(uid).unwrap_or_default();
    threads.iter().filter_map(pair).collect()
}

#[cfg(not(target_os = "openbsd"))]
pub fn processes_by_thread(_uid: u32) -> Vec<(u32, Process)> {
    Vec::new()
}

/// Lists the processes and threads with the effective user ID `uid`.
#[cfg(target_os = "openbsd")]
fn threads_of(uid: u32) -> Option<Vec<libc::kinfo_proc>> {
    use libc::{c_int, c_uint, kinfo_proc};
    use std::ptr::null_mut;
    /// Far above the default of kern.maxthread; about 40 MB.
    const ENTRIES_MAX: usize = 1 << 16;
    const SIZE: usize = size_of::<kinfo_proc>();
    let mib = [
        libc::CTL_KERN,
        libc::KERN_PROC,
        libc::KERN_PROC_UID | libc::KERN_PROC_SHOW_THREADS,
        uid as c_int,
        SIZE as c_int,
        ENTRIES_MAX as c_int,
    ];
    let name = mib.as_ptr();
    let name_len = mib.len() as c_uint;
    let mut bytes = 0;
    // SAFETY: `name` has `name_len` elements.  Without a buffer, only `bytes` is written.
    if unsafe { libc::sysctl(name, name_len, null_mut(), &mut bytes, null_mut(), 0) } != 0 {
        return None;
    }
    let count = (bytes / SIZE).min(ENTRIES_MAX);
    // SAFETY: the structure consists of integers, so zero bytes are a valid value.
    let mut entries = vec![unsafe { std::mem::zeroed::<kinfo_proc>() }; count];
    let buffer = entries.as_mut_ptr().cast();
    let mut bytes = count * SIZE;
    // SAFETY: as above, and `buffer` has room for `bytes` bytes.
    if unsafe { libc::sysctl(name, name_len, buffer, &mut bytes, null_mut(), 0) } != 0 {
        return None;
    }
    entries.truncate(bytes / SIZE);
    Some(entries)
}

#[cfg(all(test, target_os = "openbsd"))]
mod tests {
    use super::*;
    use nix::unistd::{getegid, geteuid, getgroups};

    #[test]
    fn finds_only_a_thread_with_these_ids() {
        // SAFETY: this call has no arguments and cannot fail.
        let thread = unsafe { libc::getthrid() } as u32;
        let uid = geteuid().as_raw();
        let gid = getegid().as_raw();
        let groups = getgroups().unwrap().iter().map(|g| g.as_raw()).collect();
        assert_eq!(of_thread(thread, Cred { uid, gid }), Some(groups));
        assert_eq!(of_thread(thread, Cred { uid, gid: gid + 1 }), None);
        assert_eq!(of_thread(thread, Cred { uid: uid + 1, gid }), None);
        assert_eq!(of_thread(u32::MAX, Cred { uid, gid }), None);
        let own = processes_by_thread(uid)
            .into_iter()
            .find(|it| it.0 == thread);
        assert_eq!(own.unwrap().1.pid, std::process::id());
    }
}
