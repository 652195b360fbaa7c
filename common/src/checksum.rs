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

//! Checksums of file data: one CRC-32C for each block of BLOCK bytes.  raftd computes and stores
//! them, and both raftd and fused verify what they read.  The values 0 to 2 are markers.

use crate::fs::BLOCK;
use crc32c::{crc32c, crc32c_append};

/// No checksum has been computed, or the block is a hole.
pub const UNKNOWN: u32 = 0;
/// The block must be fetched from a peer: it was corrupt before a write changed it, or this node
/// lacks its data.
pub const BAD: u32 = 1;
/// The block did not match its checksum before a write changed part of it.  It may still be intact:
/// after a crash, a block can already hold the data of later log entries.
pub const UNVERIFIED: u32 = 2;

static ZEROS: [u8; BLOCK as usize] = [0; BLOCK as usize];

/// Returns the CRC-32C of a block, padded with zeros if it is short.  Results up to `UNVERIFIED`
/// are raised, because those values are reserved as markers.
pub fn block_checksum(block: &[u8]) -> u32 {
    let rest = ZEROS.get(block.len()..).unwrap_or_default();
    crc32c_append(crc32c(block), rest).max(UNVERIFIED + 1)
}

/// Whether `bytes`, which start at a block boundary, match `checksums`, one checksum for each
/// block.  UNKNOWN (none computed) matches anything; any other value needs its block to be present.
pub fn verify_blocks(bytes: &[u8], checksums: &[u32]) -> bool {
    let mut blocks = bytes.chunks(BLOCK as usize);
    checksums.iter().all(|known| match (blocks.next(), *known) {
        (_, UNKNOWN) => true,
        (Some(block), known) => block_checksum(block) == known,
        (None, _) => false,
    })
}

/// Encodes checksums for fused: the file size in 8 bytes, then 4 bytes each, little-endian.
pub fn encode(size: u64, checksums: &[u32]) -> Vec<u8> {
    let checksums = checksums.iter().flat_map(|sum| sum.to_le_bytes());
    size.to_le_bytes().into_iter().chain(checksums).collect()
}

/// Decodes a file size and its block checksums.  Truncated input yields what is complete.
pub fn decode(bytes: &[u8]) -> (u64, Vec<u32>) {
    let (size, checksums) = bytes.split_first_chunk().unwrap_or((&[0; 8], &[]));
    let (words, _) = checksums.as_chunks();
    let checksums = words.iter().map(|sum| u32::from_le_bytes(*sum));
    (u64::from_le_bytes(*size), checksums.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_flipped_bit_fails_verification() {
        let mut bytes = vec![7; 2 * BLOCK as usize + 100];
        let sums: Vec<u32> = bytes.chunks(BLOCK as usize).map(block_checksum).collect();
        assert_eq!(decode(&encode(8292, &sums)), (8292, sums.clone()));
        assert!(verify_blocks(&bytes, &sums));
        for at in [0, 4095, 4096, 8191, 8192, 8291] {
            bytes[at] ^= 1;
            assert!(!verify_blocks(&bytes, &sums), "{at}");
            let mut unknown = sums.clone();
            unknown[at / BLOCK as usize] = UNKNOWN;
            assert!(verify_blocks(&bytes, &unknown));
            bytes[at] ^= 1;
        }
        // Zeros after the end of the file do not change the checksum.
        bytes.resize(3 * BLOCK as usize, 0);
        assert!(verify_blocks(&bytes, &sums));
        assert!(!verify_blocks(&bytes, &[sums[0], BAD, sums[2]]));
        assert!(!verify_blocks(&bytes, &[sums[0], UNVERIFIED, sums[2]]));
        assert!(!verify_blocks(&bytes[..4096], &sums), "the end is missing");
    }
}
