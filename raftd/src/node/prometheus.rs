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

//! The text format of Prometheus, version 0.0.4, without timestamps.

use common::histogram::{Counts, upper_bound};
use common::text::escape;
use std::fmt::Display;

/// The most characters of a label's value.  A line then fits a frame of the control socket.
const LABEL_MAX: usize = 1024;

/// Metrics, to which samples can be added in any order.
#[derive(Default)]
pub struct Exposition {
    /// The name of each metric and its lines, which the format requires to be adjacent.
    families: Vec<(&'static str, Vec<String>)>,
}

/// A metric, and the labels of the next sample.
pub struct Sample<'a> {
    name: &'static str,
    labels: Vec<String>,
    lines: &'a mut Vec<String>,
}

impl Exposition {
    pub fn gauge(&mut self, name: &'static str, help: &str) -> Sample<'_> {
        self.sample("gauge", name, help)
    }

    /// The name must end in `_total`.
    pub fn counter(&mut self, name: &'static str, help: &str) -> Sample<'_> {
        self.sample("counter", name, help)
    }

    pub fn histogram(&mut self, name: &'static str, help: &str) -> Sample<'_> {
        self.sample("histogram", name, help)
    }

    /// Begins a sample of the metric `name`.  Its first use adds the HELP and TYPE lines.
    fn sample(&mut self, kind: &str, name: &'static str, help: &str) -> Sample<'_> {
        let known = self.families.iter().rposition(|(other, _)| *other == name);
        let at = known.unwrap_or_else(|| {
            let head = [("HELP", help), ("TYPE", kind)];
            let head = head.map(|(word, text)| format!("# {word} {name} {text}"));
            self.families.push((name, head.into()));
            self.families.len() - 1
        });
        Sample {
            name,
            labels: Vec::new(),
            lines: &mut self.families[at].1,
        }
    }

    /// The lines of all metrics that have a sample.
    pub fn into_lines(self) -> impl Iterator<Item = String> {
        let families = self.families.into_iter().map(|(_, lines)| lines);
        // The first two lines are HELP and TYPE.
        families.filter(|lines| lines.len() > 2).flatten()
    }
}

impl Sample<'_> {
    /// Adds a label to the sample.  Its value is cut to `LABEL_MAX` characters, and escaped.
    pub fn label(mut self, name: &str, value: impl Display) -> Self {
        let value = escape(&format!("{:.LABEL_MAX$}", value.to_string()));
        let value = value.replace('\\', "\\\\").replace('"', "\\\"");
        self.labels.push(format!("{name}=\"{value}\""));
        self
    }

    /// Adds a sample whose value is a number.
    pub fn set(mut self, value: impl Display) {
        self.add_line("", value);
    }

    /// Adds a sample unless the value is unknown.
    pub fn set_known(self, value: Option<impl Display>) {
        if let Some(value) = value {
            self.set(value);
        }
    }

    /// Adds a sample of 1 or 0.
    pub fn flag(self, value: bool) {
        self.set(u8::from(value));
    }

    /// Adds the samples of a histogram, in seconds.
    pub fn counts(mut self, counts: &Counts) {
        let mut total = 0u64;
        for (bucket, count) in counts.buckets.iter().enumerate() {
            let bound = upper_bound(bucket).map(|bound| bound.as_nanos() as f64 / 1e9);
            let bound = bound.map_or("+Inf".into(), |bound| bound.to_string());
            total = total.saturating_add(*count);
            self.labels.push(format!("le=\"{bound}\""));
            self.add_line("_bucket", total);
            self.labels.pop();
        }
        self.add_line("_sum", counts.nanos as f64 / 1e9);
        self.add_line("_count", total);
    }

    fn add_line(&mut self, suffix: &str, value: impl Display) {
        let name = self.name;
        let labels = self.labels.join(",");
        self.lines.push(if labels.is_empty() {
            format!("{name}{suffix} {value}")
        } else {
            format!("{name}{suffix}{{{labels}}} {value}")
        });
    }
}
