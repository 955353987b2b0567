//! Moves a node to another address of its machine: restarts the member there. Pods keep running.

use std::fs;
use std::net::IpAddr;

use pontoon_cluster::address::check_family;
use pontoon_cluster::membership::Membership;
use pontoon_cluster::rpc::RpcError;
use pontoon_join::host;

use super::{FailedMembership, Lifecycle, remove_if_exists};

impl Lifecycle {
    /// The membership with the daemon's --advertise-addr, which may differ from the saved address.
    ///
    /// # Errors
    /// When this machine does not have the address (it may still be booting), or its disk is a copy
    /// of another node's.
    pub(super) async fn with_configured_address(
        &self,
        membership: Membership,
    ) -> Result<Membership, RpcError> {
        self.check_not_cloned(&membership).await?;
        match self.config.advertise {
            Some(address) if address != membership.advertise => {
                self.set_address(membership, address).await
            }
            _ => Ok(membership),
        }
    }

    /// Restarts the member at another address, because the machine lost the old one or the node's
    /// record has changed.
    ///
    /// # Errors
    /// When this machine does not have the address, or --advertise-addr requires another one.
    pub(super) async fn change_address(&self, address: IpAddr) -> Result<(), RpcError> {
        let mut slot = self.member.write().await;
        let Some(member) = slot.as_ref().cloned() else { return Ok(()) };
        if member.membership().advertise == address {
            return Ok(());
        }
        if let Some(configured) = self.config.advertise {
            return Err(RpcError::conflict(format!(
                "this node stays at {configured}, the --advertise-addr or --listen-addr that its daemon was started with"
            )));
        }
        host::check_local(address).await?;
        self.check_not_cloned(&member.membership()).await?;
        slot.take();
        // If a manager has just moved, too, only gossip knows where it is.
        let managers = member.gossiped_managers();
        member.stop().await;
        let membership = member.membership();
        // The new member reads the whole state: do not keep it twice.
        drop(member);
        match self.set_address(membership.clone(), address).await {
            Ok(membership) => {
                self.restart_member(&mut slot, membership).await?;
                if let Some(member) = slot.as_ref() {
                    let inputs = (member.gossip().clone(), managers);
                    // It retries by itself, and logs who does not respond.
                    member.context().supervise(
                        "gossip-join",
                        inputs,
                        |(gossip, managers)| async move { drop(gossip.join(&managers).await) },
                    );
                }
                Ok(())
            }
            Err(error) => {
                let problem = error.message.clone();
                self.set_failed_membership(Some(FailedMembership { membership, problem }));
                Err(error)
            }
        }
    }

    /// Saves the membership with this address.
    async fn set_address(
        &self,
        membership: Membership,
        address: IpAddr,
    ) -> Result<Membership, RpcError> {
        if !membership.record().is_behind_nat() {
            check_family(address, membership.advertise)?;
        }
        if membership.internal.is_none() {
            host::check_local(address).await?;
        }
        host::check_own(&self.config, address).await?;

        tracing::info!(from = %membership.advertise, to = %address, "this node's address has changed");
        // The kubeconfig contains the old address. The manager writes a new one.
        remove_if_exists(&self.config.kubeconfig(), |path| fs::remove_file(path))?;
        let moved = Membership { advertise: address, ..membership };
        moved.save(&self.config.membership_file()).map_err(|e| RpcError::internal(&e))?;
        Ok(moved)
    }
}
