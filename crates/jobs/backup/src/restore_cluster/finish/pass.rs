//! One pass over what is not back yet: heirs, then volumes and binds, then containers.

mod binds;

use std::collections::BTreeMap;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::backup::containers::ContainersRequest;
use pontoon_model::resource::NODES;
use pontoon_restic::Repository;
use pontoon_volumes::backup_access::read_repository;
use pontoon_volumes::restore::awaited::{Awaited, AwaitedVolume, NodeDisk};
use pontoon_volumes::{AwaitedRestores, VolumeCoordinator};
use serde_json::json;

use self::binds::{awaited_binds, awaited_volumes};
use super::survey;
use crate::restore_cluster::containers;
use crate::restore_cluster::placement::{Load, Obstacle, Site, choose_heirs, place};
use crate::restore_cluster::status::{RestorePlan, RestoreProgress, add_line};

/// How many sets of volumes are restored at the same time: for each node, and at most.
const SETS_PER_NODE: usize = 2;
const SETS_MAX: usize = 8;

pub(super) enum Outcome {
    WaitsForNodes,
    /// Failures may pass by themselves. Other problems wait for a person.
    Done {
        problems: Vec<String>,
        has_failures: bool,
    },
}

pub(super) struct Pass<'a> {
    pub volumes: &'a VolumeCoordinator,
    pub plan: &'a RestorePlan,
    pub progress: Mutex<RestoreProgress>,
}

#[derive(Default)]
struct Problems {
    lines: Vec<String>,
    has_failures: bool,
}

impl Problems {
    fn add(&mut self, line: String) {
        add_line(&mut self.lines, line);
    }

    fn add_failure(&mut self, line: String) {
        self.has_failures = true;
        self.add(line);
    }
}

impl Pass<'_> {
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut RestoreProgress) -> T) -> T {
        change(&mut self.progress.lock())
    }

    fn note(&self, note: String) {
        tracing::info!(note, "restoring the cluster");
        self.change(|progress| progress.note(note));
    }

    pub(super) async fn run(&self) -> Result<Outcome, RpcError> {
        let disks = AwaitedRestores::new(self.volumes).disks().await;
        let sites = survey::sites(&self.volumes.view.read(), &disks);
        let wanted = if self.change(|it| it.has_nodes) { 1 } else { self.plan.nodes.max(1) };
        if sites.len() < wanted as usize {
            let step = format!("waiting for nodes: {} of {wanted} are ready", sites.len());
            self.change(|progress| progress.step = step);
            return Ok(Outcome::WaitsForNodes);
        }

        let (repository, mut problems) =
            (read_repository(&self.volumes.objects).await?, Problems::default());
        let awaited = self.without_undecided(&disks, &mut problems).await?;
        let sets = AwaitedVolume::into_sets(&self.volumes.view.read(), awaited);
        let heirs = self.find_heirs(&self.loads(&sets, &sites), &sites).await?;
        self.change(|progress| progress.has_nodes = true);

        if sets.iter().flatten().any(AwaitedVolume::is_dump) {
            self.restore_own_images(&heirs, &repository).await;
        }

        // The labels of the heirs have changed which nodes suit the pods.
        let nodes = place(&self.loads(&sets, &sites), &heirs, &sites);
        self.restore_sets(sets.into_iter().zip(nodes), &repository, sites.len(), &mut problems)
            .await;
        self.restore_binds(&heirs, &repository, &mut problems).await;
        self.restore_containers(&heirs, &repository, &mut problems).await;
        Ok(Outcome::Done { problems: problems.lines, has_failures: problems.has_failures })
    }

    /// Deals with the volumes that have no backup. Returns the volumes that get a new directory.
    async fn without_undecided(
        &self,
        disks: &BTreeMap<String, NodeDisk>,
        problems: &mut Problems,
    ) -> Result<BTreeMap<String, AwaitedVolume>, RpcError> {
        let (all, mut left) = (awaited_volumes(&self.volumes.view.read()), BTreeMap::new());
        for (name, volume) in all {
            let has_survived = disks.values().any(|disk| disk.survivors.contains(&name));
            match volume.awaited {
                Awaited::Decision | Awaited::Scratch if has_survived => {
                    AwaitedRestores::new(self.volumes).stop_awaiting(&volume).await?;
                    self.note(format!("{volume} has no backup, but its node still has its data"));
                }
                Awaited::Decision if !self.plan.allow_empty => problems.add(format!(
                    "{volume} has no backup, so the services that use it can't start. If you have \
                     an archive of the volume, restore it with `pontoon volume restore`. \
                     Otherwise, add --allow-empty to start without its data"
                )),
                Awaited::Decision if !volume.is_kept_by_node() => {
                    AwaitedRestores::new(self.volumes).stop_awaiting(&volume).await?;
                    self.note(format!(
                        "{volume} has no backup, so it will use the files that are already in its \
                         directory"
                    ));
                }
                Awaited::Never => problems.add(format!(
                    "{volume} has no backup, and a disaster recovery drill can't use the original \
                     volume's storage"
                )),
                _ => drop(left.insert(name, volume)),
            }
        }
        Ok(left)
    }

    fn loads(&self, sets: &[Vec<AwaitedVolume>], sites: &BTreeMap<String, Site>) -> Vec<Load> {
        let cache = self.volumes.view.read();
        sets.iter().map(|set| survey::load(&cache, set, sites)).collect()
    }

    /// Chooses the missing heirs, and gives them their labels. They are recorded before any data
    /// goes there: containers must follow their volumes.
    async fn find_heirs(
        &self,
        loads: &[Load],
        sites: &BTreeMap<String, Site>,
    ) -> Result<BTreeMap<String, String>, RpcError> {
        let mut known = self.change(|progress| progress.heirs.clone());
        known.retain(|_, heir| self.volumes.view.read().node(heir).is_some());
        let former: Vec<&str> = self.plan.former_nodes.keys().map(String::as_str).collect();
        let heirs = choose_heirs(&former, &known, loads, sites);

        let mut new: Vec<_> =
            heirs.iter().filter(|(former, _)| !known.contains_key(*former)).collect();
        // Where labels differ, those of the namesake count.
        new.sort_by_key(|(former, heir)| former != heir);
        for (former, heir) in new {
            let labels = self.inherit_labels(former, heir).await?;
            let labels =
                if labels.is_empty() { labels } else { format!(", with the labels {labels}") };
            self.note(format!("node {heir} replaces the old node {former}{labels}"));
        }

        if heirs != known {
            let progress = self.change(|progress| {
                progress.heirs = heirs.clone();
                progress.clone()
            });
            progress.write(&self.volumes.objects).await?;
        }
        Ok(heirs)
    }

    /// Gives a node the labels of a former one that it lacks, and lists them.
    async fn inherit_labels(&self, former: &str, heir: &str) -> Result<String, RpcError> {
        let objects = &self.volumes.objects;
        let node = objects.get(NODES, None, heir).await?;
        let mut labels = self.plan.former_nodes.get(former).cloned().unwrap_or_default().labels;
        labels.retain(|label, _| !node.meta.labels.contains_key(label.as_str()));

        let patch = Patch::Merge(json!({"metadata": {"labels": labels}}));
        let options = WriteOptions::default();
        let patched = objects.patch(NODES, None, heir, &patch, WrittenPart::None, &options).await?;
        self.volumes.view.apply_written(patched);
        Ok(Vec::from_iter(labels.iter().map(|(label, value)| format!("{label}={value}")))
            .join(", "))
    }

    async fn restore_sets(
        &self,
        sets: impl Iterator<Item = (Vec<AwaitedVolume>, Result<String, Obstacle>)>,
        repository: &Repository,
        node_count: usize,
        problems: &mut Problems,
    ) {
        let mut placed = Vec::new();
        for (set, node) in sets {
            match node {
                Ok(node) => placed.push((set, node)),
                Err(obstacle) => {
                    problems.has_failures |= obstacle == Obstacle::Away;
                    problems.add(format!("{} waits: {}", names(&set), explain(obstacle)))
                }
            }
        }
        // Most applications are back early then.
        placed.sort_by_key(|(set, _)| set.iter().filter_map(|it| Some(it.backup()?.1)).max());

        let at_once = (SETS_PER_NODE * node_count).min(SETS_MAX);
        let (mut waiting, mut running) = (placed.iter(), FuturesUnordered::new());
        loop {
            while running.len() < at_once
                && let Some((set, node)) = waiting.next()
            {
                running.push(self.restore_set(set, node, repository).boxed());
            }
            let Some(result) = running.next().await else { return };
            result.unwrap_or_else(|failure| problems.add_failure(failure));
        }
    }

    async fn restore_set(
        &self,
        set: &[AwaitedVolume],
        node: &str,
        repository: &Repository,
    ) -> Result<(), String> {
        let report = |step: String| self.change(|it| it.step = format!("restoring {step}"));
        let restored = AwaitedRestores::new(self.volumes)
            .restore_awaited(set, node, repository, &report)
            .await;
        restored.map_err(|error| format!("cannot restore {}: {}", names(set), error.message))?;

        for volume in set {
            self.change(|progress| progress.volumes += u32::from(volume.backup().is_some()));
            self.note(match volume.backup() {
                Some(_) => format!("restored {volume} on node {node}{}", volume.as_of()),
                None => format!("{volume} has no backup, and starts empty on node {node}"),
            });
        }
        let obstacle = survey::why_avoided(&self.volumes.view.read(), set, node);
        if let Some(why) = obstacle {
            self.note(format!(
                "warning: the pods of {} cannot start on node {node}: {why}",
                names(set)
            ));
        }
        Ok(())
    }

    /// A dump may need an image that only its node had. If that does not come back, the restore of
    /// the containers says why.
    async fn restore_own_images(&self, heirs: &BTreeMap<String, String>, repository: &Repository) {
        for (former, node) in &self.plan.former_nodes {
            let Some((snapshot, heir)) = node.snapshot.clone().zip(heirs.get(former)) else {
                continue;
            };
            let request = self.containers_request(former, heir, snapshot, repository);
            let request = ContainersRequest { only_images: true, ..request };
            drop(containers::request(self.volumes, heir, &request).await);
        }
    }

    async fn restore_containers(
        &self,
        heirs: &BTreeMap<String, String>,
        repository: &Repository,
        problems: &mut Problems,
    ) {
        for (former, node) in &self.plan.former_nodes {
            let is_finished = self.change(|progress| progress.finished_nodes.contains(former));
            let Some(snapshot) = node.snapshot.clone().filter(|_| !is_finished) else { continue };
            let Some(heir) = heirs.get(former) else {
                problems.add(format!(
                    "the containers of {former} wait: {}",
                    explain(Obstacle::NameTaken)
                ));
                continue;
            };

            self.change(|it| it.step = format!("restoring the containers of {former}"));
            let request = self.containers_request(former, heir, snapshot, repository);
            match containers::request(self.volumes, heir, &request).await {
                Ok(answer) => {
                    answer.notes.into_iter().for_each(|note| self.note(note));
                    self.change(|progress| {
                        progress.containers.extend(answer.done);
                        progress
                            .finished_nodes
                            .extend(answer.problems.is_empty().then(|| former.clone()));
                    });
                    answer.problems.into_iter().for_each(|problem| problems.add(problem));
                }
                Err(error) => problems.add_failure(format!(
                    "cannot restore the containers of {former} on node {heir}: {}",
                    error.message
                )),
            }
        }
    }

    fn containers_request(
        &self,
        former: &str,
        heir: &str,
        snapshot: String,
        repository: &Repository,
    ) -> ContainersRequest {
        let cache = self.volumes.view.read();
        let awaited =
            AwaitedVolume::all(&cache).into_values().filter(|it| it.former_node == former);
        let binds = awaited_binds(&cache).into_iter().filter(|(_, record)| record.node == former);
        let binds = binds.flat_map(|(_, record)| [Some(record.bind.path), record.bind.volume]);
        ContainersRequest {
            repository: repository.clone(),
            snapshot,
            former_node: former.to_owned(),
            done: self.change(|progress| progress.containers.clone()),
            awaited: awaited
                .filter_map(|volume| volume.docker_name)
                .chain(binds.flatten())
                .collect(),
            present: survey::docker_volumes_on(&cache, heir),
            allow_empty: self.plan.allow_empty,
            only_images: false,
        }
    }
}

fn names(set: &[AwaitedVolume]) -> String {
    Vec::from_iter(set.iter().map(ToString::to_string)).join(" and ")
}

fn explain(obstacle: Obstacle) -> &'static str {
    match obstacle {
        Obstacle::Away => "the destination node is not ready; see `pontoon node ls`",
        Obstacle::NameTaken => {
            "a different Docker volume with the same name is already on the node; add another \
             server to the cluster so that both can be restored"
        }
        Obstacle::NoRoom => {
            "no suitable node has enough disk space; free up space, or add \
             another server to the cluster"
        }
    }
}
