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

//! The programs of services.  Each uses guarded files in its volume for as long as that is mounted,
//! and knows nothing of leases.  check/guarded.rs has the rules, with the fencing number as the grant.

use super::Workload;
use super::caller::Caller;
use super::guarded::Holder;
use crate::client::{Client, Tenure};
use crate::host::Holding;
use crate::random::{millis, pick, range};
use common::conf::{Mount, MountId};
use common::msg::MountKey;
use common::service::ServiceRule;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

/// The ID of the first volume.  The other mounts of a host have lower ones.
const FIRST_MOUNT: u32 = 100;

/// The services of a cluster.  Each node with data has all of them in its dfsd.conf.
#[derive(Clone, Debug, Default)]
pub struct Services {
    pub names: &'static [&'static str],
    pub lease: Duration,
}

impl Services {
    /// Draws the volumes for one host's dfsd.conf.
    pub(super) fn draw_volumes(&self) -> impl Iterator<Item = Mount> {
        self.names.iter().zip(FIRST_MOUNT..).map(|(name, id)| {
            let mut mount = Mount::new(MountId(id), format!("/var/{name}").into());
            mount.subtree = format!("/{name}").into();
            mount.timeout = Duration::from_secs(*pick(&[5, 30, 30]));
            mount.auto = false;
            mount.local_lock = true;
            mount.wait = true;
            mount.service = Some(ServiceRule {
                name: name.to_string(),
                priority: *pick(&[0, 0, 1, 200]),
                lease: self.lease,
            });
            mount
        })
    }
}

impl Workload {
    /// Starts the fused and the program of a new volume.
    pub(super) fn start_program(self: &Arc<Self>, holding: Arc<Holding>, key: MountKey) {
        let host = holding.host.clone();
        let client = Client::new(&host, holding.volume.clone(), Some(key));
        let fused = client.clone();
        host.spawn("fused", move || fused.serve_mount());
        let workload = self.clone();
        let program = host.spawn("program", move || workload.run_program(&holding, &client));
        self.workers.lock().unwrap().push(program);
    }

    /// Reads the files and then changes them a few times, again and again.
    fn run_program(&self, holding: &Arc<Holding>, client: &Arc<Client>) {
        let files = &self.layout().volumes[holding.service.as_str()];
        let goes_on =
            || !self.is_stopped() && !client.is_unmounted() && !holding.state().is_stopping;
        while goes_on() {
            let mut caller = Caller::new(self, client);
            caller.holding = Some(holding.clone());
            let Ok(mut holder) = Holder::begin(&caller, files, holding.fence) else {
                sleep(millis(10, 500));
                continue;
            };
            holding.edit().has_read = true;
            for _ in (0..range(4..=30)).take_while(|_| goes_on()) {
                holder.change(Tenure::Mount);
                sleep(millis(2, 2000));
            }
            holder.finish();
        }
    }
}
