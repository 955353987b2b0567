//! What a manager runs beyond a worker: the raft store, the watch cache, the API for other nodes,
//! and the controllers while it is the leader.

use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use pontoon_api_kube::{KubeApi, NodeApiProxy, k3s_definitions};
use pontoon_apiserver::{Objects, Patch, WriteOptions, WrittenPart};
use pontoon_assignments::dispatch::AssignmentSource;
use pontoon_backup::recovery::Recovery;
use pontoon_backup::schedule::SnapshotSchedule;
use pontoon_cache::ClusterSettings;
use pontoon_cluster::admins::Admins;
use pontoon_cluster::dialer::{AddressSource, NodeDialer};
use pontoon_cluster::gossip_keys::GossipKeys;
use pontoon_cluster::known_nodes::KnownNodes;
use pontoon_cluster::listen;
use pontoon_cluster::membership::Membership;
use pontoon_cluster::quorum::{LeaderContact, Quorum};
use pontoon_cluster::records::{ClusterRecord, ClusterRecords, NodeRecord, RecordSenders};
use pontoon_cluster::rpc::{RpcError, error_chain};
use pontoon_cluster::signing::{RenewResponse, sign};
use pontoon_cluster::tls::{ALPN_H2, ALPN_STORE, Tls};
use pontoon_cluster::transport::RaftTransport;
use pontoon_config::DaemonConfig;
use pontoon_controllers::traefik_routes;
use pontoon_deploy::StackGuard;
use pontoon_diagnosis::node::Conditions;
use pontoon_dialect::{DialectContext, Dialects, ManagerContext};
use pontoon_discovery::policy::OverlayExceptions;
use pontoon_index::SharedIndex;
use pontoon_ip_family::Ipv6Prefix;
use pontoon_join::trial::manager::TrialHost;
use pontoon_manager::events::Recorder;
use pontoon_manager::leader::{self, Leader};
use pontoon_manager::node_removal::NodeRemoval;
use pontoon_manager::path_survey::PathSurveyor;
use pontoon_manager::report::{ReportHandler, ReportLimiter};
use pontoon_manager::secrets_keys::{self, SecretsKeys};
use pontoon_manager::usage::ClusterUsage;
use pontoon_manager::view::View;
use pontoon_migrations::Migrator;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::resource::NAMESPACES;
use pontoon_model::settings::{ENCRYPTION, IPV6_PREFIX, IPV6_RELAY, Setting};
use pontoon_model::status::Status;
use pontoon_model::traefik;
use pontoon_model::tunnel::is_public;
use pontoon_store::{OpenError, Store, StoreConfig, StoreMember, StoreTuning};
use pontoon_supervisor::essential;
use pontoon_tokens::TokenKeys;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

use super::access::Access;
use super::index_source::{Expiries, IndexSource};
use super::listeners::listeners;
use super::manager_api::{JOINS_MAX, ManagerService};
use super::raft_streams::RaftStreams;
use super::store_threads::StoreThreads;
use crate::dialects::{self, ANNOTATIONS};
use crate::instances::InstanceRegistry;

/// The reserve of the log for a full disk, in segments of 16 MiB.
const RESERVE_SEGMENTS: usize = 4;

/// A new cluster whose first manager is this node. Its state has yet to be written.
pub(crate) struct Bootstrap {
    pub cluster: ClusterRecord,
}

/// A manager's parts. Clones share them.
#[derive(Clone)]
pub(crate) struct Manager {
    pub store: Store,
    pub records: ClusterRecords,
    /// Reaches nodes at their recorded addresses.
    pub dialer: NodeDialer,
    pub objects: Objects,
    /// The keys that encrypt Secrets.
    pub(crate) secrets_keys: SecretsKeys,
    pub view: Arc<View>,
    /// Migrates the store on the leader, and tells the controllers and jobs when to start.
    pub(super) migrator: Migrator,
    /// Streams each node's assignments to that node, including this node.
    pub(crate) assignment_source: AssignmentSource,
    pub quorum: Quorum,
    pub(crate) removal: NodeRemoval,
    pub(crate) kube: KubeApi,
    pub(super) stack_guard: Arc<StackGuard>,
    /// Applies the reports of agents.
    pub(super) report_handler: ReportHandler,
    /// The runtime of the store. It runs until this is dropped.
    threads: Arc<StoreThreads>,
    pub(super) access: Access,
    pub(crate) snapshots: SnapshotSchedule,
    pub(super) usage: Arc<ClusterUsage>,
    pub(super) recorder: Arc<Recorder>,
    /// The conditions of this node. Notifies of each check, also if nothing has changed.
    pub(super) conditions: watch::Sender<Conditions>,
    /// The machines that run as nodes behind NAT.
    pub(super) instances: Arc<InstanceRegistry>,
}

impl Manager {
    /// Opens the store and the port for other managers and nodes. With `bootstrap`, writes the
    /// state of the new cluster.
    ///
    /// # Errors
    /// When the state on disk is damaged, or a port is taken.
    pub(super) async fn start(
        config: &DaemonConfig,
        context: &DialectContext,
        dialects: &Dialects,
        known_nodes: watch::Receiver<Arc<KnownNodes>>,
        bootstrap: Option<Bootstrap>,
    ) -> Result<Self, RpcError> {
        let DialectContext { membership, tls, gossip, stop, .. } = context;
        let socket = bind_manager_port(config, membership).await?;
        let encryption_keys = secrets_keys::open(&config.secrets_keys_file())?;
        let threads = Arc::new(StoreThreads::start()?);
        let store = open_store(config, membership, tls, gossip.members(), &threads).await?;
        let records = ClusterRecords::new(store.clone());
        let dialer = NodeDialer::new(tls, AddressSource::Records(records.clone()));
        let objects = objects(&store, membership, dialects);
        let secrets_keys = SecretsKeys::new(config.secrets_keys_file(), encryption_keys, &objects);
        if let Some(bootstrap) = bootstrap {
            bootstrap_store(&records, &objects, membership, &bootstrap).await?;
        }
        let (records_sender, node_records) = watch::channel(Arc::new(Vec::<NodeRecord>::new()));
        let proxy = || node_proxy(context, &dialer, &node_records);
        let objects = pontoon_webhooks::start(&objects, Arc::new(proxy()), stop);
        let view = View::new(settings(config, membership, dialects));
        let recorder = Arc::new(Recorder::new(objects.clone()));
        let (contact_sender, leader_contact) = watch::channel(false);
        let (keys_sender, gossip_keys) = watch::channel(None);
        let (ca_bundle_sender, ca_bundle) = watch::channel(None);
        let (token_keys_sender, token_keys) = watch::channel(None);
        let raft_id = membership.raft_id;
        let quorum = Quorum::new(store.clone(), raft_id, gossip.members(), leader_contact.clone());
        let assignment_source = AssignmentSource {
            view: view.clone(),
            node_records: node_records.clone(),
            gossip_keys: gossip_keys.clone(),
            ca_bundle,
            domain: pontoon_dialect::domain(dialects).map(|domain| domain.records()),
            leader_contact,
            shared: Arc::default(),
        };
        let (guarded, stack_guard) = super::stacks::guard(config, &objects, &view);
        let kube = KubeApi::new(guarded, proxy(), token_keys.clone(), &quorum, stop);
        let access = Access::new(&records, &kube, &token_keys, context);
        let senders = RecordSenders {
            node_records: records_sender,
            gossip_keys: keys_sender,
            ca_bundle: ca_bundle_sender,
            token_keys: token_keys_sender,
            admins: access.admins.clone(),
        };

        let manager = Self {
            migrator: Migrator::new(objects.clone(), super::stacks::reader(config, &view).names),
            report_handler: report_handler(&objects, &view, &recorder),
            usage: ClusterUsage::new(&membership.node, &dialer, &view, &node_records),
            store,
            records,
            dialer,
            removal: NodeRemoval::new(objects.clone(), dialects::keys_of_node),
            objects,
            secrets_keys,
            view,
            assignment_source,
            quorum,
            kube,
            stack_guard,
            threads,
            access,
            snapshots: SnapshotSchedule::new(config, &membership.cluster),
            recorder,
            conditions: watch::Sender::default(),
            instances: Arc::default(),
        };
        manager.follow_store(context, senders, contact_sender);
        manager.start_controllers(config, context, gossip_keys, token_keys);
        manager.clone().serve_managers(config, context, socket, dialects, known_nodes);
        Ok(manager)
    }

    /// Starts the tasks that follow the store.
    fn follow_store(
        &self,
        context: &DialectContext,
        senders: RecordSenders,
        leader_contact: watch::Sender<bool>,
    ) {
        let stop = &context.stop;
        let inputs = (self.secrets_keys.clone(), context.client.clone());
        context.supervise("secrets-keys", inputs, |(keys, client)| keys.run(client));
        context.spawn(self.view.clone().run(self.objects.clone(), stop.clone()));
        let inputs = (self.objects.clone(), self.recorder.clone(), stop.clone());
        context.supervise_to_end("quotas", inputs, |(objects, recorder, stop)| {
            pontoon_manager::quotas::follow(objects, recorder, stop)
        });
        context.spawn(self.records.clone().publish_changes(senders, stop.clone()));
        context.spawn(self.records.clone().monitor_leader_contact(leader_contact, stop.clone()));
        context.supervise("store-stalls", self.quorum.clone(), |quorum| quorum.detect_stalls());
        self.kube.set_usage(self.usage.clone());
        let view = self.view.clone();
        self.kube.set_traefik_check(move |object| match traefik_routes::may_warn(object) {
            true => traefik_routes::warnings(&view.read(), object),
            false => Vec::new(),
        });
        context.supervise("usage", self.usage.clone(), |usage| usage.run());
        let contact = self.assignment_source.leader_contact.clone();
        let (store, view) = (self.store.clone(), self.view.clone());
        context.supervise("store-snapshots", self.snapshots.clone(), move |snapshots| {
            snapshots.run(store.clone(), view.clone(), contact.clone())
        });
    }

    /// The certificates of administrators and users, and their connections.
    pub(crate) fn admins(&self) -> &Admins {
        &self.access.admins
    }

    /// Runs the migrations, and then the controllers and the scheduler, whenever this manager leads.
    fn start_controllers(
        &self,
        config: &DaemonConfig,
        context: &DialectContext,
        gossip_keys: watch::Receiver<Option<Arc<GossipKeys>>>,
        token_keys: watch::Receiver<Option<Arc<TokenKeys>>>,
    ) {
        let leader = Leader {
            cluster: context.membership.cluster.clone(),
            slowdown: config.slowdown(),
            objects: self.objects.with_reserve(),
            view: self.view.clone(),
            recorder: self.recorder.clone(),
            usage: self.usage.clone(),
            gossip_members: context.gossip.members(),
            dialer: self.dialer.clone(),
            records: self.records.clone(),
            gossip_keys,
            token_keys,
        };
        context.supervise("migrations", self.migrator.clone(), Migrator::run);
        context.spawn(leader.run(self.migrator.leadership(), context.stop.clone()));
    }

    /// The dependencies of the dialects on a manager, with a new index.
    pub(super) fn context(&self, node: &str, stop: &CancellationToken) -> ManagerContext {
        let source = IndexSource {
            node: node.to_owned(),
            objects: self.objects.clone(),
            view: self.view.clone(),
            usage: self.usage.clone(),
            dialer: self.dialer.clone(),
            conditions: self.conditions.subscribe(),
            expiries: Expiries::new(self.records.clone(), self.admins()),
        };
        ManagerContext {
            index: SharedIndex::new(Arc::new(source), stop.clone()),
            store: self.store.clone(),
            objects: self.objects.clone(),
            view: self.view.clone(),
            kube: Arc::new(self.kube.clone()),
            node_records: self.assignment_source.node_records.clone(),
            dialer: self.dialer.clone(),
            quorum: self.quorum.clone(),
            leader_contact: LeaderContact(self.assignment_source.leader_contact.clone()),
            admins: self.admins().clone(),
            removal: self.removal.clone(),
            usage: self.usage.clone(),
        }
    }

    /// Returns `self` if the managers have a quorum.
    ///
    /// # Errors
    /// When the managers have no quorum. Says why, and what to do.
    pub(crate) fn with_quorum(&self) -> Result<&Self, RpcError> {
        self.quorum.check().map(|()| self)
    }

    /// Serves the manager port.
    fn serve_managers(
        self,
        config: &DaemonConfig,
        DialectContext { membership, stop, tasks, .. }: &DialectContext,
        listener: TcpListener,
        dialects: &Dialects,
        known_nodes: watch::Receiver<Arc<KnownNodes>>,
    ) {
        let tls = self.access.tls.clone();
        let raft_streams = RaftStreams {
            store: self.store.clone(),
            records: self.records.clone(),
            node_records: self.assignment_source.node_records.clone(),
            known_nodes,
            threads: self.threads,
        };
        let service = Arc::new(ManagerService {
            records: ClusterRecords::new(self.store.clone()),
            store: self.store,
            leader_contact: LeaderContact(self.assignment_source.leader_contact.clone()),
            assignment_source: self.assignment_source,
            kube: self.kube,
            access: self.access,
            secrets_keys: self.secrets_keys,
            reports: self.report_handler,
            report_limiter: ReportLimiter::default(),
            removal: self.removal,
            usage: self.usage,
            paths: PathSurveyor::new(self.view.clone(), self.dialer.clone()),
            dialects: dialects.clone(),
            tls: tls.clone(),
            stop: stop.clone(),
            raft_streams,
            trials: TrialHost::new(self.records, self.dialer, &membership.node, config.tunnel_port),
            instances: self.instances,
            joins: Semaphore::new(JOINS_MAX),
        });
        let stop = stop.clone();
        let server = async move {
            listen::serve_tls(listener, tls, &[ALPN_STORE, ALPN_H2], stop, move |stream, peer| {
                service.clone().serve(stream, peer)
            })
            .await;
        };
        tasks.spawn(essential(server));
    }

    /// Signs this node's own certificate request, as every manager can: it has the CA's key. Used
    /// when no other manager signs the request: this is the only manager, or the others reject this
    /// node's expired certificate.
    pub(super) async fn sign_own_request(
        &self,
        membership: &Membership,
        request_pem: &str,
    ) -> Result<RenewResponse, RpcError> {
        let cluster = self.records.local_cluster().await?;
        let certificate_pem = sign(&cluster, &membership.record(), request_pem)?;
        Ok(RenewResponse { certificate_pem, role: membership.role, raft_id: membership.raft_id })
    }
}

fn objects(store: &Store, membership: &Membership, dialects: &Dialects) -> Objects {
    let config = pontoon_apiserver::ServiceRanges {
        service_cidr: membership.service_cidr,
        cluster_cidr: membership.cluster_cidr,
        listeners: listeners(membership, dialects),
        ..pontoon_apiserver::ServiceRanges::default()
    };
    let objects = Objects::with_config(store.clone(), config);
    let provided = traefik::definitions().chain(k3s_definitions());
    objects.kinds().provide(provided);
    objects
}

fn report_handler(objects: &Objects, view: &Arc<View>, recorder: &Arc<Recorder>) -> ReportHandler {
    ReportHandler::new(objects.clone(), view.clone(), recorder.clone(), ANNOTATIONS)
}

/// The way to nodes, and to the pods behind proxies and webhooks.
fn node_proxy(
    context: &DialectContext,
    dialer: &NodeDialer,
    node_records: &watch::Receiver<Arc<Vec<NodeRecord>>>,
) -> NodeApiProxy {
    NodeApiProxy {
        dialer: dialer.clone(),
        node_records: node_records.clone(),
        cluster_cidr: context.membership.cluster_cidr,
    }
}

/// The controllers' settings.
fn settings(
    config: &DaemonConfig,
    membership: &Membership,
    dialects: &Dialects,
) -> ClusterSettings {
    let own_ports = listeners(membership, dialects).into_iter().flat_map(|one| {
        one.protocols.iter().map(move |protocol| (format!("{}/{protocol}", one.port), one.purpose))
    });
    ClusterSettings {
        own_ports: own_ports.collect(),
        rebalance: config.rebalance,
        cluster_cidr: membership.cluster_cidr,
        service_cidr: membership.service_cidr,
        root_ca: Some(membership.credentials.ca_pem.clone()),
        api_port: membership.cluster_ports.kube,
        ..ClusterSettings::default()
    }
}

async fn bind_manager_port(
    config: &DaemonConfig,
    membership: &Membership,
) -> Result<TcpListener, RpcError> {
    let address = (membership.listen_ip(config.listen_ip()), membership.ports.manager).into();
    listen::bind(address).await.map_err(|error| RpcError::conflict(error.to_string()))
}

/// Opens the raft store on its own runtime.
async fn open_store(
    config: &DaemonConfig,
    membership: &Membership,
    tls: &Tls,
    gossip_members: watch::Receiver<Arc<Vec<pontoon_gossip::GossipMember>>>,
    threads: &StoreThreads,
) -> Result<Store, RpcError> {
    let tuning = StoreTuning::default().slowed(config.slowdown());
    let store = StoreConfig {
        protocol: config.protocol,
        tuning: StoreTuning { reserve_segments: RESERVE_SEGMENTS, ..tuning },
        ..StoreConfig::new(config.store_dir(), membership.raft_id)
    };
    let transport = Arc::new(RaftTransport { tls: tls.clone(), gossip_members });
    // Opened on the store's runtime, which then runs all of its tasks.
    let opened = threads.handle().spawn(Store::open(store, transport)).await;
    let opened = opened.map_err(|e| RpcError::internal(&e))?;
    // Recovery has read whole segments of the log.
    pontoon_container::release_free_memory();
    if let Err(damage @ (OpenError::Damaged { .. } | OpenError::Gap { .. })) = &opened {
        let (config, membership) = (config.clone(), membership.clone());
        let recovery = pontoon_blocking::spawn(move || Recovery::of_store(&config, &membership));
        let recovery = recovery.await.map_err(|e| RpcError::internal(&e))?;
        return Err(RpcError::unavailable(format!("{damage}. {recovery}")));
    }
    opened.map_err(|e| RpcError::unavailable(error_chain(&e)))
}

/// Creates the state of a new cluster in an empty store.
async fn bootstrap_store(
    records: &ClusterRecords,
    objects: &Objects,
    membership: &Membership,
    bootstrap: &Bootstrap,
) -> Result<(), RpcError> {
    let me = StoreMember {
        id: membership.raft_id,
        name: membership.node.clone(),
        address: SocketAddr::new(membership.addresses().public, membership.ports.manager),
    };
    let store = objects.store();
    store.bootstrap(me).await.map_err(|e| RpcError::internal(&e))?;
    let mut leadership = store.leadership();
    let elected = async { leadership.wait_for(|l| l.is_me).await.is_ok() };
    let elected = tokio::time::timeout(Duration::from_secs(10), elected).await;
    if !matches!(elected, Ok(true)) {
        return Err(RpcError::unavailable("the new cluster's store elected no leader within 10 s"));
    }
    records.create_cluster(&bootstrap.cluster).await?;
    // The first manager defines the protocol version, so there is nothing to check.
    let check_version = |_| Ok(());
    records.add_node(&membership.record(), check_version).await?;
    // The leader does this too, but later; users expect the default objects at once.
    let created = leader::create_default_objects(objects).await;
    created.map_err(|status| RpcError::unavailable(status.message))?;

    let set = set_all(objects, first_settings(membership)).await;
    set.map_err(|status| RpcError::unavailable(status.message))
}

/// The settings that the address of a cluster's first manager calls for.
fn first_settings(membership: &Membership) -> Vec<(Setting, String)> {
    let mut settings = Vec::new();
    if is_public(membership.advertise) || membership.internal.is_some() {
        settings.push((ENCRYPTION, true.to_string()));
    }
    if membership.advertise.is_ipv6() {
        // Pods may reach the internet by no other family. RFC 4193 asks for 40 random bits.
        let random = u128::from(membership.node_id) & ((1 << 40) - 1);
        let prefix = Ipv6Prefix::from(Ipv6Addr::from_bits(0xfd << 120 | random << 80));
        settings.extend([(IPV6_PREFIX, prefix.all().to_string()), (IPV6_RELAY, true.to_string())]);
    }
    settings
}

async fn set_all(objects: &Objects, values: Vec<(Setting, String)>) -> Result<(), Status> {
    let settings = values.into_iter().map(|(setting, value)| (setting.annotation(), value));
    // A new cluster has no app that relies on an unfiltered network.
    let no_exceptions = (OverlayExceptions::ANNOTATION.to_owned(), String::new());
    let annotations = serde_json::Value::from_iter(settings.chain([no_exceptions]));

    // Unlike an update, a patch can't conflict with the leader's first writes.
    let patch = Patch::Merge(serde_json::json!({"metadata": {"annotations": annotations}}));
    let options = WriteOptions::default();
    let objects = objects.without_plugins();
    objects.patch(NAMESPACES, None, NAMESPACE_SYSTEM, &patch, WrittenPart::None, &options).await?;
    Ok(())
}
