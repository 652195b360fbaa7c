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

//! Scripted tests of indirect writes, which create backing files before their entry is committed.

use super::Scenario;
use super::test_file::TestFile;
use crate::kernel::disk::wait_for_sync;
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::*;
use crate::scenario::fault::Outage::*;
use crate::scenario::formation::Layout;
use crate::scenario::secs;
use std::thread::scope;

pub const SCENARIOS: &[Scenario] = scenarios![power_loss_in_first_indirect_write,];

/// A power loss takes back the first write to a file, and leaves no backing file behind.
fn power_loss_in_first_indirect_write() {
    let cluster = Cluster::form(Layout::static_peers(1));
    for round in 0..40 {
        let file = TestFile::create_unwritten(&cluster, &format!("file{round}"));
        let outage = scope(|threads| {
            threads.spawn(|| file.write_max(0));
            for _ in 0..=round % 2 {
                wait_for_sync(1, secs(1));
            }
            cluster.inject(Down(1, PowerLoss))
        });
        cluster.heal(outage);
        cluster.expect_members();
    }
    cluster.finish();
    cluster.expect_space_returned();
}
