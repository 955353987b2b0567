//! Chooses the packs that a prune keeps; pure. A bad choice costs room or time, but no data.

use std::cmp::Reverse;
use std::collections::HashSet;

use super::catalog::Pack;
use crate::index::BlobKey;
use crate::packer::PACK_BLOBS_MAX;

/// So much unused data may stay, compared with the used data. restic has the same default.
const UNUSED_PERCENT: u64 = 5;
/// Packs below this part of the full size are merged, once there are so many of them.
const SMALL_PART: usize = 4;
const SMALL_PACKS_MIN: usize = 10;

/// How many bytes of a pack's blobs are needed, and how many are not.
#[derive(Clone, Copy)]
struct Load {
    number: usize,
    needed: u64,
    unused: u64,
}

impl Load {
    fn of(packs: &[Pack], number: usize, mut is_needed: impl FnMut(BlobKey) -> bool) -> Self {
        let mut load = Self { number, needed: 0, unused: 0 };
        for blob in &packs[number].blobs {
            let sum = if is_needed(blob.key()) { &mut load.needed } else { &mut load.unused };
            *sum += u64::from(blob.length);
        }
        load
    }

    fn needed_permille(&self) -> u64 {
        self.needed * 1000 / (self.needed + self.unused).max(1)
    }
}

/// Whether each pack stays in the index. Up to `budget` bytes of the others have to be written again.
pub(super) fn kept_packs(
    packs: &[Pack],
    used: &HashSet<BlobKey>,
    mut budget: u64,
    full_size: usize,
    may_remove: impl Fn(&Pack) -> bool,
) -> Vec<bool> {
    let mut loads = needed_packs(packs, used);
    loads.sort_by_key(Load::needed_permille);

    let allowed = loads.iter().map(|load| load.needed).sum::<u64>() * UNUSED_PERCENT / 100;
    let mut unused: u64 = loads.iter().map(|load| load.unused).sum();
    let is_small = |load: &Load| packs[load.number].size < (full_size / SMALL_PART) as u64;
    let is_crowded = |load: &Load| packs[load.number].blobs.len() >= PACK_BLOBS_MAX;
    let can_merge = |load: &Load| is_small(load) && !is_crowded(load);
    let merges = loads.iter().filter(|load| can_merge(load)).count() >= SMALL_PACKS_MIN;

    let mut kept = Vec::from_iter(packs.iter().map(|pack| pack.is_indexed && !may_remove(pack)));
    loads.retain(|load| !kept[load.number]);
    for load in &loads {
        let is_wasteful = load.unused > 0 && unused > allowed;
        if (is_wasteful || (merges && can_merge(load))) && load.needed <= budget {
            budget -= load.needed;
            unused -= load.unused;
        } else {
            kept[load.number] = true;
        }
    }
    kept
}

/// The packs that are needed. A blob with several copies counts for the pack that is used best.
fn needed_packs(packs: &[Pack], used: &HashSet<BlobKey>) -> Vec<Load> {
    let mut numbers: Vec<usize> = (0..packs.len()).collect();
    numbers.retain(|number| packs[*number].is_indexed);
    numbers.sort_by_cached_key(|number| {
        let load = Load::of(packs, *number, |blob| used.contains(&blob));
        Reverse((load.needed_permille(), load.needed))
    });

    let mut unplaced = used.clone();
    let place = |number| Load::of(packs, number, |blob| unplaced.remove(&blob));
    numbers.into_iter().map(place).filter(|load| load.needed > 0).collect()
}

#[cfg(test)]
mod tests {
    use rustic_core::Id;
    use rustic_core::repofile::BlobType;

    use super::*;
    use crate::index::IndexedBlob;

    /// The packs that stay. Each letter is a blob of 100 bytes, and capitals are used.
    fn kept(layout: &str, budget: u64) -> String {
        let blob = |letter: u8| IndexedBlob {
            offset: 0,
            length: 100,
            id: Id::new([letter; 32]),
            kind: BlobType::Data,
            uncompressed_length: None,
        };
        let pack = |letters: &str| Pack {
            size: 100 * letters.len() as u64,
            blobs: letters.bytes().map(blob).collect(),
            is_indexed: true,
            ..Pack::default()
        };
        let packs: Vec<Pack> = layout.split(' ').map(pack).collect();
        let used = (b'A'..=b'Z').map(|letter| blob(letter).key()).collect();

        let chosen = layout.split(' ').zip(kept_packs(&packs, &used, budget, 800, |_| true));
        Vec::from_iter(chosen.filter_map(|(pack, is_kept)| is_kept.then_some(pack))).join(" ")
    }

    #[test]
    fn the_emptiest_packs_are_rewritten_within_the_budget() {
        assert_eq!(kept("AB CDc Eef gh", 0), "AB CDc Eef");
        assert_eq!(kept("AB CDc Eef gh", 200), "AB CDc");
        assert_eq!(kept("AB CDc Eef gh", 999), "AB");
        assert_eq!(kept("ABCDEFGHIJKLMNOPQRST Uu", 999), "ABCDEFGHIJKLMNOPQRST Uu");
    }

    #[test]
    fn second_copies_go_and_many_small_packs_are_merged() {
        assert_eq!(kept("Aa AB Bb", 0), "AB");
        assert_eq!(kept("A B C XY", 9999), "A B C XY");
        assert_eq!(kept("A B C D E F G H I J XY", 9999), "XY");
    }
}
