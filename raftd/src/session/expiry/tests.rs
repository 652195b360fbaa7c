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

//! Tests of the leader's decisions to expire locks, delegations and sessions.

use super::*;
use crate::fs::inode_set::InodeSet;

const S: Duration = Duration::from_secs(1);

fn session(node: NodeId, lease: Duration) -> SessionRecord {
    SessionRecord {
        node,
        nonce: 1,
        lease,
        next: 1,
        acked: 0,
        fenced: false,
    }
}

fn delegation_of(scope: InodeSet) -> Delegation {
    Delegation {
        session: SessionId(7),
        since: 8,
        scope,
    }
}

#[test]
fn each_session_has_its_own_lease_length() {
    let short = 5 * S;
    let long = 100 * S;
    let ever = Duration::MAX;
    let sessions = [(2, short), (3, long), (4, ever)];
    let [short, long, ever] = sessions.map(|(node, lease)| session(NodeId(node), lease));
    let mut table = Renewals::default();
    let since = table.begin_check(1, Duration::ZERO);
    assert!(!table.decide_lock_expiry(SessionId(2), &short, since, 6 * S));
    assert!(table.decide_lock_expiry(SessionId(2), &short, since, 7 * S));
    assert!(
        !table.decide_lock_expiry(SessionId(3), &long, since, 110 * S),
        "clocks differ"
    );
    assert!(table.decide_lock_expiry(SessionId(3), &long, since, 111 * S));
    assert!(!table.decide_lock_expiry(SessionId(4), &ever, since, Duration::MAX));
}

#[test]
fn a_lost_expiry_is_proposed_again_although_the_node_is_back() {
    let id = SessionId(7);
    let record = session(NodeId(2), 5 * S);
    let mut table = Renewals::default();
    assert!(table.decide_lock_expiry(id, &record, S, 8 * S));
    table.lease_start.insert(record.node, 13 * S);
    assert!(table.decide_lock_expiry(id, &record, S, 14 * S));
}

#[test]
fn a_lock_lease_counts_from_the_latest_start_that_was_named() {
    let liveness = Liveness::default();
    let node = NodeId(2);
    let start = |age| {
        assert!(liveness.renew(node, age));
        liveness.table.lock().lease_start.get(&node).copied()
    };
    assert_eq!(start(None), None);
    let named = start(Some(S));
    assert!(named.is_some_and(|named| named + S <= now()));
    assert_eq!([start(None), start(Some(Duration::MAX))], [named; 2]);
}

#[test]
fn a_global_delegation_is_revoked_only_if_wanted() {
    let liveness = Liveness::default();
    let node = NodeId(2);
    liveness.table.lock().last_contact.insert(node, 100 * S);
    let delegation = delegation_of(InodeSet::all());
    let revokes = |at| {
        liveness
            .table
            .lock()
            .decide_revocation(&delegation, node, S, at * S)
    };
    liveness.table.lock().wanted.insert(NodeId(3), 101 * S);
    assert!(!revokes(999));
    liveness.table.lock().wanted.insert(node, 99 * S);
    assert!(!revokes(110), "renewed since the recall");
    liveness.table.lock().wanted.insert(node, 101 * S);
    assert!(!revokes(101));
    assert!(revokes(103));
    assert!(!liveness.renew_in_full(node));
}

#[test]
fn a_partial_delegation_is_revoked_even_if_unwanted() {
    let delegation = delegation_of(InodeSet::default());
    let mut table = Renewals::default();
    assert!(!table.decide_revocation(&delegation, NodeId(2), S, 31 * S));
    assert!(table.decide_revocation(&delegation, NodeId(2), S, 32 * S));
}

#[test]
fn a_holder_is_stalled_only_while_it_is_awaited_and_applies_nothing() {
    let mut table = Renewals::default();
    let node = NodeId(2);
    let mut is_stalled = |applied, wanted: u32, at: u32| {
        table.wanted.insert(node, wanted * S);
        table.checked_at = at * S;
        table.note_behind(vec![(node, applied)], at * S);
        table.is_stalled_holder(node)
    };
    assert!(!is_stalled(5, 100, 100) && !is_stalled(6, 111, 111));
    assert!(is_stalled(6, 122, 122));
    assert!(!is_stalled(6, 122, 126) && !is_stalled(6, 127, 127));
}

#[test]
fn a_damaged_record_does_not_hide_a_stall() {
    use crate::meta::schema::{PARTIAL_DELEGATIONS, SESSION, key};
    let dir = std::env::temp_dir().join(format!("dfsd-expiry-{}", std::process::id()));
    std::fs::create_dir(&dir).unwrap();
    let meta = Meta::open(&dir, 1 << 20).unwrap();
    let me = NodeId(1);
    let holder = NodeId(2);
    let held = delegation_of(InodeSet::default());
    let mut tx = meta.write();
    tx.save(
        &key(SESSION, held.session.0),
        &session(holder, S),
        "session",
    )
    .unwrap();
    tx.save(PARTIAL_DELEGATIONS, &vec![held], "delegation")
        .unwrap();
    tx.put(&key(SESSION, 9), vec![0xff]);
    drop(tx);
    assert!(sessions_in(&meta).is_err());

    // This node led and last checked when the machine started.
    let liveness = Liveness::default();
    liveness.table.lock().begin_check(1, Duration::ZERO);
    liveness.note_wanted(holder);
    assert_eq!(expired_locks(&meta, me, Some(1), &liveness), []);
    assert_eq!(expired_delegations(&meta, me, &liveness, |_| 0), []);
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn no_renewal_during_an_eviction() {
    let liveness = Liveness::default();
    let session = SessionId(7);
    let node = NodeId(2);
    let at = |s: u32, is_dead| {
        liveness
            .table
            .lock()
            .decide_eviction(session, node, is_dead, s * S)
    };
    assert!(!at(111, false));
    assert!(liveness.renew_in_full(node));
    assert!(at(111, true));
    assert!(!liveness.renew_in_full(node) && liveness.renew_in_full(NodeId(3)));
    assert!(!at(116, false), "under way");
    assert!(at(117, false), "proposed again");
    liveness.note_session_evicted(session);
    assert!(liveness.renew_in_full(node));
}

#[test]
fn when_a_node_is_presumed_dead() {
    let view = |up, needs_resync, since| PeerView {
        up,
        needs_resync,
        is_witness: false,
        unhealthy: false,
        since: since * S,
        round_trip: None,
        last_index: 0,
        applied: 0,
        resync: None,
    };
    for has_log in [true, false] {
        let is_presumed_dead = |view| is_presumed_dead(&view, has_log, DEAD_AFTER);
        assert!(!is_presumed_dead(view(true, false, 9999)));
        assert!(!is_presumed_dead(view(false, false, 540)));
        assert!(is_presumed_dead(view(false, false, 541)));
        // The log is no longer retained for it.
        assert!(is_presumed_dead(view(false, true, 61)));
        assert_eq!(is_presumed_dead(view(true, true, 61)), !has_log);
    }
}

#[test]
fn a_new_or_stalled_leader_waits_a_full_lease() {
    let node = NodeId(2);
    let id = SessionId(7);
    let next = SessionId(8);
    let ten = &session(node, 10 * S);
    let mut table = Renewals::default();
    let since = table.begin_check(1, 100 * S);
    assert!(
        !table.decide_lock_expiry(id, ten, since, 111 * S),
        "a full lease"
    );
    assert!(table.decide_lock_expiry(id, ten, since, 112 * S));
    assert!(
        !table.decide_lock_expiry(id, ten, since, 113 * S),
        "under way"
    );
    assert!(
        table.decide_lock_expiry(id, ten, since, 118 * S),
        "proposed again"
    );
    table.lease_start.insert(node, 118 * S);
    assert!(!table.decide_lock_expiry(next, ten, since, 129 * S));

    // A check each second, then a stall.
    for at in 118..130 {
        assert_eq!(table.begin_check(1, at * S), 118 * S);
    }
    assert_eq!(table.begin_check(1, 140 * S), 140 * S);
    assert!(!table.decide_lock_expiry(next, ten, 140 * S, 141 * S));
    assert!(table.expiring.contains_key(&id), "it is still under way");
    assert_eq!(table.begin_check(2, 141 * S), 141 * S, "another term");
    assert!(table.expiring.is_empty());
}
