//! Pairs without NAT, on a model that also has WireGuard's sessions, roaming and counters, and the
//! probes of the pods' path.

use super::*;
use crate::mesh::reception::INITIATION_BYTES;

const SERVERS: [u8; 4] = [1, 2, 3, 4];
/// The third byte of the advertised addresses, and of the other ones.
const NETWORKS: [u8; 2] = [2, 9];
/// After this time without an answer, the probes of the pods' path say that it is cut.
const CUT_DELAY: Duration = Duration::from_secs(5);

fn endpoint(network: u8, node: u8) -> SocketAddr {
    SocketAddr::from(([192, 0, network, node], 51_877))
}

fn servers(nodes: impl IntoIterator<Item = u8>) -> Arc<TunnelPeers> {
    let server = |node: u8| (node.to_string(), TunnelPeer { is_behind_nat: false, ..member(node) });
    Arc::new(nodes.into_iter().map(server).collect())
}

struct Servers {
    now: Instant,
    hints: PathHints,
    meshes: BTreeMap<u8, Mesh>,
    /// By the node and its peer, as are the next two.
    devices: BTreeMap<(u8, u8), Peer>,
    sessions: BTreeSet<(u8, u8)>,
    pods_met: BTreeMap<(u8, u8), Instant>,
    /// The network, the sender and the receiver of packets that are lost.
    closed: BTreeSet<(u8, u8, u8)>,
    drops_echoes: BTreeSet<u8>,
    updates: usize,
}

impl Servers {
    fn new() -> Self {
        let offers = SERVERS.map(|node| (node.to_string(), vec![endpoint(NETWORKS[1], node).ip()]));
        let addresses = Arc::new(offers.into());
        let mut model = Self {
            now: Instant::now(),
            hints: PathHints { addresses, allows_relays: true, ..PathHints::default() },
            meshes: SERVERS.map(|node| (node, Mesh::new(&node.to_string()))).into(),
            devices: BTreeMap::new(),
            sessions: BTreeSet::new(),
            pods_met: BTreeMap::new(),
            closed: BTreeSet::new(),
            drops_echoes: BTreeSet::new(),
            updates: 0,
        };
        model.run(12);
        model
    }

    fn close(&mut self, from: u8, to: u8) {
        self.closed.extend(NETWORKS.map(|network| (network, from, to)));
    }

    fn run(&mut self, seconds: u32) {
        for _ in 0..seconds * 10 {
            self.now += STEP;
            Vec::from_iter(self.meshes.keys().copied())
                .into_iter()
                .for_each(|node| self.step(node));
        }
    }

    fn step(&mut self, node: u8) {
        let (now, mut hints) = (self.now, self.hints.clone());
        for peer in SERVERS.into_iter().filter(|peer| *peer != node) {
            if self.pods_meet(node, peer) {
                self.pods_met.insert((node, peer), now);
            } else if now >= *self.pods_met.entry((node, peer)).or_insert(now) + CUT_DELAY {
                hints.cut.insert(peer.to_string());
            }
        }

        let device = self.device(node);
        let mesh = self.meshes.get_mut(&node).unwrap();
        let Plan { update, probes, .. } = mesh.plan(now, &servers(SERVERS), &hints, &device, false);
        self.updates += update.peers.len();
        for key in update.removed {
            self.devices.remove(&(node, key[0]));
            self.sessions.remove(&(node, key[0]));
        }
        for new in update.peers {
            let peer = self.devices.entry((node, new.public_key[0])).or_insert(new.clone());
            (peer.endpoint, peer.addresses) = (new.endpoint.or(peer.endpoint), new.addresses);
        }

        for target in probes {
            let [a, b, c, peer] = target.octets();
            let source = Ipv4Addr::new(a, b, c, node);
            if !self.delivers(source, target) || self.drops_echoes.contains(&peer) {
                continue;
            }
            if let Some(mesh) = self.meshes.get_mut(&peer) {
                mesh.hear(now, source, None);
            }
            if self.delivers(target, source) {
                self.meshes.get_mut(&node).unwrap().hear(now, target, Some(STEP));
            }
        }
    }

    fn device(&self, node: u8) -> Vec<Peer> {
        self.devices.range((node, 0)..(node + 1, 0)).map(|(_, peer)| peer.clone()).collect()
    }

    fn next_hop(&self, node: u8, to: Ipv4Addr) -> Option<u8> {
        let mut peers = self.devices.range((node, 0)..(node + 1, 0));
        peers.find(|(_, peer)| peer.addresses.contains(&to)).map(|((_, hop), _)| *hop)
    }

    /// Sends one packet of WireGuard.
    fn transmit(&mut self, from: u8, to: u8, bytes: u64) -> bool {
        let target = self.devices[&(from, to)].endpoint;
        let network = NETWORKS.into_iter().find(|network| {
            target == Some(endpoint(*network, to)) && !self.closed.contains(&(*network, from, to))
        });
        let Some((network, peer)) = network.zip(self.devices.get_mut(&(to, from))) else {
            return false;
        };
        peer.received_bytes += bytes;
        (peer.endpoint, peer.handshake_age) = (Some(endpoint(network, from)), Some(STEP));
        true
    }

    fn delivers(&mut self, source: Ipv4Addr, target: Ipv4Addr) -> bool {
        let mut at = source.octets()[3];
        while at != target.octets()[3] {
            let Some(hop) = self.next_hop(at, target) else { return false };
            let ends = [(at, hop), (hop, at)];
            if !self.sessions.contains(&ends[0])
                && self.transmit(at, hop, INITIATION_BYTES)
                && self.transmit(hop, at, 92)
            {
                self.sessions.extend(ends);
            }

            let has_session = ends.iter().all(|end| self.sessions.contains(end));
            if !has_session || !self.transmit(at, hop, 80) || self.next_hop(hop, source) != Some(at)
            {
                return false;
            }
            at = hop;
        }
        true
    }

    fn pods_meet(&mut self, node: u8, peer: u8) -> bool {
        self.delivers(address(node), address(peer)) && self.delivers(address(peer), address(node))
    }

    /// The next hops of nodes 3 and 4 to each other, and whether their pods meet.
    fn pair(&mut self) -> ([u8; 2], bool) {
        let hops = [self.next_hop(3, address(4)), self.next_hop(4, address(3))];
        (hops.map(Option::unwrap), self.pods_meet(3, 4))
    }

    fn link(&self, node: u8, to: u8) -> TunnelLink {
        self.meshes[&node].links(self.now, &self.device(node))[&to.to_string()].clone()
    }
}

const DIRECT: [u8; 2] = [4, 3];

#[test]
fn a_cut_pair_takes_a_relay_and_comes_back_whoever_drops_echoes() {
    for drops_echoes in [&[][..], &[3], &[4], &SERVERS] {
        let mut model = Servers::new();
        model.drops_echoes.extend(drops_echoes);
        let updates = model.updates;
        model.run(70);
        assert_eq!(model.updates, updates, "{drops_echoes:?}");

        model.close(3, 4);
        for seconds in [10, 70] {
            model.run(seconds);
            assert_eq!(model.pair(), ([1, 1], true), "{drops_echoes:?}");
        }

        model.close(1, 4);
        model.run(20);
        assert!(model.pods_meet(3, 4), "{drops_echoes:?}");

        model.closed.clear();
        model.run(5);
        assert_eq!(model.pair(), (DIRECT, true), "{drops_echoes:?}");
    }
}

#[test]
fn another_address_comes_before_a_relay_and_outlives_the_daemon() {
    let mut model = Servers::new();
    model.closed.insert((NETWORKS[0], 3, 4));
    for _ in 0..10 {
        model.run(1);
        assert_eq!(model.pair().0, DIRECT);
    }
    assert!(model.pods_meet(3, 4));

    let updates = model.updates;
    model.meshes.insert(3, Mesh::new("3"));
    model.run(70);
    assert_eq!(model.updates, updates);
}

#[test]
fn a_pair_returns_to_the_recorded_address_and_seldom_stalls_for_that() {
    for (from, to) in [(3, 4), (4, 3)] {
        let mut model = Servers::new();
        model.closed.insert((NETWORKS[0], from, to));
        model.run(10);
        let stalls = (0..300).filter(|_| {
            model.run(1);
            model.pair() != (DIRECT, true)
        });
        assert!(stalls.count() <= 2);

        model.closed.clear();
        model.run(360);
        assert_eq!(model.link(3, 4).endpoint, member(4).endpoint);
        assert_eq!(model.pair(), (DIRECT, true));
    }
}

#[test]
fn the_setting_or_an_old_end_forbids_a_relay_and_the_direction_is_known() {
    for has_old_end in [false, true] {
        let mut model = Servers::new();
        match has_old_end {
            true => drop(Arc::make_mut(&mut model.hints.addresses).remove("4")),
            false => model.hints.allows_relays = false,
        }
        model.close(3, 4);
        model.run(12);

        assert_eq!(model.pair(), (DIRECT, false));
        let links = [model.link(3, 4), model.link(4, 3)];
        let links = links.map(|link| (link.round_trip_ms, link.hears_peer));
        assert_eq!(links, [(None, Some(true)), (None, Some(false))]);
    }
}

#[test]
fn a_node_stays_on_the_path_of_a_peer_whose_daemon_is_down() {
    let mut model = Servers::new();
    model.close(3, 4);
    model.run(10);
    model.meshes.remove(&4);
    model.closed.clear();
    // The device still sends the probes that have waited for a session.
    for _ in 0..10 {
        model.meshes.get_mut(&3).unwrap().hear(model.now, probe_address(address(4)), None);
    }
    model.run(30);
    assert_eq!(model.pair(), ([1, 1], true));

    model.meshes.insert(4, Mesh::new("4"));
    model.run(2);
    assert_eq!(model.pair(), (DIRECT, true));

    model.meshes.remove(&4);
    model.close(3, 4);
    model.run(20);
    model.closed.clear();
    model.run(1);
    assert_eq!(model.pair(), (DIRECT, true));
}

#[test]
fn a_cut_inside_a_working_tunnel_moves_nothing() {
    let mut model = Servers::new();
    model.drops_echoes.insert(4);
    model.hints.cut = ["3", "4"].map(String::from).into();
    for _ in 0..30 {
        model.run(1);
        assert_eq!(model.pair(), (DIRECT, true));
    }
}

#[test]
fn in_a_large_cluster_the_paths_take_turns() {
    let (peers, hints) = (servers(1..=250), PathHints::default());
    let (mut mesh, mut now) = (Mesh::new("1"), Instant::now());
    let mut device = mesh.plan(now, &peers, &hints, &[], false).update.peers;
    device.iter_mut().for_each(|peer| peer.handshake_age = Some(STEP));

    for round in 0..70 {
        let plan = mesh.plan(now, &peers, &hints, &device, false);
        if round > 2 {
            assert!(plan.probes.len() <= SLOW_PROBES_MAX && plan.update == Update::default());
            assert_eq!(plan.next, now + SLOW_PROBES);
        }
        for target in plan.probes {
            mesh.hear(now, target, Some(STEP));
        }
        now = plan.next;
    }
    assert!(mesh.links(now, &device).values().all(|link| link.round_trip_ms.is_some()));
}
