//! Which needs stop which kind of deletion, and what the refusal tells the user.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_apiserver::Objects;
use pontoon_cache::Cache;
use pontoon_cache::relations::Relation;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::fencing::is_out_of_service;
use pontoon_controllers::volumes::record_on;
use pontoon_manager::view::View;
use pontoon_model::docker_volumes::{is_record, recorded_name};
use pontoon_model::names::{ANNOTATION_AWAITS_RESTORE, NAMESPACE_DEFAULT};
use pontoon_model::volumes::only_node;
use pontoon_stack_types::COPY_SUFFIX;
use serde::{Deserialize, Serialize};

use super::{Need, VolumeNeeds, release, volume_of};
use crate::coordinator::named::shown_name;
use crate::locks::{VolumeLock, VolumeLocks};

/// A way to delete a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Deletion {
    /// `pontoon volume rm`, and what Pontoon deletes by itself.
    Remove { is_forced: bool },
    /// `docker volume rm`, whose `--force` only ignores a missing volume. The node knows best which
    /// of its containers use the volume.
    Docker,
    /// `docker volume prune`. Nobody has named the volume, so it's the most careful kind.
    Prune,
    /// Deleting a claim or a PersistentVolume, which waits for the pods by itself. That loses no
    /// data if it's only the record of a Docker volume, or if the data is already lost.
    Object { has_data: bool },
}

impl Deletion {
    fn is_stopped_by(self, need: &Need) -> bool {
        match (need, self) {
            (Need::Operation(_) | Need::Undo { .. } | Need::Copy { .. }, _) => true,
            (Need::Replica(_) | Need::Stack(_), Self::Object { has_data }) => has_data,
            (Need::Replica(_), _) => true,
            (Need::Pod(_), _) => matches!(self, Self::Remove { .. }),
            (_, Self::Prune) | (Need::Stack(_), Self::Docker) => true,
            (Need::Stack(_) | Need::Workload(_), Self::Remove { is_forced }) => !is_forced,
            _ => false,
        }
    }

    /// Why a volume with these needs can't be deleted in this way. `name` is the volume's.
    #[must_use]
    pub fn refusal(self, name: &str, needs: &BTreeSet<Need>) -> Option<String> {
        Some(match needs.iter().find(|need| self.is_stopped_by(need))? {
            Need::Operation(title) => format!(
                "{name} is busy with another operation ({title}); try again when that has finished"
            ),
            Need::Undo { stack, database } => format!(
                "{name} has the data that `pontoon db undo` returns to; to give up the undo, run \
                 `pontoon db undo {database} --discard --stack {}`",
                stack.argument()
            ),
            Need::Copy { stack, database } => format!(
                "{name} has the data of {database}{COPY_SUFFIX}; to give up that copy, run \
                 `pontoon db rm {database}{COPY_SUFFIX} --stack {}`",
                stack.argument()
            ),
            Need::Replica(user) | Need::Pod(user) => format!(
                "{name} is in use by {user}; remove that service or its mount, and wait for it to \
                 stop"
            ),
            Need::Stack(stack) => format!(
                "{name} belongs to the stack {}, which would lose this data; only `pontoon volume \
                 rm --force` deletes it",
                stack.name
            ),
            Need::Workload(workload) => format!(
                "{name} belongs to {workload}, which would lose this data; only `pontoon volume rm \
                 --force` deletes it"
            ),
            need @ (Need::Rollback(_) | Need::RemovedStack(_)) => {
                format!("{name} is kept for the {need}")
            }
        })
    }
}

/// The locks for [`VolumeNeeds::new`], once the view is complete enough to find any need.
///
/// # Errors
/// When this manager has no quorum, or is still starting.
pub async fn running_operations(
    objects: &Objects,
    view: &View,
) -> Result<Vec<VolumeLock>, RpcError> {
    if !view.is_synced() {
        return Err(RpcError::unavailable("this manager is starting; try again"));
    }
    VolumeLocks::new(objects).held().await
}

/// Whether a volume has no data left that a deletion could lose. Deleting its claim is how users
/// start over.
pub(crate) fn is_lost(volume: &PersistentVolume, cache: &Cache) -> bool {
    let mut annotations = volume.metadata.annotations.iter();
    annotations.any(|all| all.contains_key(ANNOTATION_AWAITS_RESTORE))
        || only_node(volume).is_some_and(|node| is_out_of_service(cache, node))
}

/// Why neither a claim nor its PersistentVolume may be deleted through the Kubernetes API. Pure.
#[must_use]
pub fn object_refusal(
    claim: &PersistentVolumeClaim,
    locks: &[VolumeLock],
    cache: &Cache,
) -> Option<String> {
    let has_data = volume_of(claim, cache).is_some_and(|it| !is_record(it) && !is_lost(it, cache));
    let needs = VolumeNeeds::new(cache, locks).of(claim);
    Deletion::Object { has_data }.refusal(shown_name(claim), &needs)
}

/// What a node asks a manager before it deletes Docker volumes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeDeletion {
    /// `None` for all of the node's volumes.
    pub name: Option<String>,
    pub deletion: Deletion,
}

/// The Docker volumes that a node must keep, each with the reason. A volume that the request names
/// and that may go is [released](release).
///
/// # Errors
/// When this manager has no quorum, or is still starting.
pub async fn refusals_on_node(
    objects: &Objects,
    view: &View,
    node: &str,
    request: &NodeDeletion,
) -> Result<BTreeMap<String, String>, RpcError> {
    let locks = running_operations(objects, view).await?;
    let refusals = node_refusals(node, request, &locks, &view.read());
    let allowed = request.name.as_ref().filter(|_| refusals.is_empty());
    let record = allowed.and_then(|name| record_on(&view.read(), node, name));
    if let Some(record) = record {
        Box::pin(release(objects, view, &record)).await;
    }
    Ok(refusals)
}

fn node_refusals(
    node: &str,
    request: &NodeDeletion,
    locks: &[VolumeLock],
    cache: &Cache,
) -> BTreeMap<String, String> {
    let needs = VolumeNeeds::new(cache, locks);
    let refusal = |record: &PersistentVolume| {
        let is_asked = |name: &&str| request.name.as_deref().is_none_or(|asked| asked == *name);
        let name = recorded_name(record).filter(is_asked)?;
        let claim = record.spec.as_ref()?.claim_ref.as_ref()?.name.as_deref()?;
        let claim = cache.get::<PersistentVolumeClaim>(Some(NAMESPACE_DEFAULT), claim)?;
        Some((name.to_owned(), request.deletion.refusal(name, &needs.of(claim))?))
    };
    let on_node = Relation::On(node.to_owned());
    cache.related::<PersistentVolume>(&on_node).filter_map(|it| refusal(it)).collect()
}
