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

//! Finds the programs of the children.  PATH is never searched for raftd and fused.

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
    let find = || {
        let named = env::var_os("DFSD_LIBEXEC").filter(|_| debug);
        let own = || dir_with_children(&env::current_exe().ok()?);
        let dir = named.map(PathBuf::from).or_else(own);
        dir.unwrap_or_else(|| LIBEXECDIR.into())
    };
    DIR.get_or_init(find).join(program)
}

/// Returns the path of dfsd itself, which the hook and lookup processes also execute.  On OpenBSD
/// only argv[0] is known, so a bare name is looked up in PATH, as the shell has done.
pub fn dfsd() -> Option<&'static Path> {
    static PATH: OnceLock<Option<PathBuf>> = OnceLock::new();
    let find = || {
        let (name, dirs) = (env::current_exe().ok()?, env::var_os("PATH"));
        let dirs = dirs.iter().flat_map(env::split_paths);
        let mut paths = [name.clone()]
            .into_iter()
            .chain(dirs.map(|d| d.join(&name)));
        paths.find(|path| path.is_absolute() && path.is_file())
    };
    PATH.get_or_init(find).as_deref()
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
        env::set_var("DFSD_LIBEXEC", "/somewhere");
        assert_eq!(path("raftd", false), Path::new(LIBEXECDIR).join("raftd"));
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
