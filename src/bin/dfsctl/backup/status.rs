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

//! What the backup commands ask on the control socket, beside their session.

use super::Target;
use crate::client::{self, Records, Reply};
use crate::files::report::{Failure, Outcome};
use crate::files::session::{CLOSED, unexpected_reply};
use crate::output::visible;
use crate::watchdog::Watchdog;
use common::ctl::{CtlReq, CtlSummary};
use std::path::Path;

/// Sends a Show request and returns its records.  It opens a new connection each time, because
/// raftd closes an idle connection.
pub fn show(socket: &Path, req: &CtlReq) -> Outcome<Box<Records>> {
    let _watchdog = Watchdog::for_request(req, socket);
    let reply = client::connect(socket)
        .map_err(Failure::error)
        .and_then(|mut c| client::request(&mut c, req, |_| ()).map_err(Failure::error));
    match reply.map_err(|failure| failure.at(socket.display()))? {
        Reply::Records(records) => Ok(records),
        Reply::Result(result) => Err(Failure::error(result)),
        Reply::Error(text) => Err(Failure::Error(text)),
        Reply::Closed => Err(Failure::error(CLOSED)),
        Reply::Token(_) => Err(unexpected_reply()),
    }
}

pub fn summary(socket: &Path) -> Outcome<CtlSummary> {
    let records = show(socket, &CtlReq::ShowSummary)?;
    records.summary.ok_or_else(unexpected_reply)
}

/// Adds to `failure` that the node is in a resync, if it is.  Its requests then only time out.
pub fn explain(failure: Failure, target: &Target) -> Failure {
    let (Failure::Error(text), Target::Socket(socket)) = (&failure, target) else {
        return failure;
    };
    match summary(socket).map(|summary| summary.alarm) {
        Ok(Some(alarm)) if alarm.starts_with("resync:") => Failure::Error(format!(
            "{text}: {}: wait for the resync, or use another node",
            visible(&alarm)
        )),
        _ => failure,
    }
}
