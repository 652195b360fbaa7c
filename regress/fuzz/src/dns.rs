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

//! DNS answers: each host comes from within one SRV record, is a domain name within the limits of
//! RFC 1035, and survives being encoded again without compression.

use crate::Target;

#[allow(dead_code)]
#[path = "../parsers/srv.rs"]
mod srv;

/// The owner of each record in the samples: a pointer to the name in the question.
const OWNER: &[u8] = b"\xc0\x0c";
const CNAME: u8 = 5;
const SRV: u8 = 33;

pub const TARGET: Target = Target {
    name: "dns",
    count: 100_000,
    separator: OWNER,
    samples,
    check,
};

fn answer(records: &[(u8, Vec<u8>)]) -> Vec<u8> {
    let mut out = vec![0, 1, 0x81, 0x80, 0, 1];
    out.extend((records.len() as u16).to_be_bytes());
    out.extend(b"\0\0\0\0\x04_dfs\x04_tcp\x07example\0\0\x21\0\x01");
    for (kind, data) in records {
        let len = (data.len() as u16).to_be_bytes();
        out.extend([OWNER, &[0, *kind, 0, 1, 0, 0, 0, 60], &len, data].concat());
    }
    out
}

fn record(host: &str, port: u16) -> (u8, Vec<u8>) {
    assert!(host.len() < 255, "name of {} bytes", host.len() + 1);
    let mut data = [0, 0, port].map(u16::to_be_bytes).concat();
    for label in host.split_terminator('.') {
        assert!((1..=63).contains(&label.len()), "bad label in {host:?}");
        data.push(label.len() as u8);
        data.extend(label.bytes());
    }
    data.push(0);
    (SRV, data)
}

fn samples() -> Vec<Vec<u8>> {
    let compressed = |prefix: &str| {
        let (kind, data) = record(prefix, 7400);
        (kind, [&data[..data.len() - 1], b"\xc0\x16"].concat())
    };
    vec![
        answer(&[record("a.example.", 7400), record("", 0)]),
        answer(&[(CNAME, OWNER.into()), compressed("a."), compressed("b.c.")]),
        answer(&[compressed(&format!("{}.", "a".repeat(60)).repeat(4))]),
    ]
}

/// The ports of the SRV records in an accepted answer, found without following any pointer.
fn ports(answer: &[u8]) -> Vec<u16> {
    let number = |at: usize| u16::from_be_bytes([answer[at], answer[at + 1]]);
    let skip_name = |mut at: usize| loop {
        match answer[at] {
            0 => return at + 1,
            192.. => return at + 2,
            len => at += 1 + usize::from(len),
        }
    };
    let mut at = (0..number(4)).fold(12, |at, _| skip_name(at) + 4);
    let mut ports = Vec::new();
    for _ in 0..number(6) {
        let data = skip_name(at) + 10;
        at = data + usize::from(number(data - 2));
        if number(data - 10) == u16::from(SRV) {
            assert_eq!(
                skip_name(data + 6),
                at,
                "the host does not end with its record"
            );
            ports.push(number(data + 4));
        }
    }
    ports
}

fn check(input: &[u8]) -> bool {
    let Some(hosts) = srv::decode(input) else {
        return false;
    };
    let records = Vec::from_iter(hosts.iter().map(|(host, port)| record(host, *port)));
    assert_eq!(
        Vec::from_iter(hosts.iter().map(|(_, port)| *port)),
        ports(input)
    );
    assert_eq!(srv::decode(&answer(&records)), Some(hosts));
    !records.is_empty()
}
