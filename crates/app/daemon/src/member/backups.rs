//! Creates the parts that take backups off the cluster: this node's, and a manager's.

use std::sync::Arc;

use http::Response;
use hyper::body::Incoming;
use pontoon_backup::offsite::BackupCoordinator;
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_http::Body;
use pontoon_local_backups::{LocalBackups, containers};
use pontoon_local_volumes::LocalVolumes;
use pontoon_volumes::VolumeCoordinator;

use super::ClusterMember;

impl ClusterMember {
    /// Takes backups.
    ///
    /// # Errors
    /// When this node is a worker.
    pub(super) fn backups(&self) -> Result<BackupCoordinator, RpcError> {
        let (volumes, membership) = (self.volumes()?, self.membership());
        Ok(BackupCoordinator {
            cluster: membership.cluster,
            node: membership.node,
            data_dir: self.inner.config.data_dir.clone(),
            // Backups go on when the store has reached its quota.
            volumes: VolumeCoordinator { objects: volumes.objects.with_reserve(), ..volumes },
            images: self.images().clone(),
            recorder: self.manager()?.recorder.clone(),
        })
    }

    /// What the node API serves.
    pub(super) fn local_backups(&self, volumes: &Arc<LocalVolumes>) -> Arc<LocalBackups> {
        LocalBackups::new(
            &self.inner.config.data_dir,
            self.inner.agent.clone(),
            Arc::clone(volumes),
            self.images().store.clone(),
            self.inner.stop.clone(),
        )
    }

    /// Brings back the containers of a lost node, as a manager asks.
    pub(super) async fn restore_containers(
        &self,
        volumes: &LocalVolumes,
        body: Incoming,
    ) -> Result<Response<Body>, RpcError> {
        let server = self.inner.docker.get();
        let server =
            server.ok_or_else(|| RpcError::unavailable("this node is starting; try again"))?;
        let (engine, images) = (server.engine().clone(), self.images().clone());
        Ok(json(&containers::serve(engine, images, volumes, read_json(body).await?).await?))
    }
}
