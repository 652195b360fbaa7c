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

//! Finds dfsd and the programs of its children.  PATH is never searched for raftd and fused.

use common::sys::process::current_exe;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::{env, fs};

/// The directory to which `make install` copies them; fixed at build time.
pub const LIBEXECDIR: &str = match option_env!("DFSD_LIBEXECDIR") {
    Some(dir) => dir,
    None => "/usr/local/libexec/dfsd",
};

/// Returns the path of `program`: in the directory of dfsd itself if both programs are there,
/// as after `cargo install`, and otherwise in LIBEXECDIR.  With `debug`, the environment variable
/// DFSD_LIBEXEC overrides both, for the tests.
pub fn path(program: &str, debug: bool) -> PathBuf {
    // Decided once, because unveil(2) permits only the paths that were chosen at startup.
    static DIR: OnceLock<PathBuf> = OnceLock::new();
    let find = || choose_dir(env::var_os("DFSD_LIBEXEC"), debug);
    DIR.get_or_init(find).join(program)
}

fn choose_dir(named: Option<OsString>, debug: bool) -> PathBuf {
    let own = || dir_with_children(dfsd()?);
    let dir = named.filter(|_| debug).map(PathBuf::from).or_else(own);
    dir.unwrap_or_else(|| LIBEXECDIR.into())
}

/// Returns the path of the running program.  dfsd executes it for the hook and lookup processes
/// and at a restart.  The first call must precede any change of the working directory.
pub fn dfsd() -> Option<&'static Path> {
    static PATH: OnceLock<Option<PathBuf>> = OnceLock::new();
    let find = || {
        let name = env::args_os().next().unwrap_or_default();
        let dirs = env::var_os("PATH");
        locate(current_exe().ok(), &name, dirs.as_deref())
    };
    PATH.get_or_init(find).as_deref()
}

/// Returns the absolute path of the running program, given the result of `current_exe`, `argv[0]`
/// and PATH.  OpenBSD knows only `argv[0]`.  If that has no slash, `current_exe` fails, so the
/// search of the shell is repeated here.
fn locate(exe: Option<PathBuf>, name: &OsStr, dirs: Option<&OsStr>) -> Option<PathBuf> {
    if let Some(exe) = exe.filter(|exe| exe.is_absolute()) {
        return exe.is_file().then_some(exe);
    }
    if name.as_bytes().contains(&b'/') {
        return fs::canonicalize(name).ok();
    }
    let is_program = |meta: fs::Metadata| meta.is_file() && meta.mode() & 0o111 != 0;
    let mut paths = env::split_paths(dirs?).map(|dir| dir.join(name));
    let path = paths.find(|path| fs::metadata(path).is_ok_and(is_program))?;
    fs::canonicalize(path).ok()
}

/// Returns the directory of `dfsd` if it contains raftd and fused with the same owner.  A directory
/// such as /tmp does not qualify, since any user could put or link a program there.
fn dir_with_children(dfsd: &Path) -> Option<PathBuf> {
    let is_private = |dir: &Path| fs::metadata(dir).is_ok_and(|meta| meta.mode() & 0o002 == 0);
    let dir = dfsd.parent();
    let dir = dir.filter(|dir| dir.is_absolute() && is_private(dir))?;
    let owner = |path: &Path| fs::symlink_metadata(path).ok().map(|meta| meta.uid());
    let uid = owner(dfsd)?;
    let is_there = |program| owner(&dir.join(program)) == Some(uid);
    (is_there("raftd") && is_there("fused")).then(|| dir.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn the_environment_is_ignored_without_debug() {
        let choose = |debug| choose_dir(Some("/somewhere".into()), debug);
        assert_eq!(choose(false), Path::new(LIBEXECDIR));
        assert_eq!(choose(true), Path::new("/somewhere"));
    }

    #[test]
    fn the_program_is_found_by_its_name_if_current_exe_fails() {
        let top = env::temp_dir().join(format!("dfsd-locate-{}", std::process::id()));
        for dir in ["directory/dfsd", "text", "link", "first", "second"] {
            fs::create_dir_all(top.join(dir)).unwrap();
        }
        let top = fs::canonicalize(top).unwrap();
        for (dir, mode) in [("text", 0o644), ("first", 0o755), ("second", 0o755)] {
            let file = top.join(dir).join("dfsd");
            fs::write(&file, "").unwrap();
            fs::set_permissions(file, fs::Permissions::from_mode(mode)).unwrap();
        }
        let first = top.join("first/dfsd");
        let second = top.join("second/dfsd");
        std::os::unix::fs::symlink(&first, top.join("link/dfsd")).unwrap();
        let search = |exe: Option<&Path>, name: &Path, dirs: &[PathBuf]| {
            let dirs = env::join_paths(dirs).unwrap();
            locate(exe.map(Into::into), name.as_ref(), Some(&dirs))
        };
        let bare = Path::new("dfsd");
        let dirs = ["missing", "directory", "text", "first", "second"].map(|dir| top.join(dir));

        // A relative result counts as a failure.
        for exe in [None, Some(bare)] {
            assert_eq!(search(exe, bare, &dirs).as_ref(), Some(&first));
            assert_eq!(search(exe, bare, &dirs[..3]), None);
        }
        assert_eq!(locate(None, bare.as_ref(), None), None);
        let linked = search(None, bare, &[top.join("link")]);
        assert_eq!(linked.as_ref(), Some(&first));

        // A relative name or directory of PATH starts at the working directory.
        let depth = env::current_dir().unwrap().components().count();
        let relative = Path::new(&"../".repeat(depth)).join(top.strip_prefix("/").unwrap());
        let named = search(None, &relative.join("second/dfsd"), &dirs);
        assert_eq!(named.as_ref(), Some(&second));
        let listed = search(None, bare, &[relative.join("second"), top.join("first")]);
        assert_eq!(listed.as_ref(), Some(&second));

        // PATH never replaces a known path, even if that file is gone.
        assert_eq!(search(Some(&second), bare, &dirs), Some(second));
        assert_eq!(search(Some(&top.join("gone")), bare, &dirs), None);
        assert_eq!(search(None, Path::new("./dfsd"), &dirs), None);
        fs::remove_dir_all(top).unwrap();
    }

    #[test]
    fn both_programs_must_be_there_and_have_the_owner_of_dfsd() {
        let dir = env::temp_dir().join(format!("dfsd-libexec-{}", std::process::id()));
        fs::create_dir(&dir).unwrap();
        let dfsd = dir.join("dfsd");
        for program in ["dfsd", "raftd", "fused"] {
            assert_eq!(dir_with_children(&dfsd), None);
            fs::write(dir.join(program), "").unwrap();
        }
        assert_eq!(dir_with_children(&dfsd), Some(dir.clone()));
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o1777)).unwrap();
        assert_eq!(dir_with_children(&dfsd), None);
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o755)).unwrap();
        // Only root can give a file away.
        if std::os::unix::fs::chown(dir.join("fused"), Some(12345), None).is_ok() {
            assert_eq!(dir_with_children(&dfsd), None);
        }
        fs::remove_dir_all(dir).unwrap();
    }
}
