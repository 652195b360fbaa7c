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
//! stderr.  Otherwise they go to syslog, and errors also to stderr, which leads to the command
//! that started dfsd until it serves, and to /dev/null afterwards.
//!
//! | macro                     | level | use                                  |
//! | ------------------------- | ----- | ------------------------------------ |
//! | `fatal!`, `fatalx!`       | crit  | the process cannot continue; exits 1 |
//! | `log_warn!`, `log_warnx!` | err   | with and without an error appended   |
//! | `log_info!`               | info  | a state change worth knowing         |
//! | `log_debug!`              | debug | only when verbose                    |
//!
//! `log_warn!`, `log_warnx!` and `log_info!` suppress a message that repeats (`limit`); `logit`
//! does not.  The count is logged when it is due, and at `exit`.  A timer exists only while there
//! is a count: it is the timeout of `poll`, or a thread after `use_timer_thread`.  A process with
//! neither logs the count before its next message.

mod limit;

use crate::sys::poll::PollFd;
use crate::sys::{daemon, syslog};
use crate::text::escape;
use limit::Limiter;
use std::os::fd::OwnedFd;
use std::panic::Location;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError, RwLock};
use std::time::{Duration, Instant};
use std::{fmt, io, thread};

pub use syslog::Priority;

static DEBUG: AtomicBool = AtomicBool::new(true);
static VERBOSE: AtomicBool = AtomicBool::new(false);
/// Standard error ends in the same log as syslog, so a copy of an error would appear there twice.
static STDERR_IS_LOGGED: AtomicBool = AtomicBool::new(false);
static IDENT: OnceLock<&'static str> = OnceLock::new();
static PROCNAME: RwLock<Option<String>> = RwLock::new(None);
static STATE: Mutex<State> = Mutex::new(State::new(0));

#[derive(PartialEq)]
enum Timer {
    /// The process must not have threads, because it forks.
    Forbidden,
    Stopped,
    Running,
}

struct State {
    /// The process that this belongs to: a forked child must not log the counts of its parent.
    pid: u32,
    limiter: Limiter,
    timer: Timer,
}

/// Locks the state of the log.  In a forked child it first resets that state, so that the child
/// does not report the messages that its parent has suppressed.
fn state() -> MutexGuard<'static, State> {
    let mut state = STATE.lock().unwrap_or_else(PoisonError::into_inner);
    let pid = std::process::id();
    if state.pid != pid {
        *state = State::new(pid);
    }
    state
}

impl State {
    const fn new(pid: u32) -> State {
        State {
            pid,
            limiter: Limiter::new(),
            timer: Timer::Forbidden,
        }
    }

    /// Writes a line that stands for `count` messages: to stderr in debug mode, otherwise to
    /// syslog.  Errors go to stderr too, so that the command that started dfsd shows them.
    fn write(&mut self, priority: Priority, line: &str, count: u64) {
        let debug = DEBUG.load(Ordering::Relaxed);
        if !debug {
            let mut line = line.to_string();
            syslog::truncate(&mut line);
            if !syslog::write(priority, &line) {
                self.limiter.count_lost(count, Instant::now());
            }
        }
        let is_error = matches!(priority, Priority::Crit | Priority::Err);
        if debug || is_error && !STDERR_IS_LOGGED.load(Ordering::Relaxed) {
            syslog::write_stderr(line);
        }
    }

    /// Logs how many messages were suppressed or lost since the last such report.
    fn write_counts(&mut self) {
        for (priority, line, count) in self.limiter.take_counts(Instant::now()) {
            self.write(priority, &line, count);
        }
    }

    /// Logs the counts of suppressed messages if they are due.  Returns the time until the next
    /// ones are, if any.
    fn run_timer(&mut self) -> Option<Duration> {
        if self.limiter.due()? <= Instant::now() {
            self.write_counts();
        }
        let due = self.limiter.due()?;
        Some(due.saturating_duration_since(Instant::now()))
    }

    /// Starts the thread that reports suppressed messages, if there are any and threads are
    /// allowed.  After a failure, the next message tries again.
    fn start_timer(&mut self) {
        if self.timer == Timer::Stopped && self.limiter.due().is_some() {
            let started = thread::Builder::new().name("log".into()).spawn(timer_main);
            self.timer = started.map_or(Timer::Stopped, |_| Timer::Running);
        }
    }
}

/// The timer thread: logs the counts of suppressed messages when they are due, and ends once none
/// is pending.
fn timer_main() {
    loop {
        let mut state = state();
        let Some(left) = state.run_timer() else {
            state.timer = Timer::Stopped;
            return;
        };
        drop(state);
        thread::sleep(left);
    }
}

/// Allows a thread that logs the counts of suppressed messages on time.  Call it once, in the
/// sandbox and after the last fork.
pub fn use_timer_thread() {
    let mut state = state();
    state.timer = Timer::Stopped;
    state.start_timer();
}

/// Waits for `fds` as poll(2) does, in a process without threads, but also returns after work for
/// the log: logging a count, or in the parent relaying the lines of the children.
pub fn poll(fds: Vec<PollFd<'_>>, timeout: Option<Duration>) -> io::Result<()> {
    let left = state().run_timer();
    syslog::poll(fds, timeout.into_iter().chain(left).min())
}

/// Logs the pending counts and the queued lines, and exits.
pub fn exit(code: i32) -> ! {
    state().write_counts();
    syslog::flush();
    std::process::exit(code)
}

/// Chooses stderr (`debug`) or syslog.  A daemon calls it twice: with `debug` while it reads its
/// arguments, and again before it detaches.
pub fn log_init(ident: &'static str, debug: bool, verbose: bool) {
    init(ident, debug, verbose, None);
}

/// `log_init` for a child, which may have a socket through which the `parent` relays its lines.
pub(crate) fn init(ident: &'static str, debug: bool, verbose: bool, parent: Option<OwnedFd>) {
    let _ = IDENT.set(ident);
    if !debug {
        syslog::open(ident, parent);
        STDERR_IS_LOGGED.store(daemon::is_stderr_logged(), Ordering::Relaxed);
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

/// Logs one message, with control characters escaped.  Given its call `site`, the message is
/// suppressed if it repeats too often.
fn log_line(site: Option<limit::Site>, priority: Priority, args: fmt::Arguments<'_>) {
    let line = escape(&args.to_string());
    let mut state = state();
    state.run_timer();
    if site.is_none_or(|site| state.limiter.admit(site, priority, &line, Instant::now())) {
        state.write(priority, &line, 1);
    }
    state.start_timer();
}

/// Logs one line, with control characters escaped.  It is never suppressed, so this suits a list
/// whose every item is needed.
pub fn logit(priority: Priority, args: fmt::Arguments<'_>) {
    log_line(None, priority, args);
}

/// Logs a message unless its call site has repeated it too often.  For the logging macros.
#[doc(hidden)]
#[track_caller]
pub fn log_limited(priority: Priority, args: fmt::Arguments<'_>) {
    log_line(Some(Location::caller()), priority, args);
}

/// Logs the cause of a panic.  Bypasses the rate limit, whose lock the failed thread may hold.
pub(crate) fn log_panic(cause: &str) {
    let mut line = escape(cause);
    syslog::write_stderr(&line);
    if !DEBUG.load(Ordering::Relaxed) {
        syslog::truncate(&mut line);
        syslog::write(Priority::Crit, &line);
        syslog::flush();
    }
}

/// Logs the message under the name of the process, and exits with status 1.
pub fn fatalx(args: fmt::Arguments<'_>) -> ! {
    fatal_with_status(1, args)
}

/// Logs the message under the name of the process, and exits with `status`.
pub fn fatal_with_status(status: i32, args: fmt::Arguments<'_>) -> ! {
    let ident = IDENT.get().copied().unwrap_or("dfsd");
    // The cause is the last line.
    state().write_counts();
    match PROCNAME.read().ok().and_then(|name| name.clone()) {
        Some(name) => logit(Priority::Crit, format_args!("fatal in {name}: {args}")),
        None => logit(Priority::Crit, format_args!("{ident}: {args}")),
    }
    exit(status)
}

#[doc(hidden)]
pub fn fatal(err: &dyn fmt::Display, args: fmt::Arguments<'_>) -> ! {
    fatalx(format_args!("{args}: {}", reason(err)))
}

#[doc(hidden)]
#[track_caller]
pub fn warn(err: &dyn fmt::Display, args: fmt::Arguments<'_>) {
    log_limited(Priority::Err, format_args!("{args}: {}", reason(err)))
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
    ($($arg:tt)+) => { $crate::log::log_limited($crate::log::Priority::Err, format_args!($($arg)+)) };
}

#[macro_export]
macro_rules! log_info {
    ($($arg:tt)+) => { $crate::log::log_limited($crate::log::Priority::Info, format_args!($($arg)+)) };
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
