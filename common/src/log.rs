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

//! Logging in the style of OpenBSD's daemons, from any process and thread.  With -d, lines go to
//! stderr.  Otherwise they go to syslog(3), and errors also to stderr, which leads to the command
//! that started dfsd until it serves, and to /dev/null afterwards.
//!
//! | macro                     | level | use                                  |
//! | ------------------------- | ----- | ------------------------------------ |
//! | `fatal!`, `fatalx!`       | crit  | the process cannot continue; exits 1 |
//! | `log_warn!`, `log_warnx!` | err   | with and without an error appended   |
//! | `log_info!`               | info  | a state change worth knowing         |
//! | `log_debug!`              | debug | only when verbose                    |

use crate::sys::syslog;
use crate::text::escape;
use std::fmt;
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{OnceLock, RwLock};

pub use syslog::Priority;

static DEBUG: AtomicBool = AtomicBool::new(true);
static VERBOSE: AtomicBool = AtomicBool::new(false);
static IDENT: OnceLock<&'static str> = OnceLock::new();
static PROCNAME: RwLock<Option<String>> = RwLock::new(None);

/// Chooses stderr (`debug`) or syslog.  A daemon calls it twice: with `debug` while it reads its
/// arguments, and again before it detaches.
pub fn log_init(ident: &'static str, debug: bool, verbose: bool) {
    let _ = IDENT.set(ident);
    if !debug {
        syslog::open(ident);
    }
    DEBUG.store(debug, Ordering::Relaxed);
    log_setverbose(verbose);
}

pub fn log_setverbose(verbose: bool) {
    VERBOSE.store(verbose, Ordering::Relaxed);
}

pub fn log_verbose() -> bool {
    VERBOSE.load(Ordering::Relaxed)
}

/// Sets the name in `fatal in <name>: ...`, such as `/mnt/home` or `raft engine`.
pub fn log_procname(name: String) {
    if let Ok(mut procname) = PROCNAME.write() {
        *procname = Some(name);
    }
}

/// Returns the text of an error without the " (os error N)" that std appends.
pub fn reason(err: &dyn fmt::Display) -> String {
    let mut text = err.to_string();
    if let Some((before, after)) = text.rsplit_once(" (os error ") {
        let number = after.strip_suffix(')').unwrap_or("-");
        if number.bytes().all(|b| b.is_ascii_digit()) {
            text.truncate(before.len());
        }
    }
    text
}

/// Logs one line, with control characters escaped: to stderr in debug mode, otherwise to syslog.
/// Errors always go to stderr too, so that the command that started dfsd shows them.
pub fn logit(priority: Priority, args: fmt::Arguments<'_>) {
    let mut line = escape(&args.to_string());
    let debug = DEBUG.load(Ordering::Relaxed);
    if !debug {
        syslog::write(priority, &line);
    }
    if debug || matches!(priority, Priority::Crit | Priority::Err) {
        line.push('\n');
        let _ = std::io::stderr().lock().write_all(line.as_bytes());
    }
}

/// Logs the message under the name of the process, and exits with status 1.
pub fn fatalx(args: fmt::Arguments<'_>) -> ! {
    let ident = IDENT.get().copied().unwrap_or("dfsd");
    match PROCNAME.read().ok().and_then(|name| name.clone()) {
        Some(name) => logit(Priority::Crit, format_args!("fatal in {name}: {args}")),
        None => logit(Priority::Crit, format_args!("{ident}: {args}")),
    }
    std::process::exit(1)
}

#[doc(hidden)]
pub fn fatal(err: &dyn fmt::Display, args: fmt::Arguments<'_>) -> ! {
    fatalx(format_args!("{args}: {}", reason(err)))
}

#[doc(hidden)]
pub fn warn(err: &dyn fmt::Display, args: fmt::Arguments<'_>) {
    logit(Priority::Err, format_args!("{args}: {}", reason(err)))
}

/// `fatal!(err, "what")`: logs `what: err` and exits 1.
#[macro_export]
macro_rules! fatal {
    ($err:expr, $($arg:tt)+) => { $crate::log::fatal(&$err, format_args!($($arg)+)) };
}

/// `fatalx!("what: reason")`: logs it and exits 1.
#[macro_export]
macro_rules! fatalx {
    ($($arg:tt)+) => { $crate::log::fatalx(format_args!($($arg)+)) };
}

/// `log_warn!(err, "what")`: logs `what: err`.
#[macro_export]
macro_rules! log_warn {
    ($err:expr, $($arg:tt)+) => { $crate::log::warn(&$err, format_args!($($arg)+)) };
}

#[macro_export]
macro_rules! log_warnx {
    ($($arg:tt)+) => { $crate::log::logit($crate::log::Priority::Err, format_args!($($arg)+)) };
}

#[macro_export]
macro_rules! log_info {
    ($($arg:tt)+) => { $crate::log::logit($crate::log::Priority::Info, format_args!($($arg)+)) };
}

/// Evaluates its arguments only when verbose.
#[macro_export]
macro_rules! log_debug {
    ($($arg:tt)+) => {
        if $crate::log::log_verbose() {
            $crate::log::logit($crate::log::Priority::Debug, format_args!($($arg)+))
        }
    };
}

#[cfg(test)]
mod tests {
    use super::reason;

    #[test]
    fn reason_omits_the_error_number() {
        let err = std::io::Error::from_raw_os_error(libc::EACCES);
        assert_eq!(reason(&err), "Permission denied");
        assert_eq!(reason(&"x (os error y)"), "x (os error y)");
    }
}
