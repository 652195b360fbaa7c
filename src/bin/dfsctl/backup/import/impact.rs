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

//! Compares the members of an increment with the live tree: what applying them would destroy, and
//! whether they fit.

use super::archive::Archive;
use super::member::{Content, Member};
use super::path::{Chain, names};
use super::verify::Model;
use crate::backup::diff::{Pair, Step, Walk};
use crate::backup::tree::{Node, lookup};
use crate::backup::writer::{Kind, data_runs};
use crate::files::escape;
use crate::files::report::{Failure, Outcome};
use crate::files::session::{Session, unexpected_reply};
use crate::output::size;
use common::ctl::CtlQuota;
use common::fs::{Attr, BLOCK, INLINE_MAX, InodeNo, S_IFMT};
use common::msg::{FsOp, FsRep};

/// The free space is checked again after this many bytes, so that staging does not fill the disk.
const CHECK_INTERVAL: u64 = 8 << 20;

pub struct Impact {
    /// The printable path of the top directory.
    label: String,
    top: InodeNo,
    /// None for a directory that does not exist yet.
    chain: Chain<Option<InodeNo>>,
    removed: Count,
    replaced: Count,
    /// All that is created.  The snapshot keeps what is removed, so this must be free on disk.
    new_bytes: u64,
    new_inodes: u64,
    /// The growth within a quota.
    bytes: Growth,
    inodes: Growth,
}

#[derive(Default)]
struct Count {
    paths: u64,
    bytes: u64,
}

/// Assumes that a removed file is freed at once, so no increment is refused that could succeed.
#[derive(Default)]
struct Growth {
    now: i128,
    peak: i128,
}

impl Growth {
    fn add(&mut self, amount: u64) {
        self.now += i128::from(amount);
        self.peak = self.peak.max(self.now);
    }
}

impl Impact {
    /// Reads and checks the rest of an increment, and sums what applying it to the directory `top`
    /// would remove, replace and create.  This changes nothing in that directory.
    pub fn of(
        archive: &mut Archive<'_>,
        session: &mut Session,
        top: InodeNo,
        label: String,
    ) -> Outcome<Impact> {
        let mut impact = Impact {
            label,
            top,
            chain: Chain::default(),
            removed: Count::default(),
            replaced: Count::default(),
            new_bytes: 0,
            new_inodes: 0,
            bytes: Growth::default(),
            inodes: Growth::default(),
        };
        archive.removals(|path| impact.remove(session, path))?;
        let mut model = Model::new();
        while let Some(member) = archive.next()? {
            model.add(&member)?;
            impact.add(session, archive, &member)?;
        }
        Ok(impact)
    }

    /// Looks up `path` below the top directory in the live tree.  The directories of the previous
    /// path are cached, because the next one usually shares them.
    fn find(&mut self, session: &mut Session, path: &[u8]) -> Outcome<Option<Attr>> {
        let names = names(path)?;
        let Some((name, parents)) = names.split_last() else {
            return lookup(session, self.top, b".");
        };
        let missing = self.chain.rewind(parents);
        let mut dir = self.chain.last().copied().unwrap_or(Some(self.top));
        let mut find = |dir: Option<InodeNo>, name| match dir {
            Some(dir) => lookup(session, dir, name),
            None => Ok(None),
        };
        for name in missing {
            dir = find(dir, name)?.filter(Attr::is_dir).map(|attr| attr.ino);
            self.chain.push(name, dir);
        }
        find(dir, name)
    }

    /// Counts `path` and everything below it as removed.  It does not remove anything.
    fn remove(&mut self, session: &mut Session, path: &[u8]) -> Outcome {
        let node = self.find(session, path)?.map(|attr| Node {
            attr,
            ..Node::default()
        });
        let mut walk = Walk::single(node);
        while let Some(step) = walk.next(session)? {
            if let Step::Entry(Pair { new: Some(old), .. }) = step {
                self.removed.paths += 1;
                self.removed.bytes += self.release(&old.attr);
            }
        }
        Ok(())
    }

    /// Credits the quota for one name that goes away, and returns its bytes.  A file with several
    /// names gives each an equal share of its space.
    fn release(&mut self, attr: &Attr) -> u64 {
        let names = if attr.is_dir() { 1 } else { attr.nlink.max(1) };
        let bytes = (attr.blocks * 512).div_ceil(names.into());
        self.bytes.now -= i128::from(bytes);
        self.inodes.now -= 1;
        bytes
    }

    /// Counts the inode and the space that `member` needs, and the live file that it replaces.
    fn add(
        &mut self,
        session: &mut Session,
        archive: &mut Archive<'_>,
        member: &Member,
    ) -> Outcome {
        // An entry whose type changes is counted as removed.
        let is_dir = member.content == Content::New(Kind::Dir);
        let old = self
            .find(session, &member.path)?
            .filter(|old| match &member.content {
                Content::New(Kind::File) => old.is_file(),
                Content::New(Kind::Symlink(_)) => old.is_symlink(),
                Content::New(Kind::Special { kind, .. }) => old.mode & S_IFMT == *kind,
                _ => old.is_dir() == is_dir,
            });
        if is_dir && old.is_some() {
            return Ok(());
        }
        if matches!(member.content, Content::New(_)) {
            self.inodes.add(1);
            self.new_inodes += 1;
            if member.size > INLINE_MAX as u64 {
                self.add_data(session, archive)?;
            } else if member.size > 0 {
                // A small file is stored in its inode, but a quota counts a block.
                self.bytes.add(BLOCK);
            }
        }
        if let Some(old) = old {
            self.replaced.paths += 1;
            self.replaced.bytes += self.release(&old);
        }
        Ok(())
    }

    /// Reads the current member's data, and counts its blocks that are not all zeros.  Fails early
    /// once the files so far no longer fit on the disk.
    fn add_data(&mut self, session: &mut Session, archive: &mut Archive<'_>) -> Outcome {
        // The first block that is not counted yet.
        let mut next = 0;
        while let Some((offset, data)) = archive.data()? {
            let before = self.new_bytes;
            for (offset, run) in data_runs(offset, data) {
                let end = (offset + run.len() as u64).div_ceil(BLOCK);
                self.new_bytes += (end - next.max(offset / BLOCK)) * BLOCK;
                next = end;
            }
            self.bytes.add(self.new_bytes - before);
            if self.new_bytes / CHECK_INTERVAL > before / CHECK_INTERVAL {
                self.check_space(session)?;
            }
        }
        Ok(())
    }

    /// Fails unless the new files fit beside the staged copy of the increment.
    pub fn check_space(&self, session: &mut Session) -> Outcome {
        let FsRep::Statfs(free) = session.call(FsOp::Statfs)?.map_err(Failure::error)? else {
            return Err(unexpected_reply());
        };
        let text = if self.new_bytes > free.bytes_free {
            let need = bytes(self.new_bytes);
            let free = bytes(free.bytes_free);
            format!(
                "an increment needs twice its size: its files need at least {need}, but {free} \
                 are free beside its copy"
            )
        } else if self.new_inodes > free.inodes_free {
            let need = self.new_inodes;
            let free = free.inodes_free;
            format!("the increment needs {need} inodes, but {free} are free")
        } else {
            return Ok(());
        };
        Err(Failure::Error(text + ": no space left").at(&self.label))
    }

    /// Fails if applying the increment would exceed `quota`.  `staged` is the space of the copy of
    /// the increment, which only the global quota counts.
    pub fn check_quota(&self, quota: &CtlQuota, staged: u64) -> Outcome {
        let is_global = quota.path == "/";
        let peak = |growth: &Growth| u64::try_from(growth.peak).unwrap_or(u64::MAX);
        let need = peak(&self.bytes).saturating_add(if is_global { staged } else { 0 });
        let shortage = |need: u64, limit: u64, used: u64| {
            let free = limit.saturating_sub(used);
            (limit != 0 && need > free).then_some((need, free))
        };
        let of_bytes = shortage(need, quota.limit_bytes, quota.used_bytes);
        let of_inodes = shortage(peak(&self.inodes), quota.limit_inodes, quota.used_inodes);
        let (need, free) = match (of_bytes, of_inodes) {
            (Some((need, free)), _) if is_global => {
                (format!("twice its size, {}", bytes(need)), bytes(free))
            }
            (Some((need, free)), _) => (bytes(need), bytes(free)),
            (None, Some((need, free))) => (format!("{need} inodes"), free.to_string()),
            (None, None) => return Ok(()),
        };
        Err(Failure::Error(format!(
            "{}: quota exceeded: the increment needs {need}, but {free} are free: raise the quota",
            escape(quota.path.as_bytes())
        )))
    }

    /// Says what would be destroyed, if anything.
    pub fn describe_losses(&self) -> Option<String> {
        let show = |Count { paths, bytes }: &Count| match paths {
            1 => format!("1 path ({})", size(*bytes)),
            _ => format!("{paths} paths ({})", size(*bytes)),
        };
        let label = &self.label;
        let removed = show(&self.removed);
        let replaced = show(&self.replaced);
        (self.removed.paths + self.replaced.paths > 0)
            .then(|| format!("{label}: the increment removes {removed} and replaces {replaced}"))
    }
}

/// Formats a size both rounded and exactly, because two rounded sizes may look equal.
fn bytes(count: u64) -> String {
    format!("{} ({count} bytes)", size(count))
}
