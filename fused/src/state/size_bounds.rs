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

//! Bounds on the size that Linux has for a file, which tell an append from other writes.
//!
//! A WRITE has the flags of its descriptor, so it has O_APPEND even if the call had RWF_NOAPPEND.
//! Linux sends an append at its cached file size, so a WRITE at any other offset is not an append.
//! Mistaking an append for an ordinary write would overwrite remote appends.  The bounds therefore
//! widen before the kernel can adopt a size, and narrow only where its lock on the inode rules out
//! a race.

#[derive(Debug)]
pub struct SizeBounds {
    min: u64,
    max: u64,
    /// A reply may lower the kernel's size even after a later write, so writes no longer raise `min`.
    is_min_fixed: bool,
}

impl Default for SizeBounds {
    /// The bounds before the kernel has been sent any size.
    fn default() -> Self {
        SizeBounds {
            min: u64::MAX,
            max: 0,
            is_min_fixed: false,
        }
    }
}

impl SizeBounds {
    /// Records that the kernel may adopt `size`.
    pub fn include(&mut self, size: u64) {
        self.min = self.min.min(size);
        self.max = self.max.max(size);
    }

    /// Records that the kernel's size may grow to `size`.
    pub fn raise_max(&mut self, size: u64) {
        self.max = self.max.max(size);
    }

    /// Records that a write up to `end` succeeds.  Linux then raises its size under the lock that an
    /// append needs, and discards the attributes that were on their way.
    pub fn note_written(&mut self, end: u64) {
        if !self.is_min_fixed {
            self.min = self.min.max(end);
        }
    }

    /// Records a reply whose size Linux adopts even if a write has overtaken it.
    pub fn fix_min(&mut self) {
        self.is_min_fixed = true;
    }

    pub fn min(&self) -> u64 {
        self.min
    }

    pub fn may_exceed(&self, size: u64) -> bool {
        self.max > size
    }

    pub fn may_be(&self, size: u64) -> bool {
        (self.min..=self.max).contains(&size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_rules_out_an_older_size() {
        let mut bounds = SizeBounds::default();
        let possible = |it: &SizeBounds| Vec::from_iter((0..9).filter(|size| it.may_be(*size)));
        bounds.include(2);
        bounds.include(4);
        assert_eq!(possible(&bounds), [2, 3, 4]);
        bounds.raise_max(6);
        bounds.note_written(6);
        assert_eq!(possible(&bounds), [6]);
        bounds.include(5);
        bounds.fix_min();
        bounds.note_written(6);
        assert_eq!(possible(&bounds), [5, 6]);
    }
}
