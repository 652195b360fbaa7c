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

//! The lookup process of a mount, which makes system calls on that mount for its fused.  The two
//! systems need different ones.  parent/lookup.rs starts it, and it exits with its fused.

mod linux;
mod openbsd;

use common::sys::mount::LOSES_PARENTS;
use common::sys::rlimit::disable_blocking_core_dumps;
use common::sys::title;
use common::{fatal, proc};
use std::os::unix::net::UnixStream;
use std::path::Path;

/// The first argument with which dfsd is executed as a lookup process.  The mount point follows,
/// and then -d in debug mode.
pub const FLAG: &str = "--lookup";

/// Runs the lookup process for the mount at `point`, until its fused closes the socket.
pub fn main(point: &Path, debug: bool) -> ! {
    title::set_name(c"lookup");
    let fused = UnixStream::from(proc::child_init("dfsd", debug, false));
    proc::setproctitle(&format!("lookup {}", point.display()));
    disable_blocking_core_dumps().unwrap_or_else(|e| fatal!(e, "setrlimit"));
    proc::child_ready(debug);
    if let Err(e) = fused.set_nonblocking(false) {
        fatal!(e, "socket");
    }
    if LOSES_PARENTS {
        openbsd::serve(point, fused);
    } else {
        linux::serve(point, fused);
    }
    std::process::exit(0)
}
