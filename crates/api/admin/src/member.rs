//! The parts of a running member that requests use.

use std::sync::Arc;

use futures::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;
use pontoon_admin_types::cluster::self_test::SelfTest;
use pontoon_api_kube::KubeApi;
use pontoon_apiserver::Objects;
use pontoon_backup::offsite::BackupCoordinator;
use pontoon_backup::schedule::SnapshotSchedule;
use pontoon_cluster::dialer::NodeDialer;
use pontoon_cluster::membership::Membership;
use pontoon_cluster::quorum::Quorum;
use pontoon_cluster::readiness::NodeReadiness;
use pontoon_cluster::records::ClusterRecords;
use pontoon_cluster::rpc::RpcError;
use pontoon_diagnosis::node::Conditions;
use pontoon_dialect::{DialectContext, Dialects, ExtendedCommand, Requester};
use pontoon_http::Body;
use pontoon_index::SharedIndex;
use pontoon_index::problem::Problem;
use pontoon_local_volumes::RemainingData;
use pontoon_manager::node_removal::NodeRemoval;
use pontoon_manager::secrets_encryption::Encryption;
use pontoon_manager::secrets_keys::SecretsKeys;
use pontoon_manager::view::View;
use pontoon_model::paths::{PathReport, PathStatuses};
use pontoon_model::stack::StackName;
use pontoon_model::tunnel::TunnelStatus;
use pontoon_rbac::Identity;
use pontoon_store::{Read, Store};
use pontoon_volumes::VolumeCoordinator;
use serde_json::Value;

/// A node that runs in a cluster, for the time of one request.
pub struct Member {
    /// The newest membership. That of `context` is from the member's start.
    pub membership: Membership,
    pub context: DialectContext,
    pub dialects: Dialects,
    /// On a worker, the error that names the managers.
    pub manager: Result<Manager, RpcError>,
    pub running: Box<dyn RunningMember>,
}

/// What a request asks of its member later on. Asking the daemon again could give it another
/// member, or make it wait until the node has left.
pub trait RunningMember: Send + Sync {
    fn readiness(&self) -> NodeReadiness;

    /// Runs the node's self-test.
    fn self_test(&self) -> BoxFuture<'_, Result<SelfTest, RpcError>>;

    /// The node's view of the tunnel, if it uses that.
    fn tunnel(&self) -> Option<TunnelStatus>;

    /// The name of the other manager from which this node gets its assignments.
    fn served_by(&self) -> Option<String>;

    /// The node's paths to all others, and its report of the bad ones.
    fn paths(&self) -> PathStatuses;
    fn path_report(&self) -> Option<PathReport>;

    /// On a manager, rewrites the administrator's kubeconfig if it no longer works. Returns the
    /// newest membership, since the node may have learned of a new CA meanwhile.
    fn refresh_kubeconfig(&self) -> BoxFuture<'_, Membership>;

    /// On a manager, the nodes that are outside of the cluster by accident.
    fn outsiders(&self) -> BoxFuture<'_, Conditions>;

    /// Ends the hold that follows the restore of a VM snapshot. Returns whether there was one.
    fn resume_deletions(&self) -> BoxFuture<'_, Result<bool, RpcError>>;

    /// On a manager, fails unless the user may change the stack and holds its grants.
    fn check_volume_access<'a>(
        &'a self,
        user: &'a Identity,
        stack: &'a StackName,
    ) -> BoxFuture<'a, Result<(), RpcError>>;

    /// What would stay on this server if it left now.
    fn remaining_data(&self) -> BoxFuture<'_, RemainingData>;
}

/// The parts that only a manager has.
pub struct Manager {
    pub store: Store,
    pub records: ClusterRecords,
    pub dialer: NodeDialer,
    pub objects: Objects,
    pub view: Arc<View>,
    pub index: Arc<SharedIndex>,
    pub quorum: Quorum,
    pub kube: KubeApi,
    pub removal: NodeRemoval,
    pub secrets_keys: SecretsKeys,
    pub snapshots: SnapshotSchedule,
    pub volumes: VolumeCoordinator,
    pub backups: BackupCoordinator,
}

impl Member {
    /// Fails on a worker.
    pub(crate) fn manager(&self) -> Result<&Manager, RpcError> {
        self.manager.as_ref().map_err(RpcError::clone)
    }

    /// The encryption of Secrets. Fails on a worker.
    pub fn encryption(&self) -> Result<Encryption<'_>, RpcError> {
        let Manager { objects, records, quorum, secrets_keys: keys, .. } = self.manager()?;
        let (client, node_id) = (&self.context.client, self.membership.node_id);
        Ok(Encryption { objects, records, quorum, keys, client, node_id })
    }

    /// Lets the dialects add fields to the output of a command.
    pub(crate) async fn extend_output(&self, command: ExtendedCommand, output: &mut Value) {
        for dialect in self.dialects.iter() {
            dialect.extend_output(&self.context, command, output).await;
        }
    }

    /// Passes a request to its dialect. Fails on a worker, and without a quorum.
    pub(crate) async fn pass_to_dialect(
        &self,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, RpcError> {
        self.manager()?.with_quorum()?;
        match pontoon_dialect::for_path(&self.dialects, request.uri().path()) {
            Some(dialect) => dialect.handle(Requester::Root, request).await,
            None => Err(pontoon_dialect::no_such_request(&request)),
        }
    }

    /// Like [`Self::pass_to_dialect`], for a user who has every permission.
    pub(crate) async fn pass_to_dialect_as(
        &self,
        user: &Identity,
        request: Request<Body>,
    ) -> Result<Response<Body>, RpcError> {
        self.manager()?.with_quorum()?;
        match pontoon_dialect::for_path(&self.dialects, request.uri().path()) {
            Some(dialect) => dialect.handle_for_administrator(user, request).await,
            None => Err(pontoon_dialect::no_such_request(&request)),
        }
    }
}

impl Manager {
    /// Returns `self` if the managers have a quorum.
    pub(crate) fn with_quorum(&self) -> Result<&Self, RpcError> {
        self.quorum.check().map(|()| self)
    }

    /// `None` if the index is not ready. A manager that has started without a quorum has no view.
    pub(crate) async fn problems(&self) -> Option<Vec<Problem>> {
        if self.view.is_synced() { self.index.problems().await } else { None }
    }

    /// Without a quorum, a manager answers from what it has.
    pub(crate) fn best_read(&self) -> Read {
        if self.with_quorum().is_ok() { Read::Linearizable } else { Read::Local }
    }
}
