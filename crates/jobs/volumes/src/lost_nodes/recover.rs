//! `pontoon node recover`, as an operation that the leader runs.
//!
//! It plans from what is still on the lost node, so a new leader or a second run only does the rest.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use pontoon_admin_types::data::lost_nodes::{LostVolume, NodeRecovery};
use pontoon_cluster::records::no_such_node;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::fencing::{is_out_of_service, recover_command};
use pontoon_operations::{OperationRun, ReportStep, StoredOperation, perform, unfinished};
use serde::{Deserialize, Serialize};

use super::LostNodes;
use super::held::{HeldData, held_by, unsaved_paths};
use super::plan::{Restore, plan};
use crate::coordinator::{VolumeCoordinator, new_operation};
use crate::locks::VolumeLocks;
use crate::replace::{ALL_SOURCES_PROTOCOL, DataReplacement, Destination, joined};
use crate::restore::choice::Moment;
use crate::source::candidates::Candidates;

/// How many groups of volumes are restored at once. Each replay or load runs a database server.
const GROUPS_AT_ONCE: usize = 3;
/// How often other operations are checked while a recovery waits for them.
const WAIT_INTERVAL: Duration = Duration::from_secs(1);

/// Restores all data of a lost node on the other nodes.
#[derive(Debug, Serialize, Deserialize)]
pub struct RecoverNode {
    pub node: String,
}

impl RecoverNode {
    /// Declares the node off, submits the recovery and waits for it. The result names the data that
    /// wasn't recovered.
    ///
    /// # Errors
    /// If the node responds or may still be running, or the sources can't be listed.
    pub async fn perform(
        volumes: &VolumeCoordinator,
        node: String,
        is_off: bool,
        report: Arc<ReportStep>,
    ) -> Result<NodeRecovery, RpcError> {
        let lost = LostNodes::new(volumes);
        lost.check_lost(&node)?;
        if !is_off && !lost.is_off(&node) {
            return Err(RpcError::conflict(format!(
                "node {node} is not responding, but its pods may still be running; make sure that \
                 the server is powered off, and then run `{}`",
                recover_command(&node)
            )));
        }
        lost.declare_off(&node).await?;

        let store = volumes.objects.store();
        let operation = Self { node };
        if store.protocol() >= ALL_SOURCES_PROTOCOL {
            return perform(store, volumes, operation, report).await;
        }
        // A leader of the previous release would never run it.
        let run = OperationRun { id: new_operation(), is_resumed: false, report };
        operation.run(volumes, &run).await
    }

    /// The restores of an earlier run are operations of their own, and go on without it.
    async fn wait_for_restores(&self, volumes: &VolumeCoordinator) -> Result<(), RpcError> {
        loop {
            let running = unfinished::<DataReplacement>(volumes.objects.store()).await?;
            if running.iter().all(|(_, other)| other.lost_node.as_ref() != Some(&self.node)) {
                return Ok(());
            }
            tokio::time::sleep(WAIT_INTERVAL).await;
        }
    }

    /// An operation that the node's death has interrupted keeps its locks until it has cleaned up.
    async fn wait_for_locks(
        &self,
        volumes: &VolumeCoordinator,
        restore: &Restore<'_>,
        report: &ReportStep,
    ) -> Result<(), RpcError> {
        let claims = Vec::from_iter(restore.members.iter().map(|data| data.lost.claim.clone()));
        let wanted = volumes.lockable(&claims).await?;
        let mut reported = String::new();
        loop {
            LostNodes::new(volumes).check_still_off(&self.node)?;
            let mut locks = VolumeLocks::new(&volumes.objects).held().await?;
            locks.retain(|lock| wanted.iter().any(|volume| lock.covers(volume)));
            let Some(lock) = locks.pop() else { return Ok(()) };
            if lock.title != reported {
                report(format!("waiting for another operation to end ({})", lock.title));
                reported = lock.title;
            }
            tokio::time::sleep(WAIT_INTERVAL).await;
        }
    }

    /// A restore that fails doesn't stop the others.
    async fn restore_group(
        &self,
        volumes: &VolumeCoordinator,
        group: &[Restore<'_>],
        report: &Arc<ReportStep>,
    ) -> Vec<LostVolume> {
        let mut target = None;
        let mut results = Vec::new();
        for restore in group {
            let restored = self.restore(volumes, restore, target.clone(), report).await;
            for member in &restore.members {
                let mut result = restore.describe(member);
                match &restored {
                    Ok(node) => result.recovered_on = Some(node.clone()),
                    Err(error) => result.problem = Some(error.message.clone()),
                }
                results.push(result);
            }
            target = target.or(restored.ok());
        }

        // Only now do the pods have all that they can get.
        for (result, data) in results.iter_mut().zip(group.iter().flat_map(|it| &it.members)) {
            let obstacle = data.obstacle_on(&volumes.view.read(), result.recovered_on.as_deref());
            result.warning = joined([result.warning.take(), obstacle]);
        }
        results
    }

    /// Returns the node that has the data.
    async fn restore(
        &self,
        volumes: &VolumeCoordinator,
        restore: &Restore<'_>,
        target: Option<String>,
        report: &Arc<ReportStep>,
    ) -> Result<String, RpcError> {
        Box::pin(self.wait_for_locks(volumes, restore, &**report)).await?;
        let data = restore.members[0];
        let mut replacement =
            restore.source.replacement(data.lost.claim.clone(), restore.is_only());
        replacement.lost_node = Some(self.node.clone());
        replacement.node = target;
        if data.is_bind {
            replacement.destination = Destination::Bind { path: None, overwrites: false };
            if replacement.node.is_none() {
                replacement.node = Some(node_for_bind(volumes, data).await?);
            }
        }

        let name = data.name.clone();
        let report = Arc::clone(report);
        let report = Arc::new(move |step: String| report(format!("{name}: {step}")));
        Ok(Box::pin(replacement.perform(volumes, report)).await?.node)
    }
}

/// The node that has the other volumes of its pods, or else the one with the most free space.
async fn node_for_bind(volumes: &VolumeCoordinator, data: &HeldData) -> Result<String, RpcError> {
    if let Some(node) = &data.beside {
        return Ok(node.clone());
    }
    let stored = volumes.stored_volumes().await;
    let cache = volumes.view.read();
    let best = stored.into_iter().max_by_key(|(node, stored)| {
        let spec = cache.node(node).and_then(|node| node.spec.as_ref());
        let is_cordoned = spec.is_some_and(|spec| spec.unschedulable == Some(true));
        (!is_out_of_service(&cache, node), !is_cordoned, stored.free_bytes)
    });
    let (node, _) =
        best.ok_or_else(|| RpcError::unavailable("no node responds; see `pontoon node ls`"))?;
    Ok(node)
}

impl StoredOperation for RecoverNode {
    const KIND: &'static str = "node-recovery";
    type Host = VolumeCoordinator;
    type Output = NodeRecovery;

    fn title(&self, _: &VolumeCoordinator) -> String {
        format!("recover the data of node {}", self.node)
    }

    fn run<'a>(
        &'a self,
        volumes: &'a VolumeCoordinator,
        run: &'a OperationRun,
    ) -> BoxFuture<'a, Result<NodeRecovery, RpcError>> {
        Box::pin(async move {
            self.wait_for_restores(volumes).await?;
            let (held, candidates) = LostNodes::new(volumes).survey(&self.node).await?;
            let backups = candidates.backups(&Moment::Newest);
            let plan = plan(&held, &self.node, &candidates.sources(&backups));

            let mut groups = Vec::new();
            for group in &plan.groups {
                groups.push(self.restore_group(volumes, group, &run.report).boxed());
            }
            let mut all = stream::iter(groups).buffer_unordered(GROUPS_AT_ONCE).concat().await;
            all.extend(plan.unrecoverable);
            all.extend(unsaved_paths(&volumes.view.read(), &self.node));
            Ok(NodeRecovery { node: self.node.clone(), volumes: all })
        })
    }
}

impl LostNodes<'_> {
    /// What a recovery would do. Changes nothing.
    ///
    /// # Errors
    /// If the node responds, or the sources can't be listed.
    pub async fn plan(self, node: &str) -> Result<NodeRecovery, RpcError> {
        self.check_lost(node)?;
        let (held, candidates) = self.survey(node).await?;
        let backups = candidates.backups(&Moment::Newest);
        let plan = plan(&held, node, &candidates.sources(&backups));

        let mut volumes = Vec::new();
        for restore in plan.groups.iter().flatten() {
            volumes.extend(restore.members.iter().map(|data| restore.describe(data)));
        }
        volumes.extend(plan.unrecoverable);
        volumes.extend(unsaved_paths(&self.coordinator.view.read(), node));
        Ok(NodeRecovery { node: node.to_owned(), volumes })
    }

    async fn survey(self, node: &str) -> Result<(Vec<HeldData>, Candidates), RpcError> {
        let held = held_by(&self.coordinator.view.read(), node);
        if held.is_empty() {
            return Ok((held, Candidates::default()));
        }
        Ok((held, Box::pin(Candidates::all(self.coordinator)).await?))
    }

    fn check_lost(self, node: &str) -> Result<(), RpcError> {
        if self.is_alive(node) {
            let advice = match self.is_off(node) {
                true => format!("to use it again, run `pontoon node activate {node}`"),
                false => "to take a volume off it, use `pontoon volume move`".to_owned(),
            };
            return Err(RpcError::conflict(format!(
                "node {node} responds, so its data isn't lost; {advice}"
            )));
        }
        // A removed node may still have volumes.
        let cache = self.coordinator.view.read();
        if cache.node(node).is_none() && held_by(&cache, node).is_empty() {
            return Err(no_such_node(node));
        }
        Ok(())
    }
}
