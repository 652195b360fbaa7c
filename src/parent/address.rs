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

//! Waits at boot for a listen address that does not exist yet, such as that of a VPN.  rc(8) starts
//! a daemon only once.

use super::Options;
use crate::config;
use common::conf::Conf;
use common::sys::bind;
use common::sys::poll::{PollFd, PollFlags};
use common::sys::signal::{Signal, Signals};
use common::{fatal, log, log_warnx};
use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::time::Duration;

/// Enables the wait.  It is not an option, because rc.d(8) finds a daemon by its command line.
const VARIABLE: &str = "DFSD_WAIT_ADDRESS";
const INTERVAL: Duration = Duration::from_secs(1);

/// Whether the environment asks dfsd to wait for a missing listen address instead of failing.
pub fn is_awaited() -> bool {
    std::env::var_os(VARIABLE).is_some()
}

/// Waits until an interface has the listen address.  SIGHUP reloads `conf`, so that a wrong address
/// can be corrected.  SIGINT and SIGTERM end the process.
pub fn wait(options: &Options, conf: &mut Conf, signals: &mut Signals) {
    let mut logged = None;
    while bind::tcp(conf.listen).is_err_and(|e| e.kind() == ErrorKind::AddrNotAvailable) {
        let ip = conf.listen.ip();
        if logged.replace(ip) != Some(ip) {
            log_warnx!("listen on {ip}: no interface has this address: waiting for it");
        }
        let fds = vec![PollFd::new(signals.as_fd(), PollFlags::POLLIN)];
        log::poll(fds, Some(INTERVAL)).unwrap_or_else(|e| fatal!(e, "poll"));
        for signal in signals.take() {
            match signal {
                Signal::SIGCHLD => (),
                Signal::SIGHUP => match config::load(&options.file, &options.macros) {
                    Ok(new) => *conf = new,
                    Err(_) => log_warnx!("reload: configuration not changed"),
                },
                _ => log::exit(0),
            }
        }
    }
}
