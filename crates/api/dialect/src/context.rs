//! What a running member gives its dialects.

use std::sync::Arc;

use pontoon_apiserver::Objects;
use pontoon_cluster::admins::Admins;
use pontoon_cluster::dialer::NodeDialer;
use pontoon_cluster::membership::Membership;
use pontoon_cluster::quorum::{LeaderContact, Quorum};
use pontoon_cluster::records::NodeRecord;
use pontoon_cluster::rpc::client::ManagerClient;
use pontoon_cluster::tls::Tls;
use pontoon_gossip::Gossip;
use pontoon_index::SharedIndex;
use pontoon_manager::node_removal::NodeRemoval;
use pontoon_manager::view::View;
use pontoon_metrics::usage::UsageSource;
use pontoon_model::tunnel::TunnelStatus;
use pontoon_store::Store;
use pontoon_supervisor::{essential, supervise, supervise_until};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::leave::LeaveRequests;
use crate::shared_apis::KubernetesApi;

/// Returns this node's present view of the tunnel; `None` while that is off.
pub type TunnelView = Arc<dyn Fn() -> Option<TunnelStatus> + Send + Sync>;

/// The parts of a node that dialects use.
#[derive(Clone)]
pub struct DialectContext {
    /// The node's membership at its start.
    pub membership: Arc<Membership>,
    pub tls: Tls,
    /// Sends requests to any manager.
    pub client: ManagerClient,
    pub gossip: Gossip,
    pub tunnel: TunnelView,
    /// Takes this node out of the cluster for a client.
    pub leave: LeaveRequests,
    /// Only on a manager.
    pub manager: Option<ManagerContext>,
    pub stop: CancellationToken,
    pub tasks: TaskTracker,
}

/// The parts of a manager that dialects use.
#[derive(Clone)]
pub struct ManagerContext {
    pub store: Store,
    pub objects: Objects,
    pub view: Arc<View>,
    pub index: Arc<SharedIndex>,
    pub kube: Arc<dyn KubernetesApi>,
    /// The newest records of all nodes.
    pub node_records: watch::Receiver<Arc<Vec<NodeRecord>>>,
    /// Reaches nodes at their recorded addresses.
    pub dialer: NodeDialer,
    pub quorum: Quorum,
    pub leader_contact: LeaderContact,
    pub admins: Admins,
    pub removal: NodeRemoval,
    /// What nodes and pods use.
    pub usage: Arc<dyn UsageSource>,
}

impl DialectContext {
    /// Spawns a task that is dropped when the member stops. After a panic, `run` is called again
    /// with a new clone of `inputs`.
    pub fn supervise<I: Clone + Send + 'static, F: Future<Output = ()> + Send + 'static>(
        &self,
        task: &'static str,
        inputs: I,
        run: impl Fn(I) -> F + Send + 'static,
    ) {
        self.spawn_until_stop(supervise(task, move || run(inputs.clone())));
    }

    /// Like [`Self::supervise`], for a task that ends by itself when the member stops. The member
    /// waits for it.
    pub fn supervise_to_end<I: Clone + Send + 'static, F: Future<Output = ()> + Send + 'static>(
        &self,
        task: &'static str,
        inputs: I,
        run: impl Fn(I) -> F + Send + 'static,
    ) {
        self.spawn(supervise_until(task, self.stop.clone(), move || run(inputs.clone())));
    }

    /// Spawns a task that ends by itself when the member stops. The member waits for it. A panic
    /// restarts the whole daemon, so only use this for a task that can't be recreated.
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(essential(work));
    }

    /// Like [`Self::spawn`], but the task is dropped when the member stops.
    pub fn spawn_until_stop(&self, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.spawn(async move {
            stop.run_until_cancelled(work).await;
        });
    }
}
