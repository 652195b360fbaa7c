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

//! dfsd.conf: a file has either errors or a result, which is within the limits of dfsd.conf(5)
//! and is printed in a form that parses back to the same.

use crate::Target;
use crate::input::source_path;
use common::conf::{self, Conf};
use config::{file, grammar, parser::Parser, print::print_config};
use std::fs;
use std::path::Path;

pub const TARGET: Target = Target {
    name: "conf",
    count: 10_000,
    separator: b"\n",
    samples,
    check,
};

/// The production parser, without access to files or name servers.
#[allow(dead_code)]
#[path = "../parsers/config"]
mod config {
    pub mod check;
    pub mod grammar;
    mod hook;
    mod lex;
    mod mount;
    pub mod parser;
    pub mod print;
    mod service;
    mod value;

    pub mod file {
        use std::cell::RefCell;
        use std::path::Path;

        pub type FileId = u8;

        thread_local!(pub static MAIN: RefCell<Vec<u8>> = RefCell::default());

        pub fn read_config(path: &Path) -> Result<(String, FileId), String> {
            match path.to_str() {
                Some("dfsd.conf") => Ok((MAIN.with_borrow(|text| common::text::decode(text)), 0)),
                Some("more.conf") => Ok(("point = \"/more\"\nmount $point\n".into(), 1)),
                _ => Err("no such file".into()),
            }
        }
    }

    mod host {
        pub fn first_address(name: &str) -> Result<std::net::IpAddr, String> {
            match name {
                "localhost" => Ok([127, 0, 0, 1].into()),
                _ => Err("no such host".into()),
            }
        }
    }
}

fn samples() -> Vec<Vec<u8>> {
    let dir = fs::read_dir(source_path("regress/config")).expect("regress/config");
    let mut paths: Vec<_> = dir.map(|entry| entry.expect("entry").path()).collect();
    paths.retain(|path| path.extension().is_some_and(|e| e == "in" || e == "ok"));
    paths.sort();
    paths.push(source_path("etc/examples/dfsd.conf"));
    let mut all: Vec<_> = paths
        .iter()
        .map(|path| fs::read(path).expect("read"))
        .collect();
    all.extend(["include more.conf\n", "include dfsd.conf\n"].map(Vec::from));
    let utf16 = "\u{feff}mount \"/\u{1f4c1}\"\r\n".encode_utf16();
    all.push(utf16.flat_map(u16::to_le_bytes).collect());
    all
}

/// The steps of `config::load`, without its logging.
fn load(text: &[u8]) -> Result<Conf, Vec<String>> {
    file::MAIN.set(text.to_vec());
    let path = Path::new("dfsd.conf");
    let mut draft = Default::default();
    let mut parser = Parser::new(grammar::KEYWORDS, &[]);
    parser
        .parse_file(path, grammar::STATEMENTS, &mut draft)
        .expect("dfsd.conf");
    parser.check_unused_macros(grammar::STATEMENTS);
    let conf = config::check::finish(&mut parser, path, draft);
    assert_eq!(conf.is_some(), parser.errors.is_empty());
    conf.ok_or(parser.errors)
}

fn check(input: &[u8]) -> bool {
    match load(input) {
        Ok(conf) => {
            check_limits(&conf);
            assert_eq!(load(print_config(&conf).as_bytes()), Ok(conf));
            true
        }
        Err(errors) => {
            for error in errors {
                let (_, place) = error.split_once(".conf:").expect("a file name");
                assert!(
                    !place.starts_with('0') && !error.contains('\n'),
                    "{error:?}"
                );
            }
            false
        }
    }
}

fn check_limits(c: &Conf) {
    assert!(c.cluster.is_empty() || conf::is_cluster_name(&c.cluster));
    assert!(c.peers.is_empty() || c.peer(c.node).is_some());
    assert!(c.peers.len() <= conf::VOTERS_MAX && c.mounts.len() <= conf::MOUNTS_MAX);
    assert!(c.discover.len() <= conf::SOURCES_MAX && c.hooks.len() <= common::hook::HOOKS_MAX);
    assert!(conf::LOCK_LEASE_RANGE.contains(&c.lock_lease.as_secs()));
    assert!(c.log_limit == 0 || conf::LOG_LIMIT_RANGE.contains(&c.log_limit));
    assert!(c.reserve == 0 || conf::RESERVE_RANGE.contains(&c.reserve));
    check_path(&c.data, conf::PATH_MAX);
    check_path(&c.socket, conf::SOCKET_PATH_MAX);
    for (i, peer) in c.peers.iter().enumerate() {
        assert!(conf::NODE_RANGE.contains(&peer.id.0) && peer.addr.port() != 0);
        assert!(
            c.peers[..i]
                .iter()
                .all(|p| p.id != peer.id && p.addr != peer.addr)
        );
    }
    for (i, mount) in c.mounts.iter().enumerate() {
        check_path(&mount.point, conf::PATH_MAX);
        check_path(&mount.subtree, conf::PATH_MAX);
        assert!(conf::TIMEOUT_RANGE.contains(&mount.timeout.as_secs()));
        assert!(u8::from(mount.ahead) + u8::from(mount.dirty) + u8::from(mount.strict) <= 1);
        assert!(mount.snapshots.is_none() || mount.read_only);
        assert!(!mount.overlaps(&c.data) && !c.socket.starts_with(&mount.point));
        assert!(!c.mounts[..i].iter().any(|m| m.overlaps(&mount.point)));
    }
}

pub fn check_path(path: &Path, longest: usize) {
    let text = path.to_str().expect("UTF-8");
    assert!(text.starts_with('/') && text.len() <= longest, "{text:?}");
    assert!(!text.contains(char::is_control), "{text:?}");
    assert!(
        !text.split('/').any(|name| name == "." || name == ".."),
        "{text:?}"
    );
}
