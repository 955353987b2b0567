//! Tests of the checks of nodes.

use std::net::SocketAddr;

use jiff::Timestamp;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::identity::ca::CertificateAuthority;
use pontoon_cluster::listen;
use pontoon_cluster::ports::Ports;
use pontoon_cluster::records::{ClusterRecords, NodeRecord};
use pontoon_cluster::testing;
use pontoon_cluster::testing::credentials;
use pontoon_cluster::tls::{ALPN_H2, ALPN_HTTP1, Tls};
use pontoon_gossip::{GossipMember, MemberMeta};
use pontoon_model::object::Object;
use pontoon_model::resource::NODES;
use pontoon_store::StoreConfig;
use rustls::crypto::CryptoProvider;

use super::verified::{LOST_PROBES_MAX, VERIFICATIONS_MAX};
use super::*;

/// All nodes: only `n`, with a heartbeat at this second by its own clock.
fn only_node(heartbeat: i64, liveness: Option<Liveness>) -> [NodeState; 1] {
    let heartbeat = Timestamp::from_second(heartbeat).ok();
    [NodeState { name: "n".to_owned(), liveness, heartbeat, ..NodeState::default() }]
}

#[test]
fn an_agent_without_new_heartbeats_counts_as_silent() {
    let start = Instant::now();
    let at = |seconds| start + Duration::from_secs(seconds);
    let mut heartbeats = Heartbeats::default();
    heartbeats.update(&only_node(7, None), at(0));
    heartbeats.update(&only_node(7, None), at(90));
    assert!(!heartbeats.is_silent("n", at(90)));
    assert!(heartbeats.is_silent("n", at(91)));
    heartbeats.update(&only_node(5, None), at(91));
    assert!(!heartbeats.is_silent("n", at(91)), "also when its clock was set back");
    heartbeats.update(&only_node(5, Some(Liveness::DaemonDown)), at(200));
    assert!(!heartbeats.is_silent("n", at(201)), "its daemon was down");
    heartbeats.update(&[], at(300));
    assert!(!heartbeats.is_silent("n", at(300)), "its Node object was deleted");
}

/// The only node, `n`: its API on loopback, and its record.
struct TestNode {
    records: ClusterRecords,
    stop: CancellationToken,
    _dir: tempfile::TempDir,
}

impl TestNode {
    async fn start(tls: &Tls) -> Self {
        let provider = pontoon_cluster::tls::provider();
        drop(CryptoProvider::install_default(provider.as_ref().clone()));
        let listener = listen::bind(loopback(0)).await.unwrap();
        let node_api = listener.local_addr().unwrap().port();
        let stop = CancellationToken::new();
        let (tls, protocols) = (tls.clone(), &[ALPN_H2, ALPN_HTTP1]);
        let serve = |_, _| async {};
        tokio::spawn(listen::serve_tls(listener, tls, protocols, stop.clone(), serve));
        let dir = tempfile::tempdir().unwrap();
        let records = ClusterRecords::new(testing::store(StoreConfig::new(dir.path(), 1)).await);
        let record = NodeRecord {
            raft_id: 2,
            address: loopback(0).ip(),
            ports: Ports { node_api, ..Ports::default() },
            ..testing::node_record("n", NodeRole::Worker)
        };
        records.add_node(&record, |_| Ok(())).await.unwrap();
        Self { records, stop, _dir: dir }
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// What gossip says about the node, with an address and a port at which nothing listens.
fn member(status: GossipStatus) -> GossipMember {
    let tags = [("node-api-port".to_owned(), "1".to_owned())].into();
    GossipMember {
        name: "n".to_owned(),
        address: loopback(1),
        status,
        meta: MemberMeta { tags, ..MemberMeta::default() }.into(),
        incarnation: u64::MAX,
        since_ms: 0,
    }
}

fn gossip(status: GossipStatus) -> GossipNews {
    let mut news = GossipNews::default();
    news.update(&among(0, status));
    news
}

/// The node with this status, after a number of live members.
fn among(others: usize, status: GossipStatus) -> Arc<Vec<GossipMember>> {
    let other =
        |index| GossipMember { name: format!("a{index:03}"), ..member(GossipStatus::Alive) };
    Arc::new((0..others).map(other).chain([member(status)]).collect())
}

#[test]
fn only_new_members_and_new_statuses_are_news() {
    let mut news = GossipNews::default();
    let mut update = |others, status| Vec::from_iter(news.update(&among(others, status)));

    assert_eq!(update(1, GossipStatus::Alive), ["a000", "n"]);
    assert_eq!(update(2, GossipStatus::Alive), ["a001"]);
    assert_eq!(update(2, GossipStatus::Failed), ["n"]);
    assert!(update(0, GossipStatus::Failed).is_empty());
}

#[test]
fn lost_nodes_are_probed_in_turns() {
    let node = |number| NodeState { name: format!("n{number}"), ..NodeState::default() };
    let nodes: Vec<NodeState> = (1..3 * LOST_PROBES_MAX).map(node).collect();
    let mut verified = VerifiedNodes::default();

    let turns = [(); 3].map(|()| verified.take_turns_of_lost(nodes.iter().collect()));

    assert!(turns.iter().all(|turn| turn.len() == LOST_PROBES_MAX));
    let probed: BTreeSet<_> = turns.iter().flatten().map(|node| &node.name).collect();
    assert_eq!(probed.len(), nodes.len());
}

fn liveness_check<'a>(
    view: &'a View,
    dialer: &'a NodeDialer,
    heartbeats: &'a Heartbeats,
) -> LivenessCheck<'a> {
    LivenessCheck {
        probe_timeout: PROBE_TIMEOUT,
        cluster: "c",
        view,
        dialer,
        prober: dialer,
        heartbeats,
        started_at: Instant::now(),
    }
}

/// Any node can spread false gossip: that another one is dead, or has another address.
#[tokio::test]
async fn a_node_that_responds_at_its_recorded_address_is_alive() {
    let ca = CertificateAuthority::create("c").unwrap();
    let tls = Tls::new(credentials(&ca, &ca, NodeRole::Worker)).unwrap();
    let node = TestNode::start(&tls).await;
    let dialer = NodeDialer::new(&tls, AddressSource::Records(node.records.clone()));
    let view = View::new(pontoon_cache::ClusterSettings::default());
    let heartbeats = Heartbeats::default();
    let check = liveness_check(&view, &dialer, &heartbeats);
    let mut verified = VerifiedNodes::default();
    for status in [GossipStatus::Failed, GossipStatus::Left] {
        check.update_liveness(&only_node(7, None), &gossip(status), &mut verified).await;
        assert_eq!(view.read().liveness("n"), Some(Liveness::Alive), "{status:?}");
    }
}

#[tokio::test]
async fn a_late_probe_does_not_judge_the_next_node_of_that_name() {
    let ca = CertificateAuthority::create("c").unwrap();
    let tls = Tls::new(credentials(&ca, &ca, NodeRole::Worker)).unwrap();
    let dialer = NodeDialer::new(&tls, AddressSource::Reports(Arc::new(|_| None)));
    let view = View::new(pontoon_cache::ClusterSettings::default());
    let body = serde_json::json!({"metadata": {"name": "n", "uid": "new"}});
    view.apply_written(Object::from_value(NODES, body, 1).unwrap());
    let heartbeats = Heartbeats::default();
    let check = liveness_check(&view, &dialer, &heartbeats);

    for (probed, expected) in [("old", None), ("new", Some(Liveness::Lost))] {
        let nodes = only_node(7, None).map(|node| NodeState { uid: Some(probed.into()), ..node });
        let failed = gossip(GossipStatus::Failed);
        check.update_liveness(&nodes, &failed, &mut VerifiedNodes::default()).await;
        assert_eq!(view.read().liveness("n"), expected);
    }
}

/// Gossip has a key of its own, which the node can still use for a while.
#[tokio::test]
async fn a_node_that_a_ca_rotation_has_locked_out_is_lost_at_once() {
    // Each CA has a name of its own.
    let [former, current] = ["c", "c-2"].map(|id| CertificateAuthority::create(id).unwrap());
    let tls_with = |ca| Tls::new(credentials(ca, ca, NodeRole::Manager)).unwrap();
    let (node_tls, leader_tls) = (tls_with(&former), tls_with(&former));
    let node = TestNode::start(&node_tls).await;
    let dialer = NodeDialer::new(&leader_tls, AddressSource::Records(node.records.clone()));
    let view = View::new(pontoon_cache::ClusterSettings::default());
    let heartbeats = Heartbeats::default();
    let check = liveness_check(&view, &dialer, &heartbeats);
    let mut verified = VerifiedNodes::default();
    // Checks the node until it has this liveness. A busy machine may need several checks.
    let mut wait_for = async |before: Option<Liveness>, expected: Liveness| {
        let gossip = gossip(GossipStatus::Alive);
        let checks = async {
            while view.read().liveness("n") != Some(expected) {
                check.update_liveness(&only_node(7, before), &gossip, &mut verified).await;
            }
        };
        timeout(Duration::from_secs(20), checks).await.unwrap();
    };
    wait_for(None, Liveness::Alive).await;
    // The rotation ends without the node.
    leader_tls.set_credentials(credentials(&current, &current, NodeRole::Manager)).unwrap();
    wait_for(Some(Liveness::Alive), Liveness::Lost).await;
    // It has joined again.
    node_tls.set_credentials(credentials(&current, &current, NodeRole::Manager)).unwrap();
    wait_for(Some(Liveness::Lost), Liveness::Alive).await;
}

#[test]
fn nodes_are_verified_in_turns_and_lost_ones_first() {
    let node = |number| NodeState { name: format!("n{number}"), ..NodeState::default() };
    let mut nodes: Vec<NodeState> = (1..2 * VERIFICATIONS_MAX).map(node).collect();
    nodes.push(NodeState { is_recorded_lost: true, ..node(0) });
    let mut verified = VerifiedNodes::default();
    let [first, second] = [(); 2].map(|()| verified.take_turns(nodes.iter().collect()));
    assert_eq!((first.len(), first[0].name.as_str()), (VERIFICATIONS_MAX, "n0"));
    let asked: BTreeSet<_> = first.iter().chain(&second).map(|node| &node.name).collect();
    assert_eq!(asked.len(), nodes.len());
}
