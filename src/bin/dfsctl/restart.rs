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

//! dfsctl restart.  After an upgrade the request goes to an older raftd, so it is sent in that
//! raftd's protocol version.  Interrupting the wait does not stop the restart.

use crate::client::{self, Connection, Reply};
use crate::watchdog::Watchdog;
use common::ctl::{CTL_FRAME_MAX, CtlReq, CtlResult, MountState};
use common::imsg::{IMSG_VERSION, ImsgError};
use common::{fatal, fatalx, log_warnx};
use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The first protocol version that has `CtlReq::Restart`.
const FIRST_VERSION: u32 = 15;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the old dfsd may take to accept the request, and then the new one to answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(90);
/// How long to wait for the mounts once the new dfsd answers.  They may need a quorum.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(30);
/// dfsd removes its socket when it stops.  A restart replaces it in much less than this time.
const MISSING_LIMIT: Duration = Duration::from_secs(5);

/// Runs dfsctl restart: sends the request, waits until the new dfsd answers, and then waits up to
/// `CATCH_UP_LIMIT` for its mounts.
pub fn main(socket: &Path) -> ExitCode {
    let watchdog = answer_limit(socket);
    let mut connection = request(socket);
    drop(watchdog);

    let watchdog = answer_limit(socket);
    // The old raftd keeps the connection open until it exits.
    while let Ok(Some(_)) = connection.recv_blocking() {}
    let mut caught_up = poll_restart(socket);
    while caught_up.is_none() {
        sleep(POLL_INTERVAL);
        caught_up = poll_restart(socket);
    }
    drop(watchdog);

    let _watchdog = answer_limit(socket);
    let since = Instant::now();
    while caught_up != Some(true) {
        if since.elapsed() > CATCH_UP_LIMIT {
            log_warnx!("warning: restarted, but not caught up yet: see dfsctl status");
            break;
        }
        sleep(POLL_INTERVAL);
        caught_up = poll_restart(socket);
    }
    crate::succeed("ok")
}

/// Starts a timer that ends dfsctl with an error after `ANSWER_LIMIT`, unless it is dropped.
fn answer_limit(socket: &Path) -> Watchdog {
    let name = socket.display().to_string();
    let seconds = ANSWER_LIMIT.as_secs();
    let expire = move || fatalx!("{name}: no answer in {seconds} s: see the log");
    Watchdog::start(ANSWER_LIMIT, expire)
}

/// Asks dfsd to restart, a second time in raftd's protocol version if that differs.  Returns the
/// connection on which dfsd has accepted the request, or exits.
fn request(socket: &Path) -> Connection {
    let name = socket.display();
    let send = |version| {
        let stream = UnixStream::connect(socket).unwrap_or_else(|e| fatal!(e, "connect: {name}"));
        let mut connection = Connection::with_version(stream.into(), CTL_FRAME_MAX, version);
        // Only the encoding of Restart is the same in all versions.
        if version == IMSG_VERSION {
            crate::audit::claim_login(&mut connection);
        }
        let reply = client::request(&mut connection, &CtlReq::Restart, |_| ());
        (connection, reply)
    };
    let (connection, reply) = match send(IMSG_VERSION) {
        (_, Err(ImsgError::Version { theirs, .. })) if theirs >= FIRST_VERSION => send(theirs),
        sent => sent,
    };
    match reply {
        Ok(Reply::Result(CtlResult::Ok)) => connection,
        Ok(Reply::Result(result)) => fatalx!("restart: {result}"),
        Ok(Reply::Error(e)) => fatalx!("restart: {e}"),
        // A raftd before FIRST_VERSION may close without announcing its version.  The Debian
        // package searches for the last words.
        Ok(_) => fatalx!(
            "{name}: closed by dfsd: see the log, and try again; stop and start an older release"
        ),
        Err(ImsgError::Version { theirs, .. }) if theirs < FIRST_VERSION => {
            fatalx!("restart: the running dfsd is too old for this command: stop it and start it")
        }
        Err(e) => fatal!(e, "{name}"),
    }
}

/// Connects to the control socket, and waits up to `MISSING_LIMIT` if it does not exist.  Returns
/// None between two raftd processes.  Exits if dfsd has stopped.
fn reconnect(socket: &Path) -> Option<Connection> {
    let since = Instant::now();
    while since.elapsed() < MISSING_LIMIT {
        match client::connect(socket) {
            Err(e) if e.kind() == ErrorKind::NotFound => sleep(POLL_INTERVAL),
            connection => return connection.ok(),
        }
    }
    fatalx!("restart: dfsd has stopped: see the log")
}

/// Asks dfsd for the result of the restart, and returns whether no mount is still starting.
/// Returns None if the restart is not complete.  Exits if it has failed.
fn poll_restart(socket: &Path) -> Option<bool> {
    let mut connection = reconnect(socket)?;
    crate::audit::claim_login(&mut connection);
    match client::request(&mut connection, &CtlReq::RestartResult, |_| ()) {
        Ok(Reply::Error(e)) => fatalx!("restart: {e}"),
        Ok(Reply::Records(records)) => {
            let mut states = records.mounts.iter().map(|m| m.state);
            Some(states.all(|state| state != MountState::Starting))
        }
        // Waiting does not help: the installed dfsd is of another release than this program.
        Err(ImsgError::Version { .. }) => {
            log_warnx!("warning: restarted, but dfsd and dfsctl are of different releases");
            Some(true)
        }
        _ => None,
    }
}
