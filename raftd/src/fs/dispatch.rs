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

//! Maps each `Op` to the function that executes it.

use super::effects::Reply;
use super::error::{OpError, OpResult};
use super::lock::LockOwner;
use super::op::Op;
use super::payload::Payload;
use super::superblock::Capacity;
use super::txn::Txn;
use super::{capacity, overwrite, revoked};
use common::fs::{FsError, SessionId};

/// Gives the reply `Done` to an operation that has no result of its own.
fn done(result: Result<(), impl Into<OpError>>) -> OpResult<Reply> {
    result.map(|()| Reply::Done).map_err(Into::into)
}

impl Txn<'_, '_> {
    /// Executes `op`.  `session` is its proposer, or None for an entry that the leader created.
    /// Batches are invalid here, because the caller has already split them.
    pub(super) fn dispatch(
        &mut self,
        op: &Op,
        session: Option<SessionId>,
        payload: &Payload,
    ) -> OpResult<Reply> {
        match op {
            Op::Nop => Ok(Reply::Done),
            Op::OpenSession { node, nonce, lease } | Op::StartSession { node, nonce, lease } => {
                // This could end the very session that is proposing it.
                if session.is_some() {
                    return Err(FsError::Invalid.into());
                }
                let release_now = matches!(op, Op::OpenSession { .. });
                self.start_session(*node, *nonce, *lease, release_now)?;
                Ok(Reply::SessionStarted)
            }
            Op::Capacity {
                node,
                bytes,
                inodes,
            } => {
                let (bytes, inodes) = (*bytes, *inodes);
                capacity::report(self.tx, *node, Capacity { bytes, inodes })?;
                self.sup.capacity = capacity::minimum(self.tx)?;
                Ok(Reply::Done)
            }
            Op::DiskPressure { node, active } => {
                capacity::set_disk_pressure(self.tx, *node, *active)?;
                self.sup.capacity = capacity::minimum(self.tx)?;
                Ok(Reply::Done)
            }
            Op::OverwriteLimit { node, limit } => done(overwrite::set(self.tx, *node, *limit)),
            Op::ReplaceStore { node, store, step } => {
                done(self.replace_store(*node, *store, *step))
            }
            Op::SetClusterVersion(_)
            | Op::AddToken { .. }
            | Op::Join { .. }
            | Op::UpdateMember { .. }
            | Op::SetRole { .. }
            | Op::Recover { .. }
            | Op::Rejoin { .. } => self.member_op(op),
            Op::AcquireGlobal | Op::AcquirePartial { .. } | Op::ReleaseDelegation { .. } => {
                self.delegation_op(op, session)
            }
            Op::Speculative { .. } | Op::Batch { .. } => Err(FsError::Invalid.into()),
            Op::SetCompactionIndex { index } => {
                // The index can neither go back nor pass this entry.
                self.sup.compaction_index = self.sup.compaction_index.max((*index).min(self.index));
                Ok(Reply::Done)
            }
            Op::ReleaseOrphans { inodes } => {
                let session = session.ok_or(FsError::Invalid)?;
                for ino in inodes {
                    self.release(*ino, session)?;
                }
                Ok(Reply::Done)
            }
            Op::Create {
                parent,
                name,
                mode,
                umask,
                excl,
                cred,
            } => self.create(*parent, name, (*mode, *umask), *excl, *cred),
            Op::Mknod {
                parent,
                name,
                mode,
                umask,
                rdev,
                cred,
            } => self.mknod(*parent, name, (*mode, *umask), *rdev, *cred),
            Op::Mkdir {
                parent,
                name,
                mode,
                umask,
                cred,
            } => self.mkdir(*parent, name, (*mode, *umask), *cred),
            Op::Symlink {
                parent,
                name,
                target,
                cred,
            } => self.symlink(*parent, name, target, *cred),
            Op::Link {
                ino, parent, name, ..
            } => self.link(*ino, *parent, name),
            Op::Unlink {
                parent,
                name,
                check,
            } => self.unlink(*parent, name, check),
            Op::Rmdir {
                parent,
                name,
                check,
            } => self.rmdir(*parent, name, check),
            Op::Rename {
                parent,
                name,
                new_parent,
                new_name,
                how,
                check,
            } => {
                let from = (*parent, name.as_slice());
                let to = (*new_parent, new_name.as_slice());
                self.rename(from, to, *how, check)
            }
            Op::Setattr { ino, set, check } => self.setattr(*ino, set, check),
            Op::Write { ino, at, kill_priv } => self.write(*ino, *at, *kill_priv, payload),
            Op::SetXattr {
                ino,
                name,
                how,
                cred,
                check,
            } => self.set_xattr(*ino, name, *how, (*cred, check), payload),
            Op::RemoveXattr { ino, name, check } => self.remove_xattr(*ino, name, check),
            Op::SetQuota { ino, bytes, inodes } => self.set_quota(*ino, *bytes, *inodes),
            Op::DropQuota { ino } => self.drop_quota(*ino),
            Op::ScanQuota { tree, max } => done(self.scan_quota(*tree, *max)),
            Op::Trim => done(self.trim()),
            Op::EvictSession { session: of } if session.is_none() => done(self.evict(*of)),
            Op::EvictSession { .. } => Err(FsError::Invalid.into()),
            Op::ReapOrphans { max } => done(self.reap(*max)),
            Op::Recount => done(self.recount()),
            Op::Fallocate { ino, what } => self.fallocate(*ino, what),
            Op::UpdateAtime { inodes } => self.update_atime(inodes),
            Op::Lock { .. }
            | Op::Unlock { .. }
            | Op::UnlockMount { .. }
            | Op::CancelLock { .. }
            | Op::ExpireLocks { .. }
            | Op::ResetLocks => self.lock_op(op, session),
        }
    }

    /// Grants or ends a write delegation.  A session can release only its own; a release without a
    /// `session` comes from the leader, and revokes the delegation.
    fn delegation_op(&mut self, op: &Op, session: Option<SessionId>) -> OpResult<Reply> {
        match (op, session) {
            (Op::AcquireGlobal, Some(session)) => self.acquire_global(session)?,
            (Op::AcquirePartial { scope }, Some(session)) => {
                self.acquire_partial(session, scope)?
            }
            (Op::ReleaseDelegation { session: of }, Some(session)) if session == *of => {
                self.end_delegation(session)?
            }
            (Op::ReleaseDelegation { session: of }, None) => self.revoke(*of)?,
            _ => return Err(FsError::Invalid.into()),
        }
        Ok(Reply::Done)
    }

    fn member_op(&mut self, op: &Op) -> OpResult<Reply> {
        match op {
            Op::SetClusterVersion(version) => self.raise_cluster_version(*version)?,
            Op::AddToken { token, until } => self.add_token(token, *until)?,
            Op::Join {
                token,
                identity,
                role,
                min_id,
            } => self.join(token, *identity, *role, *min_id)?,
            Op::UpdateMember { node, identity } => self.update_member(*node, *identity)?,
            Op::SetRole { node, role } => self.set_role(*node, *role)?,
            Op::Recover { node, last, lost } => self.recover(*node, *last, lost)?,
            Op::Rejoin {
                node,
                store,
                min_id,
            } => self.rejoin(*node, *store, *min_id)?,
            _ => return Err(FsError::Invalid.into()),
        }
        Ok(Reply::Done)
    }

    /// Executes a file lock operation of `session`.  `ExpireLocks` alone comes from the leader,
    /// without a session, when a node's lease has run out.
    fn lock_op(&mut self, op: &Op, session: Option<SessionId>) -> OpResult<Reply> {
        if let (Op::ExpireLocks { session }, None) = (op, session) {
            // Forget its revoked write delegation too: uncommitted writes made under the lost locks
            // must not be applied after those of the next lock holder.
            revoked::remove(self.tx, *session)?;
            self.expire_locks(*session)?;
            return Ok(Reply::Done);
        }
        let session = session.ok_or(FsError::Invalid)?;
        let owner = |mount, id| LockOwner { session, mount, id };
        match op {
            Op::Lock {
                ino,
                mount,
                request,
                wait,
            } => return self.lock(*ino, owner(*mount, request.owner), request, *wait),
            Op::Unlock {
                ino,
                mount,
                owner: id,
                range,
            } => self.unlock(*ino, owner(*mount, *id), range)?,
            Op::UnlockMount { mount } => self.drop_locks(session, Some(*mount))?,
            Op::CancelLock { ino, ticket } => return self.cancel_lock(*ino, *ticket),
            Op::ResetLocks => self.reset_locks(session)?,
            _ => return Err(FsError::Invalid.into()),
        }
        Ok(Reply::Done)
    }
}
