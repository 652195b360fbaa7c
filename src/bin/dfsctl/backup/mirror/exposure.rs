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

//! Warns if other users can reach set-ID files or devices in the mirror.  The mounts of dfsd are
//! nosuid and nodev, so the mirror would let root on any peer gain root on this machine.

use super::Label;
use super::own::{Mirror, admits_others};
use crate::backup::format::{S_IFBLK, S_IFCHR};
use crate::backup::tree::Node;
use crate::confirm::advise;
use common::fs::S_IFREG;
use common::xattr::CAPABILITY;
use std::io;

const SET_ID: u32 = 0o6000;

pub struct Exposure {
    is_nosuid: bool,
    is_nodev: bool,
    /// The number of directories above the current entry that only root can pass.
    barriers: usize,
    count: u64,
    first_path: Vec<u8>,
}

impl Exposure {
    pub fn new(mirror: &Mirror) -> io::Result<Exposure> {
        let (is_nosuid, is_nodev) = mirror.top.nosuid_nodev()?;
        Ok(Exposure {
            is_nosuid,
            is_nodev,
            barriers: usize::from(!mirror.place.is_reachable),
            count: 0,
            first_path: Vec::new(),
        })
    }

    /// Counts `node` if it is a set-ID file, a file with capabilities or a device that other users
    /// can reach and use.  Call it for each entry of the walk, including the top.
    pub fn visit(&mut self, path: &[u8], node: &Node) {
        let attr = &node.attr;
        let is_privileged = match node.kind() {
            S_IFREG if !self.is_nosuid => {
                attr.mode & SET_ID != 0 || node.xattrs.iter().any(|(name, _)| name == CAPABILITY)
            }
            S_IFCHR | S_IFBLK => !self.is_nodev,
            _ => false,
        };
        if is_privileged && self.barriers == 0 {
            if self.count == 0 {
                self.first_path = path.into();
            }
            self.count += 1;
        }
        self.barriers += usize::from(attr.is_dir() && !admits_others(attr.uid, attr.mode));
    }

    /// Notes that the walk has left `dir`, which thus no longer shields entries from other users.
    pub fn leave(&mut self, dir: &Node) {
        self.barriers -= usize::from(!admits_others(dir.attr.uid, dir.attr.mode));
    }

    /// Warns if `visit` has found set-ID files or devices that other users can reach.
    pub fn warn(&self, label: &Label) {
        if self.count > 0 {
            advise(format!(
                "warning: {}: other users can reach set-ID files or devices, {} in all: \
                 keep the mirror below a directory that only root can enter",
                label.of(&self.first_path),
                self.count
            ));
        }
    }
}
