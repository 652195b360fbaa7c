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

//! The member table: join tokens, unique node IDs, removal and forced recovery.

use super::*;
use FsError::{Exists, NotFound, NotOwner, Stale};
use common::ctl::MemberRole as Role;
use raftd::fs::op::{Identity, ReplaceStep, TokenHash};
use raftd::fs::{member, node_name, replace};

const TOKEN: TokenHash = [7; 32];

fn identity(n: u8) -> Identity {
    Identity {
        store: n.into(),
        key: [n; 32],
        addr: ([192, 0, 2, n], 7400).into(),
    }
}

fn join(token: TokenHash, n: u8) -> Op {
    Op::Join {
        token,
        identity: identity(n),
        role: Role::Voter,
        min_id: NodeId(1),
    }
}

/// The tests' clock advances by one second for each entry.
const UNTIL: Time = Time { sec: 100, nsec: 0 };

fn invite(t: &mut Tree, token: TokenHash) {
    let until = UNTIL;
    t.op(Op::AddToken { token, until }).unwrap();
}

fn role(t: &Tree, node: u64) -> Option<Role> {
    let found = member::get(&t.meta.read(), NodeId(node)).unwrap();
    found.map(|member| member.role)
}

fn set(node: u64, role: Role) -> Op {
    let node = NodeId(node);
    Op::SetRole { node, role }
}

#[test]
fn a_name_can_change_and_outlasts_its_member() {
    let mut t = Tree::new();
    let rename = |node, name: &str| Op::SetNodeName(NodeId(node), name.into());
    let names = |t: &Tree| Vec::from_iter(node_name::list(&t.meta.read()).unwrap().into_values());
    invite(&mut t, TOKEN);
    t.op(join(TOKEN, 1)).unwrap();
    // Node 2 is not in the member table.
    for (node, name) in [(1, "old"), (1, "web"), (2, "web")] {
        t.op(rename(node, name)).unwrap();
    }
    for op in [
        rename(1, "a\nb"),
        rename(1, &"x".repeat(64)),
        rename(0, "a"),
    ] {
        assert_eq!(t.op(op), Err(FsError::Invalid));
    }
    assert_eq!(names(&t), ["web", "web"]);
    t.op(rename(2, "")).unwrap();
    t.op(set(1, Role::Leaving)).unwrap();
    t.op(set(1, Role::Removed)).unwrap();
    assert_eq!(names(&t), ["web"]);
}

#[test]
fn a_token_is_used_once() {
    let mut t = Tree::new();
    assert_eq!(t.op(join(TOKEN, 1)), Err(NotFound));
    invite(&mut t, TOKEN);
    assert_eq!(t.op(join([8; 32], 1)), Err(NotFound));
    t.op(join(TOKEN, 1)).unwrap();
    let before = dump(&t.meta.read());
    // The node has missed the reply and retries.
    t.op(join(TOKEN, 1)).unwrap();
    assert_eq!(t.op(join(TOKEN, 2)), Err(Exists));
    assert!(before == dump(&t.meta.read()), "a refusal left a trace");
    assert_eq!(role(&t, 1), Some(Role::Voter));

    // The issuing node checks the expiry by its own clock.
    invite(&mut t, [9; 32]);
    let refusal = |t: &Tree, now| {
        let refusal = member::check_token(&t.meta.read(), &[9; 32], &identity(2), now);
        refusal.map_err(|e| e.to_string())
    };
    assert_eq!(refusal(&t, UNTIL), Ok(()));
    let late = Time { nsec: 1, ..UNTIL };
    assert_eq!(refusal(&t, late), Err(Stale.to_string()));
    // Adding a token deletes those that expired more than a day ago.
    let token = [10; 32];
    let until = Time {
        sec: -86400,
        ..UNTIL
    };
    t.op(Op::AddToken { token, until }).unwrap();
    invite(&mut t, [11; 32]);
    assert_eq!(t.op(join([10; 32], 2)), Err(NotFound));
    t.op(join([9; 32], 2)).unwrap();
    assert_eq!(role(&t, 2), Some(Role::Voter));
}

#[test]
fn the_first_of_join_and_revocation_wins() {
    let mut t = Tree::new();
    let revoke = |token| Op::RevokeToken { token };
    assert_eq!(t.op(revoke(TOKEN)), Err(NotFound));
    invite(&mut t, TOKEN);
    t.op(revoke(TOKEN)).unwrap();
    t.op(revoke(TOKEN)).unwrap();
    assert_eq!(t.op(join(TOKEN, 1)), Err(Exists));

    invite(&mut t, [9; 32]);
    t.op(join([9; 32], 1)).unwrap();
    let before = dump(&t.meta.read());
    assert_eq!(t.op(revoke([9; 32])), Err(Exists));
    assert!(before == dump(&t.meta.read()), "a refusal left a trace");
}

#[test]
fn removal_is_permanent() {
    let mut t = Tree::new();
    for n in 1..=3 {
        invite(&mut t, [n; 32]);
        t.op(join([n; 32], n)).unwrap();
    }
    assert_eq!(t.op(set(3, Role::Removed)), Err(NotOwner));
    t.op(set(3, Role::Learner)).unwrap();
    assert_eq!(t.op(set(3, Role::Witness)), Err(NotOwner));
    t.op(set(3, Role::Leaving)).unwrap();
    assert_eq!(t.op(set(3, Role::Voter)), Err(NotOwner));
    let effects = t.effects(set(3, Role::Removed));
    let node = NodeId(3);
    let store = 3;
    assert!(
        effects
            .changes
            .contains(&Change::StoreRetired { node, store })
    );
    invite(&mut t, TOKEN);
    assert_eq!(t.op(join(TOKEN, 3)), Err(NotOwner));
    let lost = replace::list(&t.meta.read()).unwrap();
    assert_eq!(
        lost.iter().map(|(store, _)| *store).collect::<Vec<_>>(),
        [3]
    );
    t.op(join(TOKEN, 4)).unwrap();
    assert_eq!(role(&t, 4), Some(Role::Voter));

    // A member that has lost its Raft state gets a new node ID.
    let rejoin = Op::Rejoin {
        node: NodeId(4),
        store: 44,
        min_id: NodeId(9),
    };
    t.op(rejoin.clone()).unwrap();
    t.op(rejoin).unwrap();
    assert_eq!(
        (role(&t, 4), role(&t, 9)),
        (Some(Role::Leaving), Some(Role::Voter))
    );
}

#[test]
fn forced_recovery() {
    let mut t = Tree::new();
    invite(&mut t, TOKEN);
    t.op(join(TOKEN, 1)).unwrap();
    let lost = vec![(NodeId(2), 22), (NodeId(5), 55)];
    let node = NodeId(1);
    let last = 7;
    t.op(Op::Recover { node, last, lost }).unwrap();
    let recoveries = member::recoveries(&t.meta.read()).unwrap();
    assert_eq!(recoveries[0].lost, [NodeId(2), NodeId(5)]);
    assert_eq!(
        (role(&t, 1), role(&t, 5)),
        (Some(Role::Voter), Some(Role::Removed))
    );
    // The IDs of nodes that joined without a token are not reused either.
    invite(&mut t, [9; 32]);
    t.op(join([9; 32], 3)).unwrap();
    assert_eq!(role(&t, 6), Some(Role::Voter));
}

#[test]
fn cluster_version_only_rises() {
    let mut t = Tree::new();
    let level = |t: &Tree| member::cluster_version(&t.meta.read()).unwrap();
    assert_eq!(level(&t), 11);
    let effects = t.effects(Op::SetClusterVersion(12));
    assert_eq!(effects.changes, [Change::ClusterVersion(12)]);
    for other in [11, 12] {
        assert_eq!(t.effects(Op::SetClusterVersion(other)), Effects::default());
        assert_eq!(level(&t), 12);
    }
}

fn two_members() -> Tree {
    let mut t = Tree::new();
    for n in 1..=2 {
        invite(&mut t, [n; 32]);
        t.op(join([n; 32], n)).unwrap();
    }
    t
}

fn replace_key(old: u8, new: u8) -> Op {
    let old = [old; 32];
    let new = [new; 32];
    Op::ReplaceKey { old, new }
}

#[test]
fn tokens_end_with_their_issuer() {
    let node = NodeId(2);
    let store = 2;
    let replace = |step| Op::ReplaceStore { node, store, step };
    let recover = Op::Recover {
        node: NodeId(1),
        last: 1,
        lost: vec![(node, store)],
    };
    for ops in [
        vec![set(2, Role::Leaving)],
        vec![replace(ReplaceStep::Leaving), replace(ReplaceStep::Joining)],
        vec![recover],
        vec![replace_key(2, 9)],
    ] {
        let mut t = two_members();
        for n in [1u8, 2] {
            let issue = Op::IssueToken {
                token: [10 + n; 32],
                until: UNTIL,
                issuer: NodeId(n.into()),
                replaces: None,
            };
            t.op(issue).unwrap();
        }
        for op in ops {
            t.op(op).unwrap();
        }
        assert_eq!(t.op(join([12; 32], 3)), Err(Exists));
        t.op(join([11; 32], 3)).unwrap();
    }
}

#[test]
fn a_token_that_follows_the_removal_of_its_issuer_is_void() {
    let mut t = two_members();
    t.op(set(2, Role::Leaving)).unwrap();
    let issue = Op::IssueToken {
        token: [12; 32],
        until: UNTIL,
        issuer: NodeId(2),
        replaces: None,
    };
    t.op(issue).unwrap();
    assert_eq!(t.op(join([12; 32], 3)), Err(Exists));
}

#[test]
fn a_replaced_key_never_returns() {
    let mut t = two_members();
    t.op(replace_key(2, 8)).unwrap();
    t.op(replace_key(8, 9)).unwrap();
    invite(&mut t, TOKEN);
    let before = dump(&t.meta.read());
    t.op(replace_key(2, 8)).unwrap();
    t.op(replace_key(2, 5)).unwrap();
    assert_eq!(t.op(replace_key(9, 2)), Err(FsError::Invalid));
    assert_eq!(t.op(join(TOKEN, 2)), Err(NotOwner));
    let node = NodeId(2);
    let identity = identity(2);
    assert_eq!(
        t.op(Op::UpdateMember { node, identity }),
        Err(FsError::Busy)
    );
    assert!(before == dump(&t.meta.read()), "a late entry left a trace");
    let found = member::get(&t.meta.read(), node).unwrap();
    assert_eq!(found.unwrap().identity.key, [9; 32]);
}
