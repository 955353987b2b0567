//! What administrators do with volumes: list them, back them up, restore and move them.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use http::{Response, StatusCode};
use hyper::body::Incoming;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_cluster::records::no_such_node;
use pontoon_cluster::rpc::{Body, RpcError, full, read_json};
use pontoon_copy::{CopyPurpose, CopySchedule, CopyTotals, SourceUser, VolumeCopy};
use pontoon_http::percent;
use pontoon_model::names::TAINT_OUT_OF_SERVICE;
use pontoon_model::volumes::only_node;
use pontoon_objects::ListOptions;
use pontoon_store::Read;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::client::forward;
use super::coordinator::{
    ClaimedVolume, CopyOptions, ReportStep, TreeTransfer, VolumeCoordinator, new_operation,
};
use super::hold::VolumeLocation;
use super::requests::{
    ArchiveRequest, ClaimName, IncomingTree, PlaceRequest, RemoveRequest, StoredTree,
    StoredVolumes, VolumeData,
};
use super::schedules::ANNOTATION;
use crate::kube_api::rpc_error;

/// How many nodes are asked for their copies at the same time.
const NODES_ASKED: usize = 16;
/// The timeout of the request for a node's copies.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the application may be paused for a backup by default.
/// Liveness probes tolerate this by default.
const BACKUP_PAUSE: Duration = Duration::from_secs(20);

/// What a volume is restored from.
#[derive(Clone, Debug)]
pub(crate) enum RestoreSource {
    /// The copy of this name, or the newest one.
    Copy(Option<String>),
    /// An archive that [`VolumeCoordinator::upload`] has unpacked.
    Archive { node: String, operation: String },
}

impl VolumeCoordinator {
    /// The claims of one namespace or of all, each with its volume and its copies.
    pub(crate) async fn list(&self, namespace: Option<&str>) -> Result<Value, RpcError> {
        let options = ListOptions::default();
        let claims = self.objects.list_as::<PersistentVolumeClaim>(namespace, &options).await;
        let volumes = self.objects.list_as::<PersistentVolume>(None, &options).await;
        let volumes = volumes.map_err(rpc_error)?.into_iter();
        let volumes: BTreeMap<String, PersistentVolume> =
            volumes.filter_map(|volume| Some((volume.metadata.name.clone()?, volume))).collect();
        let stored = self.stored_volumes().await;
        let mut copies: BTreeMap<ClaimName, Vec<Value>> = BTreeMap::new();
        for (node, stored) in &stored {
            for copy in &stored.copies {
                let mut described = json!(copy);
                described["node"] = json!(node);
                copies.entry(ClaimName::of(copy)).or_default().push(described);
            }
        }
        let mut items = Vec::new();
        for claim in claims.map_err(rpc_error)? {
            let name = ClaimName {
                namespace: claim.metadata.namespace.clone().unwrap_or_default(),
                name: claim.metadata.name.clone().unwrap_or_default(),
            };
            items.push(describe(&claim, &volumes, copies.remove(&name).unwrap_or_default()));
        }
        // The remaining copies belong to deleted claims.
        copies.retain(|claim, _| namespace.is_none_or(|namespace| namespace == claim.namespace));
        items.extend(copies.into_iter().map(|(claim, copies)| {
            json!({ "namespace": claim.namespace, "claim": claim.name, "copies": copies })
        }));
        Ok(json!({ "volumes": items }))
    }

    /// The volumes and copies on each live node. Nodes that do not answer are omitted.
    pub(super) async fn stored_volumes(&self) -> BTreeMap<String, StoredVolumes> {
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
    pub(crate) async fn prepare_backup(
        &self,
        claim: &ClaimName,
        pause: Option<Duration>,
        rate: Option<u64>,
        report: &ReportStep,
    ) -> Result<Value, RpcError> {
        let volume = self.find(claim).await?;
        let (purpose, pause) = (CopyPurpose::Backup, pause.unwrap_or(BACKUP_PAUSE));
        let options = CopyOptions { purpose, pause, rate };
        let copied = self.copy(&volume, &volume.node, options, report).await;
        let (node, copy) = match copied {
            Ok(copy) => (volume.node.clone(), copy),
            Err(error) if error.status == StatusCode::INSUFFICIENT_STORAGE.as_u16() => {
                let Some(node) = self.node_with_most_space(&volume.node).await else {
                    return Err(error);
                };
                report(format!("{}; copying it to node {node} instead", error.message));
                let copy = self.copy(&volume, &node, options, report).await?;
                (node, copy)
            }
            Err(error) => return Err(error),
        };
        let mut described = json!(copy);
        described["node"] = json!(node);
        Ok(described)
    }

    /// The other node with the most free space.
    async fn node_with_most_space(&self, except: &str) -> Option<String> {
        let stored = self.stored_volumes().await.into_iter();
        let others = stored.filter(|(node, _)| node != except);
        others.max_by_key(|(_, stored)| stored.free_bytes).map(|(node, _)| node)
    }

    /// Streams the archive of a copy.
    pub(crate) async fn archive(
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
    pub(crate) async fn remove_copy(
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
    pub(crate) async fn upload(
        &self,
        claim: &ClaimName,
        node: Option<&str>,
        archive: Incoming,
    ) -> Result<Value, RpcError> {
        let volume = self.find(claim).await?;
        self.check_application(&volume).await?;
        let node = match node {
            Some(node) => node.to_owned(),
            None if self.live_nodes().contains(&volume.node) => volume.node.clone(),
            None => self.node_with_most_space(&volume.node).await.ok_or_else(|| {
                RpcError::unavailable("no other node answers; see `pontoon node ls`")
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
        let response = self.send(&node, &request, forward(archive)).await?;
        let totals: CopyTotals = read_json(response.into_body()).await?;
        Ok(json!({ "node": node, "operation": operation, "totals": totals }))
    }

    /// Replaces the data of a volume, on `node` if that is given. The former data becomes a copy.
    pub(crate) async fn restore(
        &self,
        claim: &ClaimName,
        from: RestoreSource,
        node: Option<&str>,
        report: &ReportStep,
    ) -> Result<Value, RpcError> {
        let volume = self.find(claim).await?;
        self.check_application(&volume).await?;
        let (target, operation, copy) = match from {
            RestoreSource::Archive { node, operation } => (node, operation, None),
            RestoreSource::Copy(name) => {
                let (source, copy) = self.choose_copy(&volume, name.as_deref()).await?;
                let (target, operation) = (node.unwrap_or(&source).to_owned(), new_operation());
                self.check_target(&volume, &target)?;
                let transfer = TreeTransfer {
                    coordinator: self,
                    claim,
                    tree: StoredTree::Copy(claim.clone(), copy.name.clone()),
                    source: &source,
                    target: &target,
                    incoming: IncomingTree::Volume,
                    operation: &operation,
                    rate: None,
                    report,
                };
                // The first pass checks the free space, and the second one that nothing is missing.
                transfer.run(SourceUser::Running).await?;
                transfer.run(SourceUser::Stopped).await?;
                (target, operation, Some(copy))
            }
        };
        let hold = self.stop_application(&volume, report).await?;
        report(format!("replacing the data on node {target}"));
        let placed = self.replace(&volume, &target, operation).await;
        self.end_hold(hold, placed).await?;
        self.retire_now(&volume).await;
        let node = &volume.node;
        let is_tainted = *node != target && self.has_off_taint(node);
        let warning = is_tainted.then(|| {
            format!(
                "no pods run on node {node} until you remove its taint: kubectl taint node {node} {TAINT_OUT_OF_SERVICE}-"
            )
        });
        let created = copy.as_ref().map(|copy| copy.created);
        let copy = copy.map(|copy| copy.name);
        Ok(json!({ "node": target, "copy": copy, "copied": created, "warning": warning }))
    }

    /// The copy with this name, or the newest one, and its node.
    async fn choose_copy(
        &self,
        volume: &ClaimedVolume,
        name: Option<&str>,
    ) -> Result<(String, VolumeCopy), RpcError> {
        let stored = self.stored_volumes().await;
        let silent = self.live_nodes().into_iter().find(|node| !stored.contains_key(node));
        if let Some(node) = silent.filter(|_| name.is_none()) {
            return Err(RpcError::unavailable(format!(
                "node {node} does not answer, and may have a newer copy; try again, or name one of `pontoon volume ls --copies` with --copy"
            )));
        }
        let copies = stored.into_iter().flat_map(|(node, stored)| {
            stored.copies.into_iter().map(move |copy| (node.clone(), copy))
        });
        let of_claim = copies.filter(|(_, copy)| ClaimName::of(copy) == volume.claim);
        let chosen = of_claim.filter(|(_, copy)| match name {
            Some(name) => copy.name == name,
            // Former data is what the last restore has replaced.
            None => copy.purpose != CopyPurpose::Former,
        });
        let now = Timestamp::now();
        chosen.max_by_key(|(_, copy)| copy.recency(now)).ok_or_else(|| {
            let which = name.map_or_else(String::new, |name| format!(" {name:?}"));
            RpcError::not_found(format!(
                "copy{which} of {} not found on the nodes that answer; see `pontoon volume ls --copies`",
                volume.claim
            ))
        })
    }

    /// Moves a volume to another node.
    pub(crate) async fn move_volume(
        &self,
        claim: &ClaimName,
        target: &str,
        rate: Option<u64>,
        report: &ReportStep,
    ) -> Result<Value, RpcError> {
        let volume = self.find(claim).await?;
        if volume.node == target {
            return Err(RpcError::conflict(format!(
                "the volume of {claim} is on {target} already"
            )));
        }
        self.records.node(target, Read::Local).await?.ok_or_else(|| no_such_node(target))?;
        self.check_target(&volume, target)?;
        self.check_application(&volume).await?;
        let operation = new_operation();
        let transfer = TreeTransfer {
            coordinator: self,
            claim,
            tree: StoredTree::Volume(volume.data.clone()),
            source: &volume.node,
            target,
            incoming: IncomingTree::Volume,
            operation: &operation,
            rate,
            report,
        };
        transfer.run_live().await?;
        let stopped = Instant::now();
        let hold = self.stop_application(&volume, report).await?;
        let placed = self.move_quiesced(&volume, &transfer).await;
        self.end_hold(hold, placed).await?;
        let seconds = stopped.elapsed().as_secs();
        self.retire_now(&volume).await;
        Ok(json!({ "node": target, "from": volume.node, "stoppedSeconds": seconds }))
    }

    /// Makes the data that a volume had until now a copy. If its node is off, the leader does that
    /// later.
    async fn retire_now(&self, former: &ClaimedVolume) {
        if self.live_nodes().contains(&former.node)
            && let Err(error) = self.retire(former).await
        {
            tracing::info!(error = error.message, "the former data of a volume is not a copy yet");
        }
    }

    /// Copies the last changes of a volume whose application is stopped, and makes the copied tree
    /// the volume's data.
    async fn move_quiesced(
        &self,
        volume: &ClaimedVolume,
        transfer: &TreeTransfer<'_>,
    ) -> Result<VolumeLocation, RpcError> {
        transfer.run(SourceUser::Stopped).await?;
        // The scheduler may have placed a pod before it knew of the hold. The pod's writes are
        // still missing.
        while self.evict_pods(volume).await? {
            transfer.run(SourceUser::Stopped).await?;
        }
        self.place(volume, transfer.target, transfer.operation.to_owned()).await
    }

    /// Replaces the data of a volume whose application is stopped.
    async fn replace(
        &self,
        volume: &ClaimedVolume,
        node: &str,
        operation: String,
    ) -> Result<VolumeLocation, RpcError> {
        // The scheduler may have placed a pod before it knew of the hold.
        self.evict_pods(volume).await?;
        self.place(volume, node, operation).await
    }

    /// Moves the incoming tree on a node to its final path. The tree becomes the volume's data when
    /// the hold ends with this location.
    async fn place(
        &self,
        volume: &ClaimedVolume,
        node: &str,
        operation: String,
    ) -> Result<VolumeLocation, RpcError> {
        let (claim, volume) = (volume.claim.clone(), volume.data.volume.clone());
        let request = PlaceRequest { claim, operation, volume };
        let path = self.call(node, "place", &request).await?;
        Ok(VolumeLocation { node: node.to_owned(), path })
    }
}

/// The list's entry for a claim, with its volume and its copies.
fn describe(
    claim: &PersistentVolumeClaim,
    volumes: &BTreeMap<String, PersistentVolume>,
    copies: Vec<Value>,
) -> Value {
    let volume = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_ref());
    let found = volume.and_then(|volume| volumes.get(volume));
    let spec = found.and_then(|volume| volume.spec.as_ref());
    let annotations = claim.metadata.annotations.as_ref();
    let schedule = annotations.and_then(|annotations| annotations.get(ANNOTATION));
    let mut described = json!({
        "namespace": claim.metadata.namespace,
        "claim": claim.metadata.name,
        "volume": volume,
        "node": found.and_then(only_node),
        "capacity": spec.and_then(|spec| spec.capacity.as_ref()?.get("storage")),
        "schedule": schedule,
        "copies": copies,
    });
    // No copies are made by such a schedule.
    if let Some(problem) = schedule.and_then(|text| text.parse::<CopySchedule>().err()) {
        described["scheduleProblem"] = json!(problem);
    }
    described
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_schedule_is_listed_with_its_problem() {
        for (schedule, problem) in
            [("every=1h", None), ("every=1h,keep=0", Some("keep=0 is not a number from 1 to 100"))]
        {
            let annotations = json!({ANNOTATION: schedule});
            let claim = json!({"metadata": {"name": "data", "annotations": annotations}});
            let claim = serde_json::from_value(claim).unwrap();
            let described = describe(&claim, &BTreeMap::new(), Vec::new());
            assert_eq!(described["schedule"], schedule);
            assert_eq!(described.get("scheduleProblem"), problem.map(|text| json!(text)).as_ref());
        }
    }
}
