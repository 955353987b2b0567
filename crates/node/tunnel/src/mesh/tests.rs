//! Meshes of several nodes, on a model of WireGuard's routing and with links that can be cut.

mod without_nat;

use std::net::IpAddr;

use pontoon_model::tunnel::{PublicKey, TunnelOffer};
use proptest::collection::btree_set;
use proptest::prelude::proptest;

use super::*;

const STEP: Duration = Duration::from_millis(100);
/// Nodes 1 to 3 are managers. The others are workers behind NAT.
const NODES: [u8; 5] = [1, 2, 3, HOME, OTHER_HOME];
const HOME: u8 = 4;
const OTHER_HOME: u8 = 5;

fn address(node: u8) -> Ipv4Addr {
    Ipv4Addr::new(241, 76, 0, node)
}

fn member(node: u8) -> TunnelPeer {
    let is_behind_nat = node >= HOME;
    let local_address = is_behind_nat.then(|| IpAddr::from([192, 168, 1, node]));
    TunnelPeer {
        address: address(node),
        offer: TunnelOffer { public_key: PublicKey([node; 32]), port: 51_877, local_address },
        endpoint: Some(SocketAddr::from(([192, 0, 2, node], 51_877))),
        is_behind_nat,
        is_manager: !is_behind_nat,
    }
}

struct Model {
    now: Instant,
    peers: Arc<TunnelPeers>,
    meshes: BTreeMap<u8, Mesh>,
    devices: BTreeMap<u8, Vec<Peer>>,
    /// The pairs between which no packet passes.
    cuts: BTreeSet<(u8, u8)>,
    updates: usize,
}

impl Model {
    fn new(cuts: &[(u8, u8)]) -> Self {
        Self {
            now: Instant::now(),
            peers: Arc::new(NODES.map(|node| (node.to_string(), member(node))).into()),
            meshes: NODES.map(|node| (node, Mesh::new(&node.to_string()))).into(),
            devices: NODES.map(|node| (node, Vec::new())).into(),
            cuts: cuts.iter().copied().collect(),
            updates: 0,
        }
    }

    fn run(&mut self, seconds: u32) {
        for _ in 0..seconds * 10 {
            self.now += STEP;
            for node in self.meshes.keys().copied().collect::<Vec<_>>() {
                let mesh = self.meshes.get_mut(&node).unwrap();
                let plan = mesh.plan(
                    self.now,
                    &self.peers,
                    &PathHints::default(),
                    &self.devices[&node],
                    false,
                );
                self.apply(node, plan.update);
                for target in plan.probes {
                    if self.answers(node, target) {
                        self.meshes.get_mut(&node).unwrap().hear(self.now, target, Some(STEP));
                    }
                }
            }
        }
    }

    fn apply(&mut self, node: u8, update: Update) {
        self.updates += update.removed.len() + update.peers.len();
        let device = self.devices.get_mut(&node).unwrap();
        device.retain(|peer| !update.removed.contains(&peer.public_key));
        for peer in update.peers {
            let old = device.iter().position(|old| old.public_key == peer.public_key);
            let endpoint = peer.endpoint.or(old.and_then(|old| device.remove(old).endpoint));
            device.retain(|old| old.public_key != peer.public_key);
            device.push(Peer { endpoint, handshake_age: Some(STEP), ..peer });
        }
    }

    fn next_hop(&self, node: u8, to: Ipv4Addr) -> Option<u8> {
        let hops = self.devices[&node].iter().filter(|peer| peer.addresses.contains(&to));
        let hops: Vec<u8> = hops.map(|peer| peer.public_key[0]).collect();
        assert!(hops.len() <= 1, "{node} sends {to} to {hops:?}");
        hops.first().copied()
    }

    fn delivers(&self, source: Ipv4Addr, target: Ipv4Addr) -> bool {
        let mut at = source.octets()[3];
        for _ in NODES {
            let Some(hop) = self.next_hop(at, target) else { return false };
            let is_cut = self.cuts.contains(&(at, hop)) || self.cuts.contains(&(hop, at));
            if is_cut || self.next_hop(hop, source) != Some(at) {
                return false;
            }
            at = hop;
            if at == target.octets()[3] {
                return true;
            }
        }
        false
    }

    fn answers(&self, node: u8, target: Ipv4Addr) -> bool {
        let [a, b, c, _] = target.octets();
        let source = Ipv4Addr::new(a, b, c, node);
        self.delivers(source, target) && self.delivers(target, source)
    }

    fn demote(&mut self, node: u8) {
        Arc::make_mut(&mut self.peers).get_mut(&node.to_string()).unwrap().is_manager = false;
    }

    fn link(&self, node: u8, to: u8) -> TunnelLink {
        self.meshes[&node].links(self.now, &self.devices[&node])[&to.to_string()].clone()
    }

    /// How the homes reach each other, in the words of both.
    fn between_homes(&self) -> String {
        assert!(self.answers(HOME, address(OTHER_HOME)));
        let [one, other] = [self.link(HOME, OTHER_HOME), self.link(OTHER_HOME, HOME)];
        assert_eq!(one.to_string(), other.to_string());
        one.to_string().split(',').next().unwrap().to_owned()
    }
}

#[test]
fn homes_go_direct_where_they_can_and_then_change_nothing() {
    let mut model = Model::new(&[]);
    model.run(2);
    assert_eq!(model.between_homes(), "direct");

    let updates = model.updates;
    model.run(60);
    assert_eq!(model.updates, updates);

    model.now += Duration::from_secs(20);
    model.run(5);
    assert_eq!(model.updates, updates, "the daemons were stalled");
}

#[test]
fn a_lost_relay_is_replaced_and_the_direct_path_is_preferred() {
    let mut model = Model::new(&[(HOME, OTHER_HOME)]);
    model.run(2);
    assert_eq!(model.between_homes(), "relayed by 1");

    model.cuts.extend(NODES.map(|node| (1, node)));
    model.run(4);
    assert_eq!(model.between_homes(), "relayed by 2");
    assert_eq!(model.link(HOME, 1).to_string(), "no answer");

    model.cuts.retain(|(node, _)| *node != 1);
    model.run(30);
    assert_eq!(model.between_homes(), "relayed by 2", "a working relay stays");

    model.cuts.clear();
    model.run(2);
    assert_eq!(model.between_homes(), "direct");
}

#[test]
fn a_relay_that_reaches_one_home_uses_a_relay_itself() {
    let mut model = Model::new(&[(HOME, OTHER_HOME), (2, HOME), (3, HOME), (1, OTHER_HOME)]);
    model.run(60);

    assert!(model.answers(HOME, address(OTHER_HOME)));
    assert_eq!(model.link(HOME, OTHER_HOME).relay.as_deref(), Some("1"));
    assert_eq!(model.link(OTHER_HOME, HOME).relay.as_deref(), Some("2"));
}

#[test]
fn a_restarted_daemon_keeps_its_paths() {
    let mut model = Model::new(&[(HOME, OTHER_HOME), (1, HOME), (1, OTHER_HOME)]);
    model.run(10);
    model.cuts = [(HOME, OTHER_HOME)].into();
    model.run(10);

    model.meshes.remove(&HOME);
    model.run(30);
    model.meshes.insert(HOME, Mesh::new(&HOME.to_string()));
    for _ in 0..10 {
        model.run(1);
        assert_eq!(model.between_homes(), "relayed by 2");
    }
}

#[test]
fn a_worker_never_becomes_a_relay_and_a_demoted_manager_stops_being_one() {
    let mut model = Model::new(&[(HOME, OTHER_HOME)]);
    model.demote(3);
    model.run(2);
    assert_eq!(model.between_homes(), "relayed by 1");

    model.demote(1);
    model.run(1);
    assert_eq!(model.between_homes(), "relayed by 2");

    model.cuts.extend(NODES.map(|node| (2, node)));
    for _ in 0..30 {
        model.run(1);
        assert_eq!(model.next_hop(HOME, address(OTHER_HOME)), Some(2));
    }
    model.demote(2);
    model.run(1);
    assert_eq!(model.next_hop(HOME, address(OTHER_HOME)), Some(OTHER_HOME));
}

#[test]
fn a_worker_that_already_relays_stays_until_another_path_works() {
    // The first home can't reach the manager 1. The node 2 was a worker all along.
    let mut model = Model::new(&[(HOME, OTHER_HOME), (1, HOME)]);
    model.demote(3);
    model.run(30);
    model.demote(2);
    for node in NODES {
        let mut mesh = Mesh::new(&node.to_string());
        if node == HOME {
            mesh = mesh.take_over(std::mem::take(model.devices.get_mut(&node).unwrap()));
        }
        model.meshes.insert(node, mesh);
    }
    let relays = |model: &Model| {
        assert!(model.answers(HOME, address(OTHER_HOME)));
        [model.next_hop(HOME, address(OTHER_HOME)), model.next_hop(OTHER_HOME, address(HOME))]
    };
    for _ in 0..30 {
        model.run(1);
        assert_eq!(relays(&model), [Some(2); 2]);
    }

    let outage_of_worker = |model: &mut Model| {
        model.cuts.extend(NODES.map(|node| (2, node)));
        model.run(20);
        model.cuts.retain(|(node, _)| *node != 2);
        model.run(30);
    };
    outage_of_worker(&mut model);
    assert_eq!(relays(&model), [Some(2); 2]);

    model.cuts.remove(&(1, HOME));
    outage_of_worker(&mut model);
    assert_eq!(relays(&model), [Some(1); 2]);
    model.cuts.extend(NODES.map(|node| (1, node)));
    model.run(30);
    assert_eq!(model.next_hop(HOME, address(OTHER_HOME)), Some(1));
}

#[test]
fn a_removed_node_is_locked_out() {
    let mut model = Model::new(&[(HOME, OTHER_HOME)]);
    model.run(2);
    model.meshes.remove(&1);
    Arc::make_mut(&mut model.peers).remove("1");
    model.run(1);

    assert!(NODES[1..].iter().all(|node| model.next_hop(*node, address(1)).is_none()));
    assert_eq!(model.between_homes(), "relayed by 2");
}

#[test]
fn a_learned_endpoint_stays_while_it_works_and_outlives_a_key() {
    let mut model = Model::new(&[]);
    model.run(2);
    let learned = Some(SocketAddr::from(([198, 51, 100, 1], 40_000)));
    let device = model.devices.get_mut(&1).unwrap();
    device.iter_mut().find(|peer| peer.public_key[0] == HOME).unwrap().endpoint = learned;
    Arc::make_mut(&mut model.peers).get_mut("4").unwrap().offer.public_key.0[1] = 0;
    model.run(60);
    assert_eq!(model.link(1, HOME).endpoint, learned);

    model.cuts.insert((1, HOME));
    model.run(20);
    assert_eq!(model.link(1, HOME).endpoint, member(HOME).endpoint);
}

#[test]
fn silence_behind_nat_shows_no_direction() {
    let mut model = Model::new(&[(2, HOME)]);
    model.run(15);
    assert_eq!(model.link(2, HOME).hears_peer, Some(false));
    assert_eq!(model.link(HOME, 2).hears_peer, None);
}

#[test]
fn neighbours_behind_one_nat_use_their_local_addresses() {
    let neighbour = TunnelPeer { endpoint: member(HOME).endpoint, ..member(OTHER_HOME) };
    assert_eq!(candidate(&member(HOME), &neighbour), "192.168.1.5:51877".parse().ok());
    assert_eq!(candidate(&member(1), &neighbour), neighbour.endpoint);
    assert_eq!(candidate(&member(HOME), &member(OTHER_HOME)), member(OTHER_HOME).endpoint);
}

proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(32))]

    /// Whatever links were cut before, and are now. The two ends may name different relays.
    #[test]
    fn homes_reach_each_other_if_both_reach_a_relay(
        before in btree_set((1..=3_u8, HOME..=OTHER_HOME), 0..6),
        after in btree_set((1..=3_u8, HOME..=OTHER_HOME), 0..6),
        relay in 1..=3_u8,
    ) {
        let mut model = Model::new(&[]);
        let after = after.into_iter().filter(|(node, _)| *node != relay).collect();
        for (cuts, seconds) in [(before, 10), (after, 60)] {
            model.cuts = cuts;
            model.cuts.insert((HOME, OTHER_HOME));
            model.run(seconds);
        }
        assert!(model.answers(HOME, address(OTHER_HOME)));
    }
}
