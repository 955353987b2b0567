//! Which snapshots a cluster forgets. Pure.
//!
//! Each *subject* has its own history: the cluster's state, a node, or a volume. A snapshot stays
//! while one of its subjects needs it, so a set of volumes stays whole. The rules count the periods
//! that have a backup, and not those of the calendar. So no outage, however long, and no jump of a
//! clock empties a history.

pub(super) mod archives;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use pontoon_backup_types::Retention;
use pontoon_data_wire::backup_layout::{BackupKind, TaggedSnapshot};

const HOUR: i64 = 3_600;
const DAY: i64 = 24 * HOUR;
/// The least time for which another writer has made no snapshot before it counts as gone.
const SILENCE_MIN: SignedDuration = SignedDuration::from_hours(7 * 24);
/// The most deleted subjects whose time counts. The others wait for a place.
const MISSING_MAX: usize = 5_000;

/// When a prune first found each deleted subject missing.
pub(super) type MissingSince = BTreeMap<String, Timestamp>;

/// Gives the same number to all times in one period.
type Period = fn(Timestamp) -> i64;

/// The cluster that forgets snapshots.
#[derive(Clone, Debug)]
pub(super) struct Owner {
    pub host: String,
    pub writer: String,
    pub keep: Retention,
    /// The time between two rounds.
    pub every: SignedDuration,
    /// The uids of its claims, and the names of its nodes.
    pub claims: BTreeSet<String>,
    pub nodes: BTreeSet<String>,
    pub missing: MissingSince,
}

impl Owner {
    /// The key of a subject in [`MissingSince`]; `None` if the subject exists.
    fn missing_key(&self, subject: Subject<'_>) -> Option<String> {
        match subject {
            Subject::Cluster => None,
            Subject::Node(name) => (!self.nodes.contains(name)).then(|| format!("node/{name}")),
            Subject::Volume(uid) => (!self.claims.contains(uid)).then(|| format!("volume/{uid}")),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject<'a> {
    Cluster,
    Node(&'a str),
    /// By the uid of its claim.
    Volume(&'a str),
}

/// The subjects that have snapshots and no longer exist. Their last backup does not tell when they
/// were deleted: a volume that no pod mounts may have had none for months.
pub(super) fn missing(all: &[TaggedSnapshot], owner: &Owner, now: Timestamp) -> MissingSince {
    let saved = own_snapshots(all, owner, now).into_iter().flat_map(subjects);
    let keys: BTreeSet<String> = saved.filter_map(|it| owner.missing_key(it)).collect();

    let mut missing = owner.missing.clone();
    missing.retain(|key, _| keys.contains(key));
    for key in keys {
        if missing.len() < MISSING_MAX {
            missing.entry(key).or_insert(now);
        }
    }
    missing
}

/// The IDs of the snapshots that are no longer needed.
pub(super) fn expired(all: &[TaggedSnapshot], owner: &Owner, now: Timestamp) -> Vec<String> {
    // What is from the future stays, and displaces nothing: one of two clocks is wrong.
    let mut own = own_snapshots(all, owner, now);
    own.retain(|it| it.snapshot.time <= now && it.tags.round <= now);
    own.sort_by_key(|it| Reverse((it.tags.round, it.snapshot.time, &it.snapshot.id)));

    let mut histories: BTreeMap<Subject<'_>, Vec<&TaggedSnapshot>> = BTreeMap::new();
    for snapshot in own.iter().copied() {
        for subject in subjects(snapshot) {
            histories.entry(subject).or_default().push(snapshot);
        }
    }

    // Time counts against a deleted subject only while backups go on.
    let latest = histories.get(&Subject::Cluster).map(|history| history[0].tags.round);
    let deleted_kept = SignedDuration::from_secs(i64::from(owner.keep.deleted_days) * DAY);
    let mut kept: BTreeSet<&str> = BTreeSet::new();
    for (subject, history) in &histories {
        // A retry belongs to the scheduled round, and so can be newer than a backup of a later one.
        let newest = history
            .iter()
            .copied()
            .min_by_key(|it| Reverse(it.snapshot.time))
            .unwrap_or(history[0]);
        let deleted = owner.missing_key(*subject).and_then(|key| owner.missing.get(&key));
        let deleted = deleted.map(|since| newest.snapshot.time.max(*since));
        let age = latest.zip(deleted).map(|(latest, deleted)| latest.duration_since(deleted));
        if age.is_none_or(|age| age <= deleted_kept) {
            kept.insert(&newest.snapshot.id);
            kept.extend(thin(history, owner.keep));
        }
    }

    let mut forgotten: BTreeSet<&str> = own.iter().map(|it| it.snapshot.id.as_str()).collect();
    forgotten.retain(|id| !kept.contains(id));
    for images in needed_images(all, &own, &forgotten) {
        forgotten.remove(images);
    }
    forgotten.into_iter().map(str::to_owned).collect()
}

/// The snapshots of this writer, and those of the writers that it has succeeded. A cluster that was
/// restored as a drill has the ID of one that lives on, and must leave its snapshots alone.
pub(super) fn own_snapshots<'a>(
    all: &'a [TaggedSnapshot],
    owner: &Owner,
    now: Timestamp,
) -> Vec<&'a TaggedSnapshot> {
    let of_cluster = || all.iter().filter(|it| it.snapshot.host == owner.host);
    let mut newest: BTreeMap<&str, Timestamp> = BTreeMap::new();
    for it in of_cluster() {
        let time = newest.entry(&it.tags.writer).or_insert(it.snapshot.time);
        *time = it.snapshot.time.max(*time);
    }

    let mine = of_cluster().filter(|it| it.tags.writer == owner.writer);
    let first = mine.map(|it| it.snapshot.time).min();
    let silence = SILENCE_MIN.max(owner.every * 2);
    let is_gone = |last: &Timestamp| {
        first.is_some_and(|first| *last < first) && now.duration_since(*last) >= silence
    };
    let is_own = |writer: &str| writer == owner.writer || newest.get(writer).is_some_and(is_gone);
    of_cluster().filter(|it| is_own(&it.tags.writer)).collect()
}

fn subjects(snapshot: &TaggedSnapshot) -> Vec<Subject<'_>> {
    let tags = &snapshot.tags;
    match tags.kind {
        BackupKind::Cluster => vec![Subject::Cluster],
        BackupKind::Node => vec![Subject::Node(&tags.node)],
        BackupKind::Volumes => tags.volumes.iter().map(|it| Subject::Volume(&it.uid)).collect(),
        BackupKind::Images => Vec::new(),
    }
}

/// The IDs of what the rules keep of a history, which begins with the newest snapshot. Periods are
/// those of the rounds, so all subjects keep the same rounds.
fn thin<'a>(history: &[&'a TaggedSnapshot], keep: Retention) -> Vec<&'a str> {
    let periods: [(u32, Period); 4] = [
        (keep.hourly, |time| time.as_second().div_euclid(HOUR)),
        (keep.daily, |time| time.as_second().div_euclid(DAY)),
        // Weeks begin on Monday, and 1970 began on a Thursday.
        (keep.weekly, |time| (time.as_second() + 3 * DAY).div_euclid(7 * DAY)),
        (keep.monthly, |time| {
            let date = TimeZone::UTC.to_datetime(time);
            i64::from(date.year()) * 12 + i64::from(date.month())
        }),
    ];

    // Rounds count, because anybody can cause further snapshots in a round: a node by a job that
    // fails at its end, and a tenant by a new volume.
    let rounds = history.chunk_by(|newer, older| newer.tags.round == older.tags.round);
    let mut kept: Vec<&TaggedSnapshot> = Vec::new();
    for round in rounds.take(keep.last.max(1) as usize) {
        kept.push(round[0]);
        kept.extend(round.last().filter(|first| first.tags.kind == BackupKind::Cluster));
    }
    for (count, period) in periods {
        let mut last_of_each = history.to_vec();
        last_of_each.dedup_by_key(|it| period(it.tags.round));
        kept.extend(last_of_each.into_iter().take(count as usize));
    }
    kept.into_iter().map(|it| it.snapshot.id.as_str()).collect()
}

/// The newest snapshot of images, and those that belong to a remaining one of the cluster's state.
fn needed_images<'a>(
    all: &'a [TaggedSnapshot],
    own: &[&'a TaggedSnapshot],
    forgotten: &BTreeSet<&str>,
) -> Vec<&'a str> {
    let states = all.iter().filter(|it| {
        it.tags.kind == BackupKind::Cluster && !forgotten.contains(it.snapshot.id.as_str())
    });
    let newest = own.iter().copied().find(|it| it.tags.kind == BackupKind::Images);
    // Images are uploaded before the state that names them, which may not be listed yet.
    let last_upload = own.iter().copied().filter(|saved| saved.tags.kind == BackupKind::Images);
    let last_upload = last_upload.min_by_key(|saved| Reverse(saved.snapshot.time));
    let needed = states.filter_map(|state| state.images(all)).chain(newest).chain(last_upload);
    needed.map(|it| it.snapshot.id.as_str()).collect()
}

#[cfg(test)]
mod tests;
