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

//! Decodes files that people edit, parses their values, and escapes text for a terminal or log.

/// What `decode` substitutes for invalid bytes.  It is a control character, so a parser
/// that rejects those rejects it too, while a real U+FFFD stays usable.
pub const INVALID: char = '\u{80}';

/// Decodes UTF-8, or UTF-16 with a byte order mark, into text with LF line ends.
/// A bare CR becomes LF only if the text has no LF at all.
pub fn decode(bytes: &[u8]) -> String {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| -> String {
        let to_unit = |pair: &[u8]| pair.try_into().map_or(INVALID as u16, unit);
        let chars = char::decode_utf16(bytes.chunks(2).map(to_unit));
        chars.map(|c| c.unwrap_or(INVALID)).collect()
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ => bytes.utf8_chunks().fold(String::new(), |mut text, chunk| {
            text += chunk.valid();
            text.extend(chunk.invalid().first().map(|_| INVALID));
            text
        }),
    };
    let line_end = if text.contains('\n') { '\n' } else { '\r' };
    // Concatenated files have a byte order mark at the start of a later line.
    let lines = text
        .split(line_end)
        .map(|line| line.trim_start_matches('\u{feff}').trim_end_matches('\r'));
    lines.collect::<Vec<_>>().join("\n")
}

/// Whether a terminal may act on `c`: the C0 and C1 controls, the Unicode line separators,
/// and the marks that change the direction of text.
pub fn is_unprintable(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces each unprintable character with its escape, such as `\n` or `\u{1b}`.
pub fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 1);
    for c in text.chars() {
        if is_unprintable(c) {
            out.extend(c.escape_default());
        } else {
            out.push(c);
        }
    }
    out
}

/// Parses a size such as `4096`, `256M`, `256 MB` or `1.5GiB`, in either case.  Every unit
/// is a power of 1024, and a fraction of a byte is rounded up.
/// Returns None if `text` is not a size, and Some(None) if it exceeds 64 bits.
pub fn parse_size(text: &str) -> Option<Option<u64>> {
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let shift = match text.get(number.len()..)?.to_ascii_uppercase().as_str() {
        "" | "B" => 0,
        "K" | "KB" | "KIB" => 10,
        "M" | "MB" | "MIB" => 20,
        "G" | "GB" | "GIB" => 30,
        "T" | "TB" | "TIB" => 40,
        _ => return None,
    };
    let number = number.trim_end_matches(' ');
    let split = number.split_once('.').filter(|_| shift > 0);
    let (whole, fraction) = split.unwrap_or((number, "0"));
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    if !is_digits(whole) || !is_digits(fraction) {
        return None;
    }
    let add_digit =
        |lower: u64, digit: u8| ((u64::from(digit - b'0') << shift) + lower).div_ceil(10);
    let fraction = fraction.bytes().rev().fold(0, add_digit);
    let whole = whole.parse::<u64>().ok();
    Some(whole.and_then(|n| n.checked_mul(1 << shift)?.checked_add(fraction)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes() {
        assert_eq!(parse_size("1.5G"), Some(Some(3 << 29)));
        assert_eq!(parse_size("1.001k"), Some(Some(1026)));
        assert_eq!(parse_size("0.0001K"), Some(Some(1)));
        assert_eq!(parse_size("7 B"), Some(Some(7)));
        assert_eq!(parse_size("16777216T"), Some(None));
        assert_eq!(parse_size("16777215.9999999999999999T"), Some(None));
        for text in [
            "", "K", "-1", "1.5", "1.G", ".5G", "1,5G", "1.2.3G", "0x10", "1E",
        ] {
            assert_eq!(parse_size(text), None, "{text}");
        }
    }

    #[test]
    fn unprintable_characters_are_escaped() {
        assert_eq!(escape("a \u{fc}\\"), "a \u{fc}\\");
        assert_eq!(escape("a\nb\0\u{1b}[1m"), "a\\nb\\u{0}\\u{1b}[1m");
        assert_eq!(escape("\u{9b}\u{2066}"), "\\u{9b}\\u{2066}");
    }
}
