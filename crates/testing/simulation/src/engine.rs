//! Docker's named volumes on a model node. The production code keeps their directories, compares
//! them with their records, and writes the records. This module is only the loop around it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_agent_state::{Assignments, ObjectKey, same_objects};
use pontoon_api_docker::dialect::apply_volume_reports;
use pontoon_cache::Cache;
use pontoon_cluster::rpc::RpcError;
use pontoon_docker_swarm::ClusterAccess;
use pontoon_engine::volumes::{Findings, Survey, VolumeAnswer, VolumeReport};
use pontoon_model::docker::VolumeSettings;
use pontoon_model::docker_volumes::required_volumes;
use pontoon_model::names::ANNOTATION_RECORDS_VOLUMES;
use pontoon_model::pod_state::PodExt;
use pontoon_model::volumes::only_node;
use pontoon_mounts::{Cause, NamedVolumes};
use pontoon_volumes::needs::{Deletion, NodeDeletion, refusals_on_node};
use tokio::time::sleep;

use crate::cluster::SimulatedCluster;
use crate::disk::NodeDisk;
use crate::system::random;

/// Why volumes must not be removed, by their names.
pub(crate) type Refusals = BTreeMap<String, String>;

/// What managers send to a node about its pods and volumes.
fn assignments(cache: &Cache, node: &str) -> Assignments {
    let key = |meta: &ObjectMeta| -> ObjectKey {
        (meta.namespace.clone().unwrap_or_default(), meta.name.clone().unwrap())
    };
    let pod = |pod: &Arc<Pod>| (key(&pod.metadata), Arc::clone(pod));
    let volumes = cache.list::<PersistentVolume>(None);
    let volumes = volumes.filter(|volume| only_node(volume) == Some(node));
    Assignments {
        complete: true,
        node: cache.node(node).cloned(),
        pods: cache.pods_on(node).map(pod).collect(),
        volumes: volumes.map(|volume| (key(&volume.metadata), Arc::clone(volume))).collect(),
        ..Assignments::default()
    }
}

/// Keeps a record for each named volume, until the node loses its power.
pub(crate) async fn run(cluster: Arc<SimulatedCluster>, node: &'static str) {
    let manager = &cluster.follower().volumes;
    let access =
        ClusterAccess { objects: manager.objects.clone(), view: Arc::clone(&manager.view) };
    let mut changes = NamedVolumes::watch();
    let mut known = Arc::new(Assignments::default());
    let mut removed = Vec::new();
    let mut is_busy = true;
    loop {
        sleep(Duration::from_millis(100 + random() % 400)).await;
        if *cluster.are_reports_late.lock() {
            continue;
        }
        let newest = assignments(&manager.view.read(), node);
        let is_same = known.node.is_some()
            && same_objects(&known.volumes, &newest.volumes)
            && same_objects(&known.pods, &newest.pods);
        if is_same && !is_busy && !changes.has_changed().unwrap() {
            continue;
        }
        changes.mark_unchanged();
        known = Arc::new(newest);

        let findings = cluster.disks.lock()[node].survey(node, Arc::clone(&known), removed);
        is_busy = findings.is_busy || !findings.reports.is_empty();
        removed = findings.removed;
        let answers = apply_volume_reports(&access, node, findings.reports.clone()).await.unwrap();
        for (report, answer) in findings.reports.into_iter().zip(answers) {
            match (report, answer) {
                (_, VolumeAnswer::Failed(why)) => tracing::info!(node, why, "a report has failed"),
                (VolumeReport::Removed { record }, _) => removed.push(record),
                (VolumeReport::Present { name, .. }, VolumeAnswer::Replaced) => {
                    cluster.disks.lock()[node].take_out(&name);
                }
                (report, answer) => assert_eq!(answer, VolumeAnswer::Done, "{report:?}"),
            }
        }
    }
}

impl NodeDisk {
    fn survey(&self, node: &str, assignments: Arc<Assignments>, removed: Vec<String>) -> Findings {
        let is_unannounced = assignments.node.as_ref().is_some_and(|node| {
            !node
                .metadata
                .annotations
                .iter()
                .any(|all| all.contains_key(ANNOTATION_RECORDS_VOLUMES))
        });
        let survey = Survey {
            named: self.volumes.named(),
            node: node.to_owned(),
            assignments,
            containers: Vec::new(),
            sizes: BTreeMap::new(),
            removed,
            now: Timestamp::now(),
        };
        let mut findings = survey.run(&|name| self.is_named_volume_used(name)).unwrap();
        for report in &mut findings.reports {
            if let VolumeReport::Present { path, .. } = report {
                *path = self.volumes.node_path(Path::new(path));
            }
        }
        findings.reports.extend(is_unannounced.then_some(VolumeReport::Complete));
        findings
    }

    /// Gives up a volume that has moved to another node.
    fn take_out(&self, name: &str) {
        if !self.is_named_volume_used(name) {
            self.volumes.named().take_out(name).unwrap();
        }
    }

    fn is_named_volume_used(&self, name: &str) -> bool {
        self.is_used(&self.volumes.node_path(&self.volumes.named().data_path(name)))
    }

    /// Returns the path of a pod's named volume, and creates the volume if the pod may.
    pub(crate) fn open_named_volume(
        &self,
        cache: &Cache,
        pod: &Pod,
        settings: &VolumeSettings,
    ) -> Result<String, Cause> {
        let named = self.volumes.named();
        let records = cache.list::<PersistentVolume>(None).map(|record| &**record);
        let required = required_volumes(pod).remove(&settings.name);
        named.check_mount(
            &settings.name,
            pod.node_name().unwrap(),
            required.as_deref(),
            records,
        )?;
        // Unlike on a real node, nothing can remove the volume after the check.
        let volume = named.ensure(&settings.name, &settings.options, &settings.labels).unwrap();
        Ok(self.volumes.node_path(&volume.path))
    }

    /// `docker volume rm`. The refusals are those of a manager.
    pub(crate) fn remove_named_volume(
        &self,
        name: &str,
        refusals: &Refusals,
    ) -> Result<(), RpcError> {
        if self.is_named_volume_used(name) {
            return Err(RpcError::conflict(format!("remove {name}: volume is in use")));
        }
        if let Some(why) = refusals.get(name) {
            return Err(RpcError::conflict(why));
        }
        self.volumes.named().remove(name).unwrap();
        Ok(())
    }
}

impl SimulatedCluster {
    /// Asks a manager which of a node's named volumes must stay.
    pub(crate) async fn refusals(&self, node: &str, deletion: Deletion) -> Refusals {
        let manager = &self.follower().volumes;
        let request = NodeDeletion { name: None, deletion };
        refusals_on_node(&manager.objects, &manager.view, node, &request).await.unwrap()
    }

    /// `docker volume prune --all`
    pub(crate) async fn prune(&self, node: &str) {
        let refusals = self.refusals(node, Deletion::Prune).await;
        let disk = &self.disks.lock()[node];
        for volume in disk.volumes.named().list().unwrap() {
            let result = disk.remove_named_volume(&volume.name, &refusals);
            tracing::info!(node, volume = volume.name, error = ?result.err(), "prune");
        }
    }
}
