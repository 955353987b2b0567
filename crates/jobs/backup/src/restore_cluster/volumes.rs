//! Decides what each volume of a restored state waits for. Pure.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_backup_types::JobRecord;
use pontoon_data_wire::backup_layout::{SavedVolume, TaggedSnapshot};
use pontoon_model::binds::SavedBind;
use pontoon_model::docker_volumes::is_record;
use pontoon_model::names::ANNOTATION_BACKUP_STATUS;
use pontoon_model::volumes::{VolumeState, is_kept_by_node, is_provisioned_here, only_node};
use pontoon_volumes::restore::awaited::Awaited;
use pontoon_volumes::restore::choice::short_id;

use super::request::RestoreRequest;

/// What happens to a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// It has no data to lose.
    Unchanged,
    /// Its storage has outlived the nodes, and has newer data than any backup.
    OnOtherStorage,
    /// With `becomes_local`, nodes keep it from now on, as if it had been on that node.
    Awaits { awaited: Awaited, becomes_local: Option<String> },
}

/// `claim` is the claim that has the volume, if that exists. `snapshots` has the best one first.
pub(super) fn fate(
    volume: &PersistentVolume,
    claim: Option<&PersistentVolumeClaim>,
    snapshots: &[&TaggedSnapshot],
    request: &RestoreRequest,
) -> Fate {
    let Some((spec, owner)) =
        volume.spec.as_ref().and_then(|it| Some((it, it.claim_ref.as_ref()?)))
    else {
        return Fate::Unchanged;
    };
    let has_volume = |it: &&&TaggedSnapshot| {
        it.tags.volumes.iter().any(|saved| Some(&saved.uid) == owner.uid.as_ref())
    };
    let backup = snapshots.iter().find(has_volume);

    let is_retained = spec.persistent_volume_reclaim_policy.as_deref() != Some("Delete");
    let is_wanted = claim.is_some()
        || is_record(volume)
        || (is_retained && backup.is_some() && SavedBind::of(volume).is_none());
    let was_created = !is_provisioned_here(volume) || VolumeState::of(volume).size.is_some();
    if !is_wanted || !was_created {
        return Fate::Unchanged;
    }

    let was_on_node = spec.local.is_some() || spec.host_path.is_some();
    if !was_on_node && !request.rehearsal && (!request.all_local || backup.is_none()) {
        return Fate::OnOtherStorage;
    }

    let is_scratch = claim.is_some_and(|claim| {
        let mut owners = claim.metadata.owner_references.iter().flatten();
        // Only a preview's claims belong to a stack.
        owners.any(|owner| {
            owner.kind == "Stack" || (owner.kind == "Pod" && owner.controller == Some(true))
        })
    });
    let awaited = match backup {
        Some(it) => Awaited::Backup {
            snapshot: it.snapshot.id.clone(),
            time: Some(it.snapshot.time),
            dump: it.tags.is_dump,
            bytes: room_for(volume, it),
        },
        None if is_scratch && is_kept_by_node(volume) => Awaited::Scratch,
        None if was_on_node => Awaited::Decision,
        None => Awaited::Never,
    };
    let becomes_local =
        backup.filter(|_| !is_kept_by_node(volume) && SavedBind::of(volume).is_none());
    let becomes_local =
        becomes_local.map(|it| only_node(volume).unwrap_or(&it.tags.node).to_owned());
    Fate::Awaits { awaited, becomes_local }
}

/// The record of a volume that gets a backup from after the cluster's state was saved.
pub(super) fn later_record(volume: &PersistentVolume, awaited: &Awaited) -> Option<JobRecord> {
    let Awaited::Backup { snapshot, time, .. } = awaited else { return None };
    let record = JobRecord::of_volume(volume, ANNOTATION_BACKUP_STATUS);
    let snapshot = Some(short_id(snapshot).to_owned());
    (record.succeeded < *time).then_some(JobRecord { succeeded: *time, snapshot, ..record })
}

/// The least room that a snapshot needs in a data directory. Its binds may be on other disks.
fn room_for(volume: &PersistentVolume, saved: &TaggedSnapshot) -> u64 {
    match saved.tags.volumes.iter().any(|other| other.bind_path().is_some()) {
        true => JobRecord::of_volume(volume, ANNOTATION_BACKUP_STATUS).bytes.unwrap_or(0),
        false => saved.snapshot.bytes,
    }
}

/// A note for each volume that has a backup, but was created after `state` was saved. `known` has
/// the uids of the claims in that state.
pub(super) fn notes_on_later_volumes(
    state: &TaggedSnapshot,
    snapshots: &[&TaggedSnapshot],
    known: &BTreeSet<String>,
) -> Vec<String> {
    let later = snapshots.iter().filter(|it| it.snapshot.time > state.snapshot.time);
    let saved = later.flat_map(|it| it.tags.volumes.iter().map(move |volume| (it, volume)));
    let mut seen = known.clone();

    let note = |(it, volume): (&&TaggedSnapshot, &SavedVolume)| {
        let (claim, id) = (&volume.claim, short_id(&it.snapshot.id));
        let name = volume.docker_name.as_ref().unwrap_or(&claim.name);
        format!(
            "{claim} was skipped because it is newer than the restored cluster state; to restore \
             this volume, run `pontoon volume restore {name} -n {} --backup {id}`",
            claim.namespace
        )
    };
    saved.filter(|(_, volume)| seen.insert(volume.uid.clone())).map(note).collect()
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use pontoon_model::names::{ANNOTATION_PROVISIONED_BY, PROVISIONER_LOCAL};
    use pontoon_restic::{Repository, Snapshot};
    use serde_json::{Value, json};

    use super::*;

    fn snapshot() -> TaggedSnapshot {
        let tags = ["pontoon=volumes", "round=2026-01-01T00:00:00Z", "writer=0", "node=a"];
        let snapshot = Snapshot {
            id: "s".to_owned(),
            time: Timestamp::UNIX_EPOCH,
            host: "c".to_owned(),
            tags: tags.into_iter().chain(["volume=n/data/saved"]).map(String::from).collect(),
            paths: Vec::new(),
            files: 1,
            bytes: 7,
            added: 0,
        };
        TaggedSnapshot::among(vec![snapshot]).remove(0)
    }

    /// The fate of a volume with this source, whose claim has this uid.
    fn fate_of(source: &str, uid: &str, rehearsal: bool) -> Fate {
        let own =
            json!({ANNOTATION_PROVISIONED_BY: PROVISIONER_LOCAL, "pontoon.io/volume-size": "1"});
        let (annotations, mut spec): (Value, Value) = match source {
            "kept" => (own, json!({"local": {"path": "/v/data"}})),
            "by hand" => (json!({}), json!({"hostPath": {"path": "/srv"}})),
            _ => (json!({}), json!({"nfs": {"server": "nas", "path": "/"}})),
        };
        spec["claimRef"] = json!({"namespace": "n", "name": "data", "uid": uid});
        let volume = json!({"metadata": {"annotations": annotations}, "spec": spec});

        let request = RestoreRequest {
            repository: Repository::new("/backups".parse().unwrap(), ""),
            cluster: None,
            moment: Default::default(),
            advertise_addr: None,
            nodes: 1,
            allow_empty: false,
            all_local: false,
            rehearsal,
            allow: None,
            replace: false,
        };
        let (volume, claim) = (serde_json::from_value(volume).unwrap(), Default::default());
        fate(&volume, Some(&claim), &[&snapshot()], &request)
    }

    #[test]
    fn a_backup_that_the_state_does_not_know_is_recorded() {
        let (volume, time) = (PersistentVolume::default(), Some(Timestamp::UNIX_EPOCH));
        let backup = Awaited::Backup { snapshot: "s".to_owned(), time, dump: false, bytes: 7 };

        assert_eq!(later_record(&volume, &backup).unwrap().succeeded, time);
        assert_eq!(later_record(&volume, &Awaited::Decision), None);
    }

    #[test]
    fn a_volume_that_is_newer_than_the_state_is_named_once() {
        let (state, mut later) = (snapshot(), snapshot());
        later.snapshot.time = Timestamp::MAX;
        let (none, saved) = (BTreeSet::new(), BTreeSet::from(["saved".to_owned()]));

        let notes = notes_on_later_volumes(&state, &[&later, &later], &none);
        assert!(matches!(&notes[..], [only] if only.contains("restore data -n n --backup s`")));
        assert!(notes_on_later_volumes(&state, &[&later], &saved).is_empty());
        // This one was deleted before the state was saved.
        assert!(notes_on_later_volumes(&later, &[&state], &none).is_empty());
    }

    #[test]
    fn no_volume_of_a_lost_node_is_left_to_its_pods() {
        let backup = || Awaited::Backup {
            snapshot: "s".to_owned(),
            time: Some(Timestamp::UNIX_EPOCH),
            dump: false,
            bytes: 7,
        };
        let awaits = |awaited, node: Option<&str>| Fate::Awaits {
            awaited,
            becomes_local: node.map(str::to_owned),
        };

        assert_eq!(fate_of("kept", "saved", false), awaits(backup(), None));
        // A later claim of the same name is another volume.
        assert_eq!(fate_of("kept", "later", false), awaits(Awaited::Decision, None));
        assert_eq!(fate_of("by hand", "saved", false), awaits(backup(), Some("a")));
        assert_eq!(fate_of("by hand", "later", false), awaits(Awaited::Decision, None));
        assert_eq!(fate_of("share", "saved", false), Fate::OnOtherStorage);
        assert_eq!(fate_of("share", "saved", true), awaits(backup(), Some("a")));
        assert_eq!(fate_of("share", "later", true), awaits(Awaited::Never, None));
    }
}
