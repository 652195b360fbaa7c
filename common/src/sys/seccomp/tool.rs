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

//! The promises of dfsctl, mount_dfs and discovery.  Unlike raftd and fused, these have no landlock
//! rules, use terminals and the C library's name services, and reduce their promises in steps.

use super::{
    OPEN, Promised, RPATH, SOCKET_TYPE, all, arg_bits_equal, arg_equals, opens_for_reading,
};
use libc::{c_int, c_long};
use seccompiler::BpfProgram;
use std::io;

const STDIO: &[c_long] = &[
    libc::SYS_fsync,
    libc::SYS_umask,
    libc::SYS_getpgid,
    libc::SYS_getppid,
    libc::SYS_wait4,
    libc::SYS_waitid,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_getpgrp,
];

const CPATH: &[c_long] = &[
    libc::SYS_linkat,
    libc::SYS_symlinkat,
    libc::SYS_fchdir,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_link,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_symlink,
];

const DPATH: &[c_long] = &[
    libc::SYS_mknodat,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_mknod,
];

/// Includes the promise chown, and extended attributes.
const FATTR: &[c_long] = &[
    libc::SYS_fchmod,
    libc::SYS_fchmodat,
    libc::SYS_fchown,
    libc::SYS_fchownat,
    libc::SYS_utimensat,
    libc::SYS_flistxattr,
    libc::SYS_llistxattr,
    libc::SYS_fgetxattr,
    libc::SYS_lgetxattr,
    libc::SYS_fsetxattr,
    libc::SYS_lsetxattr,
    libc::SYS_fremovexattr,
    libc::SYS_lremovexattr,
];

/// The modules of nsswitch.conf(5) are loaded on first use, so they need executable mappings.
const NSS: &[c_long] = &[
    libc::SYS_mmap,
    libc::SYS_mprotect,
    libc::SYS_faccessat2,
    libc::SYS_getresuid,
    libc::SYS_getresgid,
    libc::SYS_pselect6,
    libc::SYS_sendmmsg,
    libc::SYS_timerfd_create,
    libc::SYS_timerfd_settime,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_select,
];

/// The modules for users and groups that read files or ask a local daemon.
const LOCAL_MODULES: &str = "altfiles cache db extrausers files mymachines sss systemd winbind";

/// Limits this thread, and those that it starts, to `promises`.  Does nothing if the kernel has no
/// seccomp, which raftd logs.
pub fn restrict(promises: &str) -> io::Result<()> {
    install_all(&filters(promises)?)
}

/// Like `restrict`, with the narrower promises of raftd and fused.
pub fn restrict_child(promises: &str) -> io::Result<()> {
    install_all(&super::filters(promises, None)?)
}

/// Installs the filters in order.  A kernel without seccomp filters (ENOSYS or EINVAL) is no error:
/// the program then runs without them.
fn install_all(filters: &[BpfProgram]) -> io::Result<()> {
    match filters.iter().try_for_each(install) {
        Err(e) if matches!(e.raw_os_error(), Some(libc::ENOSYS | libc::EINVAL)) => Ok(()),
        installed => installed,
    }
}

/// Installs a seccomp filter for this thread.  Uses prctl(2), because the filter of a systemd unit
/// may kill a process that calls seccomp(2).
pub(super) fn install(filter: &BpfProgram) -> io::Result<()> {
    nix::sys::prctl::set_no_new_privs()?;
    let len = filter.len() as u16;
    let filter = filter.as_ptr().cast_mut().cast();
    let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
    let program = libc::sock_fprog { len, filter };
    // SAFETY: the kernel only reads the `len` instructions, which have the layout of sock_filter.
    nix::Error::result(unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &program) })?;
    Ok(())
}

pub(super) fn filters(promises: &str) -> io::Result<[BpfProgram; 2]> {
    let mut promised = Promised::default();
    for promise in promises.split_whitespace() {
        promised.add_for_tool(promise)?;
    }
    promised.compile()
}

impl Promised {
    /// Allows the system calls that one promise of pledge(2) stands for in a tool such as dfsctl.
    /// Where a tool needs nothing else than the daemons do, `add` handles the promise.
    fn add_for_tool(&mut self, promise: &str) -> io::Result<()> {
        let calls: &[c_long] = match promise {
            "stdio" => {
                self.add(promise)?;
                // A further filter can only take calls away.
                for option in [libc::PR_SET_NO_NEW_PRIVS, libc::PR_SET_SECCOMP] {
                    self.add_if(libc::SYS_prctl, &[arg_equals(0, option.unsigned_abs())])?;
                }
                let stream = arg_bits_equal(1, SOCKET_TYPE, libc::SOCK_STREAM);
                self.add_if(libc::SYS_socketpair, &[stream])?;
                // isatty(3) uses one of these, depending on the C library.
                self.add_ioctls(&[libc::TCGETS, libc::TCGETS2, libc::TIOCGWINSZ])?;
                STDIO
            }
            "rpath" => {
                #[cfg(target_arch = "x86_64")]
                self.add_if(libc::SYS_open, &[opens_for_reading(1)])?;
                self.add_if(libc::SYS_openat, &[opens_for_reading(2)])?;
                RPATH
            }
            "wpath" => self.add(promise).map(|()| OPEN)?,
            "cpath" => self.add(promise).map(|()| CPATH)?,
            "dpath" => DPATH,
            "fattr" => FATTR,
            "unix" => {
                self.add_sockets(&[libc::AF_UNIX])?;
                &[libc::SYS_connect]
            }
            "getpw" => {
                let conf = std::fs::read("/etc/nsswitch.conf").unwrap_or_default();
                return self.add_nss(has_remote_users(&String::from_utf8_lossy(&conf)));
            }
            "dns" => return self.add_nss(true),
            "proc" => &[libc::SYS_kill],
            "tty" => return self.add_ioctls(&[libc::TIOCGPGRP, libc::TIOCSPGRP, libc::TCSETS]),
            _ => return self.add(promise),
        };
        self.0.extend(all(calls));
        Ok(())
    }

    /// Allows what the C library's name services (nsswitch.conf(5)) need: reading files, loading
    /// modules, asking local daemons and, with `needs_network`, asking servers.
    fn add_nss(&mut self, needs_network: bool) -> io::Result<()> {
        self.add_for_tool("rpath")?;
        self.add_for_tool("unix")?;
        self.add_ioctls(&[libc::FIONREAD])?;
        self.0.extend(all(NSS));
        if needs_network {
            self.add_sockets(&[libc::AF_INET, libc::AF_INET6])?;
            // getaddrinfo(3) sorts its results by the local addresses, and resolves scope names.
            let netlink = arg_equals(0, libc::AF_NETLINK.unsigned_abs());
            let route = arg_equals(2, libc::NETLINK_ROUTE.unsigned_abs());
            self.add_if(libc::SYS_socket, &[netlink, route])?;
            self.add_if(libc::SYS_ioctl, &[arg_equals(1, libc::SIOCGIFINDEX as u32)])?;
            self.0.extend(all(&[libc::SYS_bind]));
        }
        Ok(())
    }

    fn add_sockets(&mut self, families: &[c_int]) -> io::Result<()> {
        let add =
            |family: &c_int| self.add_if(libc::SYS_socket, &[arg_equals(0, family.unsigned_abs())]);
        families.iter().try_for_each(add)
    }
}

/// Whether the text of nsswitch.conf(5) has a module for users or groups that may use the network.
fn has_remote_users(conf: &str) -> bool {
    let lines = conf
        .lines()
        .filter_map(|line| line.split('#').next()?.split_once(':'));
    let lines = lines.filter(|(database, _)| matches!(database.trim(), "passwd" | "group"));
    let words = lines.flat_map(|(_, modules)| modules.split_whitespace());
    let is_action = |word: &str| word.starts_with('[') && word.ends_with(']');
    let mut modules = words.filter(|word| !is_action(word));
    modules.any(|module| !LOCAL_MODULES.split(' ').any(|local| local == module))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unknown_modules_get_the_network() {
        let local = "passwd: files sss # nis\ngroup: files [SUCCESS=merge] systemd\nhosts: dns\n";
        assert!(!has_remote_users(local));
        assert!(has_remote_users("passwd: compat\n"));
        assert!(has_remote_users("passwd: files\n group:files ldap"));
    }
}
