//! Asks the nodes for their writable paths, and records the answers. The records outlive the nodes,
//! so that the status and a restore can say what was lost.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_apiserver::DeleteOptions;
use pontoon_cache::Cache;
use pontoon_cluster::rpc::read_json;
use pontoon_controllers::volumes::binds::BindRecord;
use pontoon_data_wire::backup::directories::Directories;
use pontoon_data_wire::backup::mounts::limit;
use pontoon_diagnosis::backup::paths::{PATHS_KEY, recorded};
use pontoon_diagnosis::backup::settings;
use pontoon_model::mounted_paths::{CONTAINER_PREFIX, MountedPath, PathKind, Wish};
use pontoon_model::names::{BACKUP_PATHS_PREFIX, NAMESPACE_SYSTEM};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::CONFIG_MAPS;
use pontoon_model::status::Status;
use pontoon_volumes::{BindClaims, BindSelection, has_moved, is_same_mount};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::coordinator::BackupCoordinator;
use super::paths::Reports;

/// How often the leader asks.
pub(super) const RECORD_INTERVAL: Duration = Duration::from_secs(30);
/// The most nodes that are asked at once, and in one turn of the schedule.
const NODES_AT_ONCE: usize = 256;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Directories without a label are only backed up from this protocol version on. An earlier leader
/// would ignore their size limit, and never remove their records.
const AUTOMATIC_PROTOCOL: u32 = 11;

/// What a node has answered.
struct Answer {
    mounts: Vec<MountedPath>,
    found: Directories,
}

impl BackupCoordinator {
    /// Asks one node, or all of them, and records nothing.
    pub(super) async fn ask_for_paths(&self, only: Option<&str>) -> Reports {
        let mut nodes = self.live_nodes();
        nodes.retain(|node| only.is_none_or(|only| only == node));
        let settings = settings(&self.volumes.view.read());
        let is_enabled = settings.as_ref().is_some_and(|settings| !settings.is_off);
        let answers = self.ask_nodes(nodes, is_enabled).await;

        let (cache, mut reports) = (self.volumes.view.read(), Reports::new());
        for (node, Answer { mut mounts, found }) in answers {
            if let Some(settings) = &settings {
                refuse_target(&mut mounts, &settings.target);
                BindSelection::of(&cache, &node).select(&mut mounts, &found, &settings.target);
                keep_verdicts(&mut mounts, &found, &recorded(&cache, &node));
            }
            reports.insert(node, mounts);
        }
        reports
    }

    async fn ask_nodes(&self, nodes: Vec<String>, measures: bool) -> BTreeMap<String, Answer> {
        let mut answers = BTreeMap::new();
        for group in nodes.chunks(NODES_AT_ONCE) {
            let mut requests = Vec::new();
            for node in group {
                requests.push(self.ask_node(node.clone(), measures));
            }
            answers.extend(join_all(requests).await.into_iter().flatten());
        }
        answers
    }

    async fn ask_node(&self, node: String, measures: bool) -> Option<(String, Answer)> {
        let mut mounts: Vec<MountedPath> = self.query(&node, "paths", Vec::new()).await?;
        limit(&mut mounts);
        let paths = {
            let cache = self.volumes.view.read();
            keep_confirmed(&cache, &node, &mut mounts);
            BindSelection::of(&cache, &node).directories(&mounts)
        };

        let mut found = Directories::new();
        let is_automatic = self.volumes.objects.store().protocol() >= AUTOMATIC_PROTOCOL;
        if measures && is_automatic && !paths.is_empty() {
            let body = json!(paths).to_string().into_bytes();
            found = self.query(&node, "directories", body).await.unwrap_or_default();
        }
        Some((node, Answer { mounts, found }))
    }

    async fn query<T: DeserializeOwned>(&self, node: &str, name: &str, body: Vec<u8>) -> Option<T> {
        let asking = async { read_json(self.send(node, name, body).await.ok()?).await.ok() };
        tokio::time::timeout(ANSWER_TIMEOUT, asking).await.ok()?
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
        let answers = self.ask_nodes(nodes, true).await;
        let claims = BindClaims::new(&self.volumes);
        let mut result = claims.forget_released_binds().await;
        let mut reports = Reports::new();
        for (node, Answer { mut mounts, found }) in answers {
            refuse_target(&mut mounts, target);
            claims.record_binds(&node, &mut mounts, &found, target).await;
            let earlier = recorded(&self.volumes.view.read(), &node);
            keep_verdicts(&mut mounts, &found, &earlier);
            result = result.and(self.write_paths(&node, &mounts).await);
            reports.insert(node, mounts);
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

    let records = Vec::from_iter(BindRecord::all(cache));
    let mut asked = Vec::new();
    for pod in cache.pods_on(node) {
        let has_ended = pod.is_finished() || pod.metadata.deletion_timestamp.is_some();
        let wishes = MountedPath::of_pod(pod).into_iter().filter(|mount| mount.wish == Wish::Save);
        asked.extend(wishes.filter(|mount| !(has_ended && has_moved(&records, mount, node))));
    }

    mounts.retain(|mount| !needs_pod(mount) || asked.iter().any(|own| is_same_mount(own, mount)));
}

/// A node that has restarted needs time to measure its directories. Their problems last meanwhile.
fn keep_verdicts(mounts: &mut [MountedPath], found: &Directories, earlier: &[MountedPath]) {
    let is_open =
        |mount: &MountedPath| mount.wish == Wish::Unstated && mount.kind == PathKind::Bind;
    let labeled = mounts.iter().filter(|mount| mount.wish == Wish::Save);
    let labeled = Vec::from_iter(labeled.map(|mount| mount.source.clone()));

    for mount in mounts.iter_mut().filter(|it| is_open(it) && !found.contains_key(&it.source)) {
        let is_same = |old: &&MountedPath| {
            (old.wish, &old.source, &old.user, &old.target)
                == (mount.wish, &mount.source, &mount.user, &mount.target)
        };
        if let Some(old) = earlier.iter().find(is_same).filter(|it| !labeled.contains(&it.source)) {
            mount.clone_from(old);
        }
    }
}

/// Each backup of a directory that has the target would hold all earlier ones.
fn refuse_target(mounts: &mut [MountedPath], target: &str) {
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
    fn a_problem_lasts_until_the_directory_is_measured_or_has_a_label() {
        let mount = |user: &str, wish| MountedPath {
            wish,
            source: "/films".to_owned(),
            ..MountedPath::new(PathKind::Bind, user, "/data")
        };
        let earlier =
            [MountedPath { mistake: Some("large".into()), ..mount("web", Wish::Unstated) }];
        let has_problem = |mut mounts: Vec<MountedPath>| {
            keep_verdicts(&mut mounts, &Directories::new(), &earlier);
            mounts[0].mistake.is_some()
        };

        assert!(has_problem(vec![mount("web", Wish::Unstated)]));
        assert!(!has_problem(vec![mount("web", Wish::Exclude)]));
        assert!(!has_problem(vec![mount("web", Wish::Unstated), mount("cron", Wish::Save)]));
    }

    #[test]
    fn many_nodes_take_turns() {
        let nodes = Vec::from_iter((0..300).map(|number| format!("n{number:03}")));
        let mut last = String::new();
        assert_eq!(next_turn(nodes.clone(), &mut last), nodes[..256]);
        assert_eq!(next_turn(nodes.clone(), &mut last), [&nodes[256..], &nodes[..212]].concat());
        assert_eq!(next_turn(nodes[..3].to_vec(), &mut last), nodes[..3]);
    }
}
