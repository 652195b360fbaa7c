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

//! Makes the kernel recycle its unused vnodes, by stat(2) on more local files than it caches.

use crate::fault::{During, Result};
use crate::files;
use crate::node::is_openbsd;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;

/// Linux keeps the ancestors of an open directory, however many files are used.
const FILES_LINUX: usize = 100;
const FILES_WITHOUT_SYSCTL: usize = 24_000;
/// FFS searches a directory linearly.
const FILES_PER_DIRECTORY: usize = 500;

pub struct Churn {
    dir: PathBuf,
    count: usize,
    created: OnceLock<Result>,
}

/// The cache can grow beyond kern.maxvnodes, and never shrinks.
fn cached_vnodes() -> Option<usize> {
    let names = ["-n", "kern.maxvnodes", "kern.numvnodes"];
    let output = Command::new("/sbin/sysctl").args(names).output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines().filter_map(|line| line.parse().ok()).max()
}

impl Churn {
    pub fn new(name: &str, count: Option<usize>) -> Churn {
        let count = count.unwrap_or_else(|| {
            if is_openbsd() {
                cached_vnodes().map_or(FILES_WITHOUT_SYSCTL, |vnodes| vnodes + vnodes / 2)
            } else {
                FILES_LINUX
            }
        });
        let dir = std::env::temp_dir().join(format!("{name}.local"));
        Churn {
            dir,
            count,
            created: OnceLock::new(),
        }
    }

    fn path(&self, index: usize) -> PathBuf {
        self.dir
            .join(format!("{}/{index}", index / FILES_PER_DIRECTORY))
    }

    fn create(&self, progress: impl Fn()) -> Result {
        files::mkdir(&self.dir)?;
        for index in 0..self.count {
            let path = self.path(index);
            if index % FILES_PER_DIRECTORY == 0 {
                files::mkdir(&path.with_file_name(""))?;
            }
            File::create_new(&path).on("create", &path)?;
            progress();
        }
        Ok(())
    }

    pub fn run(&self, progress: impl Fn()) -> Result {
        self.created
            .get_or_init(|| self.create(&progress))
            .clone()?;
        for index in 0..self.count {
            files::lstat(&self.path(index))?;
            progress();
        }
        Ok(())
    }

    pub fn remove(&self) {
        if self.created.get().is_some() {
            let _ = fs::remove_dir_all(&self.dir);
        }
    }
}
