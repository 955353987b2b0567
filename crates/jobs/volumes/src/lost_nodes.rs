//! What commands do about a node that doesn't respond. None of them waits for it.
//!
//! Pontoon can't tell a dead server from a network partition. So a volume only gets another home
//! once the user has declared its node off, which gives the node the taint `out-of-service`.

mod held;
mod plan;
pub(crate) mod recover;

use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Taint};
use pontoon_cluster::rpc::{RpcError, RpcReason};
use pontoon_controllers::fencing::{is_out_of_service, recover_command};
use pontoon_model::names::TAINT_OUT_OF_SERVICE;
use pontoon_model::status::Status;

use crate::coordinator::VolumeCoordinator;

/// How often the view is checked for a new taint.
const TAINT_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Refuses what needs a lost node, declares such a node off, and finds what it held.
#[derive(Clone, Copy)]
pub struct LostNodes<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> LostNodes<'a> {
    #[must_use]
    pub fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
    }

    /// Whether gossip sees the node.
    #[must_use]
    pub fn is_alive(self, node: &str) -> bool {
        self.coordinator.live_nodes().iter().any(|live| live == node)
    }

    /// Whether the node was declared off or removed.
    #[must_use]
    pub fn is_off(self, node: &str) -> bool {
        is_out_of_service(&self.coordinator.view.read(), node)
    }

    /// For a command that reads `data` from its node.
    ///
    /// # Errors
    /// If the node doesn't respond.
    pub fn check_alive(self, node: &str, data: &str) -> Result<(), RpcError> {
        if self.is_alive(node) {
            return Ok(());
        }
        Err(RpcError::conflict(format!(
            "{data} is on node {node}, which is not responding; start the node, or if it is \
             powered off for good, run `{}`",
            recover_command(node)
        )))
    }

    /// For a command that replaces `data`, and has the option `--node-is-off`.
    ///
    /// # Errors
    /// If the node may still run pods that nobody can stop.
    pub fn check_stopped(self, node: &str, data: &str) -> Result<(), RpcError> {
        if self.is_alive(node) || self.is_off(node) {
            return Ok(());
        }
        let message = format!(
            "node {node} is not responding, and its pods may still be writing to {data}; if {node} \
             is powered off, add --node-is-off, or recover all its data with `{}`",
            recover_command(node)
        );
        Err(RpcError::conflict(message).with_reason(RpcReason::VolumeNodeSilent))
    }

    /// # Errors
    /// If a node that was declared off is back.
    pub(crate) fn check_still_off(self, node: &str) -> Result<(), RpcError> {
        if self.is_off(node) && !self.is_alive(node) {
            return Ok(());
        }
        Err(RpcError::conflict(format!(
            "node {node} is back with its own data, which is newer; to use that data, run `pontoon \
             node activate {node}`"
        )))
    }

    /// A node that responds can't be declared off.
    pub(crate) fn check_silent(self, node: &str) -> Result<(), RpcError> {
        if !self.is_alive(node) {
            return Ok(());
        }
        Err(RpcError::conflict(format!(
            "node {node} still responds, so you can't use --node-is-off"
        )))
    }

    /// Declares that nothing runs on the node any more, as `kubectl taint` can.
    ///
    /// # Errors
    /// If the node responds, or the store can't be written.
    pub async fn declare_off(self, node: &str) -> Result<(), RpcError> {
        self.check_silent(node)?;
        // The next steps read the view, so it must have the taint too.
        while !self.is_off(node) {
            self.add_off_taint(node).await?;
            tokio::time::sleep(TAINT_CHECK_INTERVAL).await;
        }
        Ok(())
    }

    async fn add_off_taint(self, name: &str) -> Result<(), Status> {
        let mut node = match self.coordinator.objects.get_as::<Node>(None, name).await {
            Err(status) if status.is_not_found() => return Ok(()),
            node => node?,
        };
        let taints = node.spec.get_or_insert_default().taints.get_or_insert_default();
        if taints.iter().any(|taint| taint.key == TAINT_OUT_OF_SERVICE) {
            return Ok(());
        }
        taints.push(Taint {
            key: TAINT_OUT_OF_SERVICE.to_owned(),
            value: Some("nodeshutdown".to_owned()),
            effect: "NoExecute".to_owned(),
            time_added: None,
        });
        match self.coordinator.objects.update_as(&node).await {
            // Another manager has changed the node meanwhile. The caller tries again.
            Err(status) if status.is_conflict() => Ok(()),
            result => result.map(drop),
        }
    }
}
