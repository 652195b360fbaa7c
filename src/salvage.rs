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

//! dfsd -s and -S: runs raftd offline on the data directory, and waits for it.  The parent itself
//! reads nothing in that directory.

use crate::setup;
use common::conf::Conf;
use common::proc::{self, Exit};
use common::sys::socket::socketpair;
use common::{fatal, fatalx};

/// Runs raftd offline to repair a damaged data directory, and exits with 0 if it succeeds.
/// `cluster` is the cluster's name, as confirmation; without it, raftd only reports what it would
/// do.
pub fn run(conf: &Conf, cluster: Option<&str>, debug: bool) -> ! {
    if let Err(e) = setup::check_running(&conf.socket) {
        fatalx!("{e}");
    }
    let Some(data) = conf.data.to_str() else {
        fatalx!("{}: not UTF-8", conf.data.display());
    };
    let args: Vec<&str> = ["-s", data].into_iter().chain(cluster).collect();
    let raftd = crate::libexec::path("raftd", debug);
    // Every child expects a channel, although this one does not use it.
    let child = socketpair().and_then(|(_, channel)| proc::spawn(&raftd, &args, channel, true));
    match child.and_then(proc::wait) {
        Ok(Exit::Exited(code)) => std::process::exit(i32::from(code != 0)),
        Ok(exit) => fatalx!("raftd {exit}"),
        Err(e) => fatal!(e, "exec: {}", raftd.display()),
    }
}
