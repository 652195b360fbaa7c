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

//! The names of nodes: their syntax, and the translation between names and node IDs.
//!
//! Each node chooses its own name, so names need not be unique.  Only the ID identifies a node.

use crate::conf::is_cluster_name;
use crate::fs::NodeId;
use serde::{Deserialize, Serialize};

/// Words that an administrator may type in the place of a node without meaning one.
/// "dfsctl token witness" must not remove a node.
const RESERVED: &[&str] = &["follower", "help", "leader", "learner", "voter", "witness"];
/// Prepended to a host name that is not a valid node name, such as a reserved word or a number.
const HOST_PREFIX: &str = "host-";

/// Fails with the reason if `name` cannot be the name of a node.
pub fn check(name: &str) -> Result<(), &'static str> {
    if !is_cluster_name(name) {
        Err("must be 1 to 63 letters, digits and ._-")
    } else if !name.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        Err("must begin with a letter or digit")
    } else if !name.contains(|c: char| c.is_ascii_alphabetic()) {
        Err("must contain a letter")
    } else if RESERVED.iter().any(|word| word.eq_ignore_ascii_case(name)) {
        Err("is a reserved word")
    } else {
        Ok(())
    }
}

/// The default name of a node: its host name without the domain.  None if that is unusable.
pub fn from_host(host: &str) -> Option<String> {
    let short = host.split('.').next().filter(|short| !short.is_empty())?;
    let candidates = [short.to_string(), format!("{HOST_PREFIX}{short}")];
    candidates.into_iter().find(|name| check(name).is_ok())
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeName {
    pub id: NodeId,
    pub name: String,
    /// The node is a former member.
    pub is_removed: bool,
}

/// The nodes whose names are known, sorted by ID.
#[derive(Clone, Debug, Default)]
pub struct NodeNames(pub Vec<NodeName>);

impl NodeNames {
    pub fn get(&self, id: NodeId) -> Option<&str> {
        let found = self.0.iter().find(|node| node.id == id);
        found.map(|node| node.name.as_str())
    }

    pub fn members(&self) -> impl Iterator<Item = &NodeName> {
        self.0.iter().filter(|node| !node.is_removed)
    }

    /// The nodes that `name` can mean, ignoring case.  Former members count only if no member has
    /// the name, so that a machine can keep its name when it joins again.
    pub fn candidates(&self, name: &str) -> Vec<NodeId> {
        let mut found = Vec::from_iter(&self.0);
        found.retain(|node| node.name.eq_ignore_ascii_case(name));
        if found.iter().any(|node| !node.is_removed) {
            found.retain(|node| !node.is_removed);
        }
        found.iter().map(|node| node.id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_no_id_address_option_or_keyword() {
        let longest = "x".repeat(63);
        let too_long = "x".repeat(64);
        for name in ["a", "3com", "Web_1.example", "witness2", longest.as_str()] {
            assert_eq!(check(name), Ok(()), "{name}");
        }
        let words = "3 +3 192.0.2.1 fe80::a -y Witness a=b a\nb \u{fc}".split(' ');
        for name in words.chain(["", "a b", too_long.as_str()]) {
            assert!(check(name).is_err(), "{name}");
        }
    }

    #[test]
    fn host_names() {
        for (host, want) in [
            ("web1.example.org", Some("web1")),
            ("42", Some("host-42")),
            ("witness.example.org", Some("host-witness")),
            ("(none)", None),
            ("", None),
        ] {
            assert_eq!(from_host(host).as_deref(), want, "{host}");
        }
    }
}
