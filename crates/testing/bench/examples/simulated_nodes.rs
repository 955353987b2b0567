//! Simulated nodes, to measure how fast the managers schedule: they join, keep their streams of
//! assignments open, and report their pods as running after a second, but run nothing.
//!
//!     simulated_nodes MANAGER TOKEN NODES PODS
//!
//! MANAGER is the address of a manager's port, and TOKEN a worker's join token. The nodes have the
//! addresses from 198.18.0.1 on, all of which must lead here. Prints a line when all nodes have
//! joined, one when they have their assignments, one with the time from the first to the last pod
//! when they have received this number of them, and one when they have reported all.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::error::Error;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream;
use http::Method;
use jiff::Timestamp;
use parking_lot::Mutex;
use pontoon_cluster::gossip_keys::GossipKey;
use pontoon_cluster::identity::certificate::{CertificateRequest, NodeCredentials};
use pontoon_cluster::identity::token::JoinToken;
use pontoon_cluster::known_nodes::ManagerAddress;
use pontoon_cluster::ports::{GOSSIP_PORT, NODE_PORT, Ports};
use pontoon_cluster::rpc::client::{ManagerClient, call_without_certificate};
use pontoon_cluster::rpc::lines::{ACCEPT_COMPRESSED, JsonLines};
use pontoon_cluster::rpc::read_json;
use pontoon_cluster::tls::{ALPN_H2, ALPN_HTTP1, Tls};
use pontoon_cluster::{listen, tags};
use pontoon_gossip::MemberMeta;
use pontoon_gossip::simulated::SimulatedMembers;
use pontoon_manager::report::WireReport;
use pontoon_store::PROTOCOL;
use serde::Deserialize;
use serde_json::json;
use sha2::{Digest, Sha256};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, interval_at, sleep};

/// The allocator of real nodes.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The first address; the range is reserved for benchmarks (RFC 2544).
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);
/// The boot ID in gossip and in the nodes' status.
const BOOT_ID: &str = "simulated";
/// How many nodes join at the same time. A manager admits twice as many.
const JOINS: usize = 8;
/// How long pods take to start.
const START_TIME: Duration = Duration::from_secs(1);
/// The pause before a node opens its stream again.
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);
const RECONNECTS: usize = 20;
/// How often a node reports its status, as real ones do.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// How the event with a pod begins, up to the pod's metadata.
const POD_EVENT: &[u8] =
    br#"{"put":{"kind":"pod","object":{"apiVersion":"v1","kind":"Pod","metadata":"#;

type Res<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// What the node API answers at each node's address.
#[derive(Clone, Default)]
struct NodeApis(Arc<Mutex<HashMap<IpAddr, ApiAnswer>>>);

#[derive(Clone)]
enum ApiAnswer {
    /// The proof that a joining node has the address.
    Proof(String),
    /// A TLS handshake with the node's certificate, which is what the leader wants to see.
    Handshake(Tls),
}

impl NodeApis {
    fn set(&self, address: IpAddr, answer: ApiAnswer) {
        self.0.lock().insert(address, answer);
    }

    async fn serve(self, listener: TcpListener) -> std::io::Result<()> {
        loop {
            let (connection, _) = listener.accept().await?;
            tokio::spawn(self.clone().answer(connection));
        }
    }

    async fn answer(self, mut connection: TcpStream) -> std::io::Result<()> {
        let address = connection.local_addr()?.ip();
        let answer = self.0.lock().get(&address).cloned();
        match answer {
            Some(ApiAnswer::Proof(proof)) => connection.write_all(proof.as_bytes()).await,
            Some(ApiAnswer::Handshake(tls)) => {
                tls.accept(connection, &[ALPN_H2, ALPN_HTTP1]).await.map(drop)
            }
            None => Ok(()),
        }
    }
}

/// The response to a node that has joined, as far as it is used here.
#[derive(Deserialize)]
struct JoinReply {
    certificate_pem: String,
    #[serde(rename = "authority_pem")]
    ca_pem: String,
    gossip_key: GossipKey,
    managers: Vec<ManagerAddress>,
}

/// A node that has joined.
#[derive(Clone)]
struct JoinedNode {
    name: String,
    address: Ipv4Addr,
    client: ManagerClient,
    gossip_key: GossipKey,
    /// Is held while reports are sent: a real node sends one request at a time.
    sending: Arc<tokio::sync::Mutex<()>>,
}

/// The cluster to join.
struct ClusterToJoin {
    manager: SocketAddr,
    token: JoinToken,
    ca_pem: String,
    apis: NodeApis,
}

/// The name and the address of the node with this number.
fn name_and_address(number: u32) -> (String, Ipv4Addr) {
    (format!("simulated-{number}"), Ipv4Addr::from(u32::from(FIRST_ADDRESS) + number))
}

impl ClusterToJoin {
    async fn join(&self, number: u32) -> Res<JoinedNode> {
        let (name, address) = name_and_address(number);
        let CertificateRequest { key_pem, request_pem } = CertificateRequest::create()?;
        let digest = Sha256::digest(&request_pem);
        let proof = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        self.apis.set(address.into(), ApiAnswer::Proof(proof));
        let request = json!({
            "token": self.token, "name": name, "address": address, "ports": Ports::default(),
            "protocol": PROTOCOL, "request_pem": request_pem,
        });
        let ca = Some(self.ca_pem.as_str());
        let reply: JoinReply =
            call_without_certificate(self.manager, ca, Method::POST, "/v1/join", &request).await?;
        let JoinReply { certificate_pem, ca_pem, gossip_key, managers } = reply;
        let tls = Tls::new(NodeCredentials { certificate_pem, key_pem, ca_pem })?;
        self.apis.set(address.into(), ApiAnswer::Handshake(tls.clone()));
        let client = ManagerClient::new(tls, managers);
        let node = JoinedNode { name, address, client, gossip_key, sending: Arc::default() };
        node.report_status().await?;
        // In a large cluster, the last node joins minutes later.
        let beating = node.clone();
        tokio::spawn(async move {
            if let Err(error) = beating.send_heartbeats().await {
                eprintln!("{}: {error}", beating.name);
                std::process::exit(1);
            }
        });
        Ok(node)
    }
}

/// The metadata of an assigned pod.
#[derive(Deserialize)]
struct PodName {
    namespace: String,
    name: String,
    uid: String,
}

/// What happens on the nodes.
enum NodeProgress {
    /// A node has all its assignments.
    Ready,
    /// A node has received a new pod.
    Received(Instant),
    /// A manager has stored the status of this number of pods.
    Running(usize),
    /// A node has stopped because of an error.
    Failed(String),
}

impl JoinedNode {
    /// Sends a list of reports, and tries again if that fails.
    async fn send_reports(&self, json: String) -> Res<()> {
        let (body, _sending) = (bytes::Bytes::from(json), self.sending.lock().await);
        let send = || async {
            let response = self.client.send_checked(Method::POST, "/v1/report", body.clone());
            read_json::<(), _>(response.await?.into_body()).await
        };
        for _ in 1..RECONNECTS {
            if send().await.is_ok() {
                return Ok(());
            }
            sleep(RECONNECT_PAUSE).await;
        }
        Ok(send().await?)
    }

    /// Reports the node's status.
    async fn report_status(&self) -> Res<()> {
        let resources = json!({"cpu": "16", "memory": "64Gi", "pods": "110"});
        let now = format!("{:.0}", Timestamp::now());
        let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": now,
                           "lastTransitionTime": now});
        let status = serde_json::from_value(json!({
            "capacity": resources, "allocatable": resources, "conditions": [ready],
            "addresses": [{"type": "InternalIP", "address": self.address}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": NODE_PORT}},
            "nodeInfo": {"bootID": BOOT_ID, "operatingSystem": "linux", "architecture": "simulated"},
        }))?;
        let labels =
            [("kubernetes.io/hostname", self.name.as_str()), ("kubernetes.io/os", "linux")];
        let labels = labels.map(|(label, value)| (label.to_owned(), value.to_owned())).into();
        let report =
            WireReport::NodeStatus { status, labels, annotations: BTreeMap::new(), csi: None };
        self.send_reports(serde_json::to_string(&[report])?).await
    }

    /// Reports that these pods run.
    async fn report_running(&self, pods: &[PodName]) -> Res<()> {
        let (now, address) = (format!("{:.0}", Timestamp::now()), self.address);
        let conditions = ["PodScheduled", "Initialized", "ContainersReady", "Ready"]
            .map(|kind| json!({"type": kind, "status": "True", "lastTransitionTime": now}));
        let container = json!({"name": "main", "ready": true, "restartCount": 0, "started": true,
                               "state": {"running": {"startedAt": now}}});
        let status = json!({
            "phase": "Running", "hostIP": address, "podIP": "192.0.2.1", "startTime": now,
            "conditions": conditions, "containerStatuses": [container],
        });
        // Encoded once: real nodes encode their reports with their own CPUs.
        let status = status.to_string();
        let report = |PodName { namespace, name, uid }: &PodName| {
            let pod = format!(r#""namespace":"{namespace}","name":"{name}","uid":"{uid}""#);
            format!(r#"{{"podStatus":{{{pod},"status":{status}}}}}"#)
        };
        self.send_reports(format!("[{}]", pods.iter().map(report).collect::<Vec<_>>().join(",")))
            .await
    }

    /// Opens a stream of assignments, which begins with all that exist. The other nodes come
    /// compressed, and are not read: real nodes do that with their own CPUs.
    async fn assignments(&self) -> Res<JsonLines> {
        let path = format!("/v1/assignments?protocol={PROTOCOL}");
        let client = self.client.accepting(ACCEPT_COMPRESSED);
        let stream = client.send_checked(Method::GET, &path, bytes::Bytes::new()).await?;
        Ok(JsonLines::new(stream.into_body()))
    }

    /// Opens the stream after a pause, and tries again if that fails.
    async fn reconnect(&self) -> Res<JsonLines> {
        for _ in 1..RECONNECTS {
            sleep(RECONNECT_PAUSE).await;
            if let Ok(events) = self.assignments().await {
                return Ok(events);
            }
        }
        self.assignments().await
    }

    /// Reports the node's status regularly.
    async fn send_heartbeats(&self) -> Res<()> {
        // As in a real cluster, the nodes do not report all at once.
        let phase = HEARTBEAT_INTERVAL * u32::from(self.address.octets()[3]) / 256;
        let mut heartbeat = interval_at(Instant::now() + phase, HEARTBEAT_INTERVAL);
        loop {
            heartbeat.tick().await;
            self.report_status().await?;
        }
    }

    /// Reports pods once they have started.
    async fn start_pods(
        &self,
        mut pods: mpsc::UnboundedReceiver<PodName>,
        progress: &mpsc::UnboundedSender<NodeProgress>,
    ) -> Res<()> {
        while let Some(first) = pods.recv().await {
            sleep(START_TIME).await;
            let others = std::iter::from_fn(|| pods.try_recv().ok());
            let running: Vec<PodName> = std::iter::once(first).chain(others).collect();
            self.report_running(&running).await?;
            progress.send(NodeProgress::Running(running.len()))?;
        }
        Ok(())
    }

    /// Receives assignments, and passes on the new pods.
    async fn receive(
        &self,
        pods: mpsc::UnboundedSender<PodName>,
        progress: &mpsc::UnboundedSender<NodeProgress>,
    ) -> Res<()> {
        let mut events = self.reconnect().await?;
        let (mut has_list, mut known) = (false, HashSet::new());
        loop {
            // A manager disconnects slow nodes. They try again, as real ones do.
            let Ok(Some(event)) = events.next_line().await else {
                eprintln!("{} has lost its stream", self.name);
                events = self.reconnect().await?;
                continue;
            };
            let is_complete = event.trim_ascii_end() == br#""complete""#;
            if is_complete && !std::mem::replace(&mut has_list, true) {
                progress.send(NodeProgress::Ready)?;
            }
            let Some(metadata) = event.strip_prefix(POD_EVENT) else { continue };
            let pod = PodName::deserialize(&mut serde_json::Deserializer::from_slice(metadata))?;
            if known.insert(pod.uid.clone()) {
                progress.send(NodeProgress::Received(Instant::now()))?;
                pods.send(pod)?;
            }
        }
    }
}

/// Answers the managers' gossip for all nodes, in a thread that other work does not delay.
fn start_gossip(node_count: u32, key: &GossipKey, seed: SocketAddr) -> Res<()> {
    let members: Vec<_> = (0..node_count)
        .map(name_and_address)
        .map(|(name, address)| (name, SocketAddr::from((address, GOSSIP_PORT))))
        .collect();
    let meta = MemberMeta {
        role: "worker".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        tags: tags::for_node(Ports::default(), PROTOCOL, BOOT_ID.to_owned()),
    };
    let key = key.bytes().ok_or("the gossip key is malformed")?;
    let gossip = SimulatedMembers::new(&members, &meta, &key);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::spawn(move || {
        let bind = SocketAddr::from((Ipv4Addr::UNSPECIFIED, GOSSIP_PORT));
        if let Err(error) = runtime.block_on(gossip.run(bind, seed)) {
            eprintln!("gossip: {error}");
            std::process::exit(1);
        }
    });
    Ok(())
}

/// Joins all nodes.
async fn join(manager: SocketAddr, token: JoinToken, node_count: u32) -> Res<Vec<JoinedNode>> {
    let apis = NodeApis::default();
    let listener = listen::bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, NODE_PORT))).await?;
    tokio::spawn(apis.clone().serve(listener));
    let ca_pem = call_without_certificate(manager, None, Method::GET, "/v1/ca", &()).await?;
    let cluster = ClusterToJoin { manager, token, ca_pem, apis };
    // The first one gets the gossip key. The leader would probe nodes that are not in gossip.
    let first = cluster.join(0).await?;
    start_gossip(node_count, &first.gossip_key, SocketAddr::new(manager.ip(), GOSSIP_PORT))?;
    let others = stream::iter(1..node_count).map(|number| cluster.join(number));
    let others: Vec<Res<JoinedNode>> = others.buffer_unordered(JOINS).collect().await;
    std::iter::once(Ok(first)).chain(others).collect()
}

// One thread, which leaves the most CPU time to the manager.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Res<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [manager, token, node_count, pod_count] = arguments.as_slice() else {
        return Err("usage: simulated_nodes MANAGER TOKEN NODES PODS".into());
    };
    let nodes = join(manager.parse()?, token.parse()?, node_count.parse()?).await?;
    let node_count = nodes.len();
    println!("joined");
    let (sender, progress) = mpsc::unbounded_channel();
    for node in nodes {
        let sender = sender.clone();
        tokio::spawn(async move {
            let (pods, received) = mpsc::unbounded_channel();
            let run =
                tokio::try_join!(node.receive(pods, &sender), node.start_pods(received, &sender));
            if let Err(error) = run {
                sender.send(NodeProgress::Failed(format!("{}: {error}", node.name))).ok();
            }
        });
    }
    measure(progress, node_count, pod_count.parse()?).await
}

/// Prints when the nodes are ready, how long the pods took to arrive, and when all run.
async fn measure(
    mut progress: mpsc::UnboundedReceiver<NodeProgress>,
    node_count: usize,
    pod_count: usize,
) -> Res<()> {
    let (mut ready, mut running, mut received) = (0, 0, Vec::new());
    while running < pod_count {
        match progress.recv().await.ok_or("all nodes have stopped")? {
            NodeProgress::Ready => {
                ready += 1;
                if ready == node_count {
                    println!("ready");
                }
            }
            NodeProgress::Received(at) => {
                received.push(at);
                if received.len() == pod_count {
                    println!("scheduled_s={:.3}", (at - received[0]).as_secs_f64());
                }
            }
            NodeProgress::Running(count) => running += count,
            NodeProgress::Failed(error) => return Err(error.into()),
        }
    }
    println!("running");
    Ok(())
}
