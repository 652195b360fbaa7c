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

//! Separates the tree in an archive from the members that export adds, and checks those.

use super::input::{Input, refused};
use super::member::Member;
use super::owners::Owners;
use super::path::{label, names};
use super::tar::Tar;
use crate::backup::format::{
    BEGIN, BEGIN_MAX, Base, Begin, END, End, PATH_MAX, REMOVED, own_directory,
};
use crate::files::report::Outcome;
use common::log_warnx;

pub struct Archive<'a> {
    tar: Tar<'a>,
    /// None in the archive of another program.
    pub begin: Option<Begin>,
    /// The directory of export's members.
    own: Option<Vec<u8>>,
    /// A member that was read but not returned yet.
    pending: Option<Member>,
    /// The number of members read, and the CRC of all bytes before the last one.
    members: u64,
    crc: u32,
    /// The losses that the export has recorded.
    lost: u64,
}

impl<'a> Archive<'a> {
    /// Reads the first member, which shows whether dfsctl export has written the archive.
    /// `is_forced` accepts an archive without an end marker.
    pub fn open(input: Input<'a>, is_forced: bool, owners: Owners) -> Outcome<Archive<'a>> {
        let mut archive = Archive {
            tar: Tar::new(input, is_forced, owners)?,
            begin: None,
            own: None,
            pending: None,
            members: 0,
            crc: 0,
            lost: 0,
        };
        let first = archive.read_member()?;
        let own = first.as_ref().and_then(|first| own_directory(&first.path));
        archive.own = own.map(Vec::from);
        match first.as_ref().and_then(|first| archive.own_name(first)) {
            Some(BEGIN) => archive.begin = Some(Begin::decode(&archive.text()?)?),
            _ => {
                archive.own = None;
                archive.pending = first;
            }
        }
        for quota in archive.begin.iter().flat_map(|begin| &begin.quotas) {
            names(&quota.path)
                .map_err(|f| f.at(format_args!("quota of {}", label(&quota.path))))?;
        }
        archive.tar.has_strict_end = archive.own.is_some();
        Ok(archive)
    }

    pub fn is_increment(&self) -> bool {
        self.begin.as_ref().is_some_and(|b| b.base.is_some())
    }

    /// Fails unless the archive is an increment, and returns its base.
    pub fn base(&self) -> Outcome<(&Begin, &Base)> {
        let begin = self.begin.as_ref();
        let found = begin.and_then(|begin| Some((begin, begin.base.as_ref()?)));
        found.ok_or_else(|| refused("is not an increment: import it without -i"))
    }

    pub fn compression(&self) -> Option<&'static str> {
        self.tar.input.compression
    }

    /// What cannot be restored, one sentence each.  Call it once `next` has returned None.
    pub fn omissions(&self) -> Vec<String> {
        let lost = format!("the export had met damage (losses: {})", self.lost);
        let all = self.tar.omissions.sentences();
        all.chain((self.lost > 0).then_some(lost)).collect()
    }

    /// Erases the progress line, and prints the warnings that do not change the exit status.  Call
    /// it once `next` has returned None.
    pub fn finish(self) {
        let warnings = self.tar.omissions.warnings();
        let warnings = Vec::from_iter(warnings.chain(self.tar.owners.warning()));
        drop(self);
        for warning in warnings {
            log_warnx!("dfsctl: warning: {warning}");
        }
    }

    /// Calls `remove` with each path that an increment removes.  Call it before `next`.
    pub fn removals(&mut self, mut remove: impl FnMut(&[u8]) -> Outcome) -> Outcome {
        self.pending = self.read_member()?;
        if self.pending.as_ref().and_then(|m| self.own_name(m)) != Some(REMOVED) {
            return Ok(());
        }
        let mut path = Vec::new();
        while let Some((_, data)) = self.tar.data()? {
            for piece in data.split_inclusive(|&byte| byte == 0) {
                path.extend_from_slice(piece);
                if path.len() > PATH_MAX + 1 {
                    return Err(refused("a removed path is too long"));
                }
                if path.pop_if(|byte| *byte == 0).is_none() {
                    continue;
                }
                if names(&path).map_err(|f| f.at(label(&path)))?.is_empty() {
                    return Err(refused("it removes its top directory"));
                }
                remove(&std::mem::take(&mut path))?;
            }
        }
        if path.is_empty() {
            Ok(())
        } else {
            Err(refused("the list of removed paths is damaged"))
        }
    }

    /// The next member of the tree; None once the archive has proved complete.
    pub fn next(&mut self) -> Outcome<Option<Member>> {
        while let Some(member) = self.read_member()? {
            match self.own_name(&member) {
                None => return Ok(Some(member)),
                Some(END) => return self.check_end().map(|()| None),
                Some(_) => {}
            }
        }
        match self.own {
            Some(_) => Err(refused("cut short: its last member is missing")),
            None => Ok(None),
        }
    }

    /// The next bytes of the current member, with their offset in the file.
    pub fn data(&mut self) -> Outcome<Option<(u64, &[u8])>> {
        self.tar.data()
    }

    /// Returns the member that was read ahead, or else reads the next one, including export's own.
    fn read_member(&mut self) -> Outcome<Option<Member>> {
        if self.pending.is_some() {
            return Ok(self.pending.take());
        }
        self.members += 1;
        self.tar.next(&mut self.crc)
    }

    /// If `member` is one that export adds to describe the archive, returns its name, such as
    /// `end`.
    fn own_name<'m>(&self, member: &'m Member) -> Option<&'m [u8]> {
        member.path.strip_prefix(self.own.as_deref()?)
    }

    /// Reads all data of the current member, up to `BEGIN_MAX` bytes.
    fn text(&mut self) -> Outcome<Vec<u8>> {
        let mut text = Vec::new();
        while let Some((_, data)) = self.tar.data()? {
            text.extend_from_slice(data);
            if text.len() > BEGIN_MAX {
                return Err(refused("its description is too long"));
            }
        }
        Ok(text)
    }

    /// Compares export's end member with the number and checksum of the members read, and fails if
    /// they differ or another member follows.
    fn check_end(&mut self) -> Outcome {
        let end = End::decode(&self.text()?)?;
        if (end.members, end.crc) != (self.members - 1, self.crc) {
            return Err(refused("wrong checksum: damaged, or changed after export"));
        }
        self.lost = end.lost;
        match self.read_member()? {
            Some(_) => Err(refused("members were appended after export")),
            None => Ok(()),
        }
    }
}
