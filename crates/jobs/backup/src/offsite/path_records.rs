//! Asks the nodes for their writable paths, and records the answers. The records outlive the nodes,
//! so that the status and a restore can say what was lost.

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_apiserver::DeleteOptions;
use pontoon_cache::Cache;
use pontoon_cluster::rpc::read_json;
use pontoon_controllers::volumes::binds::BindRecord;
use pontoon_data_wire::backup::mounts::limit;
use pontoon_diagnosis::backup::paths::{PATHS_KEY, recorded};
use pontoon_model::mounted_paths::{CONTAINER_PREFIX, MountedPath, PathKind, Wish};
use pontoon_model::names::{BACKUP_PATHS_PREFIX, NAMESPACE_SYSTEM};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::CONFIG_MAPS;
use pontoon_model::status::Status;
use pontoon_volumes::BindClaims;
use serde_json::json;

use super::coordinator::BackupCoordinator;
use super::paths::Reports;

/// How often the leader asks.
pub(super) const RECORD_INTERVAL: Duration = Duration::from_secs(30);
/// The most nodes that are asked at once, and in one turn of the schedule.
const NODES_AT_ONCE: usize = 256;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

impl BackupCoordinator {
    /// Asks one node, or all of them.
    pub(super) async fn ask_for_paths(&self, only: Option<&str>) -> Reports {
        let mut nodes = self.live_nodes();
        nodes.retain(|node| only.is_none_or(|only| only == node));
        self.ask_nodes(nodes).await
    }

    async fn ask_nodes(&self, nodes: Vec<String>) -> Reports {
        let mut reports = Reports::new();
        for group in nodes.chunks(NODES_AT_ONCE) {
            let mut requests = Vec::new();
            for node in group {
                requests.push(tokio::time::timeout(ANSWER_TIMEOUT, self.paths_on(node.clone())));
            }
            reports.extend(join_all(requests).await.into_iter().flatten().flatten());
        }
        reports
    }

    async fn paths_on(&self, node: String) -> Option<(String, Vec<MountedPath>)> {
        let body = self.send(&node, "paths", Vec::new()).await.ok()?;
        let mut mounts: Vec<MountedPath> = read_json(body).await.ok()?;
        limit(&mut mounts);
        keep_confirmed(&self.volumes.view.read(), &node, &mut mounts);
        Some((node, mounts))
    }

    /// Records the paths of all nodes, and gives claims to the binds that are to be saved in
    /// `target`. What fails is done the next time.
    pub(super) async fn record_paths(&self, target: &str) -> Reports {
        self.record_paths_of(self.live_nodes(), target).await
    }

    /// The same for the nodes after `last`, which becomes the last node of this turn.
    pub(super) async fn record_next_paths(&self, last: &mut String, target: &str) {
        self.record_paths_of(next_turn(self.live_nodes(), last), target).await;
    }

    async fn record_paths_of(&self, nodes: Vec<String>, target: &str) -> Reports {
        let mut reports = self.ask_nodes(nodes).await;
        let mut result = BindClaims::new(&self.volumes).forget_released_binds().await;
        for (node, mounts) in &mut reports {
            refuse_target(mounts, target);
            BindClaims::new(&self.volumes).record_binds(node, mounts).await;
            result = result.and(self.write_paths(node, mounts).await);
        }

        if let Err(status) = result.and(self.forget_former_paths().await) {
            tracing::warn!(error = status.message, "cannot record the writable paths");
        }
        reports
    }

    async fn write_paths(&self, node: &str, mounts: &[MountedPath]) -> Result<(), Status> {
        let lasting = mounts
            .iter()
            .filter(|mount| mount.kind != PathKind::Scratch || mount.mistake.is_some());
        let lasting: Vec<MountedPath> = lasting.cloned().collect();
        if lasting == recorded(&self.volumes.view.read(), node) {
            return Ok(());
        }

        let metadata = ObjectMeta {
            namespace: Some(NAMESPACE_SYSTEM.to_owned()),
            name: Some(format!("{BACKUP_PATHS_PREFIX}{node}")),
            ..ObjectMeta::default()
        };
        let data = Some([(PATHS_KEY.to_owned(), json!(lasting).to_string())].into());
        let config_map = ConfigMap { metadata, data, ..ConfigMap::default() };

        let objects = &self.volumes.objects;
        match objects.update_as(&config_map).await {
            Err(status) if status.is_not_found() => objects.create_as(&config_map).await.map(drop),
            updated => updated.map(drop),
        }
    }

    async fn forget_former_paths(&self) -> Result<(), Status> {
        let (namespace, options) = (Some(NAMESPACE_SYSTEM), DeleteOptions::default());
        let former: Vec<String> = {
            let cache = self.volumes.view.read();
            let is_former = |name: &String| {
                name.strip_prefix(BACKUP_PATHS_PREFIX)
                    .is_some_and(|node| cache.node(node).is_none())
            };
            let names = cache.entries(CONFIG_MAPS, namespace).map(|(key, _)| key.name.to_string());
            names.filter(is_former).collect()
        };

        for name in former {
            self.volumes.objects.delete(CONFIG_MAPS, namespace, &name, &options).await?;
        }
        Ok(())
    }
}

fn next_turn(mut nodes: Vec<String>, last: &mut String) -> Vec<String> {
    nodes.sort();
    let asked = nodes.partition_point(|node| *node <= *last);
    nodes.rotate_left(asked);
    nodes.truncate(NODES_AT_ONCE);
    *last = nodes.last().cloned().unwrap_or_default();
    nodes
}

/// A saved bind draws its users to its node. So a pod's own object has to ask for it, and a pod
/// that has ended gets no second record for a bind that has gone to another node.
fn keep_confirmed(cache: &Cache, node: &str, mounts: &mut Vec<MountedPath>) {
    let needs_pod =
        |mount: &MountedPath| mount.resolved.is_some() && !mount.user.starts_with(CONTAINER_PREFIX);
    if !mounts.iter().any(needs_pod) {
        return;
    }

    let has_moved = |mount: &MountedPath| {
        let records = BindRecord::all(cache).filter(|record| record.bind.is_source_of(mount));
        let own: Vec<_> =
            records.filter(|record| record.bind.users.contains(&mount.user)).collect();
        !own.is_empty() && own.iter().all(|record| record.node != node)
    };
    let mut asked = Vec::new();
    for pod in cache.pods_on(node) {
        let has_ended = pod.is_finished() || pod.metadata.deletion_timestamp.is_some();
        let wishes = MountedPath::of_pod(pod).into_iter().filter(|mount| mount.wish == Wish::Save);
        asked.extend(wishes.filter(|mount| !(has_ended && has_moved(mount))));
    }

    mounts.retain(|mount| {
        // Only the node knows where an existing volume of Docker leads.
        let is_same = |own: &MountedPath| {
            (&own.user, &own.volume) == (&mount.user, &mount.volume)
                && (own.volume.is_some() || own.source == mount.source)
        };
        !needs_pod(mount) || asked.iter().any(is_same)
    });
}

/// Each backup of a directory that has the target would hold all earlier ones.
pub(super) fn refuse_target(mounts: &mut [MountedPath], target: &str) {
    for mount in mounts {
        if mount.resolved.take_if(|resolved| Path::new(target).starts_with(&*resolved)).is_some() {
            mount.mistake =
                Some(format!("{} contains the directory where backups are stored", mount.source));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_nodes_take_turns() {
        let nodes = Vec::from_iter((0..300).map(|number| format!("n{number:03}")));
        let mut last = String::new();
        assert_eq!(next_turn(nodes.clone(), &mut last), nodes[..256]);
        assert_eq!(next_turn(nodes.clone(), &mut last), [&nodes[256..], &nodes[..212]].concat());
        assert_eq!(next_turn(nodes[..3].to_vec(), &mut last), nodes[..3]);
    }
}
