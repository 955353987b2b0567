//! When a backup is tested, which one, and what is recorded. Pure.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_backup_types::{
    BackupSettings, ClaimOptions, Failure, FailureKind, JobRecord, RestoreRecord, VerifyScope,
};
use pontoon_cache::Cache;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::backup_layout::TaggedSnapshot;
use pontoon_data_wire::verify::{Proof, Verdict};
use pontoon_model::text::cut_at;
use pontoon_volumes::backup_sets::{BackupSet, BackupVolume, BackupVolumes};
use pontoon_volumes::restore::choice::short_id;

/// The time for which new settings and volumes are left alone, and the least between two tests.
const REST: SignedDuration = SignedDuration::from_hours(1);
/// The pause after a test that has not passed, unless there is a newer backup.
const RETRY: SignedDuration = SignedDuration::from_hours(24);
const UNPROVEN_MAX: SignedDuration = SignedDuration::from_hours(14 * 24);
/// The most characters of a message in a record.
const MESSAGE_MAX: usize = 800;

pub(super) fn scope_of(cache: &Cache, volume: &BackupVolume) -> VerifyScope {
    let ClaimName { namespace, name } = &volume.saved.claim;
    let claim = cache.get::<PersistentVolumeClaim>(Some(namespace), name);
    claim.map(|claim| ClaimOptions::of(claim).verify).unwrap_or_default()
}

pub(super) fn record_of(cache: &Cache, volume: &BackupVolume) -> RestoreRecord {
    let found = cache.get::<PersistentVolume>(None, &volume.volume);
    found.map(|volume| RestoreRecord::of(volume)).unwrap_or_default()
}

/// A set without the volumes that have opted out. `None` if all have.
pub(super) fn tested_part(cache: &Cache, mut set: BackupSet) -> Option<BackupSet> {
    set.volumes.retain(|(volume, _)| scope_of(cache, volume) != VerifyScope::Nothing);
    (!set.volumes.is_empty()).then_some(set)
}

/// The set that has waited longest for a test that is due.
pub(crate) fn next_due(
    cache: &Cache,
    settings: &BackupSettings,
    now: Timestamp,
) -> Option<BackupSet> {
    let sets = BackupVolumes::of(cache).sets.into_iter().filter(|set| !set.is_held);
    let due = sets.filter_map(|set| tested_part(cache, set)).filter_map(|set| {
        let attempted = set.volumes.iter().find_map(|(volume, _)| {
            let record = record_of(cache, volume);
            is_due(settings, volume, &record, now).then_some(record.attempted)
        });
        Some((attempted?, set))
    });
    due.min_by_key(|(attempted, _)| *attempted).map(|(_, set)| set)
}

/// What decides when the cluster state and its images are tested.
#[derive(Default)]
pub(crate) struct ClusterTest {
    pub record: JobRecord,
    /// When the state was last backed up with all of its images.
    pub saved: Option<Timestamp>,
}

impl ClusterTest {
    pub(crate) fn is_due(&self, settings: &BackupSettings, now: Timestamp) -> bool {
        let restored = self.record.succeeded;
        let attempted = self.record.failure.as_ref().map(|failure| failure.at).or(restored);
        let record = RestoreRecord { restored, attempted, ..RestoreRecord::default() };
        is_test_due(settings, settings.since, self.saved, &record, now)
    }
}

fn is_due(
    settings: &BackupSettings,
    volume: &BackupVolume,
    record: &RestoreRecord,
    now: Timestamp,
) -> bool {
    is_test_due(settings, volume.created, volume.record.succeeded, record, now)
}

fn is_test_due(
    settings: &BackupSettings,
    created: Timestamp,
    saved: Option<Timestamp>,
    record: &RestoreRecord,
    now: Timestamp,
) -> bool {
    let interval = SignedDuration::from_secs(settings.verify_seconds);
    let Some(saved) = saved.filter(|_| interval.is_positive()) else {
        return false;
    };
    // A time far ahead is that of a wrong clock.
    let is_past =
        |at: Timestamp, pause: SignedDuration| at.duration_until(now).abs() >= pause.min(interval);

    let has_waited = match record.attempted {
        None => true,
        Some(at) if record.restored >= Some(at) => is_past(at, interval),
        Some(at) => is_past(at, if saved > at { REST } else { RETRY }),
    };
    has_waited && is_past(settings.since, REST) && is_past(created, REST)
}

/// The backup that a restore of the volume would take. `history` has the newest first.
pub(super) fn choose<'a>(
    history: &[&'a TaggedSnapshot],
    volume: &BackupVolume,
    settings: &BackupSettings,
) -> Result<&'a TaggedSnapshot, Verdict> {
    let mut own = history
        .iter()
        .copied()
        .filter(|found| found.tags.volumes.iter().any(|saved| saved.uid == volume.saved.uid));
    let newest = own.clone().next();

    // An older record may be about another target.
    if let (Some(id), Some(saved)) = (&volume.record.snapshot, volume.record.succeeded)
        && saved >= settings.since
        && !own.any(|found| found.snapshot.id.starts_with(id) || found.snapshot.time > saved)
    {
        return Err(Verdict::Damaged(format!(
            "its last backup ({id}) was removed or changed on the backup target; take a new \
             backup with `pontoon backup now`"
        )));
    }
    newest.ok_or_else(|| Verdict::Skipped(why_unsaved(history, volume)))
}

/// The backups of a deleted claim prove nothing about a later claim of its name: the data may
/// differ, and a restore of the cluster would not take them.
fn why_unsaved(history: &[&TaggedSnapshot], volume: &BackupVolume) -> String {
    let mut all = history.iter().flat_map(|found| &found.tags.volumes);
    let why = match all.any(|saved| saved.claim == volume.saved.claim) {
        true => "the volume has no backup since it was recreated; older backups are not tested",
        false => "it has no backup yet",
    };
    format!("{why}; run `pontoon backup now {}`", volume.saved.title())
}

/// A verdict in the light of earlier ones. `dump_since` is set if the backup is a dump, and says
/// since when it could have been tested.
pub(super) fn weigh(
    verdict: Verdict,
    before: &RestoreRecord,
    dump_since: Option<Timestamp>,
    now: Timestamp,
) -> Verdict {
    let has_failed = before.failure.as_ref().is_some_and(|last| last.kind != FailureKind::Damaged);
    let unproven = dump_since.map(|since| now.duration_since(before.restored.unwrap_or(since)));

    match verdict {
        Verdict::Restored { remark, complete: false, .. } if has_failed => {
            Verdict::Skipped(format!(
                "the files were restored, but the test was incomplete: {}. The previous failure \
                 stays until a full test passes",
                remark.unwrap_or_default()
            ))
        }
        // Only a test shows that a dump can be loaded. Files are also read by checks, and a healthy
        // node may never have room for their test.
        Verdict::Skipped(why) if before.skipped.is_some() && unproven >= Some(UNPROVEN_MAX) => {
            Verdict::Failed(format!(
                "its database dump has not passed a test restore for two weeks: {why}"
            ))
        }
        verdict => verdict,
    }
}

/// The record after a test. Only a test that passes ends a failure.
pub(super) fn after(
    before: RestoreRecord,
    snapshot: Option<&str>,
    proof: &Proof,
    now: Timestamp,
) -> RestoreRecord {
    let before = RestoreRecord { attempted: Some(now), ..before };
    let cut = |text: &String| cut_at(text, MESSAGE_MAX);
    match &proof.verdict {
        Verdict::Restored { depth, remark, .. } => RestoreRecord {
            restored: Some(now),
            seconds: Some(proof.seconds),
            depth: Some(*depth),
            snapshot: snapshot.map(|id| short_id(id).to_owned()),
            remark: remark.as_ref().map(cut),
            attempted: before.attempted,
            skipped: None,
            failure: None,
        },
        Verdict::Skipped(why) => RestoreRecord { skipped: Some(cut(why)), ..before },
        Verdict::Failed(why) | Verdict::Damaged(why) => {
            let is_damaged = matches!(proof.verdict, Verdict::Damaged(_));
            let earlier = before.failure.as_ref();
            let failure = Failure {
                since: earlier.map_or(now, |failure| failure.since),
                at: now,
                attempts: earlier.map_or(1, |failure| failure.attempts.saturating_add(1)),
                kind: if is_damaged { FailureKind::Damaged } else { FailureKind::Other },
                message: cut(why),
            };
            RestoreRecord { failure: Some(failure), skipped: None, ..before }
        }
    }
}

#[cfg(test)]
mod tests {
    use pontoon_backup_types::ProofDepth;
    use pontoon_restic::Snapshot;
    use serde_json::{from_value, json};

    use super::*;

    fn at(hour: i64) -> Timestamp {
        Timestamp::from_second(hour * 3_600).unwrap()
    }

    /// As a version without test restores has written them.
    fn settings() -> BackupSettings {
        let stored =
            json!({"target": "/b", "everySeconds": 60, "start": at(0), "since": at(0), "keep": {}});
        from_value(stored).unwrap()
    }

    fn volume(saved: Option<i64>) -> BackupVolume {
        let snapshot = saved.map(|_| "aaaa".to_owned());
        let name = json!({"claim": {"namespace": "n", "name": "db"}, "uid": "u"});
        BackupVolume {
            saved: from_value(name).unwrap(),
            volume: "pv".to_owned(),
            created: at(0),
            record: JobRecord { succeeded: saved.map(at), snapshot, ..JobRecord::default() },
        }
    }

    #[test]
    fn a_test_is_due_weekly_and_sooner_if_the_last_has_not_passed() {
        let first_due = |settings, saved, attempted: Option<i64>, restored: Option<i64>| {
            let mut hours = attempted.unwrap_or(0)..999;
            let (attempted, restored) = (attempted.map(at), restored.map(at));
            let record = RestoreRecord { attempted, restored, ..RestoreRecord::default() };
            hours.find(|hour| is_due(&settings, &volume(saved), &record, at(*hour)))
        };
        let never = BackupSettings { verify_seconds: 0, ..settings() };

        assert_eq!(first_due(never, Some(0), None, None), None);
        assert_eq!(first_due(settings(), None, None, None), None);
        assert_eq!(first_due(settings(), Some(0), None, None), Some(1));
        assert_eq!(first_due(settings(), Some(9), Some(2), Some(2)), Some(170));
        assert_eq!(first_due(settings(), Some(0), Some(2), Some(1)), Some(26));
        assert_eq!(first_due(settings(), Some(3), Some(2), None), Some(3));
    }

    #[test]
    fn a_backup_that_is_gone_fails_the_test() {
        assert!(matches!(choose(&[], &volume(Some(1)), &settings()), Err(Verdict::Damaged(_))));
        assert!(matches!(choose(&[], &volume(Some(-1)), &settings()), Err(Verdict::Skipped(_))));
    }

    #[test]
    fn an_undeleted_volume_is_told_why_its_backups_are_not_tested() {
        let tags = ["pontoon=volumes", "round=2026-01-01T00:00:00Z", "writer=0", "node=a"];
        let all = TaggedSnapshot::among(vec![Snapshot {
            id: "s".to_owned(),
            time: at(0),
            host: "c".to_owned(),
            tags: tags.into_iter().chain(["volume=n/db/former"]).map(String::from).collect(),
            paths: Vec::new(),
            files: 0,
            bytes: 0,
            added: 0,
        }]);

        let verdict = choose(&[&all[0]], &volume(None), &settings()).unwrap_err();
        assert!(matches!(verdict, Verdict::Skipped(why) if why.contains("since it was recreated")));
    }

    #[test]
    fn a_weaker_test_ends_no_failure_and_a_dump_is_not_skipped_for_ever() {
        let weighed = |earlier: fn(String) -> Verdict, verdict: &Verdict, dump_since| {
            let proof = Proof { verdict: earlier(String::new()), seconds: 0 };
            let before = after(RestoreRecord::default(), None, &proof, at(1));
            weigh(verdict.clone(), &before, dump_since, at(400))
        };
        let files = Verdict::Restored { depth: ProofDepth::Files, remark: None, complete: false };
        let no_room = Verdict::Skipped("no room".to_owned());

        assert!(matches!(weighed(Verdict::Failed, &files, None), Verdict::Skipped(_)));
        assert_eq!(weighed(Verdict::Damaged, &files, None), files);
        assert!(matches!(weighed(Verdict::Skipped, &no_room, Some(at(0))), Verdict::Failed(_)));
        assert_eq!(weighed(Verdict::Skipped, &no_room, Some(at(300))), no_room);
        assert_eq!(weighed(Verdict::Skipped, &no_room, None), no_room);
    }

    #[test]
    fn only_a_pass_ends_a_failure() {
        let step = |before, verdict| after(before, None, &Proof { verdict, seconds: 4 }, at(1));
        let failed = step(RestoreRecord::default(), Verdict::Failed("why".to_owned()));
        let skipped = step(failed, Verdict::Skipped("no room".to_owned()));
        assert!(skipped.failure.is_some() && skipped.restored.is_none());

        let passed = step(
            skipped,
            Verdict::Restored { depth: ProofDepth::Query, remark: None, complete: true },
        );
        assert_eq!((passed.failure, passed.skipped, passed.seconds), (None, None, Some(4)));
    }
}
