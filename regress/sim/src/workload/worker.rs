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

//! A thread of one host that performs random actions, and keeps some files open between them.

use super::caller::Caller;
use super::files::Handle;
use super::mix::Action;
use super::names::NAMES;
use super::pacer::Pacer;
use super::{CacheChange, Node, Workload};
use crate::check::directory::{DirOp, Name, TOP};
use crate::client::{Error, Result};
use crate::random::{below, chance, millis, pick, range};
use crate::report::count;
use std::thread::sleep;
use std::time::Duration;

const OPEN_MAX: usize = 3;
/// raftd shares its read lease with fused after this many reads in a second.
const READ_HEAVY: u64 = 16;

struct Worker<'a> {
    workload: &'a Workload,
    node: &'a Node,
    open: Vec<Handle>,
    /// See `Caller::fill`.  Each host has only one worker that fills directories.
    may_have_lost: bool,
}

pub(super) fn run(workload: &Workload, node: &Node, pacer: &Pacer, actions: &[Action]) {
    let mut worker = Worker {
        workload,
        node,
        open: Vec::new(),
        may_have_lost: false,
    };
    workload.layout.wait();
    // An error only ends its action: the history has the result, and probes check liveness.
    pacer.run(|| _ = worker.act(*pick(actions)));
    for file in worker.open {
        _ = Caller::new(workload, &file.client).read(&file);
    }
}

impl Worker<'_> {
    fn act(&mut self, action: Action) -> Result {
        let workload = self.workload;
        let host = &self.node.host;
        let layout = self.workload.layout();
        self.open.retain(|file| !file.client.is_unmounted());
        if self.open.len() > OPEN_MAX {
            let file = self.open.remove(0);
            Caller::new(workload, &file.client).read(&file)?;
        }
        let mut caller = Caller::new(workload, &self.node.mount().ok_or(Error::NotExecuted)?);
        match action {
            Action::Write | Action::Read => {
                if self.open.is_empty() || chance(0.4) {
                    self.open.push(self.open_file(&mut caller)?);
                }
                let newest = self.open.len() - 1;
                let file = &self.open[*pick(&[newest, range(0..=newest as u64) as usize])];
                let mut caller = Caller::new(workload, &file.client);
                match action {
                    Action::Write => caller.change_data(file),
                    _ => caller.read(file),
                }
            }
            Action::Unlink => caller
                .execute(&layout.files, DirOp::Unlink(self.draw_name()))
                .map(drop),
            Action::ChangeNames => caller.change_names(&layout.names),
            Action::ReadNames if chance(0.3) => caller.read_tree(&layout.names, TOP),
            Action::ReadNames => caller.list(&layout.names, TOP).map(drop),
            Action::Transaction => workload.dfsctl(host, |caller| caller.transact(&layout.names)),
            Action::Snapshot => workload.use_snapshots(host),
            Action::Fill => caller.fill(&layout.fill, &mut self.may_have_lost),
            Action::UseSpace => caller.use_space(),
            Action::Visit => {
                // The filling host itself may see changes that are lost later.
                let fillings = workload.fillings.lock().unwrap().clone();
                if let Some(filling) = fillings.iter().rfind(|it| it.host != host.index) {
                    self.open.extend(caller.visit(filling)?);
                }
                Ok(())
            }
            // A long hold can outlast the lease.
            Action::Lock if chance(0.3) => caller.compete(millis(3000, 20_000)),
            Action::Lock => caller.compete(millis(2, 1000)),
            Action::ReadHeavily => self.read_heavily(&mut caller),
            Action::ReadCached => {
                let delay = millis(1, 1000) * u32::from(chance(0.2));
                let mount = &caller.client;
                let set_delay = |delay| {
                    let mut cache = mount.kernel_cache();
                    cache.recall_delay = delay;
                    cache.contents_delay = delay;
                };
                set_delay(delay);
                let result = (0..range(20..=120))
                    .take_while(|_| !workload.is_stopped())
                    .try_for_each(|_| {
                        workload.read_cached(mount)?;
                        workload.read_contents(mount).map(drop)
                    });
                set_delay(Duration::ZERO);
                result
            }
            Action::ChangeCached => {
                let changes = *pick(&[&CacheChange::OF_PATHS[..], &CacheChange::OF_CONTENTS]);
                workload.change_cached(&caller.client, *pick(changes))
            }
        }
    }

    fn draw_name(&self) -> Name {
        Name(TOP, *pick(&NAMES[..self.workload.mix.files]))
    }

    fn open_file(&self, caller: &mut Caller) -> Result<Handle> {
        let area = &self.workload.layout().files;
        let name = self.draw_name();
        match caller.lookup(area, name)? {
            Some(attr) => caller.open(attr.ino),
            None => caller.create(area, name),
        }
    }

    /// Reads one object, often for longer than it takes to elect a leader that can change it.
    fn read_heavily(&self, caller: &mut Caller) -> Result {
        let file = match pick(&self.workload.mix.actions) {
            Action::ChangeNames | Action::ReadNames | Action::Transaction => None,
            _ => Some(self.open_file(caller)?),
        };
        count("op: read-heavy phase");
        for number in (0..READ_HEAVY + below(80)).take_while(|_| !self.workload.is_stopped()) {
            match &file {
                Some(file) => _ = caller.stat(file)?,
                None => drop(caller.list(&self.workload.layout().names, TOP)?),
            }
            if number >= READ_HEAVY {
                sleep(Duration::from_millis(range(20..=80)));
            }
        }
        Ok(())
    }
}
