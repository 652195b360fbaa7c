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

//! Parses the arguments of statements: numbers, sizes, paths and addresses.  Throughout,
//! `what` names the statement or option for the error message.

use super::host::first_address;
use super::lex::{Kind, is_word_char};
use super::parser::{Location, Parsed, Parser};
use super::print;
use common::conf;
use common::text::parse_size;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::path::PathBuf;

impl Parser {
    /// Consumes a word or string and converts it.  `wanted` describes it for the error message.
    fn value<T>(
        &mut self,
        what: &str,
        wanted: &str,
        at: &Location,
        convert: impl FnOnce(&str) -> Result<T, String>,
    ) -> Parsed<T> {
        let text = self.string(wanted)?;
        convert(&text).map_err(|e| self.error(at, format!("{what} {}: {e}", show(&text))))
    }

    /// Consumes a decimal number within `range`.  `what` names the statement for the error message.
    pub fn number(&mut self, what: &str, range: RangeInclusive<u64>, at: &Location) -> Parsed<u64> {
        self.value(what, "a number", at, |text| {
            if text.is_empty() || !text.bytes().all(|b| b.is_ascii_digit()) {
                return Err("not a number".into());
            }
            let number = text.parse().ok().filter(|n| range.contains(n));
            number.ok_or_else(|| format!("out of range ({} to {})", range.start(), range.end()))
        })
    }

    /// Consumes a size such as 256M, and returns it in bytes.  It must be within `range`.
    pub fn size(&mut self, what: &str, range: RangeInclusive<u64>, at: &Location) -> Parsed<u64> {
        let mut text = self.string("a size")?;
        // The unit may be a word of its own, as in "256 MB".
        if matches!(self.peek(), Kind::Word(unit) if parse_size(&format!("{text} {unit}")).is_some())
        {
            text += &self.word("a unit")?;
        }
        let low = print::size(*range.start());
        let high = print::size(*range.end());
        let cause = match parse_size(&text) {
            Some(Some(n)) if range.contains(&n) => return Ok(n),
            Some(_) => format!("out of range ({low} to {high})"),
            None => "not a size such as 256M or 1.5G".into(),
        };
        Err(self.error(at, format!("{what} {}: {cause}", show(&text))))
    }

    /// Consumes `yes` or `no`, and stores the choice in `into`.
    pub fn yesno(&mut self, into: &mut bool) -> Parsed<()> {
        *into = self.take_word("yes");
        if *into || self.take_word("no") {
            Ok(())
        } else {
            Err(self.expected(&format!("yes or no after {}", self.rule)))
        }
    }

    /// A string of 1 to `longest` bytes.
    pub fn text(&mut self, what: &str, longest: usize, at: &Location) -> Parsed<String> {
        let text = self.string("a string")?;
        if (1..=longest).contains(&text.len()) {
            Ok(text)
        } else {
            Err(self.error(at, format!("{what}: must be 1 to {longest} bytes long")))
        }
    }

    /// The path of a file or socket.
    pub fn path(&mut self, what: &str, longest: usize, at: &Location) -> Parsed<PathBuf> {
        self.value(what, "a path", at, |text| {
            if text.ends_with('/') {
                Err("names a directory: add the file name".into())
            } else {
                canonical_path(text, longest)
            }
        })
    }

    /// The path of a directory.  Final slashes are dropped.
    pub fn directory(&mut self, what: &str, at: &Location) -> Parsed<PathBuf> {
        self.value(what, "a path", at, |text| {
            match text.trim_end_matches('/') {
                "" if !text.is_empty() => Ok("/".into()),
                text => canonical_path(text, conf::PATH_MAX),
            }
        })
    }

    /// Consumes a numeric address or a host name, which is resolved at once.
    pub fn address(&mut self, what: &str, at: &Location) -> Parsed<IpAddr> {
        self.value(what, "an address", at, resolve)
    }

    /// An optional `port N`.
    pub fn port(&mut self, at: &Location) -> Parsed<Option<u16>> {
        if !self.take_word("port") {
            return Ok(None);
        }
        let port = self.number("port", conf::PORT_RANGE, at)?;
        Ok(u16::try_from(port).ok())
    }

    /// A host name that is resolved later, if at all.
    pub fn host_name(&mut self, what: &str, at: &Location) -> Parsed<String> {
        self.value(what, "a host name", at, |name| {
            if name.len() <= conf::PATH_MAX && is_host_name(name) {
                Ok(name.into())
            } else {
                Err("not a host name".into())
            }
        })
    }

    /// Consumes the numeric address of a multicast group.
    pub fn multicast_group(&mut self, at: &Location) -> Parsed<IpAddr> {
        self.value("multicast", "an address", at, |text| match text.parse() {
            // Nodes would send to it from link-local addresses, which peers cannot use.
            Ok(IpAddr::V6(group)) if group.is_multicast() && group.segments()[0] & 0xf < 5 => {
                Err("scope smaller than a site: use ff15::74".into())
            }
            Ok(group) if group.is_multicast() => Ok(group),
            _ => Err("not a multicast group".into()),
        })
    }
}

/// Formats a value as the file would have it, quoted only if necessary.
pub fn show(text: &str) -> String {
    if !text.is_empty() && text.chars().all(is_word_char) {
        text.to_string()
    } else {
        print::quote(text)
    }
}

/// Accepts only one spelling of each path, so that paths can be compared as text.
fn canonical_path(text: &str, longest: usize) -> Result<PathBuf, String> {
    let rest = text.strip_prefix('/').ok_or("not an absolute path")?;
    if text.len() > longest {
        return Err(format!("longer than {longest} bytes"));
    }
    if rest.split('/').any(|name| matches!(name, "" | "." | "..")) {
        return Err("must not contain \"//\", \".\" or \"..\"".into());
    }
    Ok(text.into())
}

/// Returns a numeric address, or the first address of a host name.
fn resolve(text: &str) -> Result<IpAddr, String> {
    let ip = match text.parse::<IpAddr>() {
        Ok(ip) => ip,
        Err(_) if !is_host_name(text) => return Err("not an address or a host name".into()),
        Err(_) => first_address(text)?,
    };
    match ip.to_canonical() {
        ip if ip.is_multicast() || ip == Ipv4Addr::BROADCAST => {
            Err("not the address of a node".into())
        }
        // It has no meaning without an interface, which differs from node to node.
        IpAddr::V6(ip) if ip.is_unicast_link_local() => Err("link-local address".into()),
        ip => Ok(ip),
    }
}

/// Rejects names like "1" or "0x7f.1", which getaddrinfo(3) would take for addresses.
fn is_host_name(text: &str) -> bool {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let name = text.trim_end_matches('.');
    let last = name.rsplit('.').next().unwrap_or_default();
    let number = last.bytes().all(|b| b.is_ascii_digit()) || last.starts_with("0x");
    text.chars().all(allowed) && !number
}
