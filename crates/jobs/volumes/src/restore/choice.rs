//! Chooses the snapshots from which a cluster or a volume is restored. Pure.
//!
//! A repository can have the backups of several clusters. A cluster that was restored keeps its ID
//! and gets a new *writer*, so each pair of the two is one *series* of backups.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
pub use pontoon_backup_types::moment::{Moment, short_id};
use pontoon_data_wire::backup_layout::{BackupKind, SavedVolume, TaggedSnapshot};

/// For how long a later series must have outlived an earlier one to count as its successor. Until
/// then, it may be a trial beside an original that was lost before its next backup.
const SUCCESSION_MIN: SignedDuration = SignedDuration::from_hours(7 * 24);

/// The snapshots that are the past of one series, the newest first: its own, and those that its
/// cluster had before. What another series of that cluster saves beside it is not.
///
/// Snapshots of a part of a set come last, so that a restore takes a set from one moment.
#[must_use]
pub fn history<'a>(all: &'a [TaggedSnapshot], host: &str, writer: &str) -> Vec<&'a TaggedSnapshot> {
    let mut found: Vec<_> = all.iter().filter(|it| it.snapshot.host == host).collect();
    let own = found.iter().filter(|it| it.tags.writer == writer);
    let first = own.map(|it| it.snapshot.time).min().unwrap_or(Timestamp::MAX);

    found.retain(|it| it.tags.writer == writer || it.snapshot.time < first);
    put_whole_sets_first(&mut found, RestoreScope::Everything);
    found
}

/// What a restore takes from the backup of a set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreScope {
    Everything,
    /// The volumes, without the bind mounts.
    Volumes,
    OneVolume,
}

impl RestoreScope {
    /// Whether a partial backup has all that a restore would take from the whole one before it.
    fn is_covered_by(self, part: &TaggedSnapshot, all: &[&TaggedSnapshot]) -> bool {
        let has = |volume: &SavedVolume| part.tags.volumes.iter().any(|it| it.uid == volume.uid);
        let earlier = all.iter().filter(|whole| {
            !whole.tags.is_partial
                && whole.snapshot.time < part.snapshot.time
                && whole.tags.volumes.iter().any(has)
        });
        let Some(whole) = earlier.max_by_key(|whole| whole.snapshot.time) else { return false };

        let mut lacking = whole.tags.volumes.iter().filter(|volume| !has(volume));
        let has_all = match self {
            Self::Everything => false,
            Self::Volumes => lacking.all(|volume| volume.bind_path().is_some()),
            Self::OneVolume => true,
        };
        // The output of a hook is saved without the pause that its set needs.
        has_all && (part.tags.is_consistent || !(whole.tags.is_consistent || whole.tags.is_dump))
    }
}

/// Sorts the newest first, and parts of sets last. A snapshot is a part if its tag says so and it
/// lacks something of the `scope`, or if its round has saved a volume of it with more others, as
/// after a dump that was refused.
pub fn put_whole_sets_first(snapshots: &mut [&TaggedSnapshot], scope: RestoreScope) {
    let all = snapshots.to_vec();
    let mut largest: BTreeMap<(Timestamp, &str), usize> = BTreeMap::new();
    for TaggedSnapshot { tags, .. } in snapshots.iter().copied() {
        for volume in &tags.volumes {
            let count = largest.entry((tags.round, &volume.uid)).or_default();
            *count = tags.volumes.len().max(*count);
        }
    }

    snapshots.sort_by_cached_key(|saved| {
        let TaggedSnapshot { snapshot, tags } = *saved;
        let mut counts = tags.volumes.iter().map(|volume| largest[&(tags.round, &*volume.uid)]);
        let is_part = match tags.is_partial {
            true => !scope.is_covered_by(saved, &all),
            false => counts.any(|count| count > tags.volumes.len()),
        };
        (is_part, std::cmp::Reverse(snapshot.time))
    });
}

/// Names the newest partial backup of a volume that a restore of the data from `time` passes over.
#[must_use]
pub fn note_on_newer_part(
    backups: &[&TaggedSnapshot],
    uid: &str,
    time: Timestamp,
    moment: &Moment,
) -> Option<String> {
    let parts = backups.iter().filter(|saved| saved.tags.is_partial).filter_map(|saved| {
        Some((&saved.snapshot, saved.tags.volumes.iter().find(|volume| volume.uid == uid)?))
    });
    let newer = parts.filter(|(part, _)| part.time > time && moment.admits(&part.id, part.time));
    let (part, volume) = newer.max_by_key(|(part, _)| part.time)?;
    Some(format!(
        "{} has a newer backup from {:.0}, which was passed over because it is partial; to use \
         it, run `pontoon volume restore {} -n {} --backup {}`",
        volume.title(),
        part.time,
        volume.claim.name,
        volume.claim.namespace,
        short_id(&part.id)
    ))
}

/// A note for each volume whose best backup among the `companions` isn't its newest.
#[must_use]
pub fn notes_on_newer_parts(companions: &[&TaggedSnapshot]) -> Vec<String> {
    let mut best: BTreeMap<&str, Timestamp> = BTreeMap::new();
    for saved in companions {
        for volume in &saved.tags.volumes {
            best.entry(&volume.uid).or_insert(saved.snapshot.time);
        }
    }
    let note = |(uid, time)| note_on_newer_part(companions, uid, time, &Moment::Newest);
    best.into_iter().filter_map(note).map(|note| format!("warning: {note}")).collect()
}

/// The snapshots from which the volumes and containers of a cluster's state come, the best first.
/// None is later than a wanted time. The ID of a state stands for its whole round.
#[must_use]
pub fn companions<'a>(
    all: &'a [TaggedSnapshot],
    state: &TaggedSnapshot,
    moment: &Moment,
) -> Vec<&'a TaggedSnapshot> {
    let mut found = history(all, &state.snapshot.host, &state.tags.writer);
    if !matches!(moment, Moment::Snapshot(_)) {
        found.retain(|saved| moment.admits(&saved.snapshot.id, saved.snapshot.time));
        return found;
    }

    // A retry belongs to the scheduled round, however late it comes, and so ranks last.
    let states = found.iter().filter(|saved| saved.tags.kind == BackupKind::Cluster);
    let times = states.map(|saved| saved.snapshot.time);
    let next_state = times.filter(|time| *time > state.snapshot.time).min();
    found.retain(|saved| saved.tags.round <= state.tags.round);
    found.sort_by_key(|saved| next_state.is_some_and(|next| saved.snapshot.time >= next));
    found
}

/// A note for all that the round of `state` has saved too late to be among its `companions`, and
/// that has no earlier backup.
#[must_use]
pub fn notes_on_late_backups(
    all: &[TaggedSnapshot],
    state: &TaggedSnapshot,
    companions: &[&TaggedSnapshot],
) -> Vec<String> {
    let subjects = |saved: &TaggedSnapshot| -> Vec<String> {
        match saved.tags.kind {
            BackupKind::Node => vec![format!("the containers of {}", saved.tags.node)],
            _ => saved.tags.volumes.iter().map(SavedVolume::title).collect(),
        }
    };
    let mut seen: BTreeSet<String> = companions.iter().copied().flat_map(subjects).collect();
    let past = history(all, &state.snapshot.host, &state.tags.writer).into_iter().rev();

    let (id, mut notes) = (short_id(&state.snapshot.id), Vec::new());
    for saved in past.filter(|saved| saved.tags.round == state.tags.round) {
        let time = saved.snapshot.time;
        for subject in subjects(saved).into_iter().filter(|subject| seen.insert(subject.clone())) {
            notes.push(format!(
                "warning: the first backup of {subject} was taken at {time:.0}, after the time \
                 you chose; to restore everything from that backup run, use `--time {id} \
                 --replace`"
            ));
        }
    }
    notes
}

/// The snapshot of a cluster's state. `cluster` is the beginning of a cluster's ID, and may have a
/// slash and a writer after it.
///
/// # Errors
/// When there is none, or only the user can choose among several series.
pub fn choose_state<'a>(
    all: &'a [TaggedSnapshot],
    cluster: Option<&str>,
    moment: &Moment,
) -> Result<&'a TaggedSnapshot, String> {
    let wanted = cluster.unwrap_or_default();
    let (host, writer) = wanted.split_once('/').map_or((wanted, None), |(a, b)| (a, Some(b)));
    let states = all.iter().filter(|it| it.tags.kind == BackupKind::Cluster);
    let is_wanted = |it: &&TaggedSnapshot| {
        it.snapshot.host.starts_with(host)
            && writer.is_none_or(|writer| it.tags.writer == writer)
            && moment.admits(&it.snapshot.id, it.snapshot.time)
    };

    let series = series_of(states.clone().filter(is_wanted));
    let is_continued = |one: &Series<'_>| {
        let end = &one.last.snapshot;
        let succeeds = |other: &Series<'_>| {
            other.last.snapshot.host == end.host
                && other.first > end.time
                && other.last.snapshot.time.duration_since(end.time) >= SUCCESSION_MIN
        };
        series.iter().any(succeeds)
    };
    let open: Vec<&Series<'a>> = series.iter().filter(|one| !is_continued(one)).collect();

    match open.as_slice() {
        [only] => Ok(only.last),
        [] => {
            let which = cluster.map_or("a cluster".to_owned(), |id| format!("the cluster {id}"));
            let known = series_of(states);
            let others = if known.is_empty() { "" } else { "; it has these:" };
            let (condition, known) = (moment.condition(), describe(known.iter()));
            Err(format!("the repository has no backup of {which}{condition}{others}{known}"))
        }
        _ => Err(format!(
            "the repository has backups of several clusters; choose one with --cluster:{}",
            describe(open.into_iter())
        )),
    }
}

/// The states in one series.
struct Series<'a> {
    first: Timestamp,
    last: &'a TaggedSnapshot,
}

fn series_of<'a>(states: impl Iterator<Item = &'a TaggedSnapshot>) -> Vec<Series<'a>> {
    let mut all: BTreeMap<(&str, &str), Series<'a>> = BTreeMap::new();
    for it in states {
        let (key, time) = ((&*it.snapshot.host, &*it.tags.writer), it.snapshot.time);
        let series = all.entry(key).or_insert(Series { first: time, last: it });
        series.first = series.first.min(time);
        if time > series.last.snapshot.time {
            series.last = it;
        }
    }
    all.into_values().collect()
}

/// A line for each series.
fn describe<'a, 'b: 'a>(series: impl Iterator<Item = &'a Series<'b>>) -> String {
    let line = |Series { first, last }: &Series<'_>| {
        let (host, tags, time) = (short_id(&last.snapshot.host), &last.tags, last.snapshot.time);
        format!("\n  {host}/{}: from {first:.0} to {time:.0}, last by {}", tags.writer, tags.node)
    };
    series.map(line).collect()
}

#[cfg(test)]
mod tests {
    use pontoon_data_wire::backup_layout::BackupTags;
    use pontoon_restic::Snapshot;

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// A snapshot whose ID is its time. Rounds begin every 100 s.
    fn saved(kind: BackupKind, series: &str, second: i64) -> TaggedSnapshot {
        let (host, writer) = series.split_once('/').unwrap();
        let snapshot = Snapshot {
            id: format!("{second:08}"),
            time: at(second),
            host: host.to_owned(),
            tags: Vec::new(),
            paths: Vec::new(),
            files: 0,
            bytes: 0,
            added: 0,
        };
        TaggedSnapshot {
            snapshot,
            tags: BackupTags::new(kind, at(second / 100 * 100), writer, "a"),
        }
    }

    /// A name that begins with a slash is that of a bind mount.
    fn with_volumes(second: i64, names: &[&str]) -> TaggedSnapshot {
        let mut snapshot = saved(BackupKind::Volumes, "c/w", second);
        let mut tags = snapshot.tags.to_strings();
        for name in names {
            let claim = name.trim_start_matches('/');
            tags.push(format!("volume=n/{claim}/{claim}/{name}"));
        }
        snapshot.tags = BackupTags::parse(&tags).unwrap();
        snapshot.tags.is_consistent = true;
        snapshot
    }

    fn part(second: i64, names: &[&str]) -> TaggedSnapshot {
        let mut snapshot = with_volumes(second, names);
        snapshot.tags.is_partial = true;
        snapshot
    }

    #[test]
    fn a_partial_backup_counts_if_it_has_all_that_is_restored() {
        let mut all = [
            with_volumes(110, &["data", "log", "/photos"]),
            part(210, &["data", "log"]),
            part(310, &["data"]),
            part(410, &["data"]),
        ];
        all[3].tags.is_consistent = false;

        for (scope, expected) in [
            (RestoreScope::Everything, 110),
            (RestoreScope::Volumes, 210),
            (RestoreScope::OneVolume, 310),
        ] {
            let mut past = history(&all, "c", "w");
            put_whole_sets_first(&mut past, scope);
            assert_eq!(past[0].snapshot.time, at(expected), "{scope:?}");
        }
    }

    #[test]
    fn a_newer_part_that_is_passed_over_is_named() {
        let all = [with_volumes(110, &["data", "log"]), part(210, &["log"]), part(310, &["log"])];
        let past = history(&all, "c", "w");
        let notes = notes_on_newer_parts(&past);
        assert!(matches!(&notes[..], [only] if only.ends_with("log -n n --backup 00000310`")));

        let note = |second| note_on_newer_part(&past, "log", at(110), &Moment::Until(at(second)));
        assert!(note(300).unwrap().contains("--backup 00000210"));
        assert_eq!(note(200), None);
    }

    #[test]
    fn a_whole_set_goes_before_newer_parts_of_it() {
        let mut all = [
            with_volumes(110, &["data", "log"]),
            with_volumes(120, &["log"]),
            with_volumes(210, &["data"]),
            with_volumes(310, &["data"]),
        ];
        all[2].tags.is_partial = true;

        let past = history(&all, "c", "w");
        let seconds = Vec::from_iter(past.iter().map(|saved| saved.snapshot.time.as_second()));
        assert_eq!(seconds, [310, 110, 210, 120]);
    }

    #[test]
    fn a_restored_cluster_succeeds_an_original_that_it_has_outlived_by_a_week() {
        let state = |series, second| saved(BackupKind::Cluster, series, second);
        let mut all = vec![state("c/0", 100), state("c/0", 200), state("c/new", 300)];
        let chosen = |all: &[TaggedSnapshot], cluster, moment: Moment| {
            choose_state(all, cluster, &moment).map(|it| it.snapshot.time.as_second())
        };
        assert!(chosen(&all, None, Moment::Newest).unwrap_err().contains("--cluster"));

        let later = 200 + SUCCESSION_MIN.as_secs();
        all.push(state("c/new", later));
        assert_eq!(chosen(&all, None, Moment::Newest), Ok(later));
        assert_eq!(chosen(&all, None, Moment::Until(at(199))), Ok(100));
        assert!(chosen(&all, None, Moment::Until(at(99))).unwrap_err().contains("c/new"));

        all.push(state("c/0", 400));
        let refusal = chosen(&all, Some("c"), Moment::Newest).unwrap_err();
        assert!(refusal.contains("c/0") && refusal.contains("c/new"), "{refusal}");
        assert_eq!(chosen(&all, Some("c/0"), Moment::Newest), Ok(400));

        all.push(state("other/0", 500));
        assert!(chosen(&all, None, Moment::Newest).is_err());
        assert_eq!(chosen(&all, Some("ot"), Moment::Newest), Ok(500));
        assert_eq!(chosen(&all, None, Moment::Snapshot("00000200".to_owned())), Ok(200));
    }

    #[test]
    fn the_id_of_a_state_prefers_what_was_saved_before_the_next_state() {
        let states = [100, 150].map(|second| saved(BackupKind::Cluster, "c/0", second));
        let volumes = [110, 160].map(|second| saved(BackupKind::Volumes, "c/0", second));
        let all = [states, volumes].concat();
        let best = |state: &TaggedSnapshot| {
            let found = companions(&all, state, &Moment::Snapshot(state.snapshot.id.clone()));
            found[0].snapshot.time.as_second()
        };

        assert_eq!([best(&all[0]), best(&all[1])], [110, 160]);
    }

    #[test]
    fn what_was_first_saved_too_late_is_named() {
        let all = [110, 210].map(|second| saved(BackupKind::Node, "c/0", second));
        let notes = |second| {
            let state = saved(BackupKind::Cluster, "c/0", second);
            let found = companions(&all, &state, &Moment::Until(at(second)));
            notes_on_late_backups(&all, &state, &found).concat()
        };

        assert!(notes(100).contains("the containers of a was taken at 1970-01-01T00:01:50Z"));
        assert_eq!(notes(200), "");
    }

    #[test]
    fn volumes_come_from_the_past_of_their_own_series() {
        let volume = |series, second| saved(BackupKind::Volumes, series, second);
        let all = [
            volume("c/0", 110),
            volume("c/0", 210),
            volume("c/drill", 310),
            volume("c/0", 410),
            volume("other/0", 420),
        ];
        let times = |series, second, moment: Moment| -> Vec<i64> {
            let found = companions(&all, &saved(BackupKind::Cluster, series, second), &moment);
            found.iter().map(|it| it.snapshot.time.as_second()).collect()
        };

        assert_eq!(times("c/0", 200, Moment::Newest), [410, 210, 110]);
        assert_eq!(times("c/0", 200, Moment::Until(at(209))), [110]);
        assert_eq!(times("c/0", 200, Moment::Until(at(210))), [210, 110]);
        assert_eq!(times("c/0", 200, Moment::Snapshot("00000200".to_owned())), [210, 110]);
        assert_eq!(times("c/drill", 300, Moment::Newest), [310, 210, 110]);
    }
}
