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

//! Services: claims and their order, the directory of a volume, commands, and the fence against the
//! changes of a former holder.

use super::*;
use common::ctl::service::ServiceCommand::{self, Move, Start, Stop};
use common::lock::{LockKind, LockRange};
use common::service::Failure;
use raftd::fs::op::LockRequest;
use raftd::fs::service::{Offer, SERVICES_SINCE, ServiceOp, ServiceRecord, ServiceTable};

const DB: &str = "db";

type Done = Result<(), FsError>;

/// Nodes 1 to 3 with a session each, and the directory /db.
struct Scene {
    t: Tree,
    /// By node: its session and its next sequence number.
    sessions: BTreeMap<u64, (SessionId, u64)>,
    dir: InodeNo,
}

impl Scene {
    fn new() -> Scene {
        let mut t = Tree::new();
        t.op(Op::SetClusterVersion(SERVICES_SINCE)).unwrap();
        let sessions = (1..=3).map(|node| (node, (t.session(node, 1), 1)));
        let sessions = sessions.collect();
        let dir = t.make(mkdir(ROOT, DB));
        Scene { t, sessions, dir }
    }

    /// All nodes are ready for the service, and node 1 holds it.  Returns its fencing number too.
    fn held() -> (Scene, u64) {
        let mut s = Scene::new();
        (1..=3).for_each(|node| s.enroll(node, 0));
        let fence = s.claim(1).unwrap();
        (s, fence)
    }

    /// The next proposal of `node`, with these flags.
    fn proposal(&mut self, node: u64, flags: u64, op: Op) -> Command {
        let (session, next) = self.sessions.get_mut(&node).unwrap();
        *next += 1;
        by(*session, *next - 1, flags, op)
    }

    fn done(&mut self, cmd: &Command) -> Done {
        match self.t.apply(cmd).0 {
            Verdict::Done(outcome) => outcome.map(drop),
            other => panic!("{other:?}"),
        }
    }

    fn by(&mut self, node: u64, op: Op) -> Done {
        let cmd = self.proposal(node, 0, op);
        self.done(&cmd)
    }

    fn service(&mut self, node: u64, op: ServiceOp) -> Done {
        self.by(node, Op::Service(DB.into(), op))
    }

    fn offer(&mut self, node: u64, name: &str, subtree: &str, priority: u8) -> Done {
        let offer = Offer {
            priority,
            subtree: subtree.into(),
            is_ready: true,
        };
        self.by(node, Op::Service(name.into(), ServiceOp::Enroll(offer)))
    }

    fn enroll(&mut self, node: u64, priority: u8) {
        self.offer(node, DB, "/db", priority).unwrap();
    }

    /// Returns the fencing number.
    fn claim_named(&mut self, node: u64, name: &str) -> Result<u64, FsError> {
        let claim = ServiceOp::Claim { lease: LEASE };
        self.by(node, Op::Service(name.into(), claim))?;
        Ok(self.t.index)
    }

    fn claim(&mut self, node: u64) -> Result<u64, FsError> {
        self.claim_named(node, DB)
    }

    fn release(&mut self, node: u64, fence: u64, failure: Option<Failure>) -> Done {
        self.service(node, ServiceOp::Release { fence, failure })
    }

    fn expire(&mut self, fence: u64) -> Done {
        let op = Op::Service(DB.into(), ServiceOp::Expire { fence });
        self.t.op(op).map(drop)
    }

    fn command(&mut self, command: ServiceCommand) -> Done {
        self.service(3, ServiceOp::Command(command))
    }

    fn drain(&mut self, node: u64, is_drained: bool) {
        let node = NodeId(node);
        self.by(3, Op::Drain { node, is_drained }).unwrap();
    }

    /// The next proposal of the volume of the service `name` on `node`: the creation of `file`.
    fn change_of(&mut self, node: u64, name: &str, file: &str) -> Command {
        let flags = Origin::service_flags(self.table().find(name).unwrap().0);
        self.proposal(node, flags, create(self.dir, file))
    }

    fn change(&mut self, node: u64, file: &str) -> Done {
        let cmd = self.change_of(node, DB, file);
        self.done(&cmd)
    }

    fn table(&self) -> ServiceTable {
        ServiceTable::load(&self.t.meta.read()).unwrap()
    }

    fn record(&self) -> ServiceRecord {
        self.table().find(DB).unwrap().1.clone()
    }

    fn successors(&self) -> Vec<u64> {
        let nodes = self.table().successors(&self.record());
        nodes.iter().map(|node| node.0).collect()
    }

    fn must_yield(&self) -> bool {
        self.table().must_yield(&self.record())
    }

    fn volume(&self) -> InodeNo {
        self.record().dir.unwrap().ino
    }
}

#[test]
fn only_a_ready_candidate_claims_a_free_service() {
    let mut s = Scene::new();
    assert_eq!(s.claim(1), Err(FsError::NotFound));
    s.enroll(1, 0);
    assert_eq!(s.claim(2), Err(FsError::WouldBlock));
    s.enroll(2, 0);
    let fence = s.claim(2).unwrap();
    let holder = s.record().holder.unwrap();
    assert_eq!((holder.node, holder.fence), (NodeId(2), fence));
    assert_eq!(s.claim(1), Err(FsError::WouldBlock));
    assert_eq!(s.claim(2), Err(FsError::WouldBlock));
    s.release(2, fence, None).unwrap();
    assert_eq!(s.claim(2), Err(FsError::WouldBlock), "it must enroll again");
    s.enroll(2, 0);
    assert!(s.claim(2).unwrap() > fence);
}

#[test]
fn only_the_present_grant_is_changed() {
    let (mut s, old) = Scene::held();
    s.expire(old).unwrap();
    s.enroll(1, 0);
    let new = s.claim(1).unwrap();
    let before = s.record();
    assert_eq!(s.expire(old), Err(FsError::Invalid));
    for (node, fence) in [(1, old), (2, new)] {
        let failure = None;
        for op in [
            ServiceOp::Started { fence },
            ServiceOp::Stable { fence },
            ServiceOp::Release { fence, failure },
            ServiceOp::Expire { fence },
        ] {
            assert_eq!(s.service(node, op), Err(FsError::Invalid));
        }
    }
    assert_eq!(s.record(), before);
    s.service(1, ServiceOp::Started { fence: new }).unwrap();
    assert!(s.record().holder.unwrap().is_started);
}

#[test]
fn only_the_holder_changes_the_volume() {
    let (mut s, fence) = Scene::held();
    assert_eq!(s.change(1, "held"), Ok(()));
    assert_eq!(s.change(2, "standby"), Err(FsError::Io));
    s.expire(fence).unwrap();
    assert_eq!(s.change(1, "free"), Err(FsError::Io));
    let fence = s.claim(2).unwrap();
    assert_eq!(s.change(1, "late"), Err(FsError::Io));
    assert_eq!(s.change(2, "successor"), Ok(()));
    assert_eq!(s.by(1, create(s.dir, "other mount")), Ok(()));
    s.release(2, fence, None).unwrap();
    assert_eq!(s.change(2, "released"), Err(FsError::Io));
    let want = [".", "..", "held", "other mount", "successor"];
    assert_eq!(sorted_names(&s), want);
}

fn sorted_names(s: &Scene) -> Vec<String> {
    let mut names = names(&s.t.meta, s.dir);
    names.sort();
    names
}

#[test]
fn a_repetition_keeps_its_first_result() {
    let (mut s, fence) = Scene::held();
    let early = s.change_of(1, DB, "early");
    let late = s.change_of(1, DB, "late");
    assert_eq!(s.done(&early), Ok(()));
    s.expire(fence).unwrap();
    assert_eq!(s.done(&late), Err(FsError::Io));
    let result = |s: &mut Scene, cmd| match s.t.apply(cmd).0 {
        Verdict::Duplicate(Some(outcome)) => outcome.map(drop),
        other => panic!("{other:?}"),
    };
    assert_eq!(result(&mut s, &early), Ok(()));
    s.enroll(1, 0);
    s.claim(1).unwrap();
    assert_eq!(result(&mut s, &late), Err(FsError::Io));
    assert_eq!(sorted_names(&s), [".", "..", "early"]);
}

#[test]
fn a_grant_and_its_fence_outlast_a_session_and_a_checkpoint() {
    let (mut s, fence) = Scene::held();
    s.t.checkpoint();
    s.t = s.t.reopen();
    s.sessions.insert(1, (s.t.session(1, 2), 1));
    assert_eq!(s.change(1, "restarted"), Ok(()));
    s.expire(fence).unwrap();
    s.sessions.insert(1, (s.t.session(1, 3), 1));
    assert_eq!(s.change(1, "repeated"), Err(FsError::Io));
}

#[test]
fn each_service_has_its_own_fence() {
    let (mut s, fence) = Scene::held();
    s.t.make(mkdir(ROOT, "web"));
    s.offer(1, "web", "/web", 0).unwrap();
    s.claim_named(1, "web").unwrap();
    s.expire(fence).unwrap();
    let cmd = s.change_of(1, "web", "file");
    assert_eq!(s.done(&cmd), Ok(()));
    assert_eq!(s.change(1, "lost"), Err(FsError::Io));
}

#[test]
fn successors_go_by_target_failures_priority_and_id() {
    let mut s = Scene::new();
    (1..=3).for_each(|node| s.enroll(node, (node == 3).into()));
    assert_eq!(s.successors(), [3, 1, 2]);
    let fence = s.claim(3).unwrap();
    assert_eq!(s.successors(), [1, 2]);
    s.expire(fence).unwrap();
    s.enroll(3, 1);
    assert_eq!(s.successors(), [3, 1, 2], "an ended lease does not count");
    let fence = s.claim(3).unwrap();
    s.release(3, fence, Some(Failure::Mount)).unwrap();
    s.enroll(3, 1);
    assert_eq!(s.successors(), [1, 2, 3]);
    s.command(Move(NodeId(2))).unwrap();
    assert_eq!(s.successors(), [2, 1, 3]);
    let fence = s.claim(2).unwrap();
    s.service(2, ServiceOp::Stable { fence }).unwrap();
    assert_eq!(s.successors(), [3, 1]);
    let record = s.record();
    let last = record.last_failure.unwrap();
    assert_eq!(record.failures, 2);
    assert_eq!((last.node, last.what), (NodeId(3), Failure::Mount));
}

#[test]
fn a_stopped_service_serves_until_its_release_and_is_not_claimed() {
    let (mut s, fence) = Scene::held();
    assert!(!s.must_yield());
    s.command(Stop).unwrap();
    assert!(s.must_yield());
    assert_eq!(s.change(1, "last"), Ok(()));
    s.release(1, fence, None).unwrap();
    assert_eq!(s.claim(2), Err(FsError::WouldBlock));
    s.command(Start).unwrap();
    s.claim(2).unwrap();
}

#[test]
fn a_move_needs_a_standby_and_ends_with_any_claim() {
    let (mut s, fence) = Scene::held();
    assert_eq!(s.command(Move(NodeId(4))), Err(FsError::WouldBlock));
    s.command(Move(NodeId(2))).unwrap();
    assert!(s.must_yield());
    s.command(Move(NodeId(1))).unwrap();
    assert!(!s.must_yield());
    s.command(Move(NodeId(2))).unwrap();
    s.release(1, fence, None).unwrap();
    s.claim(3).unwrap();
    assert!(!s.must_yield());
}

#[test]
fn a_drained_node_yields_and_claims_nothing() {
    let (mut s, fence) = Scene::held();
    s.drain(2, true);
    assert!(!s.must_yield());
    assert_eq!(s.command(Move(NodeId(2))), Err(FsError::WouldBlock));
    s.drain(1, true);
    assert!(s.must_yield());
    s.release(1, fence, None).unwrap();
    assert_eq!(s.claim(2), Err(FsError::WouldBlock));
    s.drain(2, false);
    s.claim(2).unwrap();
    assert_eq!(s.table().drained, [NodeId(1)].into());
}

#[test]
fn a_service_keeps_its_directory_until_a_stop_or_its_removal() {
    let (mut s, fence) = Scene::held();
    s.t.op(rename(ROOT, DB, ROOT, "old")).unwrap();
    let second = s.t.make(mkdir(ROOT, DB));
    s.expire(fence).unwrap();
    let fence = s.claim(2).unwrap();
    assert_eq!(s.volume(), s.dir);

    s.command(Stop).unwrap();
    s.release(2, fence, None).unwrap();
    s.command(Start).unwrap();
    let fence = s.claim(3).unwrap();
    assert_eq!(s.volume(), second);

    s.expire(fence).unwrap();
    s.t.op(rmdir(ROOT, DB)).unwrap();
    s.enroll(1, 0);
    assert_eq!(s.claim(1), Err(FsError::NotFound));
    let third = s.t.make(mkdir(ROOT, DB));
    s.claim(1).unwrap();
    assert_eq!(s.volume(), third);
}

#[test]
fn held_volumes_do_not_overlap() {
    let (mut s, fence) = Scene::held();
    s.t.make(mkdir(s.dir, "inner"));
    for subtree in ["/", "/db", "/db/inner"] {
        s.offer(2, "web", subtree, 0).unwrap();
        assert_eq!(s.claim_named(2, "web"), Err(FsError::Busy), "{subtree}");
    }
    s.expire(fence).unwrap();
    s.claim_named(2, "web").unwrap();
    assert_eq!(s.claim(3), Err(FsError::Busy));
}

#[test]
fn a_locked_directory_is_not_claimed() {
    let mut s = Scene::new();
    s.enroll(1, 0);
    s.by(2, lock(s.dir)).unwrap();
    assert_eq!(s.claim(1), Err(FsError::Busy));
}

fn lock(ino: InodeNo) -> Op {
    let request = LockRequest {
        owner: 1,
        pid: 2,
        range: LockRange::WHOLE,
        kind: LockKind::Exclusive,
    };
    Op::UserLock {
        ino,
        mount: 3,
        request,
        wait: false,
        uid: 0,
    }
}

#[test]
fn a_lost_lock_fences_the_other_mounts_but_not_the_volume() {
    let (mut s, fence) = Scene::held();
    let file = s.t.make(create(ROOT, "lock"));
    s.by(1, lock(file)).unwrap();
    let session = s.sessions[&1].0;
    s.t.op(Op::LapseLease { session }).unwrap();
    s.by(2, lock(file)).unwrap();
    assert_eq!(s.change(1, "volume"), Ok(()));
    assert_eq!(s.by(1, create(s.dir, "other mount")), Err(FsError::Io));
    s.expire(fence).unwrap();
    assert_eq!(s.change(1, "late"), Err(FsError::Io));
}

#[test]
fn a_holder_yields_when_its_directory_is_removed() {
    for removal in [rmdir(ROOT, DB), rename(ROOT, "new", ROOT, DB)] {
        let (mut s, _) = Scene::held();
        s.t.make(mkdir(ROOT, "new"));
        s.t.make(mkdir(s.dir, "inner"));
        s.t.op(rmdir(s.dir, "inner")).unwrap();
        assert!(!s.must_yield());
        let changes = s.t.effects(removal).changes;
        assert!(s.must_yield());
        assert!(changes.contains(&Change::Services(s.table())));
    }
}

#[test]
fn the_record_goes_with_its_last_candidate_and_holder() {
    let (mut s, fence) = Scene::held();
    for node in 1..=3 {
        s.service(3, ServiceOp::Withdraw(NodeId(node))).unwrap();
    }
    assert_eq!(s.change(1, "still held"), Ok(()));
    let late = s.change_of(1, DB, "late");
    s.expire(fence).unwrap();
    assert_eq!(s.table(), ServiceTable::default());
    assert_eq!(s.done(&late), Err(FsError::Io));
}

#[test]
fn names_paths_and_numbers_are_limited() {
    let mut s = Scene::new();
    assert_eq!(s.offer(1, "a/b", "/db", 0), Err(FsError::Invalid));
    let long = "/".repeat(common::conf::PATH_MAX + 1);
    assert_eq!(s.offer(1, DB, &long, 0), Err(FsError::Invalid));
    assert_eq!(s.table(), ServiceTable::default());
    for number in 1..u8::MAX {
        s.offer(1, &format!("s{number}"), "/db", 0).unwrap();
    }
    s.enroll(1, 0);
    assert_eq!(s.offer(1, "more", "/db", 0), Err(FsError::TooBig));
    assert_eq!(s.change(1, "free"), Err(FsError::Io));
    s.claim(1).unwrap();
    assert_eq!(s.change(1, "highest number"), Ok(()));
}

#[test]
fn each_change_reports_the_whole_table() {
    let (mut s, fence) = Scene::held();
    let node = NodeId(2);
    let is_drained = true;
    let expire = Op::Service(DB.into(), ServiceOp::Expire { fence });
    for op in [Op::Drain { node, is_drained }, expire] {
        let changes = s.t.effects(op).changes;
        assert_eq!(changes, [Change::Services(s.table())]);
    }
}
