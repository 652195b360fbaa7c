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

//! The list of checks.

mod append;
mod coherent;
mod dotdot;
mod durable;
mod exclusive;
pub mod groups;
mod pages;
mod reopen;
mod snapshot;
mod table;

use crate::fault::Result;
use crate::run::Run;

/// How often the nodes read during a check.
#[derive(Clone, Copy, PartialEq)]
pub enum Load {
    Any,
    /// Often enough for raftd to share its read lease with fused.
    Busy,
    /// Too rarely for that, so each open reaches raftd.
    Rare,
}

type Body = Box<dyn Fn(&Run) -> Result + Sync>;

pub struct Check {
    pub name: String,
    pub guarantee: String,
    pub load: Load,
    pub alone: bool,
    /// Records its attempts in the `Run`; an error means that it could not go on.
    pub body: Body,
}

impl Check {
    fn new(
        name: impl Into<String>,
        guarantee: impl Into<String>,
        body: impl Fn(&Run) -> Result + Sync + 'static,
    ) -> Check {
        Check {
            name: name.into(),
            guarantee: guarantee.into(),
            load: Load::Any,
            alone: false,
            body: Box::new(body),
        }
    }

    fn under(mut self, load: Load) -> Check {
        self.name += match load {
            Load::Any => "",
            Load::Busy => "/busy",
            Load::Rare => "/rare",
        };
        Check { load, ..self }
    }

    /// For a check that disturbs others.  Starting a process does: the child has copies of all
    /// descriptors for a moment, and on OpenBSD only the last close waits for the commit.
    fn alone(self) -> Check {
        Check {
            alone: true,
            ..self
        }
    }
}

pub fn all() -> Vec<Check> {
    [
        pages::checks(),
        reopen::checks(),
        dotdot::checks(),
        append::checks(),
        table::checks(),
        coherent::checks(),
        exclusive::checks(),
        groups::checks(),
        snapshot::checks(),
        durable::checks(),
    ]
    .into_iter()
    .flatten()
    .collect()
}
