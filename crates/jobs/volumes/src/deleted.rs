//! Lists and erases deleted volumes. Only their nodes know them: see [`pontoon_mounts::deleted`].

mod undelete;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use pontoon_admin_types::data::variant_name;
use pontoon_admin_types::data::volumes::{DeletedEntry, DeletedList, ErasedVolumes, Preview};
use pontoon_cache::{Cache, Key};
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::deleted::{DeletedRequest, LISTED_MAX};
use pontoon_model::resource::STACKS;
use pontoon_model::volumes::{hold, is_provisioned_here, only_node};
use pontoon_mounts::deleted::{DeletedKind, DeletedVolume, TakenData};
use pontoon_units::format_size;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, timeout};

pub use self::undelete::UndeleteTarget;
use crate::coordinator::nodes::{LIST_TIMEOUT, NODES_ASKED};
use crate::coordinator::{ReportStep, VolumeCoordinator, location};
use crate::snapshots::Snapshots;

/// How long a command waits for the volumes whose claims were just deleted, and how often it looks.
const DELETION_TIMEOUT: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// After this time, the command that has taken the files of a deleted volume has ended.
const ABANDONED_AFTER: SignedDuration = SignedDuration::from_mins(5);

/// The deleted volumes that a command means. A missing field admits all.
#[derive(Clone, Debug, Default)]
pub struct DeletedChoice {
    pub namespace: Option<String>,
    /// `NAME`, or `NAME@NODE`.
    pub name: Option<String>,
    pub id: Option<String>,
    /// Volumes that were deleted earlier may be those of a former namespace with the same name.
    pub since: Option<Timestamp>,
}

impl DeletedChoice {
    /// The conditions that nodes don't check.
    fn admits(&self, volume: &DeletedVolume) -> bool {
        self.id.as_ref().is_none_or(|id| *id == volume.id)
            && self.since.is_none_or(|since| volume.deleted >= since)
    }

    fn name_and_node(&self) -> (Option<&str>, Option<&str>) {
        match self.name.as_deref().and_then(|name| name.split_once('@')) {
            Some((name, node)) => (Some(name), Some(node)),
            None => (self.name.as_deref(), None),
        }
    }

    fn not_found(&self, warnings: &[String]) -> RpcError {
        let name = self.name.as_deref().unwrap_or_default();
        let id = self.id.as_ref().map(|id| format!(" with the ID {id}")).unwrap_or_default();
        let message =
            format!("deleted volume {name:?}{id} not found; see `pontoon volume ls --deleted -A`");
        RpcError::not_found([&[message], warnings].concat().join("; "))
    }
}

/// A deleted volume, and the node that has its data.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    pub node: String,
    pub volume: DeletedVolume,
}

impl Found {
    pub(crate) fn id(&self) -> String {
        self.volume.id.clone()
    }

    fn describe(&self) -> DeletedEntry {
        let volume = &self.volume;
        DeletedEntry {
            namespace: volume.namespace.clone(),
            name: volume.name.clone(),
            stack: None,
            id: self.id(),
            node: self.node.clone(),
            kind: variant_name(volume.kind),
            deleted: volume.deleted,
            expires: Some(volume.expires()),
            bytes: volume.bytes,
        }
    }
}

/// Lists, recovers and erases deleted volumes.
#[derive(Clone, Copy)]
pub struct DeletedVolumes<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> DeletedVolumes<'a> {
    #[must_use]
    pub fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
    }

    /// The deleted volumes that can be brought back, the newest first.
    pub async fn list_deleted(self, choice: &DeletedChoice) -> DeletedList {
        let (all, warnings) = self.find_deleted(choice).await;
        let cache = self.coordinator.view.read();
        let volumes = Vec::from_iter(all.iter().map(Found::describe).map(|volume| {
            let exists = |stack: &&str| {
                cache.entry(&Key::new(STACKS, Some(&volume.namespace), stack)).is_some()
            };
            let stack = volume.name.split_once('_').map(|(stack, _)| stack).filter(exists);
            DeletedEntry { stack: stack.map(str::to_owned), ..volume }
        }));
        DeletedList { deleted: volumes, warning: joined(&warnings) }
    }

    /// The names of a namespace's deleted volumes, on the live nodes that answer within this time.
    pub async fn deleted_names(self, namespace: &str, max_wait: Duration) -> BTreeSet<String> {
        self.deleted_in(namespace, max_wait).await.into_iter().map(|volume| volume.name).collect()
    }

    /// The same, with their descriptions.
    pub(crate) async fn deleted_in(
        self,
        namespace: &str,
        max_wait: Duration,
    ) -> Vec<DeletedVolume> {
        let request = DeletedRequest::List { namespace: Some(namespace.to_owned()), name: None };
        let nodes = self.coordinator.live_nodes();
        let calls = Vec::from_iter(nodes.iter().map(|node| self.deleted_on(node, &request)));

        let answers = stream::iter(calls).buffer_unordered(NODES_ASKED);
        let answers: Vec<_> = answers.take_until(sleep(max_wait)).collect().await;
        answers.into_iter().flatten().flatten().collect()
    }

    /// What [`Self::erase_deleted`] would do.
    ///
    /// # Errors
    /// When no deleted volume has the name.
    pub async fn preview_erasure(self, choice: &DeletedChoice) -> Result<Preview, RpcError> {
        let (all, warnings) = self.find_deleted(choice).await;
        if all.is_empty() && choice.name.is_some() {
            return Err(choice.not_found(&warnings));
        }

        let lines = all.iter().map(|Found { node, volume }| {
            let DeletedVolume { namespace, name, id, deleted, .. } = volume;
            let size = format_size(volume.bytes);
            format!("\n  {namespace}/{name} ({id}, {size}) on node {node}, deleted {deleted:.0}")
        });
        let action = match all.is_empty() {
            true => "erases nothing, because there are no deleted volumes".to_owned(),
            false => format!(
                "permanently erases these deleted volumes and their snapshots:{}",
                String::from_iter(lines)
            ),
        };
        Ok(Preview { action, permanent: !all.is_empty(), warning: joined(&warnings) })
    }

    /// Erases deleted volumes with their copies on the nodes.
    ///
    /// # Errors
    /// When no deleted volume has the name, or a node fails.
    pub async fn erase_deleted(
        self,
        choice: &DeletedChoice,
        report: &ReportStep,
    ) -> Result<ErasedVolumes, RpcError> {
        let (all, warnings) = self.find_settled(choice).await?;
        if all.is_empty() && choice.name.is_some() {
            return Err(choice.not_found(&warnings));
        }

        // The copies go first, because a second attempt would not find them without the volume.
        let volumes = BTreeSet::from_iter(all.iter().flat_map(|found| &found.volume.volume));
        let mut copies = Snapshots::new(self.coordinator).all_copies().await;
        copies.retain(|(_, copy)| {
            // A node is not believed about a volume that exists.
            let is_gone =
                |name| self.coordinator.view.read().get::<PersistentVolume>(None, name).is_none();
            copy.volume.as_ref().is_some_and(|name| volumes.contains(name) && is_gone(name))
        });
        for (node, copy) in &copies {
            Snapshots::new(self.coordinator)
                .remove_copy(&ClaimName::of(copy), node, &copy.name)
                .await?;
        }

        for found in &all {
            report(format!("erasing {} on node {}", found.volume.name, found.node));
            self.ask::<()>(found, DeletedRequest::Erase(found.id())).await?;
        }
        let erased = Vec::from_iter(all.iter().map(Found::describe));
        Ok(ErasedVolumes { erased, copies: copies.len(), warning: joined(&warnings) })
    }

    pub(crate) async fn ask<A: DeserializeOwned>(
        self,
        found: &Found,
        request: DeletedRequest,
    ) -> Result<A, RpcError> {
        self.coordinator.call(&found.node, "deleted", &request).await
    }

    /// The chosen volumes, the newest first, and why there may be others.
    async fn find_deleted(self, choice: &DeletedChoice) -> (Vec<Found>, Vec<String>) {
        let (live, namespace) = (self.coordinator.live_nodes(), choice.namespace.clone());
        self.wait_for_deletions(namespace.as_deref()).await;

        let (name, at) = choice.name_and_node();
        let request = DeletedRequest::List { namespace, name: name.map(str::to_owned) };
        let mut nodes = Vec::from_iter(
            self.coordinator
                .view
                .read()
                .list::<Node>(None)
                .filter_map(|node| node.metadata.name.clone()),
        );
        nodes.retain(|node| at.is_none_or(|at| at == node));
        let (asked, mut silent): (Vec<_>, Vec<_>) =
            nodes.into_iter().partition(|node| live.contains(node));

        let (mut all, mut warnings) = (Vec::new(), Vec::new());
        for nodes in asked.chunks(NODES_ASKED) {
            let answers = join_all(nodes.iter().map(|node| self.deleted_on(node, &request))).await;
            for (node, answer) in nodes.iter().zip(answers) {
                silent.extend(answer.is_none().then(|| node.clone()));
                let volumes = answer.unwrap_or_default();
                if volumes.len() >= LISTED_MAX {
                    warnings.push(format!(
                        "node {node} has more than {LISTED_MAX} deleted volumes; only the newest \
                         are listed"
                    ));
                }
                all.extend(volumes.into_iter().map(|volume| Found { node: node.clone(), volume }));
            }
        }

        if !silent.is_empty() {
            let nodes = silent.join(", ");
            warnings.push(format!(
                "the list of deleted volumes may be incomplete, because these nodes are not \
                 responding: {nodes}"
            ));
        }
        all.retain(|found| choice.admits(&found.volume));
        all.sort_by_key(|found| Reverse(found.volume.deleted));
        (all, warnings)
    }

    /// `None` if the node does not answer.
    pub(crate) async fn deleted_on(
        self,
        node: &str,
        request: &DeletedRequest,
    ) -> Option<Vec<DeletedVolume>> {
        timeout(LIST_TIMEOUT, self.coordinator.call(node, "deleted", request)).await.ok()?.ok()
    }

    /// Like [`Self::find_deleted`], after it has cleared up what interrupted commands have left.
    async fn find_settled(
        self,
        choice: &DeletedChoice,
    ) -> Result<(Vec<Found>, Vec<String>), RpcError> {
        let (all, warnings) = self.find_deleted(choice).await;
        // The record of one of Docker's volumes goes a moment after the volume.
        let has_record = |cache: &Cache, found: &Found| {
            let name = found.volume.volume.as_deref().unwrap_or_default();
            found.volume.kind == DeletedKind::Docker
                && cache.get::<PersistentVolume>(None, name).is_some()
        };
        self.wait_briefly(|cache| !all.iter().any(|found| has_record(cache, found))).await;
        if all.iter().all(|found| found.volume.taken.is_none()) {
            return Ok((all, warnings));
        }

        for found in &all {
            let Some(taken) = &found.volume.taken else { continue };
            if Timestamp::now().duration_since(taken.since).abs() < ABANDONED_AFTER {
                return Err(RpcError::conflict(format!(
                    "another command is already recovering {}; if that command has failed, try \
                     again in 5 minutes",
                    found.volume.name
                )));
            }
            self.settle(found, taken).await?;
        }
        Ok(self.find_deleted(choice).await)
    }

    /// Forgets a deleted volume if a PersistentVolume has got its files, and else puts them back.
    async fn settle(self, found: &Found, taken: &TakenData) -> Result<(), RpcError> {
        let volume =
            match self.coordinator.objects.get_as::<PersistentVolume>(None, &taken.volume).await {
                Err(status) if status.is_not_found() => PersistentVolume::default(),
                volume => volume?,
            };
        let is_bound = volume.status.iter().any(|status| status.phase.as_deref() == Some("Bound"));
        let has_files = location(&volume)
            .is_some_and(|(_, data)| data.directory == taken.directory)
            && (is_bound || volume.metadata.deletion_timestamp.is_none());

        let owner = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.as_ref());
        if has_files && owner.is_none() {
            Err(RpcError::conflict(format!(
                "an interrupted command left behind a PersistentVolume without a claim; run \
                 `kubectl delete pv {}`, and try again. This won't delete your data",
                taken.volume
            )))
        } else if has_files {
            self.ask(found, DeletedRequest::Erase(found.id())).await
        } else if hold(&volume).is_some() {
            Err(RpcError::conflict("the volume is being moved or restored; try again later"))
        } else {
            self.ask(found, DeletedRequest::PutBack(found.id(), taken.clone())).await
        }
    }

    /// Waits for the nodes to set aside the volumes whose claims were just deleted.
    pub(crate) async fn wait_for_deletions(self, namespace: Option<&str>) {
        let live = self.coordinator.live_nodes();
        self.wait_briefly(|cache| !is_deleting(cache, namespace, &live)).await;
    }

    /// Waits until the view meets a condition, and returns whether it does.
    pub(crate) async fn wait_briefly(self, condition: impl Fn(&Cache) -> bool) -> bool {
        let deadline = Instant::now() + DELETION_TIMEOUT;
        loop {
            let is_met = condition(&self.coordinator.view.read());
            if is_met || Instant::now() >= deadline {
                return is_met;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Whether one of these nodes has yet to set the volume of a deleted claim aside.
fn is_deleting(cache: &Cache, namespace: Option<&str>, nodes: &[String]) -> bool {
    cache.list::<PersistentVolume>(None).any(|volume| {
        let Some(spec) = &volume.spec else { return false };
        let Some(owner) = spec.claim_ref.as_ref().filter(|owner| owner.uid.is_some()) else {
            return false;
        };
        let name = owner.name.as_deref().unwrap_or_default();
        let claim = cache.get::<PersistentVolumeClaim>(owner.namespace.as_deref(), name);

        claim.is_none_or(|claim| claim.metadata.uid != owner.uid)
            && (namespace.is_none() || namespace == owner.namespace.as_deref())
            && spec.persistent_volume_reclaim_policy.as_deref() == Some("Delete")
            && is_provisioned_here(volume)
            && nodes.iter().any(|node| only_node(volume) == Some(node.as_str()))
    })
}

fn joined(warnings: &[String]) -> Option<String> {
    (!warnings.is_empty()).then(|| warnings.join("; "))
}
