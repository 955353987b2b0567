//! Keeps a machine with a copy of another node's disk out of the cluster: two nodes with one
//! identity would run the same pods, and undo each other's writes.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use futures::FutureExt;
use pontoon_cluster::address::is_node_at;
use pontoon_cluster::membership::Membership;
use pontoon_cluster::rpc::RpcError;
use pontoon_cluster::rpc::client::ManagerClient;
use pontoon_cluster::tls::Tls;
use pontoon_join::host;

use super::{Lifecycle, remove_if_exists};
use crate::instances;

const ADVICE: &str =
    "start the daemon with another --node-name, and join with --force as a new node";

impl Lifecycle {
    /// Fails if this disk is a copy of another node's.
    pub(super) async fn check_not_cloned(&self, membership: &Membership) -> Result<(), RpcError> {
        if membership.record().is_behind_nat() {
            return self.claim_node(membership).await;
        }
        if !self.is_clone(membership).await {
            return Ok(());
        }

        let (node, address) = (&membership.node, membership.advertise);
        Err(RpcError::conflict(format!(
            "{node} runs at {address}, and this machine has a copy of its disk; {ADVICE}"
        )))
    }

    /// Whether the node responds at its address, which this machine does not have. Behind NAT:
    /// whether the managers have refused this machine.
    pub(super) async fn is_clone(&self, membership: &Membership) -> bool {
        if membership.record().is_behind_nat() {
            let marked = fs::read_to_string(self.clone_marker());
            return marked.is_ok_and(|node_id| node_id == membership.node_id.to_string());
        }

        let Ok(tls) = Tls::new(membership.credentials.clone()) else { return false };
        let node_api = SocketAddr::new(membership.advertise, self.config.ports.node_api);
        !host::has_address(membership.advertise).await
            && is_node_at(&tls, &membership.node, node_api).await
    }

    /// The file that keeps a copy, with its outdated data, from taking over when the node reboots.
    pub(super) fn clone_marker(&self) -> PathBuf {
        self.config.data_dir.join("copy-of-node")
    }

    fn mark_as_clone(&self, node_id: u64) {
        let content = node_id.to_string();
        if let Err(error) = pontoon_files::write_private(&self.clone_marker(), content.as_bytes()) {
            tracing::warn!(%error, "cannot save that this machine has a copy of a node's disk");
        }
    }

    /// Asks the managers before the tunnel starts, which a copy would take from the node.
    async fn claim_node(&self, membership: &Membership) -> Result<(), RpcError> {
        let tls = Tls::new(membership.credentials.clone()).map_err(|e| RpcError::internal(&e))?;
        let client = ManagerClient::new(tls, membership.managers.clone());
        let instance_file = instances::file(&self.config);
        if !self.is_clone(membership).await {
            let instance = instances::load(&self.config);
            if instance.admitted_at.is_some() {
                return Ok(());
            }
            if let Some(instance) = instances::claim(&client, instance).await {
                instances::save(&self.config, instance);
                return Ok(());
            }
            self.mark_as_clone(membership.node_id);
        }

        if instance_file.exists() {
            self.remove_member(membership).await?;
            remove_if_exists(&instance_file, |path| fs::remove_file(path))?;
        }
        if let Ok(address) = self.default_address().await {
            let report = instances::report_copy(client, address);
            self.changes.spawn(self.stop.clone().run_until_cancelled_owned(report).boxed());
        }
        Err(RpcError::conflict(format!(
            "another machine was already running as {}, so one disk is a copy of the other. If this \
             machine has the current data, turn the other off and delete {} here. Otherwise \
             {ADVICE}",
            membership.node,
            self.clone_marker().display()
        )))
    }

    /// Stops the member, its pods and its tunnel, because another machine was this node first.
    /// Returns why the member does not start again.
    pub(super) async fn give_way(self: Arc<Self>, node_id: u64) -> Result<(), RpcError> {
        let mut slot = self.member.write().await;
        let Some(member) = slot.take_if(|member| member.membership().node_id == node_id) else {
            return Ok(());
        };

        self.mark_as_clone(node_id);
        member.stop().await;
        // Even if the disk has not taken the marker, the next start must ask the managers.
        let instance = instances::Instance { admitted_at: None, ..instances::load(&self.config) };
        instances::save(&self.config, instance);
        self.restart_or_retry(&mut slot, member.membership()).await
    }
}
