//! Finds the blocks of a large file that differ from an earlier version; pure.

use std::ops::Range;

use sha2::{Digest, Sha256};

/// The size of a block. The last one of a file may be shorter.
pub(crate) const BLOCK: u64 = 64 << 10;
/// How much of a file is compared at a time.
pub const WINDOW: u64 = 4096 * BLOCK;
/// The digest of a block of zeros, whether it is a hole or not.
pub(crate) const ZERO_BLOCK: BlockDigest = [0; 32];

/// The SHA-256 of a block, or zeros for a block of zeros.
pub type BlockDigest = [u8; 32];

/// The digest of a block.
pub(crate) fn digest(block: &[u8]) -> BlockDigest {
    if block.iter().all(|byte| *byte == 0) { ZERO_BLOCK } else { Sha256::digest(block).into() }
}

/// The ranges of a file in which the digests differ. `window` is the part of the file that the
/// digests are about.
pub(crate) fn differing_ranges(
    window: &Range<u64>,
    old: &[BlockDigest],
    new: &[BlockDigest],
) -> Vec<Range<u64>> {
    let mut ranges: Vec<Range<u64>> = Vec::new();
    let mut start = window.start;
    for index in 0.. {
        if start >= window.end {
            break;
        }
        let end = window.end.min(start + BLOCK);
        if old.get(index) != new.get(index) {
            match ranges.last_mut().filter(|last| last.end == start) {
                Some(last) => last.end = end,
                None => ranges.push(start..end),
            }
        }
        start = end;
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digests(content: &[u8]) -> Vec<BlockDigest> {
        content.chunks(BLOCK as usize).map(digest).collect()
    }

    proptest::proptest! {
        #![proptest_config(proptest::prelude::ProptestConfig::with_cases(32))]
        #[test]
        fn the_ranges_make_the_old_version_equal_to_the_new_one(
            length in 0_usize..(10 * BLOCK as usize),
            changes in proptest::collection::vec((0.0..1.0_f64, 0_u8..3), 0..12),
        ) {
            let new = vec![1; length];
            let mut old = new.clone();
            for (position, byte) in changes {
                if let Some(changed) = old.get_mut((position * length as f64) as usize) {
                    *changed = byte;
                }
            }
            let offset = 3 * WINDOW;
            let window = offset..offset + length as u64;
            let ranges = differing_ranges(&window, &digests(&old), &digests(&new));
            let mut transferred = 0;
            for range in &ranges {
                let (start, end) = ((range.start - offset) as usize, (range.end - offset) as usize);
                assert_ne!(old[start..end], new[start..end]);
                old[start..end].copy_from_slice(&new[start..end]);
                transferred += end - start;
            }
            assert!(old == new && transferred <= length);
            assert!(ranges.windows(2).all(|pair| pair[0].end < pair[1].start), "{ranges:?}");
        }
    }

    #[test]
    fn zeros_and_holes_have_the_same_digest() {
        assert_eq!(digest(&[0; 10]), digest(&[0; 20]));
        assert_ne!(digest(&[0; 10]), digest(&[1; 10]));
    }
}
