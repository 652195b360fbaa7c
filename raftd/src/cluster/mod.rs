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

//! Cluster membership, and whether this node may lead.
//!
//! The member table in the replicated state (fs/member.rs) says what each node should be.  Commands
//! only edit that table.  The leader then changes openraft's membership to match it, one repeatable
//! step at a time, so that any later leader can continue.
//!
//! | Module | Job |
//! | --- | --- |
//! | `membership` | queries and single changes, shared by the other modules |
//! | `reconcile` | makes the Raft membership follow the member table |
//! | `version` | raises the cluster version |
//! | `admin` | dfsctl leave, remove, promote, demote and address |
//! | `join`, `rejoin` | dfsctl init and join; readmission after the loss of Raft state |
//! | `introduce` | proves this node's membership to a member that has missed its join |
//! | `pins` | drops pinned keys that the member table does not confirm |
//! | `rekey` | dfsctl rekey: replaces this node's key |
//! | `token` | dfsctl token, show tokens and revoke |
//! | `address`, `fit` | whether a member's address can work, and its disk is large enough |
//! | `replace` | dfsctl replace: a node of dfsd.conf returns with an empty disk |
//! | `recover` | forced recovery without a majority; stopping a removed node |
//! | `discovery` | finds members whose address has changed |
//! | `own_address` | checks this node's recorded address, and corrects the leader's |
//! | `skew` | moves leadership away from a wrong clock |
//! | `health` | declines leadership while this node is unhealthy |

mod address;
pub mod admin;
pub mod discovery;
mod fit;
pub mod health;
pub mod introduce;
pub mod join;
pub mod membership;
pub mod own_address;
mod pins;
pub mod reconcile;
pub mod recover;
pub mod rejoin;
pub mod rekey;
pub mod replace;
pub mod skew;
pub mod token;
pub mod version;
