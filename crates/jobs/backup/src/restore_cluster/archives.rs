//! Decides which volumes of a restored state are recovered from a WAL archive. Pure.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_data_wire::wal_archive::{RecoveryPoint, WalArchive};
use pontoon_model::volumes::is_kept_by_node;
use pontoon_volumes::restore::awaited::Awaited;
use pontoon_volumes::restore::choice::Moment;
use pontoon_volumes::source::{LostData, Source as Chosen, Sources, Wanted, choose};

use super::state::Source;
use super::volumes::Fate;

/// Replaces a volume's backup with a recovery, unless the backup has newer data.
pub(super) fn with_recovery(
    fate: Fate,
    volume: &PersistentVolume,
    source: &Source<'_>,
    damaged: &BTreeSet<String>,
) -> Fate {
    let Fate::Awaits { awaited, becomes_local } = fate else { return fate };
    let lost = LostData::of(volume).filter(|_| is_kept_by_node(volume) || becomes_local.is_some());
    let point = lost.and_then(|lost| better_point(&awaited, &lost, source, damaged));
    let awaited = point.map_or(awaited, |point| Awaited::Recovery(Box::new(point)));
    Fate::Awaits { awaited, becomes_local }
}

fn better_point(
    awaited: &Awaited,
    lost: &LostData,
    source: &Source<'_>,
    damaged: &BTreeSet<String>,
) -> Option<RecoveryPoint> {
    // An ID stands for the backups of its round.
    if matches!((awaited, &source.request.moment), (Awaited::Backup { .. }, Moment::Snapshot(_))) {
        return None;
    }
    // The snapshots were lost with the nodes.
    let sources = Sources {
        backups: source.companions,
        archives: source.archives,
        damaged: Some(damaged),
        ..Sources::default()
    };
    match choose(Wanted::Newest { lost, until: limit(source) }, &sources) {
        Ok(Chosen::Archive(point)) => Some(*point),
        _ => None,
    }
}

/// The latest time that the user wants.
fn limit(source: &Source<'_>) -> Timestamp {
    match source.request.moment {
        Moment::Newest => Timestamp::MAX,
        Moment::Until(time) => time,
        Moment::Snapshot(_) => source.state.snapshot.time,
    }
}

/// A warning for each database whose newest data is on a volume that the state doesn't have yet.
/// `known` has the UIDs of the claims in that state.
pub(super) fn notes_on_later_archives(
    source: &Source<'_>,
    known: &BTreeSet<String>,
) -> Vec<String> {
    let later = source.archives.iter().filter(|saved| {
        saved.snapshot.time > source.state.snapshot.time && !known.contains(&saved.tags.volume.uid)
    });
    let volumes = BTreeMap::from_iter(later.map(|it| (&it.tags.volume.uid, &it.tags.database)));

    let mut notes = Vec::new();
    for (uid, database) in volumes {
        let point = WalArchive::of_volume(source.archives, uid).point_until(limit(source));
        notes.extend(point.map(|RecoveryPoint { time, .. }| {
            format!(
                "warning: the database {database} has newer data on a volume that was created \
                 after the restored cluster state. Deploy or add the database if it is missing, \
                 and run `pontoon db restore {} --stack {} -n {} --time {time}`",
                database.service, database.stack, database.namespace
            )
        }));
    }
    notes
}

#[cfg(test)]
mod tests {
    use pontoon_data_wire::ClaimName;
    use pontoon_data_wire::backup_layout::TaggedSnapshot;
    use pontoon_data_wire::wal_archive::ArchiveSnapshot;
    use pontoon_restic::Snapshot;
    use serde_json::json;

    use super::super::request::RestoreRequest;
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn saved(second: i64, tags: &str) -> Snapshot {
        let tags = format!("{tags} writer=w node=a volume=n/d/u database=n/s/db chain=x");
        Snapshot {
            id: second.to_string(),
            time: at(second),
            host: "c".to_owned(),
            tags: tags.split(' ').map(str::to_owned).collect(),
            paths: Vec::new(),
            files: 0,
            bytes: 0,
            added: 0,
        }
    }

    /// The archive covers the seconds 100 to 500, and the state is from the second 50.
    fn with_source<T>(round: i64, moment: Moment, check: impl Fn(&Source<'_>) -> T) -> T {
        let archives = ArchiveSnapshot::among(&[
            saved(100, "pontoon=base lsn=0/1 image=pg mount=/d"),
            saved(500, &format!("pontoon=wal from=0/0 to=0/9 until={}", at(500))),
        ]);
        let others = TaggedSnapshot::among(vec![
            saved(50, &format!("pontoon=cluster round={}", at(50))),
            saved(round + 200, &format!("pontoon=volumes dump round={}", at(round))),
        ]);
        let repository = pontoon_restic::Repository::new("/backups".parse().unwrap(), "");
        let request = json!({
            "repository": repository, "moment": moment, "nodes": 1,
            "allowEmpty": false, "allLocal": false, "rehearsal": false, "replace": false,
        });
        let request: RestoreRequest = serde_json::from_value(request).unwrap();
        let companions = [&others[1]];
        check(&Source {
            request: &request,
            state: &others[0],
            companions: &companions,
            archives: &archives,
        })
    }

    fn point_for(awaited: &Awaited, uid: &str, source: &Source<'_>) -> Option<RecoveryPoint> {
        let claim = ClaimName { namespace: "n".to_owned(), name: "d".to_owned() };
        let lost =
            LostData { claim, uid: uid.to_owned(), volume: String::new(), linked: BTreeSet::new() };
        better_point(awaited, &lost, source, &BTreeSet::new())
    }

    #[test]
    fn the_archive_is_used_unless_a_dump_began_after_its_end() {
        let recovered = |round: i64, moment| {
            let snapshot = (round + 200).to_string();
            let dump = Awaited::Backup { snapshot, time: None, bytes: 0, dump: true };
            let point = with_source(round, moment, |source| point_for(&dump, "u", source));
            point.map(|point| point.time.as_second())
        };

        assert_eq!(recovered(50, Moment::Newest), Some(500));
        assert_eq!(recovered(400, Moment::Newest), Some(500));
        assert_eq!(recovered(600, Moment::Newest), None);
        assert_eq!(recovered(50, Moment::Until(at(300))), Some(300));
        assert_eq!(recovered(50, Moment::Until(at(900))), Some(500));
        assert_eq!(recovered(50, Moment::Snapshot("abcdef12".to_owned())), None);
    }

    #[test]
    fn a_late_dump_counts_from_its_start_and_not_from_its_round() {
        let uses_archive = |started: i64| {
            let tags = format!("pontoon=volumes dump round={} started={}", at(50), at(started));
            let late = TaggedSnapshot::among(vec![saved(700, &tags)]);
            let snapshot = "700".to_owned();
            let dump = Awaited::Backup { snapshot, time: None, bytes: 0, dump: true };
            with_source(50, Moment::Newest, |source| {
                point_for(&dump, "u", &Source { companions: &[&late[0]], ..*source }).is_some()
            })
        };
        assert!(uses_archive(400));
        assert!(!uses_archive(600));
    }

    #[test]
    fn an_archive_needs_no_dump_but_its_own_volume() {
        with_source(50, Moment::Newest, |source| {
            assert!(point_for(&Awaited::Decision, "u", source).is_some());
            assert!(point_for(&Awaited::Decision, "other", source).is_none());

            let notes = notes_on_later_archives(source, &BTreeSet::new()).concat();
            assert!(notes.ends_with("db --stack s -n n --time 1970-01-01T00:08:20Z`"), "{notes}");
            assert!(notes_on_later_archives(source, &["u".to_owned()].into()).is_empty());
        });
    }
}
