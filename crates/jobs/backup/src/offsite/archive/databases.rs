//! Finds the databases with point-in-time recovery in the view, and where they run. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Container, PersistentVolume, PersistentVolumeClaim, Pod};
use pontoon_backup_types::ArchiveRecord;
use pontoon_backup_types::hooks::DumpOptions;
use pontoon_cache::{Cache, CacheChange, CachedObject};
use pontoon_controllers::volumes::pods_using_claim;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::backup::archive::{ArchivedServer, DatabaseContainer};
use pontoon_data_wire::wal_archive::DatabaseName;
use pontoon_model::docker::docker_name;
use pontoon_model::docker_volumes::recorded_name;
use pontoon_model::names::{ANNOTATION_RESTORED_AT, LABEL_DOCKER_SERVICE};
use pontoon_model::pod_state::PodExt;
use pontoon_model::postgres_pair::{PostgresPair, Progress, Seat};
use pontoon_model::volumes::volume_name;
use pontoon_stack_types::archived_service;
use pontoon_volumes::backup_sets::{BackupVolume, BackupVolumes, seat_files};

/// Where a database is.
#[derive(Clone, Debug)]
pub(super) enum Placement {
    Running(Box<Server>),
    Stopped,
    /// It runs, but can't be archived for this reason.
    Unsupported(&'static str),
}

impl Placement {
    pub(super) fn server(&self) -> Option<&Server> {
        match self {
            Self::Running(server) => Some(server),
            Self::Stopped | Self::Unsupported(_) => None,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Server {
    pub node: String,
    pub image: String,
    pub is_ready: bool,
    pub volume: BackupVolume,
    /// When a restore last replaced the volume's data.
    pub restored_at: Option<Timestamp>,
    /// What the node needs to know.
    pub location: ArchivedServer,
    /// Set if the database has a standby. This server is then the primary, and `volume` is the home
    /// seat's, wherever the data is read.
    pub pair: Option<Pair>,
}

#[derive(Clone, Debug)]
pub(super) struct Pair {
    /// The PersistentVolume of the peer seat.
    pub peer_volume: Option<String>,
    /// The standby and its node, while it runs.
    pub standby: Option<(String, ArchivedServer)>,
}

impl Server {
    /// The volume that has a slot too, but not the archive's status.
    pub(super) fn peer_volume(&self) -> Option<&str> {
        let peer = self.pair.as_ref()?.peer_volume.as_deref();
        peer.filter(|peer| *peer != self.volume.volume)
    }
}

pub(super) fn database_of(record: &ArchiveRecord) -> DatabaseName {
    DatabaseName {
        namespace: record.namespace.clone(),
        stack: record.stack.clone(),
        service: record.service.clone(),
    }
}

/// The workload's database, if point-in-time recovery is on for it.
pub(super) fn archived_database(workload: &Deployment) -> Option<DatabaseName> {
    let meta = &workload.metadata;
    let (stack, service) = archived_service(meta.namespace.as_deref()?, meta.annotations.as_ref())?;
    Some(DatabaseName { namespace: stack.namespace, stack: stack.name, service })
}

/// The namespace and the name of the service whose pod has become ready with this change.
pub(super) fn started_service(change: &CacheChange) -> Option<(&str, &str)> {
    let pod = ready_pod(change.new.as_ref())?;
    let service = pod.metadata.labels.as_ref()?.get(LABEL_DOCKER_SERVICE)?;
    let was_ready = ready_pod(change.old.as_ref()).is_some();
    (!was_ready).then_some((pod.metadata.namespace.as_deref()?, service))
}

/// The namespace and the home service of the pair that has got another primary or a new standby
/// with this change. A new standby lacks older WAL, so the archive must catch up at once.
pub(super) fn changed_pair(change: &CacheChange) -> Option<(&str, &str)> {
    let new = change.new.as_ref()?.get::<PostgresPair>()?;
    let old = change.old.as_ref()?.get::<PostgresPair>()?;
    let serving = new.serving_pod()?;
    let has_changed = old.serving_pod() != Some(serving)
        || (is_copying(old) && !is_copying(new))
        || (new.is_promotable() && !old.is_promotable());
    has_changed.then_some((new.metadata.namespace.as_deref()?, new.spec.home.service.as_str()))
}

fn is_copying(pair: &PostgresPair) -> bool {
    pair.status.reports.values().any(|it| matches!(it.progress, Some(Progress::Copying { .. })))
}

fn ready_pod(state: Option<&Arc<CachedObject>>) -> Option<&Arc<Pod>> {
    state?.get::<Pod>().filter(|pod| pod.is_ready())
}

/// All databases for which point-in-time recovery is on.
pub(super) fn placements(cache: &Cache) -> BTreeMap<DatabaseName, Placement> {
    let mut volumes = None;
    let mut found = BTreeMap::new();
    for workload in cache.list::<Deployment>(None) {
        let meta = &workload.metadata;
        let namespace = meta.namespace.as_deref().unwrap_or_default();
        let Some(name) = archived_database(workload) else { continue };

        let service = meta.name.as_deref().unwrap_or_default();
        let mut pairs = cache.list::<PostgresPair>(Some(namespace)).map(|pair| &**pair);
        let pair = pairs.find(|pair| pair.spec.home.service == service);
        let pods = match pair {
            Some(pair) => pods_in_seat(cache, pair, pair.primary_seat()),
            None => serving_pods(cache, namespace, service),
        };
        let placement = match &pods[..] {
            [] => Placement::Stopped,
            [pod] => {
                let volumes = volumes.get_or_insert_with(|| BackupVolumes::of(cache));
                let server = server_of(cache, pod, pair, volumes).map(Box::new);
                server.map_or(Placement::Unsupported(NO_VOLUME), Placement::Running)
            }
            _ => Placement::Unsupported("it has more than one replica"),
        };
        found.insert(name, placement);
    }
    found
}

fn serving_pods(cache: &Cache, namespace: &str, service: &str) -> Vec<Arc<Pod>> {
    let labels = BTreeMap::from([(LABEL_DOCKER_SERVICE.to_owned(), service.to_owned())]);
    let pods = cache.pods_labelled(namespace, &labels);
    pods.filter(|pod| is_serving(pod)).cloned().collect()
}

fn pods_in_seat(cache: &Cache, pair: &PostgresPair, seat: &Seat) -> Vec<Arc<Pod>> {
    let namespace = pair.metadata.namespace.as_deref().unwrap_or_default();
    let mut pods = serving_pods(cache, namespace, &seat.service);
    pods.retain(|pod| pair.seat_of_pod(pod).is_some());
    pods
}

/// Names each database that runs, but can't be archived. `None` if there is none.
pub(super) fn describe_unsupported(all: &BTreeMap<DatabaseName, Placement>) -> Option<String> {
    let clauses = Vec::from_iter(all.iter().filter_map(|(name, placement)| match placement {
        Placement::Unsupported(why) => {
            Some(format!("the database {name} isn't archived, because {why}"))
        }
        Placement::Running(_) | Placement::Stopped => None,
    }));
    let advice = "fix that, or run `pontoon db pitr off`";
    (!clauses.is_empty()).then(|| format!("{}; {advice}", clauses.join("; ")))
}

const NO_VOLUME: &str = "its data isn't in a volume that is backed up";

/// A server that fails its health check can still have commits to archive.
fn is_serving(pod: &Pod) -> bool {
    let mut statuses =
        pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    !pod.is_terminating()
        && statuses.any(|status| status.state.as_ref().is_some_and(|state| state.running.is_some()))
}

fn server_of(
    cache: &Cache,
    pod: &Pod,
    pair: Option<&PostgresPair>,
    volumes: &BackupVolumes,
) -> Option<Server> {
    let (node, data) = (pod.node_name()?, DumpOptions::of_postgres_data(pod)?);
    let on_node = volumes.sets.iter().filter(|set| set.node == node);
    let of_primary = pair.and_then(|pair| seat_files(cache, pair, pair.primary_seat()));
    let (volume, files) = on_node.flat_map(|set| &set.volumes).find(|(volume, files)| {
        if let Some((_, of_primary)) = &of_primary {
            return files == of_primary;
        }
        let claim = &volume.saved.claim;
        let docker_name = volume.saved.docker_name.as_deref();
        data.replaces(pod, node_uid(cache, pod), &claim.name, docker_name)
            && pod.metadata.namespace.as_ref() == Some(&claim.namespace)
    })?;

    let claim = volume.saved.claim.clone();
    let object = cache.get::<PersistentVolumeClaim>(Some(&claim.namespace), &claim.name)?;
    let annotations = object.metadata.annotations.as_ref();
    Some(Server {
        node: node.to_owned(),
        image: container_spec(pod, &data)?.image.clone()?,
        is_ready: pod.is_ready(),
        volume: volume.clone(),
        restored_at: annotations.and_then(|all| all.get(ANNOTATION_RESTORED_AT)?.parse().ok()),
        pair: pair.map(|pair| Pair {
            peer_volume: seat_files(cache, pair, &pair.spec.peer).map(|(volume, _)| volume),
            standby: standby_of(cache, pair, &claim),
        }),
        location: ArchivedServer { container: describe(pod, &data)?, claim, files: files.clone() },
    })
}

fn standby_of(
    cache: &Cache,
    pair: &PostgresPair,
    claim: &ClaimName,
) -> Option<(String, ArchivedServer)> {
    let seat = pair.standby_seat();
    let pod = pods_in_seat(cache, pair, seat).pop()?;
    let container = describe(&pod, &DumpOptions::of_postgres_data(&pod)?)?;
    let (_, files) = seat_files(cache, pair, seat)?;
    Some((seat.node.clone(), ArchivedServer { container, claim: claim.clone(), files }))
}

/// The node and the container that have their PostgreSQL data in this PersistentVolume.
pub(super) fn container_on(cache: &Cache, volume: &str) -> Option<(String, DatabaseContainer)> {
    let volume = cache.get::<PersistentVolume>(None, volume)?;
    let claim = volume.spec.as_ref()?.claim_ref.as_ref()?;
    let (namespace, name) = (claim.namespace.as_deref()?, claim.name.as_deref()?);
    // A retained volume still names its deleted claim, and a new database may have that name now.
    let bound = volume_name(cache.get::<PersistentVolumeClaim>(Some(namespace), name)?);
    if bound != volume.metadata.name.as_deref() {
        return None;
    }

    let pods = pods_using_claim(cache, namespace, name);
    pods.iter().filter(|pod| is_serving(pod)).find_map(|pod| {
        let data = DumpOptions::of_postgres_data(pod)?;
        let found = (pod.node_name()?.to_owned(), describe(pod, &data)?);
        data.replaces(pod, node_uid(cache, pod), name, recorded_name(volume)).then_some(found)
    })
}

fn node_uid<'c>(cache: &'c Cache, pod: &Pod) -> Option<&'c str> {
    cache.node(pod.node_name()?)?.metadata.uid.as_deref()
}

fn container_spec<'p>(pod: &'p Pod, data: &DumpOptions) -> Option<&'p Container> {
    pod.spec.as_ref()?.containers.iter().find(|container| container.name == data.container)
}

fn describe(pod: &Pod, data: &DumpOptions) -> Option<DatabaseContainer> {
    let mut mounts = container_spec(pod, data)?.volume_mounts.iter().flatten();
    let mount = mounts.find(|mount| mount.mount_path == data.mount_path)?;
    let meta = &pod.metadata;
    Some(DatabaseContainer {
        title: docker_name(meta.name.as_deref()?, meta.annotations.as_ref()).to_owned(),
        pod_uid: meta.uid.clone()?,
        container: data.container.clone(),
        mount_path: data.mount_path.clone(),
        sub_path: mount.sub_path.clone().unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use pontoon_model::object::Object;
    use pontoon_model::resource::PODS;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_service_starts_each_time_that_its_pod_becomes_ready() {
        let mut cache = Cache::default();
        let states =
            [("False", false), ("True", true), ("True", false), ("False", false), ("True", true)];
        for (revision, (ready, has_started)) in (1..).zip(states) {
            let labels = json!({LABEL_DOCKER_SERVICE: "db"});
            let pod = json!({
                "metadata": {"namespace": "shop", "name": "db-1", "labels": labels},
                "status": {"conditions": [{"type": "Ready", "status": ready}]},
            });
            let pod = Object::from_value(PODS, pod, revision).unwrap();
            let change = cache.apply(PODS, Some("shop"), "db-1", Some(pod)).unwrap().unwrap();

            assert_eq!(
                started_service(&change),
                has_started.then_some(("shop", "db")),
                "{revision}"
            );
        }
    }
}
