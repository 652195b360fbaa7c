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

//! Join tokens: a token has a valid cluster name, survives being encoded again, and is refused with
//! one wrong digit.  An input is tried as text, and as the bytes before the checksum.

use crate::Target;
use crate::input::SEPARATOR;
use common::conf::is_cluster_name;
use raftd::cluster::token::Token;

pub const TARGET: Target = Target {
    name: "token",
    count: 10_000,
    separator: SEPARATOR,
    samples,
    check,
};

fn samples() -> Vec<Vec<u8>> {
    let sample = |(addr, cluster): (&str, String)| {
        let addr = addr.parse().expect("address");
        let token = Token {
            secret: [1; 16],
            fingerprint: [2; 16],
            addr,
            cluster,
        };
        [
            postcard::to_vec(&token).expect("encode"),
            token.encode().expect("encode").into(),
        ]
    };
    [
        ("192.0.2.1:7400", "prod".into()),
        ("[2001:db8::1]:1", "a".repeat(63)),
    ]
    .map(sample)
    .concat()
}

fn check(input: &[u8]) -> bool {
    let crc = crc32c::crc32c(input);
    let bytes = input.iter().copied().chain(crc.to_le_bytes());
    let digits = bytes.flat_map(|byte| [byte >> 4, byte & 15]);
    let hex = digits.filter_map(|digit| char::from_digit(digit.into(), 16));
    let texts = [hex.collect(), String::from_utf8_lossy(input).into()];
    texts.into_iter().any(|text| check_text(text, crc as usize))
}

fn check_text(mut text: String, typo: usize) -> bool {
    let Some(token) = Token::parse(&text) else {
        return false;
    };
    assert!(is_cluster_name(&token.cluster));
    assert_eq!(Token::parse(&token.encode().expect("encode")), Some(token));
    let at = typo % text.len();
    text.replace_range(at..=at, if &text[at..=at] == "0" { "1" } else { "0" });
    assert_eq!(Token::parse(&text), None);
    true
}
