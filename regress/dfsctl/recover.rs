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

//! The loss that dfsctl recover states before it asks.

use super::*;
use common::ctl::health::{CtlProblem, Severity};

/// What recover prints on node 1, whose log ends at 48211, if the logs of its peers have `lengths`.
fn question(age: Option<u64>, lengths: &[Option<u64>], more: &[CtlRep]) -> String {
    let mut records = vec![CtlRep::Summary(CtlSummary { age, ..summary() })];
    let lengths = [Some(48211)].into_iter().chain(lengths.iter().copied());
    for (peer, matched) in peers().into_iter().zip(lengths) {
        if let CtlRep::Peer(peer) = peer {
            records.push(CtlRep::Peer(CtlPeer { matched, ..peer }));
        }
    }
    records.extend_from_slice(more);
    records.push(CtlRep::End);
    let socket = Socket::new("recover");
    let (_, out) = socket.serve(&mut dfsctl(&socket.0, &["recover"]), &[&records]);
    text(&out.stdout)
}

#[test]
fn only_a_known_loss_is_stated() {
    let resync = CtlProblem::new(Severity::Warning, "resync", "", "");
    let [own, other] = [1, 2].map(|id| [CtlRep::Problem(resync.clone().of(NodeId(id)))]);
    let ahead = [Some(48213), Some(48224)];
    for (got, want) in [
        (
            question(Some(20), &ahead, &other),
            "at least 13 log entries that node 3 had",
        ),
        (
            question(Some(20), &[Some(48212), None], &[]),
            "at least 1 log entry that node 2 had",
        ),
        (
            question(Some(20), &[Some(48211), Some(0)], &[]),
            "does not know how many",
        ),
        (question(None, &ahead, &own), "is in a resync"),
        (question(Some(20), &ahead, &[]), "last current 20 s ago"),
        (question(None, &ahead, &[]), "since its start, 8047 s ago"),
    ] {
        assert!(got.contains(want), "{want}: {got}");
    }
    assert!(!question(Some(0), &ahead, &own).contains("last current"));
}
