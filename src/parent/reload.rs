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

//! Reloads dfsd.conf while dfsd runs.  The new configuration is adopted entirely or not at all.
//! A control client is answered once the mounts that its reload starts serve or have failed.

use super::inherit::MountOptions;
use super::preflight::{NEW_SOCKET, check_fused};
use super::slot::{AfterStop, Slot};
use super::{Exec, Parent, Stop};
use crate::{config, setup};
use common::conf::{Conf, Mount, MountId, Peer};
use common::ctl::CtlResult;
use common::fs::NodeId;
use common::{log_info, log_warnx};
use std::time::{Duration, Instant};

/// How long a reload waits for its mounts.  raftd waits twice as long for the answer.
const MOUNTS_LIMIT: Duration = Duration::from_secs(30);
/// The length in bytes from which an answer lists no more mounts, so that it fits a frame.
const LIST_MAX: usize = 4096;

/// A reload whose configuration the parent has adopted.
pub struct Reload {
    client: Option<u32>,
    /// Whether raftd has adopted it too.
    confirmed: bool,
    /// The mounts that it gives a new fused.
    mounts: Vec<MountId>,
    until: Instant,
}

impl Parent {
    /// Handles SIGHUP, or a reload request of the control client `client`.
    pub fn reload(&mut self, client: Option<u32>) {
        // During dfsctl restart, the next parent reads the file anyway.
        if self.stop != Stop::No || self.restart.is_some() {
            return;
        }
        let conf = match self.new_config() {
            Ok(conf) => conf,
            Err(cause) => {
                log_warnx!("reload: configuration not changed");
                if let Some(client) = client {
                    // The error may quote a word of any length, and must fit a frame.
                    let text = format!("configuration not changed: {cause:.1024}");
                    self.answer_error(client, text);
                }
                return;
            }
        };
        let old = std::mem::replace(&mut self.conf, conf);
        if old.name != self.conf.name {
            self.send_name_to_hooks();
        }
        self.send_config();
        let mounts = self.reload_mounts(&old.mounts);
        self.configure_services(|_| None);
        self.reloads.push(Reload {
            client,
            confirmed: false,
            mounts,
            until: Instant::now() + MOUNTS_LIMIT,
        });
    }

    /// Rereads dfsd.conf, keeping the IDs of existing mounts.  Fails if a change needs a restart.
    fn new_config(&mut self) -> Result<Conf, String> {
        let file = &self.options.file;
        let macros = &self.options.macros;
        let mut conf = config::with_default_name(config::load(file, macros)?);
        self.prepare_change(&conf)
            .inspect_err(|e| log_warnx!("reload: {e}"))?;
        keep_ids(&self.conf.mounts, &mut conf.mounts, &mut self.next_mount);
        Ok(conf)
    }

    /// Checks that a reload can apply `new`, and then applies a changed group of the control
    /// socket.
    fn prepare_change(&self, new: &Conf) -> Result<(), String> {
        if let Some(cause) = obstacle(&self.conf, new) {
            return Err(cause);
        }
        self.check_services(new)?;
        // Like a restart, a reload gives up no fused if the next one could not start.
        let loses_fused = |was: &Mount| {
            let is_running = self.mounts.get(&was.id).and_then(Slot::fused).is_some();
            let is = new.mounts.iter().find(|m| m.point == was.point);
            is_running && is.is_some_and(|is| needs_new_fused(was, is))
        };
        if self.conf.mounts.iter().any(loses_fused) {
            check_fused(self.options.debug)?;
        }
        // This takes effect at once, so it is the last step that may fail.
        if new.socket_group != self.conf.socket_group {
            setup::set_socket_group(new)?;
        }
        Ok(())
    }

    /// Stops removed mounts, and starts added ones and those that have failed.  A changed mount is
    /// kept or replaced as in a restart.  Returns the mounts that should serve as a result.
    fn reload_mounts(&mut self, old: &[Mount]) -> Vec<MountId> {
        let new = self.conf.mounts.clone();
        let mut started = Vec::new();
        for was in old {
            // Only its service attaches a volume again.
            let stays =
                |m: &&Mount| m.service.is_none() || MountOptions::of(was) == MountOptions::of(m);
            let Some(is) = new.iter().find(|m| m.id == was.id).filter(stays) else {
                self.mount_stop(was.id, AfterStop::StayDetached);
                continue;
            };
            let is_outdated = |slot: &&mut Slot| {
                !slot.is_detached() && (needs_new_fused(was, is) || slot.renewal().is_some())
            };
            let Some(slot) = self.mounts.get_mut(&was.id).filter(is_outdated) else {
                continue;
            };
            started.push(was.id);
            if slot.session().is_some() && MountOptions::of(was) == MountOptions::of(is) {
                slot.renew();
            } else {
                self.mount_stop(was.id, AfterStop::Remount);
            }
        }
        for m in new.iter().filter(|m| m.auto) {
            if started.contains(&m.id) {
                continue;
            }
            match self.mounts.get_mut(&m.id) {
                Some(slot) if slot.needs_retry() => slot.retry_now(),
                _ if old
                    .iter()
                    .any(|was| was.id == m.id && was.service.is_none()) =>
                {
                    continue;
                }
                _ => (),
            }
            self.added.push(m.id);
            started.push(m.id);
        }
        self.start_added();
        started
    }

    /// Starts the mounts that a reload or restart has added, once they can get a raftd.  A mount that
    /// overlaps one still being detached is deferred, because it would be detached along with it.
    pub fn start_added(&mut self) {
        for id in std::mem::take(&mut self.added) {
            let Some(m) = self.conf.mount(id) else {
                continue;
            };
            let blocks_it = |(other, slot): (&MountId, &Slot)| {
                *other != id && !slot.is_detached() && m.overlaps(&slot.point)
            };
            if self.mounts.iter().any(blocks_it) || self.exec == Exec::Done {
                self.added.push(id);
            } else if self.mounts.get(&id).is_none_or(Slot::is_detached) {
                // A failure is logged.
                let _ = self.mount_start(id);
            }
        }
    }

    /// Handles raftd's confirmation of the oldest pending configuration.
    pub fn reconf_done(&mut self) {
        if let Some(reload) = self.reloads.iter_mut().find(|reload| !reload.confirmed) {
            reload.confirmed = true;
            log_info!("configuration reloaded");
        }
    }

    /// When the oldest reload that raftd has confirmed stops waiting for its mounts.
    pub fn reload_deadline(&self) -> Option<Instant> {
        let confirmed = self.reloads.iter().find(|reload| reload.confirmed);
        confirmed.map(|reload| reload.until)
    }

    /// Answers the client of each confirmed reload that has no mount left to wait for.
    pub fn finish_reloads(&mut self) {
        for reload in std::mem::take(&mut self.reloads) {
            let waits = reload.mounts.iter().any(|id| self.is_attaching(*id));
            if !reload.confirmed || (waits && Instant::now() < reload.until) {
                self.reloads.push(reload);
            } else if let Some(client) = reload.client {
                self.answer_for_mounts(client, &reload.mounts);
            }
        }
    }

    /// Answers `client` with Ok if all of `mounts` serve, and otherwise with their failures.
    pub fn answer_for_mounts(&mut self, client: u32, mounts: &[MountId]) {
        match report(mounts.iter().filter_map(|id| self.failure(*id)).collect()) {
            Some(text) => self.answer_error(client, text),
            None => self.answer(client, CtlResult::Ok),
        }
    }

    /// Whether the mount is starting, or waits for an unmount or a hand-over before it can.
    fn is_attaching(&self, id: MountId) -> bool {
        let is_busy = |slot: &Slot| {
            slot.is_starting() || slot.is_stopping() || slot.is_paused() || slot.renewal().is_some()
        };
        self.added.contains(&id) || self.mounts.get(&id).is_some_and(is_busy)
    }

    /// Says why a mount does not serve, unless a later reload has removed it.
    fn failure(&self, id: MountId) -> Option<String> {
        let point = self.conf.mount(id)?.point.to_string_lossy();
        let cause = match self.mounts.get(&id) {
            Some(slot) if slot.renewal().is_some() => "not changed in time: still trying",
            Some(slot) if slot.is_serving() => return None,
            _ if self.is_attaching(id) => "not attached in time: still trying",
            slot => slot
                .and_then(|slot| slot.failure.as_deref())
                .unwrap_or("detached by another request"),
        };
        Some(format!("mount {point:.1024}: {cause:.1024}"))
    }
}

/// Joins the failures of mounts into the error of a reload; None if there are none.
fn report(failures: Vec<String>) -> Option<String> {
    let mut text = String::new();
    for (listed, failure) in failures.iter().enumerate() {
        if text.len() >= LIST_MAX {
            text += &format!("{} more: see the log; ", failures.len() - listed);
            break;
        }
        text += &format!("{failure}; ");
    }
    (!text.is_empty()).then(|| text + "the rest of the configuration is in effect")
}

/// Says why a reload cannot apply `new`, and what can.  A restart or a start applies all changes,
/// so the most dangerous one decides.
fn obstacle(old: &Conf, new: &Conf) -> Option<String> {
    let what = changed_fixed_statement(old, new)?;
    let is_static = |conf: &Conf| conf.node != NodeId(0);
    // The parent must not access a mount.
    let is_local = || !old.mounts.iter().any(|m| new.data.starts_with(&m.point));
    Some(
        if new.data != old.data && is_local() && setup::is_unused(&new.data) {
            format!(
                "data cannot change: {} is empty, so a restart would take this node out of its \
             cluster and start it without files: undo the change, and follow \
             \"Moving the data directory\" in dfs-guide(7)",
                new.data.display()
            )
        } else if new.data != old.data {
            "data cannot change: a copy that was made while dfsd ran is unusable: \
         undo the change, and follow \"Moving the data directory\" in dfs-guide(7)"
                .into()
        } else if new.cluster != old.cluster && is_static(old) && is_static(new) {
            "cluster cannot change: a cluster keeps its name: undo the change".into()
        } else if new.socket != old.socket {
            NEW_SOCKET.into()
        } else if new.lock_lease != old.lock_lease {
            "lock lease cannot change: stop the programs that hold locks on this node, \
         then run dfsctl restart"
                .into()
        } else {
            format!("{what} cannot change: run dfsctl restart")
        },
    )
}

/// Returns the first changed statement that cannot change while dfsd runs.
fn changed_fixed_statement(old: &Conf, new: &Conf) -> Option<&'static str> {
    // A reload applies the fields that are ignored here.
    #[rustfmt::skip]
    let Conf {
        cluster, node, listen, data, socket, lock_lease, peers, discover, skips_drive_flush,
        name: _, socket_group: _, log_limit: _, log_slow: _, reserve: _, scrub_rate: _,
        scrub_hours: _, scrub_interval: _, mounts: _, hooks: _, services: _,
    } = old;
    let sorted = |peers: &[Peer]| {
        let fixed = |&Peer { id, addr, descr: _ }| (id, addr);
        let mut peers: Vec<_> = peers.iter().map(fixed).collect();
        peers.sort();
        peers
    };
    let same = [
        ("cluster", *cluster == new.cluster),
        ("node", *node == new.node),
        ("listen", *listen == new.listen),
        ("data", *data == new.data),
        ("socket", *socket == new.socket),
        ("lock lease", *lock_lease == new.lock_lease),
        ("peer", sorted(peers) == sorted(&new.peers)),
        ("discover", *discover == new.discover),
        ("drive flush", *skips_drive_flush == new.skips_drive_flush),
    ];
    let (what, _) = same.into_iter().find(|(_, same)| !same)?;
    Some(what)
}

/// Whether a mount's options have changed in a way that needs a new fused, which reads them only
/// when it starts.  A change of `id`, `auto` or a service's rule does not count.
fn needs_new_fused(old: &Mount, new: &Mount) -> bool {
    *old != Mount {
        id: old.id,
        auto: old.auto,
        service: old.service.clone(),
        ..new.clone()
    }
}

/// Gives each mount in `new` the ID that its mount point had in `old`, or an unused one.  raftd and
/// mount_dfs(8) refer to mounts by ID.
fn keep_ids(old: &[Mount], new: &mut [Mount], next: &mut u32) {
    for m in new.iter_mut() {
        m.id = match old.iter().find(|was| was.point == m.point) {
            Some(was) => was.id,
            None => {
                *next += 1;
                MountId(*next - 1)
            }
        };
    }
    new.sort_by_key(|m| m.id);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount(id: u32, point: &str) -> Mount {
        Mount::new(MountId(id), point.into())
    }

    #[test]
    fn mount_ids_survive_a_reload() {
        let old = [mount(0, "/a"), mount(3, "/b")];
        let mut next = 5;
        let mut new = [mount(0, "/new"), mount(1, "/b"), mount(2, "/other")];
        keep_ids(&old, &mut new, &mut next);
        let got: Vec<_> = new.iter().map(|m| (m.id.0, m.point.to_str())).collect();
        let want = [(3, Some("/b")), (5, Some("/new")), (6, Some("/other"))];
        assert_eq!(got, want);
        assert_eq!(next, 7);
    }

    #[test]
    fn a_long_report_fits_a_frame() {
        let text = report(vec!["x".repeat(2998); 100]).unwrap();
        let want = "98 more: see the log; the rest of the configuration is in effect";
        assert_eq!(text.get(6000..), Some(want));
    }
}
