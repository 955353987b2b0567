//! `join --force`: a node gives up a membership that the cluster no longer has, as a former manager
//! does after a restore. Its volumes and images stay, and its state is set aside.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use pontoon_backup::former_state;
use pontoon_cluster::rpc::RpcError;
use pontoon_files::spare;
use pontoon_join::trial::NetworkCheck;
use pontoon_join::{Joiner, host};

use super::{FailedMembership, Lifecycle, remove_if_exists};

impl Lifecycle {
    /// Asks the cluster of `manager` to admit this node, and only then ends its present membership.
    /// [`Lifecycle::join`] repeats the same request. Returns where the former state is now, if the
    /// node had one, and the warnings about the network.
    ///
    /// # Errors
    /// When the node is not admitted. It keeps its membership then.
    pub(crate) async fn prepare_rejoin(
        self: &Arc<Self>,
        token: &str,
        manager: &str,
        advertise: Option<IpAddr>,
        check: NetworkCheck,
    ) -> Result<(Option<PathBuf>, Vec<String>), RpcError> {
        let mut slot = self.member.write().await;
        let config = &self.config;
        let address = config.address_to_advertise(advertise).map_err(RpcError::bad_request)?;
        if let Some(address) = address {
            host::check_own(config, address).await?;
        }
        let manager = pontoon_join::resolve::manager(manager).await?;
        let former = self.membership_of(slot.as_ref());
        let check = if former.is_some() { check.min(NetworkCheck::Ranges) } else { check };
        let running = slot.take();
        // The manager may check this node's address at the port of its node API.
        if let Some(member) = &running {
            member.stop().await;
        }
        let admitted = Joiner { config, address, token, manager, check }.join().await;
        if admitted.is_err()
            && let Some(member) = running
            && let Err(error) = self.restart_or_retry(&mut slot, member.membership()).await
        {
            tracing::error!(error = error.message, "failed to restart the member");
        }
        let (_, warnings) = admitted?;

        if let Some(former) = former {
            let problem =
                "it is giving up its membership: repeat `pontoon join --force`".to_owned();
            self.set_failed_membership(Some(FailedMembership {
                membership: former.clone(),
                problem,
            }));
            self.remove_member(&former).await?;
        }
        let data_dir = config.data_dir.clone();
        let moved = pontoon_blocking::spawn(move || former_state::set_aside(&data_dir)).await;
        let moved = moved.map_err(|e| RpcError::internal(&e))??;
        self.set_failed_membership(None);
        for file in [config.names_file(), config.kubeconfig(), config.secrets_keys_file()] {
            remove_if_exists(&file, |path| spare::remove(path))?;
        }
        Ok((moved, warnings))
    }
}
