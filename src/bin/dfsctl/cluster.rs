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

//! The output of dfsctl show cluster, as text and as JSON.

use crate::client::Records;
use crate::json::{array, object, quoted};
use crate::output::Align::{Left, Right};
use crate::output::{Column, or_dash, table, visible};
use common::ctl::PeerState;
use common::ctl::cluster::{CtlOverview, Scrub};
use common::ctl::snapshot::Utc;
use common::fs::NodeId;
use std::collections::BTreeSet;

struct Row<'a> {
    node: &'a CtlOverview,
    name: Option<&'a str>,
    state: PeerState,
}

pub fn text(records: &Records) -> String {
    let cluster = &records.cluster;
    let rows = records.overviews.iter().map(|node| Row {
        node,
        name: records.names.get(node.id),
        state: match node.release {
            _ if node.id == cluster.node => PeerState::ThisNode,
            Some(_) => PeerState::Up,
            None => PeerState::Down,
        },
    });
    let rows = Vec::from_iter(rows);
    let names = rows.iter().filter_map(|row| row.name);
    let name_width = names.map(str::len).fold("Name".len(), usize::max);
    let columns: &[Column<Row>] = &[
        ("Node", Right(5), |r| {
            or_dash(Some(r.node.id).filter(|id| *id != NodeId(0)))
        }),
        ("Name", Left(name_width + 1), |r| {
            or_dash(r.name.map(visible))
        }),
        ("Release", Left(8), |r| {
            or_dash(r.node.release.as_deref().map(visible))
        }),
        ("Scrubbed", Left(21), |r| match r.node.scrub {
            Scrub::Unknown => "-".into(),
            Scrub::NotRecorded => "none".into(),
            Scrub::Completed(time) => Utc(time).to_string(),
        }),
        ("State", Left(0), |r| r.state.to_string()),
    ];
    heading(records) + "\n" + &table(columns, &rows)
}

/// The line above the table: the name of the cluster, and whether this node is no member or the
/// nodes run different releases.
fn heading(records: &Records) -> String {
    let name = visible(&records.cluster.name);
    let releases = records.overviews.iter().filter_map(|n| n.release.as_ref());
    if name.is_empty() {
        "in no cluster".into()
    } else if !records.cluster.is_member {
        format!("cluster {name}, this node is not a member")
    } else if BTreeSet::from_iter(releases).len() > 1 {
        format!("cluster {name}, mixed releases")
    } else {
        format!("cluster {name}")
    }
}

pub fn json(records: &Records) -> String {
    let node = |node: &CtlOverview| {
        let (is_scrubbed, time) = match node.scrub {
            Scrub::Unknown => (None, None),
            Scrub::NotRecorded => (Some(false), None),
            Scrub::Completed(time) => (Some(true), Some(time)),
        };
        object(|o| {
            o.plain("id", node.id);
            o.node_name("name", &records.names, Some(node.id));
            o.plain("reporting", node.release.is_some());
            o.nullable("release", node.release.as_ref().map(quoted));
            o.nullable("scrubbed", is_scrubbed);
            o.nullable("last_scrub", time);
        })
    };
    let reply = object(|o| {
        o.string("cluster", &records.cluster.name);
        o.plain("member", records.cluster.is_member);
        o.plain("nodes", array(&records.overviews, node));
    });
    reply + "\n"
}
