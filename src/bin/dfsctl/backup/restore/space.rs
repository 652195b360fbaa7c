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

//! Compares a plan with the free space and the quotas, and finds an order in which it fits.
//!
//! A file is normally written beside the one that it replaces.  A removed file leaves its quota
//! only when all nodes have released it.  So under a tight quota the restore waits for that, and
//! if that is not enough, it removes some files before it writes their replacements.

use super::plan::{Allocation, Move, Plan, Release, Transfer, GLOBAL};
use super::{cost, status, Job};
use crate::backup::writer::{data_runs, STEPS_MAX};
use crate::files::escape;
use crate::files::reader::Reader;
use crate::files::report::{Failure, Outcome};
use crate::files::session::{unexpected_reply, Session};
use crate::output::size;
use common::ctl::{CtlLog, CtlQuota};
use common::fs::{Attr, InodeNo, NodeId, Statfs, BLOCK};
use common::msg::{FsOp, FsRep};
use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Files and snapshots that were removed just before the restore may still take their space.  It
/// is refused when a shortage has not shrunk for `SETTLE`, or at the latest after `SETTLE_MAX`.
const SETTLE: Duration = Duration::from_secs(2);
const SETTLE_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How `execute` stays within the free space and the quotas.
#[derive(Default)]
pub struct Order {
    /// The live inodes that are removed in the first pass, although they are to be replaced.
    pub early: HashSet<u64>,
    /// The live inodes that must be freed before each inode of the snapshot is restored.  Even
    /// with none, the earlier changes must be committed first.
    pub waits: HashMap<InodeNo, Vec<u64>>,
    /// The inodes of the snapshot whose data is not to be copied.
    pub adoptions: HashSet<InodeNo>,
    pub moves: Vec<Move>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Bytes,
    Inodes,
}

/// One limit of a quota, or with None of the disks.
type Limit = (Option<usize>, Unit);

struct Shortage {
    limit: Limit,
    need: i128,
    /// The part of `need` by which the log grows.
    log: u64,
    /// Including what the restore frees.  Negative if a quota is exceeded already.
    free: i128,
}

/// A plan, with the state of the cluster at one time.
struct Budget<'a> {
    plan: &'a Plan,
    statfs: Statfs,
    log: &'a CtlLog,
    /// While a node is down, no removed file is freed.
    absent: Option<NodeId>,
}

/// The bytes and inodes that are left of each quota.
#[derive(Clone)]
struct Balances(Vec<(i128, i128)>);

/// Fails with both figures unless the plan fits.
pub fn check(session: &mut Session, socket: &Path, job: &Job, plan: &mut Plan) -> Outcome<Order> {
    let start = Instant::now();
    let (mut least, mut shrunk) = (i128::MAX, start);
    loop {
        update_quotas(plan, status::quotas(socket)?);
        let FsRep::Statfs(statfs) = session.call(FsOp::Statfs)?.map_err(Failure::error)? else {
            return Err(unexpected_reply());
        };
        let (absent, log) = (status::absent_node(socket)?, status::log(socket)?);
        let budget = Budget {
            plan,
            statfs,
            log: &log,
            absent,
        };
        let is_late = start.elapsed() > SETTLE_MAX;
        let Some(shortage) = budget.shortage() else {
            if is_late || !is_counting(plan) {
                return Ok(budget.order());
            }
            sleep(POLL_INTERVAL);
            continue;
        };
        let refusal = budget.refusal(job, &shortage);
        if shortage.excess() < least {
            if discount_zeros(session, plan, &shortage)? {
                least = i128::MAX;
                continue;
            }
            (least, shrunk) = (shortage.excess(), Instant::now());
        }
        if is_late || shrunk.elapsed() > SETTLE {
            return Err(refusal);
        }
        sleep(POLL_INTERVAL);
    }
}

fn update_quotas(plan: &mut Plan, current: Vec<CtlQuota>) {
    let mut current: HashMap<_, _> = current.into_iter().map(|q| (q.path.clone(), q)).collect();
    for quota in &mut plan.quotas {
        if let Some(now) = current.remove(&quota.path) {
            *quota = now;
        }
    }
}

/// Whether the usage of a quota that the plan needs is not known yet.
fn is_counting(plan: &Plan) -> bool {
    let mut needed = (plan.allocations.iter()).filter_map(|a| plan.quotas.get(a.quota));
    needed.any(|quota| quota.counting)
}

/// Reads files to take their blocks of zeros out of the plan, as long as that can end the shortage.
/// Returns whether it has found any.
fn discount_zeros(session: &mut Session, plan: &mut Plan, shortage: &Shortage) -> Outcome<bool> {
    let (quota, Unit::Bytes) = shortage.limit else {
        return Ok(false);
    };
    let is_unread = |a: &&mut Allocation| {
        !a.is_exact && quota.map_or(a.transfer == Transfer::Copy, |quota| covers(quota, a.quota))
    };
    let files = Vec::from_iter(plan.allocations.iter_mut().filter(is_unread));
    let weight = |file: &Allocation| match quota {
        Some(_) => i128::from(file.data),
        None => i128::from(file.data) + i128::from(cost::data_metadata(file.size, file.data)),
    };
    let mut unread: i128 = files.iter().map(|file| weight(file)).sum();
    let mut excess = shortage.excess();
    for file in files.into_iter().filter(|file| file.data > 0) {
        let before = weight(file);
        // With more data than this, the plan does not fit even if the other files are all zeros.
        let Ok(most) = u64::try_from(unread - excess + i128::from(shortage.log)) else {
            break;
        };
        let Some(data) = nonzero_bytes(session, file, most)? else {
            break;
        };
        // Only a copy leaves the zeros out.
        if data < file.data {
            file.transfer = Transfer::Copy;
        }
        (file.data, file.is_exact) = (data.min(file.data), true);
        (unread, excess) = (unread - before, excess - (before - weight(file)));
        if excess <= 0 {
            break;
        }
    }
    Ok(excess < shortage.excess())
}

/// The bytes of those blocks of a file that are not all zero; None if they are more than `most`.
fn nonzero_bytes(session: &mut Session, file: &Allocation, most: u64) -> Outcome<Option<u64>> {
    let attr = Attr {
        ino: file.source,
        size: file.size,
        blocks: file.data / 512,
        ..Attr::default()
    };
    let (mut reader, mut bytes) = (Reader::new(session, &attr, None)?, 0);
    while let Some((offset, data)) = reader.next(session)? {
        let runs = data_runs(offset, data).map(|(_, run)| run.len() as u64);
        bytes += runs.map(|len| len.next_multiple_of(BLOCK)).sum::<u64>();
        if bytes > most {
            reader.cancel(session);
            return Ok(None);
        }
    }
    Ok(Some(bytes))
}

/// Whether a file of the quota `inner` counts against `quota`.
fn covers(quota: usize, inner: usize) -> bool {
    quota == GLOBAL || quota == inner
}

fn charge(allocation: &Allocation) -> (i128, i128) {
    let bytes = i128::from(allocation.data) + i128::from(allocation.inline);
    (bytes, allocation.inodes.into())
}

/// raftd checks no quota for an adoption, so the file that it replaces can stay until then.
fn checked_bytes(allocation: &Allocation) -> i128 {
    match allocation.transfer == Transfer::Adopt && allocation.inline == 0 {
        true => 0,
        false => charge(allocation).0,
    }
}

impl Shortage {
    /// None if there is none.  Adding nothing succeeds even beyond a limit.
    fn new(limit: Limit, need: i128, free: i128) -> Option<Shortage> {
        (need > 0 && need > free).then_some(Shortage {
            limit,
            need,
            log: 0,
            free,
        })
    }

    fn excess(&self) -> i128 {
        self.need - self.free
    }
}

impl Balances {
    fn new(quotas: &[CtlQuota]) -> Balances {
        let left = |limit: u64, used: u64| match limit {
            0 => i128::MAX / 2,
            _ => i128::from(limit) - i128::from(used),
        };
        let of = |q: &CtlQuota| {
            let bytes = left(q.limit_bytes, q.used_bytes);
            (bytes, left(q.limit_inodes, q.used_inodes))
        };
        Balances(quotas.iter().map(of).collect())
    }

    fn add(&mut self, quota: usize, (bytes, inodes): (i128, i128)) {
        for at in [Some(GLOBAL), (quota != GLOBAL).then_some(quota)] {
            if let Some(left) = at.and_then(|at| self.0.get_mut(at)) {
                *left = (left.0 + bytes, left.1 + inodes);
            }
        }
    }

    fn credit(&mut self, release: &Release) {
        self.add(release.quota, (release.bytes.into(), 1));
    }

    fn debit(&mut self, allocation: &Allocation) {
        let (bytes, inodes) = charge(allocation);
        self.add(allocation.quota, (-bytes, -inodes));
    }

    /// A quota that has too little left for `allocation`.
    fn lacking(&self, allocation: &Allocation) -> Option<usize> {
        self.short_of(
            allocation.quota,
            (checked_bytes(allocation), allocation.inodes.into()),
        )
    }

    fn short_of(&self, quota: usize, (bytes, inodes): (i128, i128)) -> Option<usize> {
        let is_short = |left: &(i128, i128)| bytes > left.0.max(0) || inodes > left.1.max(0);
        let mut quotas = [quota, GLOBAL].into_iter();
        quotas.find(|quota| self.0.get(*quota).is_some_and(is_short))
    }
}

impl Budget<'_> {
    /// The inodes of the first pass that will be freed.
    fn removals(&self) -> &[Release] {
        match self.absent {
            Some(_) => &[],
            None => &self.plan.removals,
        }
    }

    fn release<'a>(&self, allocation: &'a Allocation) -> Option<&'a Release> {
        (allocation.release.as_ref()).filter(|_| self.absent.is_none())
    }

    fn adopts(&self, allocation: &Allocation) -> bool {
        match allocation.transfer {
            Transfer::Copy => false,
            Transfer::Adopt => true,
            Transfer::AdoptRemoved => self.absent.is_none(),
        }
    }

    fn shortage(&self) -> Option<Shortage> {
        let shortage = self.quota_shortage();
        shortage.or_else(|| self.disk_shortage(self.removals().len()))
    }

    /// `freed` inodes have given back their removal reserve.  As in raftd, removals need no space,
    /// and only data blocks need free bytes.
    fn disk_shortage(&self, freed: usize) -> Option<Shortage> {
        if self.plan.allocations.is_empty() {
            return None;
        }
        // One record is for the undo snapshot itself.
        let (mut data, mut metadata) = (0, i128::from(self.plan.versions + cost::RECORD));
        let mut adopted = 0usize;
        for file in &self.plan.allocations {
            let copied = if self.adopts(file) { 0 } else { file.data };
            adopted += usize::from(self.adopts(file));
            data += i128::from(copied);
            metadata += i128::from(file.metadata + cost::data_metadata(file.size, copied));
        }
        // An adoption frees the record of a hidden file, but only after its inode was created.
        metadata -= adopted.saturating_sub(STEPS_MAX) as i128 * i128::from(cost::RECORD);
        let metadata = (metadata - freed as i128 * i128::from(cost::RESERVE)).max(1);
        let bytes = if data > 0 { data + metadata } else { 0 };
        let records = (metadata - 1) / i128::from(cost::RECORD) + 1;
        let written = u64::try_from(bytes).unwrap_or(u64::MAX);
        let log = cost::log_growth(self.log, self.statfs.bytes, written, self.absent.is_some());
        let (free_bytes, free_inodes) = (self.statfs.bytes_free, self.statfs.inodes_free);
        let shortage = Shortage::new(
            (None, Unit::Bytes),
            bytes + i128::from(log),
            free_bytes.into(),
        );
        let shortage = shortage.map(|shortage| Shortage { log, ..shortage });
        shortage.or_else(|| Shortage::new((None, Unit::Inodes), records, free_inodes.into()))
    }

    fn quota_shortage(&self) -> Option<Shortage> {
        let mut free = Balances::new(&self.plan.quotas);
        let mut need = Balances(vec![(0, 0); self.plan.quotas.len()]);
        self.removals().iter().for_each(|r| free.credit(r));
        for allocation in &self.plan.allocations {
            need.add(allocation.quota, charge(allocation));
            if let Some(release) = self.release(allocation) {
                free.credit(release);
            }
        }
        let mut quotas = need.0.into_iter().zip(free.0).enumerate();
        quotas.find_map(|(quota, (need, free))| {
            Shortage::new((Some(quota), Unit::Bytes), need.0, free.0)
                .or_else(|| Shortage::new((Some(quota), Unit::Inodes), need.1, free.1))
        })
    }

    /// Waits and removes early only where an allocation needs it.  There must be no `shortage`.
    fn order(&self) -> Order {
        let (mut order, allocations) = (Order::default(), &self.plan.allocations);
        order.moves.clone_from(&self.plan.moves);
        let adoptions = allocations.iter().filter(|it| self.adopts(it));
        order.adoptions = adoptions.map(|it| it.source).collect();
        // The balances now, and once the `pending` inodes are freed.
        let mut now = Balances::new(&self.plan.quotas);
        let (mut later, mut pending) = (now.clone(), self.removals().to_vec());
        pending.iter().for_each(|release| later.credit(release));
        let mut needs_reserves = self.disk_shortage(0).is_some();
        // For each quota, the next allocation whose old file may be removed early.
        let mut cursors: HashMap<usize, usize> = HashMap::new();
        let mut has_writes = false;
        for (at, allocation) in allocations.iter().enumerate() {
            while let Some(quota) = later.lacking(allocation) {
                let cursor = cursors.entry(quota).or_default();
                let next = at.max(*cursor);
                *cursor = next + 1;
                let Some(candidate) = allocations.get(next) else {
                    break;
                };
                let release = self.release(candidate).filter(|r| covers(quota, r.quota));
                if let Some(release) = release.filter(|r| order.early.insert(r.ino)) {
                    later.credit(release);
                    pending.push(*release);
                }
            }
            if std::mem::take(&mut needs_reserves) || now.lacking(allocation).is_some() {
                let waits = order.waits.entry(allocation.source).or_default();
                waits.extend(pending.drain(..).map(|release| release.ino));
                now = later.clone();
            }
            // An adoption that overdraws a quota must not overtake the writes that still fit.
            let overdraws = now.short_of(allocation.quota, charge(allocation)).is_some();
            if overdraws && std::mem::take(&mut has_writes) {
                order.waits.entry(allocation.source).or_default();
            }
            has_writes |= checked_bytes(allocation) > 0;
            now.debit(allocation);
            later.debit(allocation);
            let release = self.release(allocation);
            if let Some(release) = release.filter(|r| !order.early.contains(&r.ino)) {
                later.credit(release);
                pending.push(*release);
            }
        }
        order
    }

    fn refusal(&self, job: &Job, shortage: &Shortage) -> Failure {
        let (quota, unit) = shortage.limit;
        let show = |amount: i128| {
            let amount = u64::try_from(amount.max(0)).unwrap_or(u64::MAX);
            match unit {
                Unit::Bytes => format!("{} ({amount} bytes)", size(amount)),
                Unit::Inodes => format!("{amount} inodes"),
            }
        };
        let (need, free) = (show(shortage.need), show(shortage.free));
        let log = match shortage.log {
            0 => String::new(),
            log => format!(", including {} for the log", size(log)),
        };
        let figures = format!("the restore needs up to {need}{log}, but {free} are free");
        let Some(quota) = quota.and_then(|quota| self.plan.quotas.get(quota)) else {
            let release = match self.plan.has_orphans {
                true => "close the removed files and start all nodes, ",
                false => "",
            };
            let rename = match self.plan.has_moved_out {
                true => "move the renamed files back, ",
                false => "",
            };
            return Failure::Error(format!(
                "{}: no space left: {figures}: nothing was changed: {release}{rename}restore a \
                 part of it, or copy the files out with dfsctl export -f {}",
                escape(&job.to.0),
                job.snapshot.name
            ));
        };
        let all_up = Budget {
            absent: None,
            ..*self
        };
        let would_shrink = |less: Shortage| less.excess() < shortage.excess();
        let advice = match self.absent {
            Some(node) if all_up.quota_shortage().is_none_or(would_shrink) => {
                format!("removed files count while node {node} is down: start it, or raise")
            }
            _ => "restore a part of it, or raise".into(),
        };
        Failure::Error(format!(
            "{}: quota exceeded: {figures}: nothing was changed: {advice} the quota",
            escape(quota.path.as_bytes())
        ))
    }
}
