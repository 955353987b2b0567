//! Which volumes are backed up together, and where a node finds their files. The volumes that pods
//! link are one set, which is saved in one pause. A volume with a dump is a set of its own.

mod seats;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod};
use pontoon_backup_types::hooks::DumpOptions;
use pontoon_backup_types::{ClaimOptions, JobRecord};
use pontoon_cache::Cache;
use pontoon_controllers::volumes::binds::{StoredBind, pods_saving};
use pontoon_controllers::volumes::pods_using_claim;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::backup_layout::SavedVolume;
use pontoon_data_wire::host_directory::HostDirectory;
use pontoon_data_wire::volume_files::{DumpSource, Place, VolumeFiles};
use pontoon_model::binds::SavedBind;
use pontoon_model::docker_volumes::recorded_name;
use pontoon_model::names::{ANNOTATION_AWAITS_RESTORE, ANNOTATION_BACKUP_STATUS};
use pontoon_model::pod_state::{PodExt, PodPhase};
use pontoon_model::volumes::{hold, only_node, volume_name};

pub(crate) use self::seats::is_saved_as_another;
pub use self::seats::seat_files;
use crate::coordinator::location;
use crate::sets;

const SUSPENDED: &str = "this host directory needs the label pontoon.io/backup-paths or \
                         pontoon.io/backup-exclude on its service";

/// A volume that is to be backed up.
#[derive(Clone, Debug)]
pub struct BackupVolume {
    pub saved: SavedVolume,
    /// The name of the PersistentVolume.
    pub volume: String,
    /// When the claim was created.
    pub created: Timestamp,
    pub record: JobRecord,
}

impl BackupVolume {
    /// The claim, for events.
    #[must_use]
    pub fn reference(&self) -> ObjectReference {
        ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("PersistentVolumeClaim".to_owned()),
            namespace: Some(self.saved.claim.namespace.clone()),
            name: Some(self.saved.claim.name.clone()),
            uid: Some(self.saved.uid.clone()),
            ..ObjectReference::default()
        }
    }
}

/// Volumes that one node saves in one snapshot.
#[derive(Clone, Debug)]
pub struct BackupSet {
    pub node: String,
    /// At least one.
    pub volumes: Vec<(BackupVolume, VolumeFiles)>,
    /// How long the pods may be paused. Zero: not at all.
    pub pause_seconds: i64,
    /// Whether the data of one of them is being moved or restored, so that the set has to wait.
    pub is_held: bool,
    /// Present if the only volume is saved as a dump.
    pub dump: Option<DumpSource>,
    /// Whether these are only the volumes with a hook's output.
    pub is_partial: bool,
}

/// All volumes that have not opted out.
#[derive(Clone, Debug, Default)]
pub struct BackupVolumes {
    pub sets: Vec<BackupSet>,
    /// Those that no node can read at present, with the reason.
    pub unreachable: Vec<(BackupVolume, &'static str)>,
}

/// A volume with what decides its set.
struct Candidate {
    volume: BackupVolume,
    node: String,
    files: VolumeFiles,
    /// The uids of its pods on that node.
    pods: Vec<String>,
    /// The pause that applies to it alone.
    pause: i64,
    is_held: bool,
    /// Whether it is a host directory that no label asks for.
    is_automatic: bool,
    /// The uids of the pods that aren't paused for it, because of `pause=0` or a dump.
    spared_pods: Vec<String>,
    dump: Option<DumpSource>,
}

impl BackupVolumes {
    #[must_use]
    pub fn of(cache: &Cache) -> Self {
        Self::survey(cache, true)
    }

    /// The set in which a volume is saved as files, when its dump cannot be made.
    #[must_use]
    pub fn set_without_dump(cache: &Cache, volume: &SavedVolume) -> Option<BackupSet> {
        let mut sets = Self::survey(cache, false).sets.into_iter();
        sets.find(|set| set.volumes.iter().any(|(member, _)| member.saved == *volume))
    }

    fn survey(cache: &Cache, allows_dumps: bool) -> Self {
        let mut unreachable = Vec::new();
        let mut candidates = BTreeMap::new();
        for claim in cache.list::<PersistentVolumeClaim>(None) {
            match candidate(cache, claim, allows_dumps) {
                Some(Ok(found)) => drop(candidates.insert(found.volume.saved.claim.clone(), found)),
                Some(Err(volume)) => unreachable.push(*volume),
                None => {}
            }
        }

        spare_pods(&mut candidates);

        let mut claims_of_pod: BTreeMap<String, Vec<ClaimName>> = BTreeMap::new();
        for (claim, candidate) in &candidates {
            for pod in &candidate.pods {
                claims_of_pod.entry(pod.clone()).or_default().push(claim.clone());
            }
        }
        let linked = |candidate: &Candidate| -> Vec<ClaimName> {
            candidate
                .pods
                .iter()
                .filter_map(|pod| claims_of_pod.get(pod))
                .flatten()
                .cloned()
                .collect()
        };

        let sets = sets::group(candidates, linked).into_iter().filter_map(into_set).collect();
        Self { sets, unreachable }
    }
}

/// A directory without a label must not pause a pod whose owner has turned off all of its pauses.
/// It becomes a set of its own, without a pause.
fn spare_pods(candidates: &mut BTreeMap<ClaimName, Candidate>) {
    let chosen = || candidates.values().filter(|it| !it.is_automatic);
    let paused = BTreeSet::from_iter(chosen().filter(|it| it.pause > 0).flat_map(|it| &it.pods));
    let spared = chosen().flat_map(|it| &it.spared_pods).filter(|pod| !paused.contains(pod));
    let spared: BTreeSet<String> = spared.cloned().collect();

    for candidate in candidates.values_mut() {
        if candidate.is_automatic && candidate.pods.iter().any(|pod| spared.contains(pod)) {
            candidate.pods.clear();
            candidate.pause = 0;
        }
    }
}

/// `None` if the claim has no volume, opts out, or is that of a database's peer.
fn candidate(
    cache: &Cache,
    claim: &PersistentVolumeClaim,
    allows_dumps: bool,
) -> Option<Result<Candidate, Box<(BackupVolume, &'static str)>>> {
    let (meta, options) = (&claim.metadata, ClaimOptions::of(claim));
    let persistent = cache.get::<PersistentVolume>(None, volume_name(claim)?)?;
    // Anybody can name a volume in a claim. That must not let them decide about its backups.
    let owner = persistent.spec.as_ref()?.claim_ref.as_ref()?;
    if options.is_opted_out || owner.uid != meta.uid {
        return None;
    }

    let name = ClaimName { namespace: meta.namespace.clone()?, name: meta.name.clone()? };
    let data = seats::data_of(cache, &name.namespace, persistent)?;
    let data_claim = data.spec.as_ref()?.claim_ref.as_ref()?.name.as_ref();
    let data_claim = data_claim.unwrap_or(&name.name).clone();
    let mut pods = pods_using_claim(cache, &name.namespace, &data_claim);
    pods.retain(|pod| !pod.is_finished());
    pods.extend(pods_saving(cache, persistent));
    let bind = StoredBind::of(persistent);
    let bind_path = bind.as_ref().map(|stored| stored.bind.path.clone());
    let docker_name = recorded_name(persistent).map(str::to_owned).or(bind_path);
    let volume = BackupVolume {
        saved: SavedVolume { claim: name, uid: meta.uid.clone()?, docker_name },
        volume: persistent.metadata.name.clone()?,
        created: meta.creation_timestamp.as_ref()?.0,
        record: JobRecord::of_volume(persistent, ANNOTATION_BACKUP_STATUS),
    };
    let (node, place) = match place(&data, &pods) {
        Ok(found) => found,
        Err(why) => return Some(Err(Box::new((volume, why)))),
    };

    // Pods on other nodes would write during a pause, so none is worth its cost.
    let is_shared = place == Place::Mounted && running_nodes(&pods).len() > 1;
    let pause = if is_shared { 0 } else { options.pause_seconds };
    let annotations = data.metadata.annotations.as_ref();
    let awaits_restore = annotations.is_some_and(|all| all.contains_key(ANNOTATION_AWAITS_RESTORE));
    let local_pods = pods.iter().filter(|pod| !is_shared && pod.node_name() == Some(node.as_str()));
    let data_name = recorded_name(&data).or(volume.saved.docker_name.as_deref());
    let dump = local_pods.clone().find_map(|pod| dump_source(cache, pod, &data_claim, data_name));
    let dump = dump.filter(|_| allows_dumps);
    let uids = Vec::from_iter(local_pods.filter_map(|pod| pod.metadata.uid.clone()));

    Some(Ok(Candidate {
        volume,
        spared_pods: if dump.is_some() || pause == 0 { uids.clone() } else { Vec::new() },
        pods: if dump.is_some() { Vec::new() } else { uids },
        is_automatic: bind.is_some_and(|stored| stored.is_automatic()),
        node,
        files: VolumeFiles(place),
        pause,
        is_held: awaits_restore || hold(&data).is_some(),
        dump,
    }))
}

/// `None` also if the database has stopped. Its files are at rest then, and may be needed most.
fn dump_source(
    cache: &Cache,
    pod: &Pod,
    claim: &str,
    docker_name: Option<&str>,
) -> Option<DumpSource> {
    let dump = DumpOptions::of(pod).ok()??;
    let mut containers = pod.status.as_ref()?.container_statuses.iter().flatten();
    let state = containers.find(|container| container.name == dump.container)?.state.as_ref()?;

    let node_uid = cache.node(pod.node_name()?).and_then(|node| node.metadata.uid.as_deref());
    let is_dumped = state.running.is_some() && dump.replaces(pod, node_uid, claim, docker_name);
    is_dumped.then_some(DumpSource { pod: pod.metadata.name.clone()?, volume: dump.volume })
}

/// Whether the backups of a claim would stop without a running pod, as those of a share do.
#[must_use]
pub fn is_saved_only_in_use(cache: &Cache, namespace: &str, claim: &str) -> bool {
    let claim = cache.get::<PersistentVolumeClaim>(Some(namespace), claim);
    let claim = claim.filter(|claim| !ClaimOptions::of(claim).is_opted_out);
    let volume = claim.and_then(|claim| cache.get::<PersistentVolume>(None, volume_name(claim)?));
    volume.is_some_and(|volume| place(volume, &[]).is_err())
}

/// The node that saves a volume, and where it finds the files.
fn place(volume: &PersistentVolume, pods: &[Arc<Pod>]) -> Result<(String, Place), &'static str> {
    if let Some((node, data)) = location(volume) {
        return Ok((node.to_owned(), Place::Kept(data)));
    }
    if let Some((node, stored)) = only_node(volume).zip(StoredBind::of(volume)) {
        if stored.automatic.is_suspended {
            return Err(SUSPENDED);
        }
        let SavedBind { path, resolved, .. } = stored.bind;
        return Ok((node.to_owned(), Place::Bind(HostDirectory { path, resolved })));
    }

    let spec = volume.spec.as_ref().ok_or("it has no source")?;
    if spec.volume_mode.as_deref() == Some("Block") {
        return Err("it is a block device, and only files can be backed up");
    }
    let local = spec.local.as_ref().map(|local| &local.path);
    let directory = local.or(spec.host_path.as_ref().map(|host| &host.path));
    let running = running_nodes(pods);

    let Some(directory) = directory else {
        let node = running.first().ok_or("no running pod has it mounted")?;
        return Ok(((*node).to_owned(), Place::Mounted));
    };
    let node = match (only_node(volume), running.first()) {
        (Some(node), _) => node,
        (None, Some(node)) if running.len() == 1 => *node,
        (None, Some(_)) => {
            return Err("its pods run on several nodes, each with a separate data directory");
        }
        (None, None) => return Err("it is not assigned to a node, and no running pod uses it"),
    };
    Ok((node.to_owned(), Place::Directory(directory.into())))
}

fn running_nodes(pods: &[Arc<Pod>]) -> BTreeSet<&str> {
    let running = pods.iter().filter(|pod| pod.phase() == PodPhase::Running);
    running.filter_map(|pod| pod.node_name()).collect()
}

/// The longest pause applies, so that no volume takes the consistency of another away. A
/// directory without a label doesn't raise the limit of the others.
fn into_set(mut members: Vec<Candidate>) -> Option<BackupSet> {
    members.sort_by(|a, b| a.volume.saved.claim.cmp(&b.volume.saved.claim));
    let first = members.first()?;
    let deciding = members.iter().max_by_key(|member| (!member.is_automatic, member.pause))?;

    Some(BackupSet {
        node: first.node.clone(),
        dump: first.dump.clone(),
        is_partial: false,
        pause_seconds: deciding.pause,
        is_held: members.iter().any(|member| member.is_held),
        volumes: members.into_iter().map(|member| (member.volume, member.files)).collect(),
    })
}

impl BackupSet {
    /// The claims of the host's directories that had data at their last backup. If one of them is
    /// empty now, its disk is probably not mounted.
    #[must_use]
    pub fn filled_directories(&self) -> Vec<ClaimName> {
        let filled = self.volumes.iter().filter(|(volume, files)| {
            matches!(files.0, Place::Directory(_) | Place::Bind(_))
                && volume.record.bytes.is_some_and(|bytes| bytes > 0)
        });
        filled.map(|(volume, _)| volume.saved.claim.clone()).collect()
    }
}

#[cfg(test)]
mod tests;
