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

//! Services: which node holds each, and which nodes could.
//!
//! A node enrolls as a candidate for each service in its dfsd.conf, and claims one that is free.  It
//! holds the service until it releases it, or the leader finds that its lease has ended.
//!
//! ```text
//!            Claim           Started
//!   free ------------> held ---------> held, started
//!     ^                  |                  |
//!     +------------------+------------------+  Release, Expire
//! ```
//!
//! The proposals of a service's volume carry its number (`Origin::service`), and fail unless their
//! node holds it.  So no change of a former holder follows the next claim.  A node that claims the
//! service again first lets its old volume finish, and its session keeps that order.

pub use super::service_table::{
    Candidate, Holder, Offer, ServiceNo, ServiceOp, ServiceRecord, ServiceTable,
};

use super::effects::Change;
use super::error::{OpError, OpResult};
use super::execution::Execution;
use super::{dirent, inode, lock, session, superblock};
use crate::meta::schema::{DRAINED, SERVICE, key};
use crate::meta::{MetaError, MetaResult, View};
use common::conf::{PATH_MAX, is_cluster_name};
use common::ctl::service::ServiceCommand;
use common::fs::{FsError, InodeNo, MountRoot, NodeId, SessionId};
use common::service::Failure;
use std::time::Duration;

/// The first cluster version with services.
pub const SERVICES_SINCE: u16 = 20;

/// The directory that a claim would get, if its node has the path `subtree`.  Fails with `Busy`
/// if that directory is locked, or overlaps the volume of another service that is held.
pub fn claimable(
    v: &View<'_>,
    table: &ServiceTable,
    record: &ServiceRecord,
    subtree: &[u8],
) -> OpResult<MountRoot> {
    let dir = directory(v, record, subtree)?;
    let inodes = superblock::load(v)?.used_inodes;
    let others = table.services.values().filter(|it| it.name != record.name);
    for other in others.filter(|it| it.holder.is_some()) {
        if let Some(other) = existing(v, other.dir)?
            && (dirent::is_within(v, dir.ino, other.ino, inodes)?
                || dirent::is_within(v, other.ino, dir.ino, inodes)?)
        {
            return Err(FsError::Busy.into());
        }
    }
    if !lock::get(v, dir.ino)?.held.is_empty() {
        return Err(FsError::Busy.into());
    }
    Ok(dir)
}

/// Whether `node` holds the service, so that its volume may change files.
pub(super) fn is_held_by(v: &View<'_>, number: ServiceNo, node: NodeId) -> MetaResult<bool> {
    let Some(value) = v.get(&key(SERVICE, number.get().into()))? else {
        return Ok(false);
    };
    let decoded = postcard::take_from_bytes::<Option<Holder>>(value);
    let (holder, _) = decoded.map_err(|_| MetaError::Corrupt("service"))?;
    Ok(holder.is_some_and(|holder| holder.node == node))
}

/// The name of the service that has reserved `dir`, or a directory above it.
pub fn owner_of(v: &View<'_>, dir: InodeNo) -> MetaResult<Option<String>> {
    for record in ServiceTable::load(v)?.services.into_values() {
        let Some(top) = existing(v, record.reserved_dir())? else {
            continue;
        };
        match dirent::is_within(v, dir, top.ino, superblock::load(v)?.used_inodes) {
            Ok(true) => return Ok(Some(record.name)),
            // It may have been removed.
            Ok(false) | Err(OpError::Fs(_)) => {}
            Err(OpError::Meta(e)) => return Err(e),
        }
    }
    Ok(None)
}

/// The directory of a service's volume.  A service keeps the one that it has had, wherever that is
/// now.  It takes the one at `subtree` only if its own is gone, or after a stop.
pub fn directory(v: &View<'_>, record: &ServiceRecord, subtree: &[u8]) -> OpResult<MountRoot> {
    let own = existing(v, record.dir)?;
    let at_path = at_path(v, subtree)?;
    let chosen = if record.follows_path {
        at_path.or(own)
    } else {
        own.or(at_path)
    };
    Ok(chosen.ok_or(FsError::NotFound)?)
}

/// The directory at `path`, if there is one.
pub fn at_path(v: &View<'_>, path: &[u8]) -> MetaResult<Option<MountRoot>> {
    as_directory(v, dirent::walk(v, InodeNo::ROOT, path))
}

/// `dir`, unless it has been removed.
pub fn existing(v: &View<'_>, dir: Option<MountRoot>) -> MetaResult<Option<MountRoot>> {
    let ino = dir.map(|dir| dir.ino).ok_or(FsError::NotFound.into());
    Ok(as_directory(v, ino)?.filter(|found| Some(*found) == dir))
}

fn as_directory(v: &View<'_>, ino: OpResult<InodeNo>) -> MetaResult<Option<MountRoot>> {
    match ino.and_then(|ino| inode::getattr(v, ino)) {
        Ok(attr) => Ok(MountRoot::of(&attr)),
        Err(OpError::Fs(_)) => Ok(None),
        Err(OpError::Meta(e)) => Err(e),
    }
}

impl Execution<'_, '_> {
    /// Executes `op` for the service `name`.  `session` is None in an entry of the leader.
    pub(super) fn change_service(
        &mut self,
        name: &str,
        op: &ServiceOp,
        session: Option<SessionId>,
    ) -> OpResult<()> {
        let mut table = ServiceTable::load(self.tx)?;
        let proposer = session
            .map(|id| session::session(self.tx, id))
            .transpose()?;
        let node = proposer.flatten().map(|it| it.node);
        let (number, mut record) = match (table.find(name), op) {
            (Some((number, record)), _) => (number, record.clone()),
            (None, ServiceOp::Enroll(_)) => new_service(&table, name)?,
            (None, _) => return Err(FsError::NotFound.into()),
        };
        match (op, node) {
            (ServiceOp::Enroll(offer), Some(node)) if offer.subtree.len() <= PATH_MAX => {
                let failures = record.candidates.get(&node).map_or(0, |it| it.failures);
                let offer = offer.clone();
                record
                    .candidates
                    .insert(node, Candidate { offer, failures });
            }
            (ServiceOp::Withdraw(node), _) => drop(record.candidates.remove(node)),
            (ServiceOp::Claim { lease }, Some(node)) => {
                self.claim_service(&table, &mut record, node, *lease)?;
            }
            (ServiceOp::Started { fence }, Some(_)) if record.has_grant(node, *fence) => {
                record.holder.iter_mut().for_each(|it| it.is_started = true);
            }
            (ServiceOp::Stable { fence }, Some(_)) if record.has_grant(node, *fence) => {
                record.forget_failures();
            }
            (ServiceOp::Release { fence, failure }, Some(_)) if record.has_grant(node, *fence) => {
                record.end_grant(*failure, self.time.sec);
            }
            (ServiceOp::Expire { fence }, None) if record.has_grant(None, *fence) => {
                record.end_grant(Some(Failure::Lease), self.time.sec);
            }
            (ServiceOp::Command(command), _) => obey(&table, &mut record, *command)?,
            _ => return Err(FsError::Invalid.into()),
        }
        let key = key(SERVICE, number.get().into());
        if record.candidates.is_empty() && record.holder.is_none() {
            self.tx.delete(&key)?;
            table.services.remove(&number);
        } else {
            self.tx.save(&key, &record, "service")?;
            table.services.insert(number, record);
        }
        self.notify(Change::Services(table));
        Ok(())
    }

    /// Gives a free service to `node`.  Apply cannot know which nodes are alive, so it accepts any
    /// that is ready; the candidates themselves let the better ones go first.
    fn claim_service(
        &self,
        table: &ServiceTable,
        record: &mut ServiceRecord,
        node: NodeId,
        lease: Duration,
    ) -> OpResult<()> {
        let is_free = record.holder.is_none() && !record.is_stopped;
        let may_claim = is_free && table.successors(record).contains(&node);
        let candidate = record.candidates.get(&node).filter(|_| may_claim);
        let subtree = &candidate.ok_or(FsError::WouldBlock)?.offer.subtree;
        record.dir = Some(claimable(self.tx, table, record, subtree)?);
        record.follows_path = false;
        record.target = None;
        record.holder = Some(Holder {
            node,
            fence: self.index,
            since: self.time.sec,
            lease,
            is_started: false,
        });
        Ok(())
    }

    /// Takes the removed directory `dir` from any service that has it, so that its holder yields.
    pub(super) fn forget_service_directory(&mut self, dir: InodeNo) -> MetaResult<()> {
        // A prediction must not hide the committed records.
        if self.options.is_speculative {
            return Ok(());
        }
        let mut table = ServiceTable::load(self.tx)?;
        let mut has_changed = false;
        for (number, record) in &mut table.services {
            if record.dir.take_if(|it| it.ino == dir).is_some() {
                self.tx
                    .save(&key(SERVICE, number.get().into()), record, "service")?;
                has_changed = true;
            }
        }
        if has_changed {
            self.notify(Change::Services(table));
        }
        Ok(())
    }

    /// Keeps all services off `node`, or allows them there again.
    pub(super) fn drain(&mut self, node: NodeId, is_drained: bool) -> MetaResult<()> {
        let mut table = ServiceTable::load(self.tx)?;
        if is_drained {
            table.drained.insert(node);
        } else {
            table.drained.remove(&node);
        }
        if table.drained.is_empty() {
            self.tx.delete(DRAINED)?;
        } else {
            self.tx.save(DRAINED, &table.drained, "drained nodes")?;
        }
        self.notify(Change::Services(table));
        Ok(())
    }
}

/// An empty record with the lowest unused number.  Fails with `TooBig` if there is none.
fn new_service(table: &ServiceTable, name: &str) -> OpResult<(ServiceNo, ServiceRecord)> {
    if !is_cluster_name(name) {
        return Err(FsError::Invalid.into());
    }
    let mut numbers = (1..=u8::MAX).filter_map(ServiceNo::new);
    let number = numbers.find(|number| !table.services.contains_key(number));
    let record = ServiceRecord {
        name: name.into(),
        ..ServiceRecord::default()
    };
    Ok((number.ok_or(FsError::TooBig)?, record))
}

/// Records an administrator's command.  The nodes then follow it by themselves.
fn obey(table: &ServiceTable, record: &mut ServiceRecord, command: ServiceCommand) -> OpResult<()> {
    match command {
        ServiceCommand::Start => {
            record.is_stopped = false;
            record.forget_failures();
        }
        ServiceCommand::Stop => {
            record.is_stopped = true;
            record.follows_path = true;
            record.target = None;
        }
        ServiceCommand::Move(node) if record.holder.is_some_and(|it| it.node == node) => {
            record.target = None;
        }
        ServiceCommand::Move(node) if table.successors(record).contains(&node) => {
            record.target = Some(node);
            record
                .candidates
                .entry(node)
                .and_modify(|it| it.failures = 0);
        }
        ServiceCommand::Move(_) => return Err(FsError::WouldBlock.into()),
    }
    Ok(())
}
