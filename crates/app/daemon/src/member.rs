//! The services that a node runs while it is in a cluster: gossip, the agent and the node API, and
//! on a manager also the store and the API servers. They start and stop together. A change of role
//! restarts them; pods keep running.

mod access;
mod admin;
pub(crate) mod advertise;
mod alarm;
mod backups;
mod clocks;
mod closed_ports;
pub(crate) mod conditions;
mod confirm_access;
mod current_pairs;
pub(crate) mod docker;
mod find_managers;
mod follow;
mod gossip;
mod index_source;
mod instance;
mod leader_jobs;
mod leave;
mod listeners;
mod lockout;
pub(crate) mod manager;
mod manager_api;
mod manager_tasks;
mod node_agent;
mod node_api;
mod overlay_policies;
mod partition;
mod path_metrics;
mod pod_range;
mod pod_tokens;
mod poll_managers;
mod raft_streams;
mod ready;
mod registry_credentials;
mod renew;
mod rewind;
pub(crate) mod run_agent;
mod scrapers;
mod stacks;
mod store_conditions;
mod store_threads;
mod subnet_overlap;
mod traffic_source;
mod trust;
mod tunnel;
mod usage;
mod volumes;

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use pontoon_agent::{Agent, RemovalScope};
use pontoon_agent_state::Assignments;
use pontoon_api_docker::DockerServer;
use pontoon_assignments::follow::AssignmentReceiver;
use pontoon_assignments::pod_lease::PodLease;
use pontoon_assignments::{disk_cache, reports};
use pontoon_cluster::gossip_keys::GossipKey;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::identity::certificate::CertifiedPeer;
use pontoon_cluster::known_nodes::{KnownNodes, ManagerAddress};
use pontoon_cluster::listen::bind;
use pontoon_cluster::membership::{Membership, MembershipError};
use pontoon_cluster::rpc::client::ManagerClient;
use pontoon_cluster::rpc::{RpcError, error_chain, spread};
use pontoon_cluster::tls::Tls;
use pontoon_config::DaemonConfig;
use pontoon_diagnosis::node::Conditions;
use pontoon_dialect::{DialectContext, Dialects, LeaveRequests};
use pontoon_discovery::dns::DnsDomain;
use pontoon_distribution::records::ImageRecords;
use pontoon_distribution::shared::ListSource;
use pontoon_distribution::{Images, Peers, shared};
use pontoon_gossip::Gossip;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::command::MemberCommand;
use crate::dialects;
pub(crate) use manager::Bootstrap;
use manager::Manager;
use node_agent::create_agent;
pub(crate) use node_agent::{OWNER, create_standalone_agent, remove};

/// How long a joining node may take to become a full member.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// A node that is running as a member of a cluster. Clones share it.
#[derive(Clone)]
pub(crate) struct ClusterMember {
    inner: Arc<MemberInner>,
}

struct MemberInner {
    config: DaemonConfig,
    membership: Mutex<Membership>,
    tls: Tls,
    /// Sends requests to any other manager.
    client: ManagerClient,
    /// The other manager from which the assignments are arriving.
    serving_manager: Mutex<Option<SocketAddr>>,
    gossip: Gossip,
    agent: Agent,
    images: Images,
    /// The node's assignments, as last received.
    assignments: watch::Receiver<Arc<Assignments>>,
    /// The nodes whose certificates are accepted here.
    known_nodes: watch::Sender<Arc<KnownNodes>>,
    /// `None` on a worker.
    manager: Option<Manager>,
    dialects: Dialects,
    /// The DNS domain of a dialect, see [`pontoon_dialect::domain`].
    domain: Option<Arc<dyn DnsDomain>>,
    /// The dependencies of the dialects.
    context: DialectContext,
    commands: mpsc::Sender<MemberCommand>,
    /// Whether the node is a full member, see [`ClusterMember::wait_until_joined`].
    joined: watch::Sender<bool>,
    pod_lease: Arc<PodLease>,
    /// Docker's API, for the requests that managers forward.
    docker: OnceLock<DockerServer>,
    problems: MemberProblems,
    /// Notified when the trusted CAs have changed.
    ca_bundle_changed: Notify,
    stop: CancellationToken,
    tasks: TaskTracker,
}

/// What the checks of this node's conditions remember.
#[derive(Default)]
struct MemberProblems {
    /// Why the node has no usable address.
    address: Mutex<Option<String>>,
    /// Why it cannot take another one.
    failed_move: Mutex<Option<String>>,
    /// Which other machine has the node's identity.
    copy: Mutex<Option<String>>,
    /// What to do, while a worker reaches no manager.
    lost_managers: Mutex<Option<String>>,
    /// Why the node's certificate is out of date. A corrected clock ends only this problem.
    dates: Mutex<Option<String>>,
    /// What to do, while the managers are too old for this node.
    old_managers: Mutex<Option<String>>,
    /// The result of the last costly checks.
    surveyed: watch::Sender<Conditions>,
    clocks: watch::Sender<clocks::Rota>,
    closed_ports: Mutex<Option<String>>,
    /// A message for each stored login that its registry rejects.
    rejected_credentials: Mutex<Vec<String>>,
}

/// What a member needs from the daemon that starts it.
pub(crate) struct MemberOwner<'a> {
    pub commands: mpsc::Sender<MemberCommand>,
    /// Stops the agent that has run the node's containers so far.
    pub stop_other_agent: BoxFuture<'a, ()>,
}

impl ClusterMember {
    /// Starts all parts of the member. `bootstrap` is `None` if the cluster exists already. `stop`
    /// is this member's own token.
    ///
    /// # Errors
    /// When a port is taken, or the state on disk is unusable. Nothing runs then.
    pub(crate) fn start<'a>(
        config: &'a DaemonConfig,
        images: &'a Images,
        membership: Membership,
        bootstrap: Option<Bootstrap>,
        owner: MemberOwner<'a>,
        stop: CancellationToken,
    ) -> BoxFuture<'a, Result<Self, RpcError>> {
        Box::pin(async move {
            let started =
                Self::try_start(config, images, membership, bootstrap, owner, &stop).await;
            if started.is_err() {
                stop.cancel();
            }
            started
        })
    }

    async fn try_start(
        config: &DaemonConfig,
        images: &Images,
        membership: Membership,
        bootstrap: Option<Bootstrap>,
        MemberOwner { commands, stop_other_agent }: MemberOwner<'_>,
        stop: &CancellationToken,
    ) -> Result<Self, RpcError> {
        // Bound first: if another program has the port, nothing has been started yet.
        let address = (membership.listen_ip(config.listen_ip()), membership.ports.node_api).into();
        let node_api = bind(address).await.map_err(|e| RpcError::conflict(e.to_string()))?;
        let tls = Tls::new(membership.credentials.clone()).map_err(|e| RpcError::internal(&e))?;
        let client = ManagerClient::new(tls.clone(), other_managers(&membership));
        let (cached_assignments, cached_records, dns_changes) =
            disk_cache::load(&config.names_file(), &membership.node).unwrap_or_default();
        let dialects = dialects::open(config, &membership, cached_records, &dns_changes).await;
        let dialects = dialects.map_err(|e| RpcError::conflict(e.to_string()))?;
        let domain = pontoon_dialect::domain(&dialects);
        let gossip = gossip::start(config, &membership, &dialects, stop).await?;
        let mut context = DialectContext {
            membership: Arc::new(membership.clone()),
            tls: tls.clone(),
            client: client.clone(),
            gossip: gossip.clone(),
            tunnel: Arc::new(|| None),
            leave: LeaveRequests::new(commands.clone(), MemberCommand::Leave, stop.clone()),
            manager: None,
            stop: stop.clone(),
            tasks: TaskTracker::new(),
        };
        let (known_nodes, nodes) = watch::channel(Arc::new(known_managers(&membership)));
        let manager = match membership.role {
            NodeRole::Worker => None,
            _ => Some(Manager::start(config, &context, &dialects, nodes.clone(), bootstrap).await?),
        };
        context.manager = manager.as_ref().map(|manager| manager.context(&membership.node, stop));
        let peers = Peers::new(&membership.node, &tls, gossip.members(), nodes);
        let images = images.with_peers(peers, stacks::image_retention(manager.as_ref(), &client));
        let own = manager.as_ref().map(|manager| (&manager.report_handler, &manager.quorum));
        let annotations = dialects::annotations(config);
        let reports = reports::create(config, annotations, &membership.node, &client, own);
        let pod_lease = PodLease::new(&config.run_dir);
        let reports = pod_lease.renewed_by(reports);
        let responder = domain.as_ref().map(|domain| domain.responder());
        let tokens = Some(pod_tokens::create(&membership.node, &client, manager.as_ref()));
        // Last, so that a member that cannot start does not disturb the containers.
        stop_other_agent.await;
        let agent = create_agent(config, Some(&membership), &images, reports, responder, tokens)?;
        agent.set_current_pairs(current_pairs::create(&membership.node, &client, own));
        context.tunnel = tunnel::view(&agent);
        let receiver = AssignmentReceiver::new(&membership.node, cached_assignments);
        let inner = MemberInner {
            config: config.clone(),
            dialects,
            domain,
            tasks: context.tasks.clone(),
            context,
            membership: Mutex::new(membership),
            tls,
            client,
            gossip,
            agent,
            images: images.clone(),
            assignments: receiver.assignments(),
            known_nodes,
            manager,
            commands,
            joined: watch::Sender::new(false),
            serving_manager: Mutex::default(),
            pod_lease,
            docker: OnceLock::new(),
            problems: MemberProblems::default(),
            ca_bundle_changed: Notify::new(),
            stop: stop.clone(),
        };
        let member = Self { inner: Arc::new(inner) };
        member.spawn(receiver, images, node_api);
        Ok(member)
    }

    /// Spawns the member's background tasks.
    fn spawn(
        &self,
        receiver: AssignmentReceiver,
        images: Images,
        node_api: tokio::net::TcpListener,
    ) {
        let inner = &self.inner;
        images.registries.cluster.follow(inner);
        let stream = follow::AssignmentStream::new(self.clone(), receiver);
        inner.context.supervise_to_end("dns-cache", self.clone(), |Self { inner }| {
            let file = inner.config.names_file();
            let assignments = inner.assignments.clone();
            disk_cache::write_changes(file, assignments, inner.domain.clone(), inner.stop.clone())
        });
        let (agent, stop) = (inner.agent.clone(), inner.stop.clone());
        inner.context.spawn(run_agent::run(agent, stream.agent_assignments(), stop));
        self.supervise("container-mirrors", Self::keep_mirrors);
        inner.context.spawn(stream.run(self.watch_for_copies()));
        inner.context.supervise_to_end("certificate-renewal", self.clone(), renew::run);
        inner.context.supervise_to_end("node-address", self.clone(), advertise::run);
        inner.context.supervise_to_end(
            "manager-addresses",
            self.clone(),
            advertise::refresh_manager_addresses,
        );
        inner.context.spawn(node_api::run(self.clone(), images, node_api));
        inner.context.supervise_to_end("gossip-join", self.clone(), advertise::join_gossip);
        self.supervise("shared-images", |member| member.follow_shared_images());
        self.supervise("conditions", Self::report_conditions);
        self.supervise("usage-reports", usage::report);
        self.supervise("path-metrics", |member| path_metrics::serve(member.agent().clone()));
        self.supervise("pod-range", pod_range::follow);
        self.supervise("disk-counter", rewind::run);
        self.supervise("tunnel-offers", tunnel::send_offers);
        if let Some(manager) = &inner.manager {
            let inputs = (self.clone(), manager.clone());
            inner.context.supervise_to_end("raft-join", inputs.clone(), |(member, manager)| {
                manager.become_raft_member(member)
            });
            self.supervise("cluster-survey", Self::survey_regularly);
            inner.context.supervise("closed-ports", inputs, |(member, manager)| {
                closed_ports::run(member, manager)
            });
            self.supervise("registry-credentials", registry_credentials::run);
            self.supervise("alarm", alarm::run);
            let leader_contact = manager.assignment_source.leader_contact.clone();
            self.supervise("partition", move |member| {
                partition::run(member, leader_contact.clone())
            });
        } else {
            self.supervise("manager-discovery", Self::find_moved_managers);
        }
        for dialect in inner.dialects.iter() {
            Arc::clone(dialect).run(&inner.context);
        }
        inner.tasks.close();
    }

    /// Keeps this node's images in sync with the cluster's list of loaded images.
    fn follow_shared_images(&self) -> impl Future<Output = ()> + Send + use<> {
        let inner = &self.inner;
        let source = match &inner.manager {
            Some(manager) => {
                ListSource::Own(ImageRecords(manager.store.clone()), manager.quorum.clone())
            }
            None => ListSource::Managers(inner.client.clone()),
        };
        let cluster = self.membership().cluster;
        shared::run(inner.images.clone(), cluster, source, inner.config.image_dir())
    }

    /// Waits until the node is a full member: a manager is in the raft group and has all objects in
    /// its watch cache, a worker has its assignments.
    ///
    /// # Errors
    /// When the node is not a full member after a minute.
    pub(crate) async fn wait_until_joined(&self) -> Result<(), RpcError> {
        let mut joined = self.inner.joined.subscribe();
        let joined = async {
            tokio::select! {
                joined = joined.wait_for(|joined| *joined) => joined.is_ok(),
                () = self.inner.stop.cancelled() => false,
            }
        };
        match tokio::time::timeout(JOIN_TIMEOUT, joined).await {
            Ok(true) => Ok(()),
            _ => Err(RpcError::unavailable(
                "this node has joined but is not a full member after a minute; it keeps trying: `pontoon status` and the daemon's log say what it is waiting for",
            )),
        }
    }

    fn mark_joined(&self) {
        self.inner.joined.send_replace(true);
    }

    /// The node's membership, as saved on disk.
    #[must_use]
    pub(crate) fn membership(&self) -> Membership {
        self.lock_membership().clone()
    }

    /// The gossip layer.
    #[must_use]
    pub(crate) fn gossip(&self) -> &Gossip {
        &self.inner.gossip
    }

    /// The agent, which runs this node's pods.
    #[must_use]
    pub(crate) fn agent(&self) -> &Agent {
        &self.inner.agent
    }

    /// Images on this node, on its peers and in registries.
    pub(crate) fn images(&self) -> &Images {
        &self.inner.images
    }

    /// The parts that only a manager has.
    ///
    /// # Errors
    /// When this node is a worker.
    pub(crate) fn manager(&self) -> Result<&Manager, RpcError> {
        self.inner.manager.as_ref().ok_or_else(|| {
            let managers: Vec<String> = self
                .inner
                .client
                .managers()
                .iter()
                .map(|m| format!("{} ({})", m.name, m.address.ip()))
                .collect();
            RpcError::conflict(format!(
                "this node is a worker; run this command on a manager: {}",
                managers.join(", ")
            ))
        })
    }

    /// Updates the managers' addresses, and saves them for the next start. If this node is a
    /// manager and the list has another address for it, the node moves to that address.
    fn set_managers(&self, managers: Vec<ManagerAddress>) {
        // A manager that has just started may not have read the node records yet.
        if managers.is_empty() {
            return;
        }
        self.update_known_nodes(|known| known.set_managers(&managers));
        let mut membership = self.lock_membership();
        if membership.managers != managers {
            membership.managers = managers;
            self.inner.client.set_managers(advertise::other_manager_addresses(self, &membership));
            self.save(&membership);
            let is_this_node = |m: &&ManagerAddress| m.node_id == membership.node_id;
            if let Some(this_node) = membership.managers.iter().find(is_this_node)
                && this_node.address.ip() != membership.advertise
            {
                self.supervise("recorded-address", advertise::follow_recorded_address);
            }
        }
    }

    /// Updates the nodes whose certificates are accepted.
    fn update_known_nodes(&self, update: impl FnOnce(&mut KnownNodes)) {
        self.inner.known_nodes.send_modify(|known| update(Arc::make_mut(known)));
    }

    /// Whether the peer is a node of the cluster, according to the last update from a manager.
    fn is_known_node(&self, peer: &CertifiedPeer) -> bool {
        self.inner.known_nodes.borrow().accepts(peer)
    }

    /// Updates the gossip keys. The first key encrypts, and is saved for the next start.
    fn set_gossip_keys(&self, keys: &[GossipKey]) {
        let valid_keys: Vec<[u8; 32]> = keys.iter().filter_map(GossipKey::bytes).collect();
        let are_all_valid = valid_keys.len() == keys.len();
        let Some(first) = keys.first().filter(|_| are_all_valid) else {
            return tracing::warn!("received an invalid gossip key");
        };
        self.inner.gossip.set_keys(&valid_keys);
        let mut membership = self.lock_membership();
        if membership.gossip_key == *first {
            return;
        }
        membership.gossip_key = first.clone();
        self.save(&membership);
        drop(membership);
        // A node that missed the rotation has been isolated until now.
        self.inner.context.supervise_to_end("gossip-join", self.clone(), advertise::join_gossip);
    }

    /// The problem that keeps this node from working in the cluster, if any.
    #[must_use]
    pub(crate) fn problem(&self) -> Option<String> {
        let problems = &self.inner.problems;
        [&problems.dates, &problems.address, &problems.old_managers]
            .into_iter()
            .find_map(|problem| problem.lock().clone())
    }

    fn set_dates_problem(&self, problem: Option<String>) {
        *self.inner.problems.dates.lock() = problem;
    }

    fn set_problem(&self, problem: Option<String>) {
        *self.inner.problems.address.lock() = problem;
    }

    /// Called when an authenticated manager says that this node was removed. The daemon does the
    /// cleanup, because it stops this member.
    fn handle_removal(&self) {
        let command = MemberCommand::HandleRemoval(self.lock_membership().node_id);
        // If the queue is full, the manager will say so again soon.
        self.inner.commands.try_send(command).ok();
    }

    /// Tells a client of the node's own APIs why the node does not leave.
    pub(crate) fn refuse_leave(&self, error: RpcError) {
        self.inner.context.leave.refuse(error);
    }

    /// Runs a task until this member stops, and restarts it after a panic.
    pub(crate) fn supervise<F: Future<Output = ()> + Send + 'static>(
        &self,
        task: &'static str,
        run: impl Fn(Self) -> F + Send + 'static,
    ) {
        self.inner.context.supervise(task, self.clone(), run);
    }

    /// Runs a task that can't be recreated until this member stops. A panic restarts the daemon.
    pub(crate) fn spawn_until_stop(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.inner.context.spawn_until_stop(work);
    }

    /// Whether the peer is a manager, according to the last update. The certificate does not say:
    /// it outlives a demotion.
    fn is_known_manager(&self, peer: &CertifiedPeer) -> bool {
        let membership = self.lock_membership();
        membership.managers.iter().any(|m| m.name == peer.name && Some(m.node_id) == peer.node_id)
    }

    fn lock_membership(&self) -> MutexGuard<'_, Membership> {
        self.inner.membership.lock()
    }

    /// Saves the newest membership.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub(crate) fn save_membership(&self) -> Result<(), MembershipError> {
        self.lock_membership().save(&self.inner.config.membership_file())
    }

    /// Saves the membership for the next start. The caller holds the lock, so that writes are
    /// serialized and the newest wins.
    fn save(&self, membership: &MutexGuard<'_, Membership>) {
        if let Err(error) = membership.save(&self.inner.config.membership_file()) {
            tracing::warn!(error = error_chain(&error), "failed to save the membership");
        }
    }

    /// The membership with a new certificate, for the role in the node's record.
    ///
    /// # Errors
    /// When no manager answers.
    pub(crate) async fn renew_certificate(&self) -> Result<Membership, RpcError> {
        renew::renew(self).await
    }

    /// Stops the member. Containers keep running.
    pub(crate) async fn stop(&self) {
        self.inner.stop.cancel();
        self.inner.tasks.wait().await;
        if let Some(manager) = &self.inner.manager {
            manager.store.shutdown().await;
        }
    }

    /// Stops the member and its pods, and removes what it created on this machine.
    ///
    /// # Errors
    /// When something cannot be removed.
    pub(crate) async fn stop_and_remove(&self) -> Result<(), RpcError> {
        self.stop().await;
        pontoon_data_wire::backup::staging::remove_cache(&self.inner.config.data_dir);
        // The node has left, so its copies of the cluster's images are its own now.
        shared::mark_all_as_own(&self.inner.images.store).await;
        self.inner.agent.remove(RemovalScope::Cluster).await.map_err(|e| RpcError::internal(&e))
    }
}

/// The nodes that a member knows before it has its assignments.
fn known_managers(membership: &Membership) -> KnownNodes {
    let mut known = KnownNodes::default();
    known.set_managers(&membership.managers);
    known
}

/// The last known managers without this node, in the order in which it tries them.
fn other_managers(membership: &Membership) -> Vec<ManagerAddress> {
    let managers = membership.managers.iter();
    let others = managers.filter(|manager| manager.name != membership.node);
    spread::by_preference(&membership.node, others.cloned().collect())
}
