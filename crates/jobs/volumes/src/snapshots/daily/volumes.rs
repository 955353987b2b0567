//! Which volumes get daily snapshots. Pure.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_backup_types::{BackupSettings, ClaimOptions, JobRecord};
use pontoon_cache::Cache;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::requests::VolumeData;
use pontoon_model::docker_volumes::VolumeUse;
use pontoon_model::names::{
    ANNOTATION_AWAITS_RESTORE, ANNOTATION_BACKUP_STATUS, ANNOTATION_COPIES,
    ANNOTATION_DAILY_SNAPSHOT_STATUS,
};
use pontoon_model::replicated::is_replicated;
use pontoon_model::volume_undo::asks_for_erasure;
use pontoon_model::volumes::{hold, volume_name};

use super::rules::Obstacle;
use crate::backup_sets::is_saved_as_another;
use crate::coordinator::{ClaimedVolume, location};
use crate::sets;

/// How old a volume must be for its first snapshot or report. Many volumes don't live this long.
const GRACE_PERIOD: SignedDuration = SignedDuration::from_hours(6);

/// The node and the directory of each volume that is on a node, by the PersistentVolume's name.
pub(super) type Places = BTreeMap<String, (String, VolumeData)>;

/// A volume that needs a second copy.
#[derive(Clone, Debug)]
pub(super) struct DailyVolume {
    pub claim: ClaimName,
    /// The name of the PersistentVolume.
    pub name: String,
    /// Where its data is, or why it can never have a daily snapshot.
    pub source: Result<ClaimedVolume, Obstacle>,
    /// Whether its grace period is over. A younger volume is only copied along with an older one.
    pub is_mature: bool,
    /// Whether its data is being moved or restored.
    pub is_held: bool,
    /// Whether its first backup will be its second copy.
    pub awaits_backup: bool,
    /// The pause that its owner allows for backups.
    pub pause_seconds: i64,
    pub record: JobRecord,
}

impl DailyVolume {
    pub(super) fn copied(&self) -> Option<&ClaimedVolume> {
        self.source.as_ref().ok()
    }
}

/// The volumes that need a second copy. Those that share a pod are one set, and each volume that
/// can't be copied is a set of its own.
pub(super) fn sets(
    cache: &Cache,
    backups: Option<&BackupSettings>,
    now: Timestamp,
) -> Vec<Vec<DailyVolume>> {
    let key = |volume: &DailyVolume| {
        (volume.claim.clone(), volume.copied().map(|copied| copied.node.clone()))
    };
    let claims = cache.list::<PersistentVolumeClaim>(None);
    let volumes = claims.filter_map(|claim| daily_volume(cache, claim, backups, now));
    let volumes: BTreeMap<_, _> = volumes.map(|volume| (key(&volume), volume)).collect();

    let linked = |volume: &DailyVolume| {
        let Some(ClaimedVolume { claim, node, .. }) = volume.copied() else { return Vec::new() };
        let others = sets::other_claims(cache, claim).into_iter();
        others.map(|name| (ClaimName { name, ..claim.clone() }, Some(node.clone()))).collect()
    };
    sets::group(volumes, linked)
}

/// The PersistentVolumes whose daily snapshots must not expire. Turning backups on doesn't end
/// that, but a volume's first backup does.
pub(in crate::snapshots) fn without_second_copy(
    cache: &Cache,
    backups: Option<&BackupSettings>,
) -> BTreeSet<String> {
    let claims = cache.list::<PersistentVolumeClaim>(None);
    let volumes = claims.filter_map(|claim| daily_volume(cache, claim, backups, Timestamp::MAX));
    volumes.filter(|volume| volume.source.is_ok()).map(|volume| volume.name).collect()
}

/// The PersistentVolumes that have a record of daily snapshots.
pub(super) fn recorded(cache: &Cache) -> BTreeSet<String> {
    let volumes = cache.list::<PersistentVolume>(None);
    let recorded = volumes.filter(|volume| has(volume, ANNOTATION_DAILY_SNAPSHOT_STATUS));
    recorded.filter_map(|volume| volume.metadata.name.clone()).collect()
}

pub(super) fn places(cache: &Cache) -> Places {
    let places = cache.list::<PersistentVolume>(None).filter_map(|volume| location(volume));
    places.map(|(node, data)| (data.volume.clone(), (node.to_owned(), data))).collect()
}

fn daily_volume(
    cache: &Cache,
    claim: &PersistentVolumeClaim,
    backups: Option<&BackupSettings>,
    now: Timestamp,
) -> Option<DailyVolume> {
    let name = volume_name(claim)?;
    let volume = cache.get::<PersistentVolume>(None, name)?;
    let owner = volume.spec.as_ref()?.claim_ref.as_ref()?;
    let options = ClaimOptions::of(claim);
    let has_schedule =
        claim.metadata.annotations.iter().any(|it| it.contains_key(ANNOTATION_COPIES));
    let node = location(volume).map(|(node, _)| node);
    let has_backups = backups.is_some_and(|backups| backups.is_second_copy(node));
    let is_saved = JobRecord::of_volume(volume, ANNOTATION_BACKUP_STATUS).succeeded.is_some();
    let is_backed_up = has_backups && (is_saved || is_saved_as_another(cache, claim, volume));
    let record = JobRecord::of_volume(volume, ANNOTATION_DAILY_SNAPSHOT_STATUS);
    let is_unused = VolumeUse::of(volume).bytes == Some(0) && record.succeeded.is_none();

    let has_second_copy = has_schedule || is_backed_up || is_replicated(volume);
    if owner.uid != claim.metadata.uid || options.is_opted_out || is_unused || has_second_copy {
        return None;
    }

    let metadata = [&claim.metadata, &volume.metadata];
    let claim = ClaimName {
        namespace: claim.metadata.namespace.clone()?,
        name: claim.metadata.name.clone()?,
    };
    let is_erased = metadata.iter().filter_map(|it| it.annotations.as_ref()).any(asks_for_erasure);
    let source = match location(volume) {
        None => Err(Obstacle::OtherStorage),
        Some(_) if is_erased => Err(Obstacle::ErasedOnDelete),
        Some((node, data)) => {
            Ok(ClaimedVolume { claim: claim.clone(), data, node: node.to_owned() })
        }
    };
    let created = metadata.iter().filter_map(|it| Some(it.creation_timestamp.as_ref()?.0)).max()?;
    Some(DailyVolume {
        claim,
        name: name.to_owned(),
        source,
        is_mature: now.duration_since(created) >= GRACE_PERIOD || record != JobRecord::default(),
        is_held: hold(volume).is_some() || has(volume, ANNOTATION_AWAITS_RESTORE),
        awaits_backup: has_backups,
        pause_seconds: options.pause_seconds,
        record,
    })
}

fn has(volume: &PersistentVolume, annotation: &str) -> bool {
    volume.metadata.annotations.iter().any(|all| all.contains_key(annotation))
}

#[cfg(test)]
mod tests {
    use pontoon_cache::{CachedObject, ClusterSettings, Key};
    use pontoon_model::names::{ANNOTATION_BACKUP, ANNOTATION_ERASE_ON_DELETE, PROVISIONER_LOCAL};
    use pontoon_model::object::Object;
    use pontoon_model::resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, Resource};
    use serde_json::{Value, json};

    use super::*;

    fn hour(count: i64) -> Timestamp {
        Timestamp::from_second(count * 3_600).unwrap()
    }

    fn add(cache: &mut Cache, resource: &'static Resource, value: Value) {
        let object = Object::from_value(resource, value, 1).unwrap();
        let key = Key::of(&object);
        let entry = CachedObject::read(&key, object).unwrap();
        cache.insert(key, entry);
    }

    /// A claim from this hour, and its volume on node `a`.
    fn add_claim(cache: &mut Cache, name: &str, created: i64, of_claim: Value, backups: Value) {
        let owner = json!({"namespace": "n", "name": name, "uid": name});
        let mut metadata = owner.clone();
        metadata["annotations"] = of_claim;
        metadata["creationTimestamp"] = json!(hour(created));
        let claim = json!({"metadata": metadata, "spec": {"volumeName": name}});
        add(cache, PERSISTENT_VOLUME_CLAIMS, claim);

        let annotations = json!({
            "pv.kubernetes.io/provisioned-by": PROVISIONER_LOCAL,
            ANNOTATION_BACKUP_STATUS: backups.to_string(),
        });
        let host = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["a"]});
        let spec = json!({
            "claimRef": owner,
            "local": {"path": format!("/volumes/{name}/data")},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}},
        });
        let metadata =
            json!({"name": name, "uid": format!("v-{name}"), "annotations": annotations});
        add(cache, PERSISTENT_VOLUMES, json!({"metadata": metadata, "spec": spec}));
    }

    fn cluster() -> Cache {
        let mut cache = Cache::new(ClusterSettings::default());
        for (name, created, of_claim, backups) in [
            ("data", 0, json!({}), json!({})),
            ("new", 5, json!({}), json!({})),
            ("saved", 0, json!({}), json!({"succeeded": hour(1)})),
            ("scheduled", 0, json!({ANNOTATION_COPIES: "every=1h"}), json!({})),
            ("scratch", 0, json!({ANNOTATION_BACKUP: "false"}), json!({})),
            ("secret", 0, json!({ANNOTATION_ERASE_ON_DELETE: "true"}), json!({})),
        ] {
            add_claim(&mut cache, name, created, of_claim, backups);
        }
        let volume = |claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}});
        let volumes = ["data", "new", "scratch", "secret"].map(volume);
        let pod = json!({
            "metadata": {"namespace": "n", "name": "db", "uid": "db"},
            "spec": {"nodeName": "a", "containers": [], "volumes": volumes},
        });
        add(&mut cache, PODS, pod);
        cache
    }

    #[test]
    fn volumes_that_share_a_pod_are_a_set_unless_they_need_no_snapshot() {
        let describe = |volume: &DailyVolume| match (&volume.source, volume.is_mature) {
            (Err(_), _) => format!("{} (never)", volume.name),
            (Ok(_), false) => format!("{} (young)", volume.name),
            (Ok(_), true) => volume.name.clone(),
        };
        let at = |now| {
            let sets = sets(&cluster(), None, hour(now));
            Vec::from_iter(
                sets.iter().map(|set| Vec::from_iter(set.iter().map(describe)).join("+")),
            )
        };

        assert_eq!(at(6), ["data+new (young)", "saved", "secret (never)"]);
        assert_eq!(at(5), ["data (young)+new (young)", "saved (young)", "secret (never)"]);
    }

    fn backups(same_disk_node: Option<&str>) -> BackupSettings {
        let settings = json!({"target": "/backups", "everySeconds": 3_600, "start": hour(0),
            "since": hour(0), "keep": {}, "sameDiskNode": same_disk_node});
        serde_json::from_value(settings).unwrap()
    }

    #[test]
    fn a_snapshot_is_kept_until_the_first_backup() {
        let kept = |backups| Vec::from_iter(without_second_copy(&cluster(), Some(&backups)));
        assert_eq!(
            kept(BackupSettings { is_off: true, ..backups(None) }),
            ["data", "new", "saved"]
        );
        assert_eq!(kept(backups(None)), ["data", "new"]);
    }

    #[test]
    fn backups_on_the_same_disk_do_not_replace_snapshots() {
        let taken = |node| {
            let all = sets(&cluster(), Some(&backups(Some(node))), hour(6)).into_iter().flatten();
            Vec::from_iter(all.filter(|volume| !volume.awaits_backup).map(|volume| volume.name))
        };
        assert_eq!(taken("a"), ["data", "new", "saved", "secret"]);
        assert_eq!(taken("b"), [""; 0]);
    }
}
