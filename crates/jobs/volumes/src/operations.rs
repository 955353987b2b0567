//! What administrators do with volumes: list them, back them up and move them.

use std::collections::BTreeMap;
use std::slice::from_ref;
use std::time::Duration;

use futures::future::join_all;
use http::{Response, StatusCode};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_admin_types::data::restores::UploadedArchive;
use pontoon_admin_types::data::variant_name;
use pontoon_admin_types::data::volumes::{
    FileTotals, Volume, VolumeList, VolumeReplica, VolumeSnapshot,
};
use pontoon_apiserver::ListOptions;
use pontoon_cluster::rpc::{RpcError, read_json};
use pontoon_http::{Body, full, percent};
use pontoon_model::binds::SavedBind;
use pontoon_model::docker_volumes::{VolumeUse, is_record};
use pontoon_model::replicated::{Replication, is_replicated};
use pontoon_model::volumes::{VolumeState, only_node};
use pontoon_tree::{CopyTotals, SourceUser};
use tokio::time::Instant;

use crate::client::forward;
use crate::coordinator::{
    ClaimedVolume, CopyOptions, ReportStep, TreeTransfer, VolumeCoordinator, new_operation,
};
use crate::copy_rules::{CopyPurpose, CopySchedule, VolumeCopy};
use crate::hold::VolumeLocation;
use crate::named::{shown_name, user_names};
use crate::requests::{
    ArchiveRequest, ClaimName, IncomingTree, PlaceRequest, RemoveRequest, StoredTree,
    StoredVolumes, VolumeData,
};
use crate::schedules::ANNOTATION;
use crate::sets;

/// How many nodes are asked for their copies at the same time.
pub(crate) const NODES_ASKED: usize = 16;
/// The timeout of the request for a node's copies.
pub(crate) const LIST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the application may be paused for a backup by default.
/// Liveness probes tolerate this by default.
const BACKUP_PAUSE: Duration = Duration::from_secs(20);

impl VolumeCoordinator {
    /// The claims of one namespace or of all, each with its volume and its copies.
    pub async fn list(&self, namespace: Option<&str>) -> Result<VolumeList, RpcError> {
        let options = ListOptions::default();
        let claims = self.objects.list_as::<PersistentVolumeClaim>(namespace, &options).await;
        let volumes = self.objects.list_as::<PersistentVolume>(None, &options).await;
        let volumes = volumes?.into_iter();
        let volumes: BTreeMap<String, PersistentVolume> =
            volumes.filter_map(|volume| Some((volume.metadata.name.clone()?, volume))).collect();
        let stored = self.stored_volumes().await;
        let mut copies: BTreeMap<ClaimName, Vec<VolumeSnapshot>> = BTreeMap::new();
        for (node, stored) in &stored {
            for copy in &stored.copies {
                let described = describe_copy(copy.clone(), node.clone());
                copies.entry(ClaimName::of(copy)).or_default().push(described);
            }
        }
        let mut items = Vec::new();
        for claim in claims? {
            let name = ClaimName {
                namespace: claim.metadata.namespace.clone().unwrap_or_default(),
                name: claim.metadata.name.clone().unwrap_or_default(),
            };
            let mut item = describe(&claim, &volumes, copies.remove(&name).unwrap_or_default());
            item.users = Some(Vec::from_iter(user_names(&self.view.read(), &claim)));
            items.push(item);
        }
        // The remaining copies belong to deleted claims.
        copies.retain(|claim, _| namespace.is_none_or(|namespace| namespace == claim.namespace));
        items.extend(copies.into_iter().map(|(claim, copies)| Volume {
            namespace: claim.namespace,
            claim: claim.name,
            copies,
            ..Volume::default()
        }));
        Ok(VolumeList { volumes: items })
    }

    /// The copies on all nodes that answer, each after its node.
    pub async fn all_copies(&self) -> Vec<(String, VolumeCopy)> {
        let mut all = Vec::new();
        for (node, stored) in self.stored_volumes().await {
            all.extend(stored.copies.into_iter().map(|copy| (node.clone(), copy)));
        }
        all
    }

    /// The volumes and copies on each live node. Nodes that do not answer are omitted.
    pub(crate) async fn stored_volumes(&self) -> BTreeMap<String, StoredVolumes> {
        let mut stored = BTreeMap::new();
        for nodes in self.live_nodes().chunks(NODES_ASKED) {
            let answers = join_all(nodes.iter().map(|node| self.stored_on(node))).await;
            stored.extend(answers.into_iter().flatten());
        }
        stored
    }

    async fn stored_on(&self, node: &str) -> Option<(String, StoredVolumes)> {
        let list = self.call::<_, StoredVolumes>(node, "list", &());
        match tokio::time::timeout(LIST_TIMEOUT, list).await.ok()? {
            Ok(stored) => Some((node.to_owned(), stored)),
            Err(error) => {
                tracing::debug!(node, error = error.message, "cannot list the volumes of a node");
                None
            }
        }
    }

    /// Makes a copy for an archive, on the node that has the volume if there is space.
    pub async fn prepare_backup(
        &self,
        claim: &ClaimName,
        pause: Option<Duration>,
        rate: Option<u64>,
        report: &ReportStep,
    ) -> Result<VolumeSnapshot, RpcError> {
        let volume = self.find(claim).await?;
        let (purpose, pause) = (CopyPurpose::Backup, pause.unwrap_or(BACKUP_PAUSE));
        let options = CopyOptions { purpose, pause, rate };
        let copied = self.copy(from_ref(&volume), &volume.node, options, report).await;
        let (node, copy) = match copied {
            Ok(copy) => (volume.node.clone(), copy),
            Err(error) if error.status == StatusCode::INSUFFICIENT_STORAGE.as_u16() => {
                let Some(node) = self.node_with_most_space(&volume).await else {
                    return Err(error);
                };
                report(format!("{}; copying it to node {node} instead", error.message));
                let copy = self.copy(from_ref(&volume), &node, options, report).await?;
                (node, copy)
            }
            Err(error) => return Err(error),
        };
        let mut described = describe_copy(copy, node);
        let others = sets::other_claims(&self.view.read(), claim);
        let shown = |name: String| self.shown(&ClaimName { name, ..claim.clone() });
        let others: Vec<String> = others.into_iter().map(shown).collect();
        if !others.is_empty() {
            described.warning = Some(format!(
                "the pods that use this volume also use {}; to get archives from the same point in \
                 time, stop the pods before you export the volumes",
                others.join(", ")
            ));
        }
        Ok(described)
    }

    /// The other node with the most free space; if possible one on which the volume's pods can run.
    pub(crate) async fn node_with_most_space(&self, volume: &ClaimedVolume) -> Option<String> {
        let stored = self.stored_volumes().await.into_iter();
        let others = stored.filter(|(node, _)| *node != volume.node);
        let rank = |(node, stored): &(String, StoredVolumes)| {
            (self.check_target(volume, node).is_ok(), stored.free_bytes)
        };
        others.max_by_key(rank).map(|(node, _)| node)
    }

    /// Streams the archive of a copy.
    pub async fn archive(
        &self,
        claim: &ClaimName,
        node: &str,
        copy: &str,
        rate: Option<u64>,
    ) -> Result<Response<Body>, RpcError> {
        let request = ArchiveRequest { claim: claim.clone(), copy: copy.to_owned(), rate };
        let body = serde_json::to_vec(&request).expect("plain data becomes JSON");
        Ok(self.send(node, "archive", full(body)).await?.map(forward))
    }

    /// Deletes a copy.
    pub async fn remove_copy(
        &self,
        claim: &ClaimName,
        node: &str,
        copy: &str,
    ) -> Result<(), RpcError> {
        let request = RemoveRequest { claim: claim.clone(), copy: copy.to_owned() };
        self.call(node, "remove", &request).await
    }

    /// Unpacks an archive on the node that has the volume, or on another one. Returns what
    /// [`Self::restore`] needs to make it the volume's data.
    pub async fn upload(
        &self,
        claim: &ClaimName,
        node: Option<&str>,
        archive: Body,
    ) -> Result<UploadedArchive, RpcError> {
        let volume = self.find(claim).await?;
        self.check_application(&volume).await?;
        let own = Some(volume.node.clone()).filter(|node| self.live_nodes().contains(node));
        let beside = || self.node_of_other_claims(from_ref(&volume));
        let node = match node.map(str::to_owned).or(own).or_else(beside) {
            Some(node) => node,
            None => self.node_with_most_space(&volume).await.ok_or_else(|| {
                RpcError::unavailable("no other node is responding; see `pontoon node ls`")
            })?,
        };
        self.check_target(&volume, &node)?;
        let (namespace, name) = (percent::encode(&claim.namespace), percent::encode(&claim.name));
        let VolumeData { volume, directory } = &volume.data;
        let (volume, directory) = (percent::encode(volume), percent::encode(directory));
        let operation = new_operation();
        let request = format!(
            "unpack?namespace={namespace}&name={name}&volume={volume}&directory={directory}&operation={operation}"
        );
        let response = self.send(&node, &request, archive).await?;
        let totals: CopyTotals = read_json(response.into_body()).await?;
        Ok(UploadedArchive { node, operation, totals: describe_totals(totals) })
    }

    /// Gives a volume a new place with the same data. Returns for how many seconds its application
    /// was stopped.
    pub(crate) async fn move_data(
        &self,
        volume: &ClaimedVolume,
        target: &str,
        incoming: IncomingTree,
        rate: Option<u64>,
        report: &ReportStep,
    ) -> Result<u64, RpcError> {
        let operation = new_operation();
        let transfer = TreeTransfer {
            coordinator: self,
            claim: &volume.claim,
            tree: StoredTree::Volume(volume.data.clone()),
            source: &volume.node,
            target,
            incoming,
            operation: &operation,
            rate,
            report,
        };
        transfer.run_live().await?;

        let stopped = Instant::now();
        let holds = self.stop_application(from_ref(volume), report).await?;
        let placed = self.move_quiesced(volume, &transfer).await;
        self.end_holds(&holds, placed.map(|location| vec![location])).await?;
        Ok(stopped.elapsed().as_secs())
    }

    /// Makes the data that volumes had until now copies, and returns those. If their node is off,
    /// the leader does that later.
    pub(crate) async fn retire_now(&self, formers: &[ClaimedVolume]) -> Vec<VolumeCopy> {
        if !formers.iter().all(|former| self.live_nodes().contains(&former.node)) {
            return Vec::new();
        }
        self.retire(formers).await.unwrap_or_else(|error| {
            tracing::info!(error = error.message, "the former data of a volume is not a copy yet");
            Vec::new()
        })
    }

    /// Copies the last changes of a volume whose application is stopped, and makes the copied tree
    /// the volume's data.
    async fn move_quiesced(
        &self,
        volume: &ClaimedVolume,
        transfer: &TreeTransfer<'_>,
    ) -> Result<VolumeLocation, RpcError> {
        if self.find(&volume.claim).await? != *volume {
            return Err(RpcError::conflict(
                "the volume has failed over to another node while this command was running; try \
                 again",
            ));
        }

        transfer.run(SourceUser::Stopped).await?;
        // The scheduler may have placed a pod before it knew of the hold. The pod's writes are
        // still missing.
        while self.evict_pods(volume).await? {
            transfer.run(SourceUser::Stopped).await?;
        }
        let (claim, volume) = (volume.claim.clone(), volume.data.volume.clone());
        let replicated = transfer.incoming == IncomingTree::Replicated;
        let request =
            PlaceRequest { claim, operation: transfer.operation.to_owned(), volume, replicated };
        let path = self.call(transfer.target, "place", &request).await?;
        Ok(VolumeLocation { node: transfer.target.to_owned(), path })
    }

    /// Moves the incoming tree on a node to its final path. The tree becomes the volume's data when
    /// the hold ends with this location.
    pub(crate) async fn place(
        &self,
        volume: &ClaimedVolume,
        node: &str,
        operation: String,
    ) -> Result<VolumeLocation, RpcError> {
        let (claim, volume) = (volume.claim.clone(), volume.data.volume.clone());
        let request = PlaceRequest { claim, operation, volume, replicated: false };
        let path = self.call(node, "place", &request).await?;
        Ok(VolumeLocation { node: node.to_owned(), path })
    }
}

/// The list's entry for a claim, with its volume and its copies.
fn describe(
    claim: &PersistentVolumeClaim,
    volumes: &BTreeMap<String, PersistentVolume>,
    copies: Vec<VolumeSnapshot>,
) -> Volume {
    let volume = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_ref());
    let found = volume.and_then(|volume| volumes.get(volume));
    let spec = found.and_then(|volume| volume.spec.as_ref());
    let annotations = claim.metadata.annotations.as_ref();
    let schedule = annotations.and_then(|annotations| annotations.get(ANNOTATION));
    let record = found.filter(|volume| is_record(volume));
    // Docker volumes and bind mounts have no size limit.
    let has_limit = record.is_none() && found.and_then(SavedBind::of).is_none();
    let capacity = spec.and_then(|spec| spec.capacity.as_ref()?.get("storage"));
    let replication = found.filter(|it| is_replicated(it)).and_then(Replication::of);

    Volume {
        namespace: claim.metadata.namespace.clone().unwrap_or_default(),
        claim: claim.metadata.name.clone().unwrap_or_default(),
        copies,
        name: Some(shown_name(claim).to_owned()),
        volume: volume.cloned().into(),
        node: found.and_then(only_node).map(str::to_owned).into(),
        capacity: capacity.filter(|_| has_limit).map(|quantity| quantity.0.clone()).into(),
        schedule: schedule.cloned().into(),
        schedule_problem: schedule.and_then(|text| text.parse::<CopySchedule>().err()),
        users: None,
        docker: record.is_some(),
        used_bytes: record.map(|record| VolumeUse::of(record).bytes.into()).unwrap_or_default(),
        problem: found.and_then(|volume| VolumeState::of(volume).problem),
        replicas: replication.as_ref().map(describe_replicas),
    }
}

fn describe_replicas(replication: &Replication) -> Vec<VolumeReplica> {
    let replicas = replication.copies().into_iter().map(|copy| VolumeReplica {
        node: copy.node,
        writer: copy.writer,
        state: variant_name(copy.state),
        progress: copy.progress,
    });
    replicas.collect()
}

fn describe_copy(copy: VolumeCopy, node: String) -> VolumeSnapshot {
    VolumeSnapshot {
        name: copy.name,
        node,
        namespace: copy.namespace,
        claim: copy.claim,
        volume: copy.volume,
        set: copy.set,
        purpose: variant_name(copy.purpose),
        source: copy.source,
        created: copy.created,
        expires: copy.expires,
        consistent: copy.consistent,
        totals: describe_totals(copy.totals),
        warning: None,
    }
}

fn describe_totals(CopyTotals { files, bytes, has_hard_links }: CopyTotals) -> FileTotals {
    FileTotals { files, bytes, has_hard_links }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_invalid_schedule_is_listed_with_its_problem() {
        for (schedule, problem) in
            [("every=1h", None), ("every=1h,keep=0", Some("keep=0 is not a number from 1 to 100"))]
        {
            let annotations = json!({ANNOTATION: schedule});
            let claim = json!({"metadata": {"name": "data", "annotations": annotations}});
            let claim = serde_json::from_value(claim).unwrap();
            let described = json!(describe(&claim, &BTreeMap::new(), Vec::new()));
            assert_eq!(described["schedule"], schedule);
            assert_eq!(described.get("scheduleProblem"), problem.map(|text| json!(text)).as_ref());
        }
    }
}
