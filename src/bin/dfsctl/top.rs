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

//! dfsctl top: asks for the load of the cluster, once or for one screen after another.

mod view;

use crate::client::{self, Records, Reply};
use crate::files::report::{Failure, Outcome};
use crate::output::{print, visible};
use common::ctl::CtlReq;
use common::getopt::Args;
use common::load::{Order, Query, ROWS, SECONDS};
use common::log::reason;
use common::sys::poll::{PollFd, PollFlags, poll};
use common::sys::signal::Signal::{SIGCONT, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP};
use common::sys::signal::{self, Signals};
use common::sys::terminal::{self, Keys};
use common::{fatal, fatalx};
use std::io::{self, IsTerminal};
use std::ops::RangeInclusive;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

const DEFAULT: Query = Query {
    seconds: 2,
    rows: 10,
    order: Order::Operations,
};
/// Longer than raftd waits for its peers, beyond the time of the query.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";
/// No signal tells a running background job that it has become the foreground.
const FOREGROUND_POLL: Duration = Duration::from_millis(500);

pub fn parse(args: Args) -> Outcome<CtlReq> {
    if !args.operands.is_empty() {
        return Err(Failure::Usage);
    }
    let mut query = DEFAULT;
    for (option, value) in args.options {
        match (option, &*value.to_string_lossy()) {
            ('n', word) => query.rows = number(word, ROWS)?,
            ('w', word) => query.seconds = number(word, SECONDS)?,
            (_, "ops") => query.order = Order::Operations,
            (_, "read") => query.order = Order::Read,
            (_, "write") => query.order = Order::Written,
            (_, "time") => query.order = Order::Time,
            (_, word) => {
                return Err(Failure::Error(format!(
                    "{word}: not ops, read, write or time"
                )));
            }
        }
    }
    Ok(CtlReq::ShowLoad(query))
}

fn number(word: &str, range: RangeInclusive<u8>) -> Outcome<u8> {
    let min = range.start();
    let max = range.end();
    let number = word.parse::<u8>().ok().filter(|n| range.contains(n));
    number.ok_or_else(|| Failure::Error(format!("{word}: not a number from {min} to {max}")))
}

/// Runs dfsctl top.  With -j or without a terminal it reports once.  Otherwise a thread redraws the
/// screen until the user quits.
pub fn main(query: Query, socket: &Path, as_json: bool) -> ExitCode {
    let records = ask(query, socket).unwrap_or_else(|e| fatalx!("top: {e}"));
    if as_json {
        print(&view::json(query, &records));
    } else if !io::stdout().is_terminal() {
        print(&view::text(query, &records));
    } else {
        draw(query, &records);
        let socket = socket.to_owned();
        let thread = std::thread::Builder::new().spawn(move || refresh(query, &socket));
        let quit = thread.and_then(|_| wait_for_quit());
        quit.unwrap_or_else(|e| fatal!(e, "top"));
        // No further screen may follow the last line.
        std::mem::forget(io::stdout().lock());
        print("\n");
    }
    ExitCode::SUCCESS
}

/// Returns at the key q.  A signal has its usual effect, once the terminal's modes are restored.
fn wait_for_quit() -> io::Result<()> {
    let mut handled = vec![SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGCONT];
    handled.retain(|signal| !signal::is_ignored(*signal));
    let mut signals = Signals::new(&handled)?;
    let stdin = io::stdin();
    loop {
        let keys = Keys::new();
        let mut fds = vec![PollFd::new(signals.as_fd(), PollFlags::POLLIN)];
        fds.extend(
            keys.iter()
                .map(|_| PollFd::new(stdin.as_fd(), PollFlags::POLLIN)),
        );
        poll(&mut fds, keys.is_none().then_some(FOREGROUND_POLL))?;
        if keys.is_some_and(|keys| keys.read_key(b'q')) {
            return Ok(());
        }
        signals
            .take()
            .into_iter()
            .try_for_each(signal::act_by_default)?;
    }
}

/// Measures the load and redraws the screen until the process ends.  An error is shown in place of
/// the tables, so that this continues across a restart of dfsd.
fn refresh(query: Query, socket: &Path) -> ! {
    loop {
        let began = Instant::now();
        match ask(query, socket) {
            Ok(records) => draw(query, &records),
            Err(e) => print(&format!("{CLEAR_SCREEN}{}\n", visible(&e))),
        }
        // A refusal comes at once.
        std::thread::sleep(query.length().saturating_sub(began.elapsed()));
    }
}

fn draw(query: Query, records: &Records) {
    let screen = view::screen(query, records, terminal::size().unwrap_or((24, 80)));
    let q = if terminal::is_foreground() {
        "q or "
    } else {
        ""
    };
    print(&format!("{CLEAR_SCREEN}{screen}{q}Ctrl-C quits."));
}

/// Has raftd measure the load of the cluster, which takes the seconds of `query`.
fn ask(query: Query, socket: &Path) -> Result<Box<Records>, String> {
    let name = socket.display();
    let limit = query.length() + ANSWER_TIMEOUT;
    let connection = client::connect(socket);
    let mut connection = connection.map_err(|e| format!("connect: {name}: {}", reason(&e)))?;
    match client::request_within(&mut connection, &CtlReq::ShowLoad(query), limit) {
        Some(Reply::Records(records)) => Ok(records),
        Some(Reply::Error(e)) => Err(e),
        Some(Reply::Result(result)) => Err(result.to_string()),
        Some(_) => Err(format!("{name}: closed by dfsd: see the log")),
        None => Err(format!(
            "{name}: no answer: raftd hangs, is starting or is of another release"
        )),
    }
}
