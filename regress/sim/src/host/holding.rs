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

//! One grant of a service on one host, and the check that no two are within their leases at once.
//! The lease stands for the addresses of the service.

use super::Host;
use crate::kernel::{HARNESS, process};
use crate::report::count;
use crate::time::boottime;
use common::conf::Mount;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// All grants of the run, in the order in which they began.
static HOLDINGS: Mutex<Vec<Arc<Holding>>> = Mutex::new(Vec::new());

pub struct Holding {
    pub host: Arc<Host>,
    pub service: String,
    pub volume: Mount,
    pub fence: u64,
    state: Mutex<State>,
}

#[derive(Clone, Copy, Default)]
pub struct State {
    /// The end of the lease, on the host's boot clock.
    pub until: Duration,
    /// The service process has given up the grant, or has died.
    pub is_ended: bool,
    /// The service process has renewed the lease after its end, because its clock stood still.
    pub is_unsound: bool,
    /// The stop command has run.
    pub is_stopping: bool,
    /// The true time at which the start command ran.
    pub started_at: Option<Duration>,
    /// The program has read the files of the volume.
    pub has_read: bool,
}

impl Holding {
    /// Records a new grant.  Fails the seed if an earlier one is still within its lease.
    pub fn begin(host: &Arc<Host>, volume: &Mount, fence: u64, until: Duration) -> Arc<Holding> {
        let service = volume.service.as_ref().expect("a volume").name.clone();
        let earlier = Holding::all(&service);
        let index = host.index;
        if let Some(other) = earlier.iter().find(|it| it.is_within_lease()) {
            fail!(
                "service {service}: two leases at once: grant {} on h{}, grant {fence} on h{index}",
                other.fence,
                other.host.index
            );
        }
        count(match earlier.last() {
            None => "service: first grant",
            Some(last) if last.host.index == index => "service: granted to the same host again",
            Some(_) => "service: granted to another host",
        });
        let holding = Arc::new(Holding {
            host: host.clone(),
            service,
            volume: volume.clone(),
            fence,
            state: Mutex::default(),
        });
        holding.edit().until = until;
        HOLDINGS.lock().unwrap().push(holding.clone());
        holding
    }

    /// The grants of `service` so far, the oldest first.
    pub fn all(service: &str) -> Vec<Arc<Holding>> {
        let mut all = HOLDINGS.lock().unwrap().clone();
        all.retain(|it| it.service == service);
        all
    }

    /// The grant of `service` that is within its lease.
    pub fn current(service: &str) -> Option<Arc<Holding>> {
        let mut all = Holding::all(service).into_iter();
        all.find(|it| it.is_within_lease())
    }

    pub fn state(&self) -> State {
        *self.edit()
    }

    pub fn edit(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Whether a service process with a sound clock may have the addresses now.
    pub fn is_within_lease(&self) -> bool {
        let state = self.state();
        let now = process::within(self.host.index, HARNESS, boottime);
        !state.is_ended && !state.is_unsound && now < state.until
    }
}
