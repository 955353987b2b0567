//! All simulated nodes: joins them, and takes their power.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use http::Method;
use parking_lot::Mutex;
use pontoon_agent_state::Assignments;
use pontoon_assignments::follow::AssignmentReceiver;
use pontoon_cluster::gossip_keys::GossipKey;
use pontoon_cluster::identity::certificate::{CertificateRequest, NodeCredentials};
use pontoon_cluster::identity::token::JoinToken;
use pontoon_cluster::ports::{GOSSIP_PORT, NODE_PORT, Ports};
use pontoon_cluster::rpc::client::{ManagerClient, call_without_certificate};
use pontoon_cluster::rpc::spread;
use pontoon_cluster::tls::Tls;
use pontoon_cluster::{listen, tags};
use pontoon_gossip::MemberMeta;
use pontoon_gossip::simulated::SimulatedMembers;
use pontoon_join::JoinResponse;
use pontoon_store::PROTOCOL;
use serde_json::json;
use sha2::{Digest, Sha256};
use tokio::sync::{OnceCell, Semaphore};
use tokio_util::task::AbortOnDropHandle;

use crate::node::SimulatedNode;
use crate::node_api::{ApiAnswer, NodeApis};
use crate::reports::{BOOT_ID, NodeOptions, Reporter};
use crate::status::Status;
use crate::{Res, exit_on_error};

/// The first address; the range is reserved for benchmarks (RFC 2544).
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);
/// How many nodes join at the same time: as many as a manager admits.
const JOINS: usize = 16;
/// How often a node tries to join, and the pause in between.
const JOIN_ATTEMPTS: usize = 10;
const JOIN_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct Fleet {
    manager: SocketAddr,
    token: JoinToken,
    ca_pem: String,
    options: NodeOptions,
    apis: NodeApis,
    /// Starts with the first node, which gets the key.
    gossip: OnceCell<Arc<SimulatedMembers>>,
    shared: Arc<Mutex<AssignmentReceiver>>,
    joins: Semaphore,
    next_number: AtomicU32,
    powered: Mutex<BTreeMap<u32, PoweredNode>>,
}

struct PoweredNode {
    node: Arc<SimulatedNode>,
    _task: AbortOnDropHandle<()>,
}

impl Fleet {
    pub(crate) async fn start(
        manager: SocketAddr,
        token: JoinToken,
        options: NodeOptions,
    ) -> Res<Arc<Self>> {
        let apis = NodeApis::default();
        let listener = listen::bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, NODE_PORT))).await?;
        let serving = apis.clone().serve(listener);
        tokio::spawn(async { exit_on_error("the node API", serving.await) });

        let shared = AssignmentReceiver::new(&name_of(0), Assignments::default());
        Ok(Arc::new(Self {
            manager,
            token,
            ca_pem: call_without_certificate(manager, None, Method::GET, "/v1/ca", &()).await?,
            options,
            apis,
            gossip: OnceCell::new(),
            shared: Arc::new(Mutex::new(shared)),
            joins: Semaphore::new(JOINS),
            next_number: AtomicU32::new(0),
            powered: Mutex::default(),
        }))
    }

    /// Begins to join further nodes.
    pub(crate) fn grow(self: &Arc<Self>, count: u32) {
        let first = self.next_number.fetch_add(count, Ordering::Relaxed);
        for number in first..first + count {
            let fleet = Arc::clone(self);
            tokio::spawn(async move { exit_on_error(&name_of(number), fleet.add(number).await) });
        }
    }

    pub(crate) fn power_off(&self, number: u32) -> Res<()> {
        let found = self.powered.lock().remove(&number).and(self.gossip.get());
        let gossip = found.ok_or_else(|| format!("node {number} does not run"))?;
        gossip.power_off(&name_of(number));
        Ok(())
    }

    pub(crate) fn status(&self) -> Status {
        let powered = self.powered.lock();
        let each = powered.values().map(|powered| powered.node.pods.lock().status);
        each.fold(Status { nodes: powered.len(), ..Status::default() }, Status::plus)
    }

    async fn add(&self, number: u32) -> Res<()> {
        let _turn = self.joins.acquire().await?;
        let (name, address) = (name_of(number), Ipv4Addr::from(u32::from(FIRST_ADDRESS) + number));
        let CertificateRequest { key_pem, request_pem } = CertificateRequest::create()?;
        let JoinResponse { certificate_pem, ca_pem, gossip_key, managers, .. } =
            self.join(&name, address, &request_pem).await?;
        let tls = Tls::new(NodeCredentials { certificate_pem, key_pem, ca_pem })?;
        self.apis.set(address.into(), ApiAnswer::Handshake(tls.clone()));

        let gossip = self.gossip.get_or_try_init(async || start_gossip(&gossip_key)).await?;
        let seed = SocketAddr::new(self.manager.ip(), GOSSIP_PORT);
        if let Err(error) = gossip.join(&name, (address, GOSSIP_PORT).into(), seed).await {
            eprintln!("{name}: exchange the state of gossip: {error}");
        }

        let node = Arc::new(SimulatedNode {
            reporter: Reporter { name: name.clone(), address, options: self.options },
            client: ManagerClient::new(tls, spread::by_preference(&name, managers)),
            pods: Mutex::default(),
            sending: tokio::sync::Mutex::default(),
            shared: Arc::clone(&self.shared),
            updates_shared: number == 0,
        });
        node.report_status().await;

        let running = Arc::clone(&node);
        let task = tokio::spawn(async move { exit_on_error(&name, running.run().await) });
        self.powered
            .lock()
            .insert(number, PoweredNode { node, _task: AbortOnDropHandle::new(task) });
        Ok(())
    }

    async fn join(&self, name: &str, address: Ipv4Addr, request_pem: &str) -> Res<JoinResponse> {
        let proof = Sha256::digest(request_pem).iter().map(|byte| format!("{byte:02x}")).collect();
        self.apis.set(address.into(), ApiAnswer::Proof(proof));
        let request = json!({
            "token": self.token, "name": name, "address": address, "ports": Ports::default(),
            "protocol": PROTOCOL, "request_pem": request_pem,
        });

        let ca = Some(self.ca_pem.as_str());
        let call =
            || call_without_certificate(self.manager, ca, Method::POST, "/v1/join", &request);
        for _ in 1..JOIN_ATTEMPTS {
            match call().await {
                Ok(response) => return Ok(response),
                Err(error) => eprintln!("{name}: join: {error}"),
            }
            tokio::time::sleep(JOIN_PAUSE).await;
        }
        Ok(call().await?)
    }
}

fn name_of(number: u32) -> String {
    format!("simulated-{number}")
}

/// Answers the gossip of real nodes, in a thread that other work does not delay.
fn start_gossip(key: &GossipKey) -> Res<Arc<SimulatedMembers>> {
    let meta = MemberMeta {
        role: "worker".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        tags: tags::for_node(Ports::default(), PROTOCOL, BOOT_ID.to_owned()),
    };
    let gossip = SimulatedMembers::new(meta, &key.bytes().ok_or("the gossip key is malformed")?);

    let answering = Arc::clone(&gossip).run((Ipv4Addr::UNSPECIFIED, GOSSIP_PORT).into());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::spawn(move || exit_on_error("gossip", runtime.block_on(answering)));
    Ok(gossip)
}
