//! Creates the parts that copy volumes: this node's, and a manager's.

use std::sync::Arc;

use futures::FutureExt;
use pontoon_cluster::rpc::RpcError;
use pontoon_distribution::Images;
use pontoon_local_volumes::LocalVolumes;
use pontoon_volumes::VolumeCoordinator;

use super::ClusterMember;

impl ClusterMember {
    /// Copies and moves volumes.
    ///
    /// # Errors
    /// When this node is a worker.
    pub(super) fn volumes(&self) -> Result<VolumeCoordinator, RpcError> {
        let manager = self.manager()?;
        Ok(VolumeCoordinator {
            // A webhook may have died with the node from which a volume is recovered.
            objects: manager.objects.without_plugins(),
            view: manager.view.clone(),
            records: manager.records.clone(),
            dialer: manager.dialer.clone(),
            gossip_members: self.inner.gossip.members(),
            operation: None,
        })
    }

    /// Starts the background tasks, and returns what the node API serves.
    pub(super) fn start_volumes(&self, images: &Images) -> Arc<LocalVolumes> {
        let member = self.clone();
        let volumes = LocalVolumes::new(
            self.membership().node,
            &self.inner.config.data_dir,
            self.inner.agent.clone(),
            Box::new(move |name| member.clone().remove_named_volume(name).boxed()),
            images.peers.clone(),
            self.inner.stop.clone(),
        );
        self.context().supervise("volume-cleanup", volumes.clone(), LocalVolumes::clean_up);
        self.context().supervise(
            "migration-snapshots",
            volumes.clone(),
            LocalVolumes::trim_migration_copies,
        );
        volumes
    }

    async fn remove_named_volume(self, name: String) -> Result<(), RpcError> {
        let server = self.inner.docker.get();
        let server =
            server.ok_or_else(|| RpcError::unavailable("this node is starting; try again"))?;
        let removed = server.remove_volume_for_manager(&name).await;
        removed.map_err(|error| RpcError::new(error.status, error.message))
    }
}
