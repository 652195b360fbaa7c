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

//! Who may know where the other nodes are by now: a child of the parent for each source
//! of dfsd.conf, which asks it whenever raftd wants to know.  It proposes addresses, and
//! raftd finds out who is there (raftd/src/cluster/discovery.rs); so it needs no trust, and is
//! nobody.  It ends when the parent does.
//!
//! ```text
//! raftd sends a byte, and gets a line:
//!   ADDR:PORT ...       perhaps none
//!   !TEXT               why there is no answer
//! ```
//!
//! For a group of nodes there is no child: raftd has a socket of that group.

#![forbid(unsafe_code)]

use common::conf::{Conf, Source, DEFAULTS};
use common::log::reason;
use common::log_warn;
use common::proc::{self, setproctitle, Pid};
use common::sys::bind;
use common::sys::pledge::pledge;
use common::sys::poll::{self, PollFlags};
use common::sys::privilege::{become_user, no_new_privs, user};
use common::sys::process::fork_call;
use common::sys::resolver;
use common::sys::signal::{self, Signal};
use common::sys::socket::socketpair;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::os::fd::{AsFd, IntoRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Of what a file or a command says.
const TEXT_MAX: u64 = 65536;
const ADDRESSES_MAX: usize = 16;
const COMMAND_MAX: Duration = Duration::from_secs(4);
/// How often a command that has closed its output is checked for its exit.
const EXIT_POLL: Duration = Duration::from_millis(5);
/// RFC 2782.
const SRV: u16 = 33;

/// The way to each source, in the order of dfsd.conf.  To be called before the parent
/// knows any secret, of which the children had a copy.  One that cannot be asked keeps
/// nobody from starting.
pub fn start(conf: &Conf) -> io::Result<Vec<OwnedFd>> {
    let own = conf.listen.ip();
    let way = |source: &Source| {
        let way = match source {
            Source::Multicast(group) => bind::multicast(*group, DEFAULTS.port, own),
            _ => child(source),
        };
        way.or_else(|e| {
            log_warn!(e, "discover {source}");
            // Closed at the other end.
            Ok(socketpair()?.0)
        })
    };
    conf.discover.iter().map(way).collect()
}

fn child(source: &Source) -> io::Result<OwnedFd> {
    let (ours, theirs) = socketpair()?;
    let theirs = UnixStream::from(theirs);
    theirs.set_nonblocking(false)?;
    fork_call(Some(theirs.into()), || match serve(source) {
        Ok(()) => 0,
        Err(_) => 1,
    })?;
    Ok(ours)
}

fn serve(source: &Source) -> io::Result<()> {
    setproctitle(&format!("discover {source}"));
    for handled in [Signal::SIGCHLD, Signal::SIGINT, Signal::SIGTERM] {
        signal::default(handled)?;
    }
    // Meant for the parent.
    signal::ignore(Signal::SIGHUP)?;
    // Standard output and error, which a command would take something else for.
    // They are opened now because pledge(2) forbids opening /dev/null for writing.
    for _ in 1..=2 {
        let null = File::options().read(true).write(true).open("/dev/null")?;
        let _ = null.into_raw_fd();
    }
    become_user(user("nobody")?.ok_or(io::ErrorKind::NotFound)?)?;
    no_new_privs()?;
    let promises = match source {
        Source::Command(_) => "stdio rpath proc exec",
        Source::File(_) => "stdio rpath",
        _ => "stdio rpath inet dns",
    };
    pledge(promises, None)?;
    let mut raftd = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    while raftd.read(&mut [0])? == 1 {
        let line = match ask(source) {
            Ok(found) => {
                let found = found.iter().take(ADDRESSES_MAX);
                found
                    .map(SocketAddr::to_string)
                    .collect::<Vec<_>>()
                    .join(" ")
            }
            Err(e) => format!("!{}", reason(&e).replace('\n', " ")),
        };
        raftd.write_all(format!("{line}\n").as_bytes())?;
    }
    Ok(())
}

fn ask(source: &Source) -> io::Result<Vec<SocketAddr>> {
    match source {
        Source::Command(text) => Ok(addresses(&output(text)?)),
        Source::Dns(name, port) => Ok((name.as_str(), *port).to_socket_addrs()?.collect()),
        Source::File(path) => {
            let mut text = String::new();
            fs::File::open(path)?
                .take(TEXT_MAX)
                .read_to_string(&mut text)?;
            Ok(addresses(&text))
        }
        Source::Srv(name) => {
            let answer = resolver::query(name, SRV)?;
            let hosts = services(&answer).ok_or(io::ErrorKind::InvalidData)?;
            // One host that has no address hides no other.
            let found = hosts.iter().filter_map(|host| host.to_socket_addrs().ok());
            Ok(found.flatten().collect())
        }
        Source::Multicast(_) => Ok(Vec::new()),
    }
}

fn output(text: &str) -> io::Result<String> {
    let until = Instant::now() + COMMAND_MAX;
    let mut child = Command::new("/bin/sh")
        .args(["-c", text])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(io::stderr().as_fd().try_clone_to_owned()?)
        .process_group(0)
        .spawn()?;
    let stdout = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe);
    let finish = || {
        let out = read_in_time(stdout?, until)?;
        // A command can close its output some time before it exits.
        match wait_in_time(&mut child, until)? {
            status if status.success() => Ok(out),
            status => Err(io::Error::other(status.to_string())),
        }
    };
    let result = finish();
    // The command if it is late, and any process that it has left behind.
    let group = Pid::from_raw(-(child.id() as i32));
    let _ = proc::kill(group, Signal::SIGKILL);
    child.wait()?;
    result
}

fn too_late() -> io::Error {
    io::Error::other("takes too long")
}

fn wait_in_time(child: &mut Child, until: Instant) -> io::Result<ExitStatus> {
    loop {
        match child.try_wait()? {
            Some(status) => return Ok(status),
            None if Instant::now() >= until => return Err(too_late()),
            None => sleep(EXIT_POLL),
        }
    }
}

fn read_in_time(mut from: ChildStdout, until: Instant) -> io::Result<String> {
    let (mut text, mut some) = (Vec::new(), [0; 4096]);
    while text.len() < TEXT_MAX as usize {
        let left = until.saturating_duration_since(Instant::now());
        if !poll::wait(from.as_fd(), PollFlags::POLLIN, Some(left))? {
            return Err(too_late());
        }
        match from.read(&mut some)? {
            0 => break,
            n => text.extend(some.get(..n).unwrap_or_default()),
        }
    }
    Ok(String::from_utf8_lossy(&text).into())
}

/// Of lines as in hosts(5), that begin with an address, and perhaps go on with its port
/// as dfsd.conf has it.
fn addresses(text: &str) -> Vec<SocketAddr> {
    let address = |line: &str| {
        let mut words = line.split_whitespace();
        let ip: IpAddr = words.next()?.parse().ok()?;
        let port = match (words.next(), words.next()) {
            (Some("port"), Some(port)) => port.parse().ok()?,
            _ => DEFAULTS.port,
        };
        Some(SocketAddr::new(ip, port))
    };
    text.lines().filter_map(address).collect()
}

/// Hosts and ports in an answer of the DNS with SRV records.
fn services(answer: &[u8]) -> Option<Vec<(String, u16)>> {
    let mut dns = Dns { answer, at: 4 };
    let (questions, answers) = (dns.number()?, dns.number()?);
    dns.at = 12;
    for _ in 0..questions {
        dns.name()?;
        dns.at += 4;
    }
    let mut found = Vec::new();
    for _ in 0..answers {
        dns.name()?;
        let kind = dns.number()?;
        // Class and time to live.
        dns.at += 6;
        let len = usize::from(dns.number()?);
        let next = dns.at + len;
        if kind == SRV {
            // Priority and weight: all are tried.
            dns.at += 4;
            let port = dns.number()?;
            found.push((dns.name()?, port));
        }
        dns.at = next;
    }
    Some(found)
}

struct Dns<'a> {
    answer: &'a [u8],
    at: usize,
}

impl Dns<'_> {
    fn number(&mut self) -> Option<u16> {
        let bytes = self.answer.get(self.at..)?.first_chunk()?;
        self.at += 2;
        Some(u16::from_be_bytes(*bytes))
    }

    /// With a dot at its end.  What follows may stand at another place.
    fn name(&mut self) -> Option<String> {
        let (mut name, mut at, mut end) = (String::new(), self.at, None);
        // No name has more labels, but a wrong answer may lead in circles.
        for _ in 0..128 {
            let len = usize::from(*self.answer.get(at)?);
            at += 1;
            match len {
                0 => {
                    self.at = end.unwrap_or(at);
                    return Some(name);
                }
                1..=63 => {
                    let label = self.answer.get(at..at + len)?;
                    name += std::str::from_utf8(label).ok()?;
                    name.push('.');
                    at += len;
                }
                192.. => {
                    let low = usize::from(*self.answer.get(at)?);
                    end.get_or_insert(at + 1);
                    at = (len - 192) << 8 | low;
                }
                _ => return None,
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_with_addresses() {
        let text = "# nodes\n192.0.2.1 a b\n\n\t2001:db8::1 port 7401\nc 192.0.2.2\n\
                    192.0.2.3 port x\n192.0.2.4";
        let found = addresses(text)
            .iter()
            .map(SocketAddr::to_string)
            .collect::<Vec<_>>();
        assert_eq!(
            found,
            ["192.0.2.1:7400", "[2001:db8::1]:7401", "192.0.2.4:7400"]
        );
    }

    #[test]
    fn a_command_is_judged_by_its_exit_status() {
        let error = |text| output(text).unwrap_err().to_string();
        assert_eq!(output("echo a; exec >&-; sleep 0.2").unwrap(), "a\n");
        assert_eq!(output("echo a; sleep 60 >&- &").unwrap(), "a\n");
        assert_eq!(error("exec >&-; sleep 0.2; exit 3"), "exit status: 3");
        assert_eq!(error("echo a; exec >&-; sleep 60"), "takes too long");
    }

    #[test]
    fn answers_of_the_dns() {
        let mut answer = vec![0, 1, 0x81, 0x80, 0, 1, 0, 2, 0, 0, 0, 0];
        answer.extend(b"\x04_dfs\x04_tcp\x01a\x00\x00\x21\x00\x01");
        // An alias, and then the record, with a name that ends as the one asked for.
        answer.extend(b"\xc0\x0c\x00\x05\x00\x01\x00\x00\x00\x00\x00\x02\xc0\x0c");
        answer.extend(b"\xc0\x0c\x00\x21\x00\x01\x00\x00\x00\x00\x00\x0b");
        answer.extend(b"\x00\x01\x00\x02\x1c\xe8\x02n1\xc0\x16");
        assert_eq!(services(&answer), Some(vec![("n1.a.".into(), 7400)]));
        for len in 0..answer.len() {
            assert_eq!(services(&answer[..len]), None, "{len}");
        }
        let last = answer.len() - 1;
        answer[last] = last as u8 - 1;
        assert_eq!(services(&answer), None);
    }
}
