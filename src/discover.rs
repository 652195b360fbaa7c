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

//! The discovery sources of dfsd.conf.  Each has a child process that queries it when raftd asks.
//! A source only proposes addresses, and raftd authenticates whatever answers there
//! (raftd/src/cluster/discovery.rs).  So the child is untrusted and runs as nobody.  It exits with
//! the parent.
//!
//! ```text
//! raftd sends any byte, and receives one line:
//!   ADDR:PORT ...       zero or more addresses
//!   !TEXT               the reason why the query failed
//! ```
//!
//! A multicast source has no child: raftd gets a socket that has joined the group.

use crate::srv;
use common::conf::{Conf, DEFAULTS, Source};
use common::log::reason;
use common::proc::{self, Pid, setproctitle};
use common::sys::pledge::pledge;
use common::sys::poll::{self, PollFlags};
use common::sys::privilege::{become_user, no_new_privs, user};
use common::sys::process::fork_call;
use common::sys::signal::{self, Signal};
use common::sys::socket::socketpair;
use common::sys::{bind, title};
use common::{log_warn, text};
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::os::fd::{AsFd, IntoRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The most bytes read from a file or a command.
const TEXT_MAX: usize = 1 << 20;
const ADDRESSES_MAX: usize = 16;
/// A command that runs or keeps its output open for longer is killed, with its process group.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(4);
/// How often a command that has closed its output is checked for its exit.
const EXIT_POLL: Duration = Duration::from_millis(5);

/// Returns a socket for each configured source of peer addresses, in order; raftd queries them.
/// Call this before reading the cluster secret, or the forked children would inherit a copy.
pub fn start(conf: &Conf) -> io::Result<Vec<OwnedFd>> {
    let own = conf.listen.ip();
    let open = |source: &Source| {
        let open = match source {
            Source::Multicast(group) => bind::multicast(*group, DEFAULTS.port, own),
            _ => spawn(source),
        };
        open.or_else(|e| {
            log_warn!(e, "discover {source}");
            // Keep its place in the list with a socket whose other end is closed.
            Ok(socketpair()?.0)
        })
    };
    conf.discover.iter().map(open).collect()
}

/// Forks a process that queries `source` for peer addresses, and returns the socket to it.
fn spawn(source: &Source) -> io::Result<OwnedFd> {
    let (ours, theirs) = socketpair()?;
    let theirs = UnixStream::from(theirs);
    theirs.set_nonblocking(false)?;
    fork_call(Some(theirs.into()), || serve(source).map_or(1, |()| 0))?;
    Ok(ours)
}

/// The main loop of a discovery process: drops privileges, then answers raftd on stdin.
fn serve(source: &Source) -> io::Result<()> {
    // Without /proc, the process keeps the title of the parent.
    let _ = title::init();
    title::set_name(c"discover");
    match source {
        // Every user can read the title, and a command may contain a password.
        Source::Command(..) => setproctitle("discover command"),
        _ => setproctitle(&format!("discover {source}")),
    }
    for handled in [Signal::SIGCHLD, Signal::SIGINT, Signal::SIGTERM] {
        signal::default(handled)?;
    }
    // SIGHUP is meant for the parent.
    signal::ignore(Signal::SIGHUP)?;
    // Occupy descriptors 1 and 2, or a command would write to whatever is opened next.  This comes
    // first because pledge(2) forbids opening /dev/null for writing.
    for _ in 1..=2 {
        let null = File::options().read(true).write(true).open("/dev/null")?;
        // This leaks the descriptor on purpose.
        let _ = null.into_raw_fd();
    }
    become_user(user("nobody")?.ok_or(io::ErrorKind::NotFound)?)?;
    no_new_privs()?;
    let promises = match source {
        Source::Command(_) => "stdio rpath proc exec",
        Source::File(_) => "stdio rpath",
        _ => "stdio rpath inet dns",
    };
    pledge(promises)?;
    let mut raftd = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    while raftd.read(&mut [0])? == 1 {
        let line = match query(source) {
            Ok(found) => format_addresses(&found),
            Err(e) => {
                if e.kind() == io::ErrorKind::TimedOut {
                    log_warn!(e, "discover {source}");
                }
                format!("!{}", reason(&e).replace('\n', " "))
            }
        };
        raftd.write_all(format!("{line}\n").as_bytes())?;
    }
    Ok(())
}

fn format_addresses(found: &[SocketAddr]) -> String {
    let words = found.iter().take(ADDRESSES_MAX).map(SocketAddr::to_string);
    words.collect::<Vec<_>>().join(" ")
}

/// Asks `source` for the addresses of other nodes.  raftd handles multicast itself.
fn query(source: &Source) -> io::Result<Vec<SocketAddr>> {
    match source {
        Source::Command(text) => Ok(addresses(&run_command(text)?)),
        Source::Dns(name, port) => Ok((name.as_str(), *port).to_socket_addrs()?.collect()),
        Source::File(path) => {
            let file = File::open(path)?;
            let mut bytes = Vec::new();
            file.take(TEXT_MAX as u64).read_to_end(&mut bytes)?;
            Ok(addresses(&bytes))
        }
        Source::Srv(name) => {
            let hosts = srv::query(name)?;
            // Skip a host that does not resolve.
            let found = hosts.iter().filter_map(|host| host.to_socket_addrs().ok());
            Ok(found.flatten().collect())
        }
        Source::Multicast(_) => Ok(Vec::new()),
    }
}

/// Runs a shell command and returns its output.  Fails unless it succeeds within `COMMAND_TIMEOUT`.
/// Its process group is killed, unless it has succeeded and all its processes have closed the output.
/// So background processes that close the output survive, and can accumulate with each query.
fn run_command(command: &str) -> io::Result<Vec<u8>> {
    let until = Instant::now() + COMMAND_TIMEOUT;
    let mut child = Command::new("/bin/sh")
        .args(["-c", command])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(io::stderr().as_fd().try_clone_to_owned()?)
        .process_group(0)
        .spawn()?;
    let stdout = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe);
    let finish = || {
        let out = read_until(stdout?, until)?;
        // A command can close its output some time before it exits.
        match wait_until(&mut child, until)? {
            status if status.success() => Ok(out),
            status => Err(io::Error::other(status.to_string())),
        }
    };
    let result = finish();
    // `true` means that the output has ended.
    if !matches!(result, Ok((_, true))) {
        let group = Pid::from_raw(-(child.id() as i32));
        let _ = proc::kill(group, Signal::SIGKILL);
    }
    child.wait()?;
    result.map(|(out, _)| out)
}

fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "command timed out")
}

/// Polls for the exit of `child`, and fails at `until`.  `Child::wait` has no time limit.
fn wait_until(child: &mut Child, until: Instant) -> io::Result<ExitStatus> {
    loop {
        match child.try_wait()? {
            Some(status) => return Ok(status),
            None if Instant::now() >= until => return Err(timed_out()),
            None => sleep(EXIT_POLL),
        }
    }
}

/// Returns the output, and whether it has ended.  A background process can keep it open after the
/// command has succeeded, so reaching `until` is no error; only whole lines are returned then.
fn read_until(mut from: ChildStdout, until: Instant) -> io::Result<(Vec<u8>, bool)> {
    let mut text = Vec::new();
    let mut chunk = [0; 4096];
    while text.len() < TEXT_MAX {
        let left = until.saturating_duration_since(Instant::now());
        if !poll::wait(from.as_fd(), PollFlags::POLLIN, Some(left))? {
            let last = text.iter().rposition(|b| *b == b'\n');
            text.truncate(last.map_or(0, |at| at + 1));
            break;
        }
        match from.read(&mut chunk)? {
            0 => return Ok((text, true)),
            n => text.extend(chunk.get(..n).unwrap_or_default()),
        }
    }
    Ok((text, false))
}

/// Parses lines in the style of hosts(5).  Each begins with `address`, `address port N` or
/// `address:N`; other lines are ignored.
fn addresses(bytes: &[u8]) -> Vec<SocketAddr> {
    let address = |line: &str| {
        let mut words = line.split('#').next()?.split_whitespace();
        let first = words.next()?;
        let Ok(ip) = first.parse::<IpAddr>() else {
            return first.parse().ok();
        };
        let port = match (words.next(), words.next()) {
            (Some("port"), Some(port)) => port.parse().ok()?,
            _ => DEFAULTS.port,
        };
        Some(SocketAddr::new(ip, port))
    };
    let text = text::decode(bytes);
    let mut lines: Vec<&str> = text.split(['\n', '\r']).collect();
    // The last line may be cut short, and then read as another address.
    if bytes.len() >= TEXT_MAX {
        lines.pop();
    }
    lines.into_iter().filter_map(address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(bytes: &[u8]) -> String {
        format_addresses(&addresses(bytes))
    }

    #[test]
    fn lines_with_addresses() {
        let text = "192.0.2.1 a b\n# nodes\n\n\t2001:db8::1 port 7401#a\nc 192.0.2.2\n\
                    192.0.2.3 port x\n192.0.2.5:1\n192.0.2.4";
        let want = "192.0.2.1:7400 [2001:db8::1]:7401 192.0.2.5:1 192.0.2.4:7400";
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        for form in [
            text.into(),
            text.replace('\n', "\r").into(),
            [text.as_bytes(), b" # \xfc"].concat(),
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            windows.into(),
        ] {
            assert_eq!(found(&form), want);
        }
    }

    #[test]
    fn a_truncated_line_is_no_address() {
        let text = format!("::1{}192.0.2.12", "\n".repeat(TEXT_MAX - 12));
        assert_eq!(found(&text.as_bytes()[..TEXT_MAX]), "[::1]:7400");
    }

    #[test]
    fn a_command_is_judged_by_its_exit_status() {
        let error = |text| run_command(text).unwrap_err().to_string();
        assert_eq!(run_command("echo a; exec >&-; sleep 0.2").unwrap(), b"a\n");
        assert_eq!(run_command("echo a; sleep 1 >&- &").unwrap(), b"a\n");
        assert_eq!(error("exec >&-; sleep 0.2; exit 3"), "exit status: 3");
        assert_eq!(error("echo a; exec >&-; sleep 60"), "command timed out");
        assert!(run_command("yes").is_err());
    }

    #[test]
    fn a_background_process_that_keeps_the_output_open_is_no_failure() {
        let out = run_command("echo a; (echo b; printf c; exec sleep 60) &");
        assert_eq!(out.unwrap(), b"a\nb\n");
    }
}
