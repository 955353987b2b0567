//! `pontoon backup restore`: makes this node the only manager of a cluster from a backup.

use std::fs;
use std::sync::Arc;

use pontoon_backup::restore_cluster::Download;
use pontoon_cluster::rpc::RpcError;
use pontoon_config::ClusterRanges;
use pontoon_join::host;
use pontoon_volumes::ReportStep;
use serde_json::Value;

use super::{FailedMembership, Lifecycle, bootstrap, remove_if_exists};
use crate::dialects;

impl Lifecycle {
    /// Durable when this returns. After an interruption, the node has its former membership, none,
    /// or the new one.
    ///
    /// # Errors
    /// When the backup does not suit this server, or the node may not leave its cluster.
    pub(crate) async fn restore(
        self: &Arc<Self>,
        download: Download,
        report: &ReportStep,
    ) -> Result<Value, RpcError> {
        let (config, request) = (&self.config, download.request());
        let may_replace = request.replace;
        let chosen = config.address_to_advertise(request.advertise_addr);
        let chosen = chosen.map_err(RpcError::bad_request)?;
        let address = match chosen {
            Some(address) => address,
            None => self.default_address().await?,
        };
        let is_translated = host::check_own(config, address).await?.is_none();

        report("preparing the state".to_owned());
        let manager = download
            .prepare(&config.node_name, address, is_translated, dialects::keys_of_node)
            .await?;
        let cluster = &manager.cluster;
        config.check_cluster_ports(cluster.ports).map_err(RpcError::conflict)?;
        let ranges = ClusterRanges { pods: cluster.cluster_cidr, services: cluster.service_cidr };
        self.check_ranges(ranges).await.map_err(|error| {
            let why = error.message;
            RpcError::conflict(format!(
                "this server cannot have the cluster's address ranges: {why}"
            ))
        })?;

        let mut slot = self.member.write().await;
        if !may_replace {
            self.check_not_in_cluster(slot.as_ref())?;
            bootstrap::prepare_data_dir(config)?;
        }
        if let Some(former) = self.membership_of(slot.as_ref()) {
            report("stopping the present cluster on this server".to_owned());
            if let Some(member) = slot.take() {
                member.stop().await;
            }
            let problem =
                "it is being replaced: repeat `pontoon backup restore --replace`".to_owned();
            self.set_failed_membership(Some(FailedMembership {
                membership: former.clone(),
                problem,
            }));
            self.remove_member(&former).await?;
        }
        for file in [config.names_file(), config.kubeconfig(), config.join_attempt_file()] {
            remove_if_exists(&file, |path| fs::remove_file(path))?;
        }

        let installed =
            manager.install(&config.data_dir, &self.images.store, chosen.is_some(), report);
        let (membership, result) = installed.await?;
        bootstrap::remove_markers(config);

        report("starting the manager".to_owned());
        self.restart_or_retry(&mut slot, membership).await?;
        Ok(result)
    }
}
