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

//! The recorded operations, by object.  Linearizability is checked for each object on its own.

use crate::check::Moment;
use crate::check::directory::Tree;
use crate::check::file::File;
use crate::check::linearize::{self, Event, Model};
use crate::kernel;
use std::collections::BTreeMap;
use std::mem::take;

/// The search is exponential in an object's indeterminate operations.
const INDETERMINATE_MAX: usize = 5;

pub fn now() -> Moment {
    Moment {
        stamp: kernel::stamp(),
        time: kernel::now(),
    }
}

pub struct Objects<M: Model>(BTreeMap<String, Vec<Event<M::Op>>>);

impl<M: Model> Default for Objects<M> {
    fn default() -> Self {
        Objects(BTreeMap::new())
    }
}

impl<M: Model> Objects<M> {
    pub fn push(&mut self, object: String, event: Event<M::Op>) {
        trace!("{object}: {event}");
        self.0.entry(object).or_default().push(event);
    }

    /// Whether the object has so many indeterminate operations that it should only be read.
    pub fn is_saturated(&self, object: &str) -> bool {
        let events = self.0.get(object).into_iter().flatten();
        events.filter(|event| event.end.is_none()).count() >= INDETERMINATE_MAX
    }

    fn append(&mut self, other: &mut Objects<M>) {
        for (object, events) in take(&mut other.0) {
            self.0.entry(object).or_default().extend(events);
        }
    }

    fn intervals(&mut self) -> impl Iterator<Item = (Moment, &mut Option<Moment>)> {
        self.0
            .values_mut()
            .flatten()
            .map(|event| (event.start, &mut event.end))
    }

    fn check(&self) {
        for (object, events) in &self.0 {
            if let Err(report) = linearize::check::<M>(events) {
                fail!("linearizability: {object}: {report}");
            }
        }
    }
}

#[derive(Default)]
pub struct History {
    pub files: Objects<File>,
    pub trees: Objects<Tree>,
}

impl History {
    /// Moves the events of `other` to this history.
    pub fn append(&mut self, other: &mut History) {
        self.files.append(&mut other.files);
        self.trees.append(&mut other.trees);
    }

    /// The start and end of each event.
    pub fn intervals(&mut self) -> impl Iterator<Item = (Moment, &mut Option<Moment>)> {
        self.files.intervals().chain(self.trees.intervals())
    }

    pub fn check(&self) {
        self.trees.check();
        self.files.check();
    }
}
