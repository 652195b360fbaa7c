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

//! mount_dfs(8): asks the running dfsd to attach or detach one mount of dfsd.conf.  It is run by
//! hand or as the helper of mount(8).  It sends only the mount's ID and the restrictions that the
//! caller expects.  It never accesses a mount point, where a mount may hang.

#![forbid(unsafe_code)]

use common::conf::{DEFAULTS, MountId};
use common::ctl::{CTL_FRAME_MAX, CtlAttach, CtlMount, CtlRep, CtlReq, CtlResult, CtlSummary};
use common::getopt::getopt;
use common::imsg::{ImsgError, Imsgbuf};
use common::sys::pledge::pledge;
use common::text::escape;
use common::{fatal, fatalx, log};
use std::ffi::{OsStr, OsString};
use std::io;
use std::io::ErrorKind::{ConnectionRefused, NotFound};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::path::{Component, Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

type Connection = Imsgbuf<CtlReq, CtlRep>;
type Status = (Option<CtlSummary>, Vec<CtlMount>);

/// How long to wait for the control socket: at boot, mount(8) may run just before dfsd.
const SOCKET_WAIT: Duration = Duration::from_secs(5);

/// The name under which Linux's mount(8) runs this program, with another argument syntax.
const LINUX_NAME: &str = "mount.dfs";

/// fstab(5) options that have no effect here: they always hold, or are meant for other programs.
const IGNORED: &str = "_netdev,async,auto,defaults,diratime,group,net,noauto,nodiratime,nofail,\
                       nouser,owner,silent,user,users";

struct Options {
    attach: CtlAttach,
    directory: PathBuf,
    fake: bool,
    sloppy: bool,
    socket: PathBuf,
    /// The first field of fstab(5), which mount(8) passes; None when run by hand.
    spec: Option<String>,
    unmount: bool,
    verbose: bool,
}

fn usage(linux: bool) -> ! {
    if linux {
        eprintln!(
            "usage: {LINUX_NAME} spec directory [-fnrsvw] [-N namespace] [-o options] [-t type]"
        );
    } else {
        eprintln!("usage: mount_dfs [-uv] [-o options] [-s socket] [spec] directory");
    }
    std::process::exit(1)
}

fn restrict(promises: &str) {
    pledge(promises).unwrap_or_else(|e| fatal!(e, "pledge"));
}

fn main() {
    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_default();
    let linux = Path::new(&name).file_name() == Some(OsStr::new(LINUX_NAME));
    log::log_init(if linux { LINUX_NAME } else { "mount_dfs" }, true, false);
    // unix: the control socket.  rpath: resolving symbolic links above a mount point.
    restrict("stdio unix rpath");
    let options = if linux {
        options_linux(args)
    } else {
        options_bsd(args)
    };
    let directory = options.directory.display();
    let socket = options.socket.display();

    let stream = connect(&options).unwrap_or_else(|e| fatal!(e, "connect: {socket}"));
    let mut connection = Connection::new(stream.into(), CTL_FRAME_MAX);
    let status = show(&mut connection, options.spec.is_some());
    let (summary, mounts) = status.unwrap_or_else(|e| fatal!(e, "{socket}"));
    let wanted = absolute(&options.directory);
    let Some(mount) = find(&mounts, &wanted) else {
        let point = wanted.display();
        let quoted = point.to_string().replace('\\', "\\\\").replace('"', "\\\"");
        fatalx!("{point}: not in dfsd.conf; add: mount \"{quoted}\" {{ }}");
    };
    if let (Some(spec), Some(summary)) = (&options.spec, &summary) {
        check_spec(spec, &summary.cluster, mount).unwrap_or_else(|e| fatalx!("{spec}: {e}"));
    }
    restrict("stdio");
    if options.fake {
        return;
    }

    let req = if options.unmount {
        CtlReq::Umount(mount.id)
    } else {
        CtlReq::Mount(CtlAttach {
            mount: mount.id,
            ..options.attach
        })
    };
    match request_change(&mut connection, &req) {
        Ok(CtlResult::Ok) => (),
        // For mount(8), a mount that is already attached is a success.
        Ok(result @ CtlResult::AlreadyMounted) if options.spec.is_some() => {
            if options.verbose {
                println!("{}: {result}", escape(&directory.to_string()));
            }
        }
        Ok(result) => fatalx!("{directory}: {result}"),
        Err(e) => fatal!(e, "{socket}"),
    }
}

impl Options {
    fn new() -> Options {
        Options {
            attach: CtlAttach::as_is(MountId(0)),
            directory: PathBuf::new(),
            fake: false,
            sloppy: false,
            socket: DEFAULTS.socket.into(),
            spec: None,
            unmount: false,
            verbose: false,
        }
    }

    /// Parses the comma-separated list of one -o.  The path of the socket need not be UTF-8.
    fn mount_options(&mut self, list: &OsStr) {
        for word in list.as_bytes().split(|b| *b == b',') {
            if let Some(path) = word.strip_prefix(b"socket=") {
                self.socket = OsStr::from_bytes(path).into();
                continue;
            }
            let word = &*String::from_utf8_lossy(word);
            let known = self.attach_option(word) || is_ignored(word);
            if matches!(word, "remount" | "update") {
                fatalx!("{word}: change dfsd.conf and use: dfsctl reload");
            }
            if !known && !self.sloppy {
                fatalx!("{word}: unknown option");
            }
        }
    }

    /// Applies a restriction or its opposite; the last one wins.  Returns false for other words.
    fn attach_option(&mut self, word: &str) -> bool {
        let (option, value) = match word {
            "ro" | "rdonly" => (&mut self.attach.read_only, true),
            "rw" => (&mut self.attach.read_only, false),
            "nosuid" => (&mut self.attach.nosuid, true),
            "suid" => (&mut self.attach.nosuid, false),
            "nodev" => (&mut self.attach.nodev, true),
            "dev" => (&mut self.attach.nodev, false),
            "noexec" => (&mut self.attach.noexec, true),
            "exec" => (&mut self.attach.noexec, false),
            "noatime" => (&mut self.attach.noatime, true),
            "atime" | "relatime" => (&mut self.attach.noatime, false),
            "grpid" => (&mut self.attach.grpid, true),
            "nogrpid" => (&mut self.attach.grpid, false),
            "fence=mount" => (&mut self.attach.fence_mount, true),
            "fence=process" => (&mut self.attach.fence_mount, false),
            "wait" => (&mut self.attach.wait, true),
            "nowait" => (&mut self.attach.wait, false),
            _ => return false,
        };
        *option = value;
        true
    }
}

/// Whether a mount option has no effect here, such as those meant for other readers of fstab(5).
fn is_ignored(word: &str) -> bool {
    let prefixes = ["x-", "X-", "comment="];
    let is_listed = IGNORED.split(',').any(|ignored| ignored == word);
    word.is_empty() || is_listed || prefixes.iter().any(|prefix| word.starts_with(prefix))
}

/// Parses the arguments as typed by hand or passed by BSD's mount(8): options first.
fn options_bsd(args: impl Iterator<Item = OsString>) -> Options {
    let args = getopt(args, "o:s:uv").unwrap_or_else(|| usage(false));
    let mut options = Options::new();
    for (option, value) in args.options {
        match option {
            'o' => options.mount_options(&value),
            's' => options.socket = value.into(),
            'u' => options.unmount = true,
            _ => options.verbose = true,
        }
    }
    match &args.operands[..] {
        [directory] => options.directory = directory.into(),
        [spec, directory] if !options.unmount => {
            options.spec = Some(spec.to_string_lossy().into());
            options.directory = directory.into();
        }
        _ => usage(false),
    }
    options
}

/// Parses the arguments as Linux's mount(8) passes them: options may follow operands.
fn options_linux(args: impl Iterator<Item = OsString>) -> Options {
    let mut options = Options::new();
    let mut operands = Vec::new();
    let mut lists = Vec::new();
    let mut rest: Vec<OsString> = args.collect();
    while !rest.is_empty() {
        let args = getopt(rest, "fN:no:rst:vw").unwrap_or_else(|| usage(true));
        for (option, value) in args.options {
            match option {
                'f' => options.fake = true,
                'N' => fatalx!("-N: not supported: dfsd mounts in its own namespace"),
                'o' => lists.push(value),
                'r' => lists.push("ro".into()),
                's' => options.sloppy = true,
                't' if value != "dfs" => fatalx!("-t: {}: not dfs", value.display()),
                'v' => options.verbose = true,
                'w' => lists.push("rw".into()),
                // -n: there is no mtab to update.
                _ => (),
            }
        }
        let mut args = args.operands.into_iter();
        operands.extend(args.next());
        rest = args.collect();
    }
    for list in lists {
        options.mount_options(&list);
    }
    let [spec, directory] = operands.try_into().unwrap_or_else(|_| usage(true));
    options.spec = Some(spec.to_string_lossy().into());
    options.directory = directory.into();
    options
}

/// Connects to the control socket.  Retries for `SOCKET_WAIT` if run by mount(8), with `spec`.
fn connect(options: &Options) -> io::Result<UnixStream> {
    let begun = Instant::now();
    let is_absent = |e: &io::Error| matches!(e.kind(), NotFound | ConnectionRefused);
    loop {
        match UnixStream::connect(&options.socket) {
            Err(e) if options.spec.is_some() && begun.elapsed() < SOCKET_WAIT && is_absent(&e) => {
                sleep(Duration::from_millis(100));
            }
            other => return other,
        }
    }
}

fn send(connection: &mut Connection, req: &CtlReq) -> Result<(), ImsgError> {
    connection.compose(req, 0, None, &[])?;
    Ok(connection.flush_blocking()?)
}

/// Waits for the next message from raftd.  Exits if that is an error message.
fn recv(connection: &mut Connection) -> Result<CtlRep, ImsgError> {
    let imsg = connection.recv_blocking()?;
    match imsg.ok_or(ImsgError::Truncated)?.msg {
        CtlRep::Error(text) => fatalx!("{text}"),
        rep => Ok(rep),
    }
}

/// Fetches the mounts, and `with_summary` also the summary for its cluster name, which is slower.
fn show(connection: &mut Connection, with_summary: bool) -> Result<Status, ImsgError> {
    let req = if with_summary {
        CtlReq::ShowSummary
    } else {
        CtlReq::ShowMounts
    };
    send(connection, &req)?;
    let mut summary = None;
    let mut mounts = Vec::new();
    loop {
        match recv(connection)? {
            CtlRep::Summary(record) => summary = Some(record),
            CtlRep::Mount(mount) => mounts.push(mount),
            CtlRep::Result(result) => fatalx!("{result}"),
            CtlRep::End => return Ok((summary, mounts)),
            _ => (),
        }
    }
}

/// Sends a mount or unmount request, and waits for its result.
fn request_change(connection: &mut Connection, req: &CtlReq) -> Result<CtlResult, ImsgError> {
    send(connection, req)?;
    loop {
        if let CtlRep::Result(result) = recv(connection)? {
            return Ok(result);
        }
    }
}

/// Checks that `spec`, of the form `cluster` or `cluster:/subtree`, describes `mount`.
fn check_spec(spec: &str, cluster: &str, mount: &CtlMount) -> Result<(), String> {
    if spec == cluster {
        return Ok(());
    }
    // Compare the prefix rather than split, as the name itself may contain a colon.
    let subtree = spec.strip_prefix(cluster).and_then(|s| s.strip_prefix(':'));
    let Some(subtree) = subtree.filter(|subtree| subtree.starts_with('/')) else {
        return Err(format!("the cluster of this node is \"{cluster}\""));
    };
    if Path::new(subtree) != Path::new(&mount.subtree) {
        let point = &mount.point;
        let subtree = &mount.subtree;
        return Err(format!("{point} has subtree \"{subtree}\" in dfsd.conf"));
    }
    Ok(())
}

/// Finds the mount at `wanted`, by its configured path or else with symbolic links resolved.
fn find<'a>(mounts: &'a [CtlMount], wanted: &Path) -> Option<&'a CtlMount> {
    let by = |same: &dyn Fn(&Path) -> bool| mounts.iter().find(|m| same(Path::new(&m.point)));
    by(&|point| point == wanted).or_else(|| {
        let wanted = resolve_parent(wanted)?;
        by(&|point| resolve_parent(point).as_ref() == Some(&wanted))
    })
}

/// Makes the path absolute, and removes "." and repeated slashes.
fn absolute(directory: &Path) -> PathBuf {
    let path = std::env::current_dir().unwrap_or_default().join(directory);
    let components = path.components().filter(|c| *c != Component::CurDir);
    components.collect()
}

/// Resolves symbolic links without accessing the last component.
fn resolve_parent(path: &Path) -> Option<PathBuf> {
    let parent = path.parent()?.canonicalize().ok()?;
    Some(parent.join(path.file_name()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::ctl::MountState;

    fn args<'a>(line: &'a str) -> impl Iterator<Item = OsString> + 'a {
        line.split(' ').map(OsString::from)
    }

    fn restrictions(options: &Options) -> String {
        let a = options.attach;
        let all = [
            (a.read_only, "ro "),
            (a.nosuid, "nosuid "),
            (a.nodev, "nodev "),
            (a.noexec, "noexec "),
            (a.noatime, "noatime "),
        ];
        all.iter().filter(|(on, _)| *on).map(|(_, s)| *s).collect()
    }

    #[test]
    fn parses_manual_and_bsd_arguments() {
        let o = options_bsd(args("-s /sock -u /mnt"));
        assert_eq!((o.socket, o.unmount), ("/sock".into(), true));
        assert_eq!((o.spec, o.directory), (None, "/mnt".into()));
        // BSD's mount(8) passes each option with its own -o.
        let o = options_bsd(args("-o rw -o nodev -o noauto prod /dfs"));
        assert_eq!(restrictions(&o), "nodev ");
        assert_eq!(o.spec.as_deref(), Some("prod"));
        assert_eq!(o.directory, Path::new("/dfs"));
    }

    #[test]
    fn parses_linux_arguments() {
        let o = options_linux(args(
            "prod:/www /var/www -v -n -o rw,noexec,_netdev,x-systemd.requires=dfsd.service",
        ));
        assert_eq!(o.spec.as_deref(), Some("prod:/www"));
        assert_eq!(o.directory, Path::new("/var/www"));
        assert_eq!(restrictions(&o), "noexec ");
        assert!(o.verbose && !o.fake);
        let o = options_linux(args("-sfo nosense,socket=/s -r prod -t dfs /dfs"));
        assert!(o.fake && o.sloppy);
        assert_eq!(restrictions(&o), "ro ");
        assert_eq!((o.socket, o.directory), ("/s".into(), "/dfs".into()));
    }

    #[test]
    fn the_socket_option_need_not_be_utf8() {
        let list = OsStr::from_bytes(b"-oro,socket=/caf\xe9=\xff,nodev");
        let line = || [list.into()].into_iter().chain(args("prod /dfs"));
        for o in [options_bsd(line()), options_linux(line())] {
            assert_eq!(o.socket.as_os_str().as_bytes(), b"/caf\xe9=\xff");
            assert_eq!(restrictions(&o), "ro nodev ");
        }
    }

    #[test]
    fn the_last_option_counts() {
        let mut o = Options::new();
        o.mount_options("ro,rw,nosuid,nodev,noexec,defaults,exec,,comment=a".as_ref());
        assert_eq!(restrictions(&o), "nosuid nodev ");
        o.mount_options("noatime,nodiratime".as_ref());
        assert_eq!(restrictions(&o), "nosuid nodev noatime ");
        o.mount_options("relatime".as_ref());
        assert_eq!(restrictions(&o), "nosuid nodev ");
    }

    #[test]
    fn spec() {
        let mount = CtlMount {
            id: MountId(0),
            point: "/var/www".into(),
            subtree: "/www".into(),
            read_only: false,
            open: 0,
            state: MountState::Serving,
        };
        for spec in ["a:b", "a:b:/www", "a:b:/www/"] {
            assert_eq!(check_spec(spec, "a:b", &mount), Ok(()));
        }
        let not = Err("/var/www has subtree \"/www\" in dfsd.conf".into());
        assert_eq!(check_spec("a:b:/", "a:b", &mount), not);
        let not = Err("the cluster of this node is \"a:b\"".into());
        for spec in ["a", "a:/www", "a:b:", "a:b:www", "a:bc", ""] {
            assert_eq!(check_spec(spec, "a:b", &mount), not);
        }
    }
}
