//! What the admin API needs from the daemon.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_admin_types::cluster::firewall::{ExceptionChange, PortReport};
use pontoon_admin_types::cluster::membership::JoinParameters;
use pontoon_backup::restore_cluster::Download;
use pontoon_cluster::membership::Membership;
use pontoon_cluster::rpc::RpcError;
use pontoon_config::{DaemonConfig, RequestedRanges};
use pontoon_diagnosis::node::Conditions;
use pontoon_distribution::changes::ImageNode;
use pontoon_volumes::ReportStep;
use serde_json::Value;

use crate::member::Member;

/// The daemon of this node. A change of its membership runs to completion, even if the client
/// disconnects.
pub trait Daemon: Send + Sync {
    fn config(&self) -> &DaemonConfig;

    fn image_node(&self) -> &dyn ImageNode;

    /// Whether a dialect handles this path, also while the node is in no cluster.
    fn is_dialect_path(&self, path: &str) -> bool;

    /// The running member, or why there is none.
    fn member(&self) -> BoxFuture<'_, Result<Member, RpcError>>;

    fn status(&self) -> BoxFuture<'_, NodeStatus>;

    /// Bootstraps a cluster.
    fn init(
        &self,
        advertise: Option<IpAddr>,
        ranges: RequestedRanges,
    ) -> BoxFuture<'_, Result<Member, RpcError>>;

    fn join(&self, parameters: JoinParameters) -> BoxFuture<'_, Result<JoinOutcome, RpcError>>;

    /// Leaves the cluster. With `force`, also if it would lose its quorum or is unreachable.
    /// Returns where the cluster state was kept, if it may be the last copy.
    fn leave(&self, force: bool) -> BoxFuture<'_, Result<Option<PathBuf>, RpcError>>;

    /// Fails if [`Self::leave`] would be refused. Changes nothing.
    fn check_leave(&self, force: bool) -> BoxFuture<'_, Result<(), RpcError>>;

    /// Fails if [`Self::force_new_cluster`] would be refused. Changes nothing.
    fn check_new_cluster(&self) -> BoxFuture<'_, Result<(), RpcError>>;

    /// Makes this manager the only one, and waits until it is a full member.
    fn force_new_cluster(&self) -> BoxFuture<'_, Result<Membership, RpcError>>;

    /// Makes this node the only manager of a cluster from a backup, and describes it.
    fn restore(
        &self,
        download: Download,
        report: Arc<ReportStep>,
    ) -> BoxFuture<'_, Result<Value, RpcError>>;

    /// Reports what the host's firewall means for this node's ports, after the change, if any.
    fn firewall(
        &self,
        change: Option<ExceptionChange>,
    ) -> BoxFuture<'_, Result<PortReport, RpcError>>;

    /// Stops this node's pods because the machine shuts down. Returns how many there were.
    fn stop_pods(&self) -> BoxFuture<'_, Result<usize, RpcError>>;

    /// Waits until the managers enforce all that was written so far. Returns a warning about those
    /// that did not confirm it.
    fn wait_until_access_is_enforced(&self) -> BoxFuture<'_, Option<String>>;
}

/// What a node knows about itself.
#[derive(Default)]
pub struct NodeStatus {
    /// Its membership, whether or not the member runs.
    pub membership: Option<Membership>,
    /// `None` unless the member runs.
    pub member: Option<Member>,
    pub conditions: Conditions,
}

/// The result of `pontoon join`.
pub struct JoinOutcome {
    pub membership: Membership,
    /// Whether the node was in that cluster before.
    pub was_member: bool,
    /// If it was: why the given manager could not be contacted.
    pub manager_error: Option<String>,
    /// Where the state of a membership that it gave up is now.
    pub former_state: Option<PathBuf>,
    /// What the trial of the network has found, short of a refusal.
    pub warnings: Vec<String>,
    /// Why its member does not run.
    pub problem: Option<String>,
}
