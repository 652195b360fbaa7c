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
//! if that is not enough, it removes some files before it writes their replacements.  Such a file
//! is absent meanwhile, and other programs can get EDQUOT while the restore uses up the quota.

use super::plan::Plan;
use super::quota::{Allocation, Balances, Release, Transfer, covers};
use super::{Job, status};
use crate::backup::writer::{STEPS_MAX, data_runs};
use crate::files::escape;
use crate::files::reader::Reader;
use crate::files::report::{Failure, Outcome};
use crate::files::session::{Session, unexpected_reply};
use crate::output::size;
use common::ctl::CtlQuota;
use common::ctl::margin::Margin;
use common::fs::{Attr, BLOCK, InodeNo, NodeId};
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
    /// The value for `Choices::early`.
    pub early: HashSet<u64>,
    /// The live inodes that must be freed before each inode of the snapshot is restored.  Even
    /// with none, the earlier changes must be committed first.
    pub waits: HashMap<InodeNo, Vec<u64>>,
    /// The inodes of the snapshot whose data is not to be copied.
    pub adoptions: HashSet<InodeNo>,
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
    /// While a node is down, no removed file is freed.
    absent: Option<NodeId>,
}

/// Checks that the plan fits the disks and quotas, and returns an order in which it does.  Recently
/// removed files may still take space, so it waits while a shortage shrinks, and then fails with
/// the needed and the free amount.  It may take blocks of zeros out of `plan`.
pub fn check(session: &mut Session, socket: &Path, job: &Job, plan: &mut Plan) -> Outcome<Order> {
    let start = Instant::now();
    let mut least = i128::MAX;
    let mut shrunk = start;
    loop {
        update_quotas(plan, status::quotas(socket)?);
        let absent = status::absent_node(socket)?;
        let budget = Budget { plan, absent };
        let mut shortage = budget.disk_shortage(session, socket, 0)?;
        let needs_removals = shortage.is_some() && !budget.removals().is_empty();
        if needs_removals {
            shortage = budget.disk_shortage(session, socket, budget.removals().len())?;
        }
        let is_late = start.elapsed() > SETTLE_MAX;
        let Some(shortage) = budget.quota_shortage().or(shortage) else {
            if is_late || !is_counting(plan) {
                return Ok(budget.order(needs_removals));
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
            least = shortage.excess();
            shrunk = Instant::now();
        }
        if is_late || shrunk.elapsed() > SETTLE {
            return Err(refusal);
        }
        sleep(POLL_INTERVAL);
    }
}

/// Replaces the limits and usage of the plan's quotas by the `current` ones, keeping their indexes.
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
    let mut needed = plan
        .allocations
        .iter()
        .filter_map(|a| plan.quotas.get(a.quota));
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
    let mut unread: i128 = files.iter().map(|file| i128::from(file.data)).sum();
    let mut excess = shortage.excess();
    // The margin shrinks with the data.
    let margin = quota.map_or(shortage.need - unread, |_| 0);
    for file in files.into_iter().filter(|file| file.data > 0) {
        let before = i128::from(file.data);
        // With more data than this, the plan does not fit even if the other files are all zeros.
        let Ok(most) = u64::try_from(unread - excess + margin) else {
            break;
        };
        let Some(data) = nonzero_bytes(session, file, most)? else {
            break;
        };
        // Only a copy leaves the zeros out.
        if data < file.data {
            file.transfer = Transfer::Copy;
        }
        file.data = data.min(file.data);
        file.is_exact = true;
        unread -= before;
        excess -= before - i128::from(file.data);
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
    let mut reader = Reader::new(session, &attr, None)?;
    let mut bytes = 0;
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

impl Shortage {
    /// Returns a shortage if `need` exceeds `free`.  A need of zero is met even beyond a limit.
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

impl Budget<'_> {
    /// The inodes of the first pass that will be freed.
    fn removals(&self) -> &[Release] {
        match self.absent {
            Some(_) => &[],
            None => &self.plan.removals,
        }
    }

    /// The replaced inode that this step frees.  Nothing is freed while a node is down.
    fn freed_by<'a>(&self, allocation: &'a Allocation) -> Option<&'a Release> {
        allocation
            .release
            .as_ref()
            .filter(|_| self.absent.is_none())
    }

    /// Whether the new file takes over existing data instead of copying it.  Taking the data of a
    /// removed file needs all nodes to be up, because each must release that file.
    fn adopts(&self, allocation: &Allocation) -> bool {
        match allocation.transfer {
            Transfer::Copy => false,
            Transfer::Adopt => true,
            Transfer::AdoptRemoved => self.absent.is_none(),
        }
    }

    /// The disk space or inodes that the plan lacks once `freed` inodes are gone, if any.  As in
    /// raftd, removals need no space, and only data blocks need free bytes.
    fn disk_shortage(
        &self,
        session: &mut Session,
        socket: &Path,
        freed: usize,
    ) -> Outcome<Option<Shortage>> {
        if self.plan.allocations.is_empty() {
            return Ok(None);
        }
        let mut demand = self.plan.demand;
        for file in self.plan.allocations.iter().filter(|file| file.data > 0) {
            if self.adopts(file) {
                demand.adopted += 1;
            } else {
                demand.files += 1;
                demand.size = demand.size.saturating_add(file.size);
                demand.data = demand.data.saturating_add(file.data);
            }
        }
        // The writer can create this many inodes before the first adoption.
        demand.adopted = demand.adopted.saturating_sub(STEPS_MAX as u64);
        demand.freed = freed as u64;
        let Margin { records, log, free } = status::margin(socket, demand)?;
        let FsRep::Statfs(statfs) = session.call(FsOp::Statfs)?.map_err(Failure::error)? else {
            return Err(unexpected_reply());
        };
        let parts = [demand.data, records.saturating_mul(BLOCK), log];
        let need = parts.into_iter().map(i128::from).sum();
        let free = statfs.bytes_free.min(free);
        let inodes = statfs.inodes_free;
        Ok(
            match Shortage::new((None, Unit::Bytes), need, free.into()) {
                Some(shortage) if demand.data > 0 => Some(Shortage { log, ..shortage }),
                _ => Shortage::new((None, Unit::Inodes), records.into(), inodes.into()),
            },
        )
    }

    /// The first quota that the whole plan would exceed, even with all that the restore frees.
    fn quota_shortage(&self) -> Option<Shortage> {
        let mut free = Balances::new(&self.plan.quotas);
        let mut need = Balances(vec![(0, 0); self.plan.quotas.len()]);
        self.removals().iter().for_each(|r| free.credit(r));
        for allocation in &self.plan.allocations {
            need.add(allocation.quota, allocation.charge());
            if let Some(release) = self.freed_by(allocation) {
                free.credit(release);
            }
        }
        let mut quotas = need.0.into_iter().zip(free.0).enumerate();
        quotas.find_map(|(quota, (need, free))| {
            Shortage::new((Some(quota), Unit::Bytes), need.0, free.0)
                .or_else(|| Shortage::new((Some(quota), Unit::Inodes), need.1, free.1))
        })
    }

    /// Simulates the plan, to find where the restore must wait for removed files to be freed, and
    /// which files it must remove before writing their replacements.  There must be no shortage.
    /// With `needs_removals`, the disks have space only when the removed files are freed.
    fn order(&self, mut needs_removals: bool) -> Order {
        let mut order = Order::default();
        let allocations = &self.plan.allocations;
        let adoptions = allocations.iter().filter(|it| self.adopts(it));
        order.adoptions = adoptions.map(|it| it.source).collect();
        // The balances now, and once the `pending` inodes are freed.
        let mut now = Balances::new(&self.plan.quotas);
        let mut later = now.clone();
        let mut pending = self.removals().to_vec();
        pending.iter().for_each(|release| later.credit(release));
        // For each quota, the next allocation whose old file may be removed early.
        let mut cursors: HashMap<usize, usize> = HashMap::new();
        let mut has_writes = false;
        for (at, allocation) in allocations.iter().enumerate() {
            let own = allocation.quota;
            let checked = allocation.required_balance();
            while let Some(quota) = later.short_of(own, checked) {
                let cursor = cursors.entry(quota).or_default();
                let next = at.max(*cursor);
                *cursor = next + 1;
                let Some(candidate) = allocations.get(next) else {
                    break;
                };
                let release = self.freed_by(candidate).filter(|r| covers(quota, r.quota));
                if let Some(release) = release.filter(|r| order.early.insert(r.ino)) {
                    later.credit(release);
                    pending.push(*release);
                }
            }
            if std::mem::take(&mut needs_removals) || now.short_of(own, checked).is_some() {
                let waits = order.waits.entry(allocation.source).or_default();
                waits.extend(pending.drain(..).map(|release| release.ino));
                now = later.clone();
            }
            // An adoption that overdraws a quota must not overtake the writes that still fit.
            let overdraws = now.short_of(own, allocation.charge()).is_some();
            if overdraws && std::mem::take(&mut has_writes) {
                order.waits.entry(allocation.source).or_default();
            }
            has_writes |= checked.0 > 0;
            now.debit(allocation);
            later.debit(allocation);
            let release = self.freed_by(allocation);
            if let Some(release) = release.filter(|r| !order.early.contains(&r.ino)) {
                later.credit(release);
                pending.push(*release);
            }
        }
        order
    }

    /// The error for a restore that does not fit, with the needed and the free amount, and advice.
    fn refusal(&self, job: &Job, shortage: &Shortage) -> Failure {
        let (quota, unit) = shortage.limit;
        let show = |amount: i128| {
            let amount = u64::try_from(amount.max(0)).unwrap_or(u64::MAX);
            match unit {
                Unit::Bytes => format!("{} ({amount} bytes)", size(amount)),
                Unit::Inodes => format!("{amount} inodes"),
            }
        };
        let need = show(shortage.need);
        let free = show(shortage.free);
        let log = match shortage.log {
            0 => String::new(),
            log => format!(", including {} for the log", size(log)),
        };
        let figures = format!("the restore needs up to {need}{log}, but {free} are free");
        let Some(quota) = quota.and_then(|quota| self.plan.quotas.get(quota)) else {
            let release = if self.plan.has_orphans {
                "close the removed files and start all nodes, "
            } else {
                ""
            };
            let rename = if self.plan.has_moved_out {
                "move the renamed files back, "
            } else {
                ""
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
