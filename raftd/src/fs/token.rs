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

//! The replicated records of join tokens.  Only the hash of a token's secret is stored.  A record
//! is kept until the token has expired, even if it was used or revoked.

use super::error::OpResult;
use super::execution::Execution;
use super::op::TokenHash;
use crate::meta::schema::{TOKEN, TOKEN_ISSUER, TOKEN_NOTE};
use crate::meta::{MetaError, MetaResult, View, decode};
use common::fs::{FsError, NodeId, Time};
use serde::{Deserialize, Serialize};

/// Seconds that an expired token is kept, to allow for clock differences between nodes.
const CLOCK_SKEW_MAX: i64 = 86400;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    pub until: Time,
    /// A node has joined with the token, or it was revoked.
    pub used: bool,
}

/// Further facts about a token.  They have their own record because version 15 must be able to
/// read and write `TokenRecord`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenNote {
    pub replaces: Option<NodeId>,
    pub revoked: bool,
}

fn key(tag: u8, token: &TokenHash) -> Vec<u8> {
    [&[tag], &token[..]].concat()
}

pub(super) fn load(v: &View<'_>, token: &TokenHash) -> OpResult<TokenRecord> {
    let record = v.load(&key(TOKEN, token), "token")?;
    Ok(record.ok_or(FsError::NotFound)?)
}

/// Which node the token's user is to replace, and whether the token was revoked.
pub fn note(v: &View<'_>, token: &TokenHash) -> MetaResult<TokenNote> {
    let note = v.load(&key(TOKEN_NOTE, token), "token")?;
    Ok(note.unwrap_or_default())
}

pub fn issuer(v: &View<'_>, token: &TokenHash) -> MetaResult<Option<NodeId>> {
    v.load(&key(TOKEN_ISSUER, token), "token")
}

/// All stored tokens, including used and expired ones.
pub fn list(v: &View<'_>) -> MetaResult<Vec<(TokenHash, TokenRecord)>> {
    let mut tokens = Vec::new();
    for item in v.range(&[], &[TOKEN])? {
        let (key, value) = item?;
        let token = key.last_chunk().ok_or(MetaError::Corrupt("token"))?;
        tokens.push((*token, decode(value, "token")?));
    }
    Ok(tokens)
}

impl Execution<'_, '_> {
    /// Stores a token, and deletes those that have expired by any node's clock.
    pub(super) fn add_token(&mut self, token: &TokenHash, until: Time) -> MetaResult<()> {
        let cutoff = Time {
            sec: self.time.sec.saturating_sub(CLOCK_SKEW_MAX),
            ..self.time
        };
        for (old, record) in list(self.tx)? {
            if record.until < cutoff {
                self.tx.delete(&key(TOKEN, &old))?;
                self.tx.delete(&key(TOKEN_NOTE, &old))?;
                self.tx.delete(&key(TOKEN_ISSUER, &old))?;
            }
        }
        let record = TokenRecord { until, used: false };
        self.tx.save(&key(TOKEN, token), &record, "token")
    }

    /// Stores a token for the successor of the removed node `replaces`.
    pub(super) fn add_successor_token(
        &mut self,
        token: &TokenHash,
        until: Time,
        replaces: NodeId,
    ) -> MetaResult<()> {
        self.add_token(token, until)?;
        let note = TokenNote {
            replaces: Some(replaces),
            revoked: false,
        };
        self.tx.save(&key(TOKEN_NOTE, token), &note, "token")
    }

    /// Stores a join token together with its `issuer`, so that it can be revoked when that node
    /// leaves or replaces its key.  With `replaces`, it is for the successor of that removed node.
    pub(super) fn issue_token(
        &mut self,
        token: &TokenHash,
        until: Time,
        issuer: NodeId,
        replaces: Option<NodeId>,
    ) -> MetaResult<()> {
        match replaces {
            Some(replaces) => self.add_successor_token(token, until, replaces)?,
            None => self.add_token(token, until)?,
        }
        self.tx.save(&key(TOKEN_ISSUER, token), &issuer, "token")?;
        // The entry may have been in flight during the issuer's removal.
        if self.has_departed(issuer)? {
            self.revoke_tokens_of(issuer)?;
        }
        Ok(())
    }

    /// Revokes the unused tokens that `node` has issued.
    pub(super) fn revoke_tokens_of(&mut self, node: NodeId) -> MetaResult<()> {
        for (token, mut record) in list(self.tx)? {
            if !record.used && issuer(self.tx, &token)? == Some(node) {
                let mut note = note(self.tx, &token)?;
                record.used = true;
                note.revoked = true;
                self.tx.save(&key(TOKEN, &token), &record, "token")?;
                self.tx.save(&key(TOKEN_NOTE, &token), &note, "token")?;
            }
        }
        Ok(())
    }

    /// Marks a token as used.  Fails with `Exists` if it already is.
    pub(super) fn use_token(&mut self, token: &TokenHash) -> OpResult<()> {
        let mut record = load(self.tx, token)?;
        if std::mem::replace(&mut record.used, true) {
            return Err(FsError::Exists.into());
        }
        Ok(self.tx.save(&key(TOKEN, token), &record, "token")?)
    }

    /// Makes a token useless.  Fails with `Exists` if a node has joined with it.
    pub(super) fn revoke_token(&mut self, token: &TokenHash) -> OpResult<()> {
        let mut note = note(self.tx, token)?;
        if !std::mem::replace(&mut note.revoked, true) {
            self.use_token(token)?;
            self.tx.save(&key(TOKEN_NOTE, token), &note, "token")?;
        }
        Ok(())
    }
}
