//! The processes of the simulated cluster, and the network between them.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use pontoon_cluster::dialer::NodeNetwork;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::ports::Ports;
use pontoon_cluster::records::{ClusterRecords, NodeRecord, encode, node_key};
use pontoon_cluster::tls::Tls;
use pontoon_cluster::{listen, tags, testing};
use pontoon_gossip::{GossipMember, GossipStatus, MemberMeta};
use pontoon_http::BoxedStream;
use pontoon_store::{PROTOCOL, Store, StoreConfig};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::agent::{self, Observations};
use crate::backups::{self, Repository};
use crate::disk::{self, NodeDisk};
use crate::engine;
use crate::faults::FaultPlan;
use crate::manager::SimulatedManager;

pub(crate) const NODES: [&str; 2] = ["a", "b"];

pub(crate) struct SimulatedCluster {
    /// It has one member and never fails: the store has a simulation of its own.
    pub store: Store,
    pub tls: Tls,
    pub gossip: watch::Sender<Arc<Vec<GossipMember>>>,
    /// Kills the leader when it is dropped.
    pub leader: Mutex<Option<DropGuard>>,
    follower: OnceLock<SimulatedManager>,
    /// The nodes that are on.
    pub power: Mutex<BTreeMap<&'static str, CancellationToken>>,
    pub disks: Mutex<BTreeMap<&'static str, NodeDisk>>,
    pub repository: Mutex<Repository>,
    pub seen: Mutex<Observations>,
    pub faults: Mutex<FaultPlan>,
    /// How many killed processes are still to restart.
    pub outages: Mutex<u32>,
    /// Whether the nodes hold back the reports of their named volumes.
    pub are_reports_late: Mutex<bool>,
}

/// Runs a task of a process. It takes no further step once the process is killed.
pub(crate) fn spawn_in(
    process: &CancellationToken,
    task: impl Future<Output = ()> + Send + 'static,
) {
    let killed = process.clone().cancelled_owned();
    tokio::spawn(async move {
        tokio::select! {
            biased;
            () = killed => {}
            () = task => {}
        }
    });
}

impl SimulatedCluster {
    pub(crate) async fn start() -> Arc<Self> {
        let mut config = StoreConfig::new(std::env::current_dir().unwrap().join("store"), 1);
        // A thread would prepare them.
        config.tuning.recycled_segments = 0;
        let store = testing::store(config).await;
        let record = testing::cluster_record();
        ClusterRecords::new(store.clone()).create_cluster(&record).await.unwrap();
        for name in NODES {
            let address = Ipv4Addr::LOCALHOST.into();
            let node = NodeRecord { address, ..testing::node_record(name, NodeRole::Worker) };
            store.put(node_key(name), encode(&node)).await.unwrap();
        }

        let cluster = Arc::new(Self {
            store,
            tls: Tls::new(testing::credentials(&record.ca, &record.ca, NodeRole::Manager)).unwrap(),
            gossip: watch::Sender::default(),
            leader: Mutex::default(),
            follower: OnceLock::new(),
            power: Mutex::default(),
            disks: Mutex::new(NODES.map(|node| (node, NodeDisk::default())).into()),
            repository: Mutex::default(),
            seen: Mutex::default(),
            faults: Mutex::default(),
            outages: Mutex::default(),
            are_reports_late: Mutex::default(),
        });
        backups::serve_managers(&cluster);
        let follower = cluster.follower.get_or_init(|| SimulatedManager::start(&cluster));
        pontoon_manager::leader::create_default_objects(&follower.volumes.objects).await.unwrap();
        follower.volumes.view.wait_until_synced().await;
        tokio::spawn(Arc::clone(&cluster).count_writes());
        for node in NODES {
            cluster.power_on(node);
        }
        cluster.elect();
        cluster
    }

    /// The manager that nodes and clients talk to.
    pub(crate) fn follower(&self) -> &SimulatedManager {
        self.follower.get().unwrap()
    }

    /// Starts a leader that knows only what is in the store.
    pub(crate) fn elect(self: &Arc<Self>) {
        self.leader.lock().get_or_insert_with(|| SimulatedManager::start(self).lead());
    }

    pub(crate) fn power_on(self: &Arc<Self>, node: &'static str) {
        let process = CancellationToken::new();
        spawn_in(&process, agent::run(Arc::clone(self), node));
        spawn_in(&process, engine::run(Arc::clone(self), node));
        self.disks.lock().get_mut(node).unwrap().restart_containers();
        self.power.lock().insert(node, process);
        self.spread_gossip();
    }

    pub(crate) fn power_off(&self, node: &'static str) {
        self.power.lock().remove(node).unwrap().cancel();
        self.disks.lock().get_mut(node).unwrap().memory = Default::default();
        self.spread_gossip();
    }

    fn spread_gossip(&self) {
        let power = self.power.lock();
        let member = |name: &str| GossipMember {
            name: name.to_owned(),
            address: (Ipv4Addr::LOCALHOST, 0).into(),
            status: if power.contains_key(name) {
                GossipStatus::Alive
            } else {
                GossipStatus::Failed
            },
            meta: Arc::new(MemberMeta {
                role: "worker".to_owned(),
                version: env!("CARGO_PKG_VERSION").to_owned(),
                tags: tags::for_node(Ports::default(), PROTOCOL, name.to_owned()),
            }),
            incarnation: 1,
            since_ms: 0,
        };
        self.gossip.send_replace(Arc::new(NODES.map(member).into()));
    }
}

/// The network as one manager sees it.
pub(crate) struct ManagerNetwork {
    pub cluster: Arc<SimulatedCluster>,
    pub process: CancellationToken,
}

impl NodeNetwork for ManagerNetwork {
    fn connect(&self, node: &str) -> io::Result<BoxedStream> {
        let power = self.cluster.power.lock();
        // The destructors of a killed manager run, but must reach nobody.
        let target = power.get_key_value(node).filter(|_| !self.process.is_cancelled());
        let (&node, process) = target.ok_or(io::ErrorKind::HostUnreachable)?;
        let (near, far) = tokio::io::duplex(64 << 10);
        let cluster = Arc::clone(&self.cluster);
        let handler = move |request| disk::serve(Arc::clone(&cluster), node, request);
        spawn_in(process, listen::serve_http(far, handler));
        Ok(Box::new(near))
    }
}
