//! Which files leave a full archive. Pure.
//!
//! Floods take only the room that the other files leave, which is at least a tenth: the last words
//! of a crash are often a flood. Of either sort, the oldest file of the largest app in the largest
//! namespace goes, so that each gets an equal share.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::ArchiveLimits;
use crate::search::LogFile;

/// A file is a flood if it has more than a burst, and than the rate fills in its time.
const BURST_BYTES: u64 = 1 << 20;
const BYTES_PER_HOUR: u64 = 10 << 20;
/// A small file counts as this share of the budget, which limits the number of files.
const FILES_MAX: u64 = 20_000;
/// What a file and its directory take on the disk at least.
const FILE_BYTES_MIN: u64 = 8 << 10;

fn is_flood(file: &LogFile) -> bool {
    let seconds = u64::try_from(file.last.as_second() - file.first.as_second()).unwrap_or(0);
    file.bytes > BURST_BYTES.saturating_add(seconds.saturating_mul(BYTES_PER_HOUR / 3_600))
}

/// Files or groups of them, with their cost.
#[derive(Default)]
struct Group<T> {
    bytes: u64,
    members: T,
}

/// By namespace and app, each with the newest file first.
type Namespaces<'f> = BTreeMap<&'f str, Group<BTreeMap<&'f str, Group<Vec<&'f LogFile>>>>>;

/// The files to remove.
pub(super) fn choose(files: &[LogFile], limits: ArchiveLimits, now: Timestamp) -> Vec<&LogFile> {
    let cost = |file: &LogFile| file.bytes.max(limits.bytes / FILES_MAX).max(FILE_BYTES_MIN);
    let (mut victims, mut kept): (Vec<_>, Vec<_>) =
        files.iter().partition(|file| now.duration_since(file.last) > limits.age);
    kept.sort_by_key(|file| std::cmp::Reverse(file.first));
    let mut total = 0;

    for (are_floods, limit) in [(false, limits.bytes - limits.bytes / 10), (true, limits.bytes)] {
        let mut namespaces = Namespaces::new();
        for file in kept.iter().filter(|file| is_flood(file) == are_floods) {
            let namespace = namespaces.entry(&file.origin.namespace).or_default();
            let app = namespace.members.entry(&file.origin.app).or_default();
            app.members.push(file);
            total += cost(file);
            (app.bytes, namespace.bytes) = (app.bytes + cost(file), namespace.bytes + cost(file));
        }

        while total > limit
            && let Some(namespace) = namespaces.values_mut().max_by_key(|group| group.bytes)
            && let Some(app) = namespace.members.values_mut().max_by_key(|group| group.bytes)
            && let Some(file) = app.members.pop()
        {
            (app.bytes, namespace.bytes) = (app.bytes - cost(file), namespace.bytes - cost(file));
            total -= cost(file);
            victims.push(file);
        }
    }
    victims
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;
    use proptest::prelude::{prop, prop_assert, proptest};

    use super::*;
    use crate::origin::LogOrigin;

    const HOUR: i64 = 3_600;
    const MIB: u64 = 1 << 20;

    /// A file of `NAMESPACE/APP` that was written in these seconds.
    fn file(app: &str, bytes: u64, [first, last]: [i64; 2]) -> LogFile {
        let (namespace, app) = app.split_once('/').unwrap();
        let [namespace, app, pod, container] = [namespace, app, "p", "c"].map(str::to_owned);
        let [first, last] = [first, last].map(|second| Timestamp::from_second(second).unwrap());
        let origin = LogOrigin { namespace, app, pod, container };
        LogFile { origin, path: Default::default(), opened: None, first, last, bytes }
    }

    fn victims(files: &[LogFile], bytes: u64) -> Vec<usize> {
        let limits = ArchiveLimits { bytes, age: SignedDuration::from_hours(100) };
        let victims = choose(files, limits, Timestamp::from_second(101 * HOUR).unwrap());
        let position = |victim: &&LogFile| files.iter().position(|it| std::ptr::eq(it, *victim));
        victims.iter().filter_map(position).collect()
    }

    #[test]
    fn old_files_go_whatever_the_room() {
        let files = [file("a/x", 1, [0, HOUR - 1]), file("a/x", 1, [0, HOUR])];
        assert_eq!(victims(&files, 100 * MIB), [0]);
    }

    #[test]
    fn the_largest_app_of_the_largest_namespace_loses_its_oldest_file() {
        let at = |hour: i64| [hour * HOUR, (hour + 1) * HOUR];
        let files = [
            file("a/x", 5 * MIB, at(1)),
            file("b/x", 2 * MIB, at(2)),
            file("b/y", 2 * MIB, at(4)),
            file("b/y", 2 * MIB, at(3)),
        ];
        assert_eq!(victims(&files, 13 * MIB), [0; 0]);
        assert_eq!(victims(&files, 11 * MIB), [3]);
        assert_eq!(victims(&files, 9 * MIB), [3, 0]);
    }

    #[test]
    fn a_full_archive_has_room_for_the_last_words_of_a_crash() {
        let mut files = Vec::from_iter((1..=100).map(|hour| file("a/x", MIB, [hour * HOUR; 2])));
        files.push(file("a/y", 5 * MIB, [100 * HOUR; 2]));
        assert_eq!(victims(&files, 100 * MIB), Vec::from_iter(0..10));
    }

    proptest! {
        #[test]
        fn a_flood_pushes_out_no_other_file(
            quiet in prop::collection::vec(("[ab]/[xy]", 1..MIB, 1..100_i64), 0..20),
            floods in prop::collection::vec(("[ab]/[xy]", 2 * MIB..10 * MIB), 0..20),
            budget in MIB..30 * MIB,
        ) {
            let quiet = quiet.iter().map(|(app, bytes, hour)| file(app, *bytes, [hour * HOUR; 2]));
            let mut files = Vec::from_iter(quiet);
            let (count, before) = (files.len(), victims(&files, budget));
            files.extend(floods.iter().map(|(app, bytes)| file(app, *bytes, [100 * HOUR; 2])));

            let after = victims(&files, budget);
            prop_assert!(after.iter().filter(|at| **at < count).eq(&before));
            let kept = files.iter().enumerate().filter(|(at, _)| !after.contains(at));
            prop_assert!(kept.map(|(_, file)| file.bytes).sum::<u64>() <= budget);
        }
    }
}
