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

//! Groups work as on FFS: supplementary groups count, and new files can get the directory's group.

use super::Check;
use crate::fault::{During, Fault, Result, expect};
use crate::files::{self, lstat};
use crate::run::{Run, Trial};
use nix::errno::Errno;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;
use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::process::{Command, ExitCode};

/// The first argument of the process that acts as another user.
pub const CHILD: &str = "as-user";
/// Also the user's primary group.  None of these IDs needs an entry in /etc.
const USER: u32 = 32001;
const MEMBER_OF: u32 = 32002;
const NOT_MEMBER_OF: u32 = 32003;

pub fn checks() -> Vec<Check> {
    vec![
        Check::new(
            "groups-chgrp",
            "an owner can chgrp to a supplementary group only",
            chgrp,
        )
        .alone(),
        Check::new(
            "groups-touch",
            "a supplementary group's write access allows touch",
            touch,
        )
        .alone(),
        Check::new(
            "groups-inherit",
            "new files get the group of their directory",
            inherit,
        ),
    ]
}

/// Takes "chgrp" or "touch", a file and a group.  The exit status is the call's error number.
pub fn child(args: &[String]) -> Result<ExitCode> {
    let [call, name, group] = args else {
        return Err(Fault::new("bad arguments"));
    };
    let group = group.parse().map_err(|_| Fault::new("bad group"))?;
    setgroups(&[USER, MEMBER_OF].map(Gid::from_raw)).during("setgroups")?;
    setgid(Gid::from_raw(USER)).during("setgid")?;
    setuid(Uid::from_raw(USER)).during("setuid")?;
    let now = TimeSpec::UTIME_NOW;
    let result = match call.as_str() {
        "chgrp" => nix::unistd::chown(name.as_str(), None, Some(Gid::from_raw(group))),
        _ => utimensat(
            AT_FDCWD,
            name.as_str(),
            &now,
            &now,
            UtimensatFlags::FollowSymlink,
        ),
    };
    Ok(ExitCode::from(result.err().map_or(0, |errno| errno as u8)))
}

/// The child starts in `dir` as root, so the user needs no access to the path.
fn as_user(dir: &Path, call: &str, name: &str, group: u32, expected: Option<Errno>) -> Result {
    let program = common::sys::process::current_exe().during("find this program")?;
    let mut command = Command::new(program);
    command
        .args([CHILD, call, name, &group.to_string()])
        .current_dir(dir);
    let status = command.status().during("start a child")?;
    let code = status
        .code()
        .ok_or_else(|| Fault::new(format!("child: {status}")))?;
    let error = (code != 0).then(|| Errno::from_raw(code));
    expect(
        &format!("error of {call} with group {group}"),
        error,
        expected,
    )
}

fn create(path: &Path, owner: u32, group: u32) -> Result {
    files::create(path, "data")?;
    chown(path, Some(owner), Some(group)).on("chown", path)?;
    fs::set_permissions(path, Permissions::from_mode(0o664)).on("chmod", path)
}

fn await_mode(run: &Run, path: &Path) -> Result {
    run.eventually(|| expect("mode", lstat(path)?.mode() & 0o7777, 0o664))
}

fn chgrp(run: &Run) -> Result {
    run.need_root()?;
    run.trials(
        |trial| create(&trial.writer_dir.join("f"), USER, USER),
        |Trial {
             reader_dir,
             writer_dir,
             ..
         }| {
            await_mode(run, &reader_dir.join("f"))?;
            as_user(reader_dir, "chgrp", "f", NOT_MEMBER_OF, Some(Errno::EPERM))?;
            as_user(reader_dir, "chgrp", "f", MEMBER_OF, None)?;
            run.eventually(|| expect("group", lstat(&writer_dir.join("f"))?.gid(), MEMBER_OF))
        },
    )
}

fn touch(run: &Run) -> Result {
    run.need_root()?;
    let cases = [
        ("ours", MEMBER_OF, None),
        ("theirs", NOT_MEMBER_OF, Some(Errno::EACCES)),
    ];
    run.trials(
        |trial| {
            let create = |&(name, group, _)| create(&trial.writer_dir.join::<&str>(name), 0, group);
            cases.iter().try_for_each(create)
        },
        |trial| {
            cases.iter().try_for_each(|&(name, group, expected)| {
                await_mode(run, &trial.reader_dir.join(name))?;
                as_user(&trial.reader_dir, "touch", name, group, expected)
            })
        },
    )
}

fn inherit(run: &Run) -> Result {
    if !run.options.bsd_groups {
        return Err(run.skip("needs mounts with grpid (-g)"));
    }
    run.need_root()?;
    run.trials(
        |trial| chown(&trial.writer_dir, None, Some(NOT_MEMBER_OF)).during("chown"),
        |trial| {
            files::create(&trial.reader_dir.join("file"), "data")?;
            files::mkdir(&trial.reader_dir.join("directory"))?;
            files::symlink("file", &trial.reader_dir.join("link"))?;
            ["file", "directory", "link"].iter().try_for_each(|name| {
                let group = lstat(&trial.writer_dir.join(name))?.gid();
                expect(&format!("group of the new {name}"), group, NOT_MEMBER_OF)
            })
        },
    )
}
