//! Paths between nodes that lose large packets without a word, or need another address.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use pontoon_ip_family::Stack;

use super::dual_stack::{derived, prefix, world};
use super::return_paths::{NODE_PORT, published};
use crate::world::{NetworkWorld, WorldNode, shell, table};
use crate::{MssClamp, NarrowPaths, Netns, OverlayPeer, PeerPath, PeerPaths, Vxlan};

pub(super) const BULK_PORT: u16 = 9000;
/// Several packets, which fit in the sockets' buffers.
const BYTES: usize = 8000;
const TIMEOUT: Duration = Duration::from_secs(20);

/// A connection on which both ends have sent large packets.
pub(super) struct Transfer([TcpStream; 2]);

impl Transfer {
    /// `address` must lead to [`BULK_PORT`] of the server.
    pub(super) fn start(client: &Netns, server: &Netns, address: impl Into<SocketAddr>) -> Self {
        let listen = || TcpListener::bind((Ipv6Addr::UNSPECIFIED, BULK_PORT)).unwrap();
        let (listener, address) = (server.run(listen).unwrap(), address.into());
        let client = client.run(|| TcpStream::connect_timeout(&address, TIMEOUT).unwrap()).unwrap();

        let mut ends = [client, listener.accept().unwrap().0];
        // The child process of another test may have a copy of the listener.
        rustix::net::shutdown(&listener, rustix::net::Shutdown::Both).unwrap();
        for end in &mut ends {
            end.set_read_timeout(Some(TIMEOUT)).unwrap();
            end.write_all(&[0; BYTES]).unwrap();
        }
        Self(ends)
    }

    pub(super) fn finish(self) {
        for mut end in self.0 {
            end.read_exact(&mut [0; BYTES]).unwrap_or_else(|error| panic!("{end:?}: {error}"));
        }
    }
}

/// The nodes lose each other's packets that are larger than VXLAN with this MTU.
pub(super) fn narrow(world: &NetworkWorld, mtu: u32) {
    let rule = format!("ip saddr 172.30.0.0/29 ip length > {} counter drop", mtu + Vxlan::OVERHEAD);
    let chain = format!("chain in {{ type filter hook prerouting priority -500; {rule}; }}");
    for node in &world.nodes {
        shell(
            &node.netns,
            &format!("ip link set eth0 gso_max_segs 1; nft 'table wire {{ {chain}; }}'"),
        );
    }
}

pub(super) fn wait_for_loss(node: &WorldNode) {
    let poll = "until nft list table wire | grep -q 'packets [1-9]'; do sleep 0.05; done";
    shell(&node.netns, &format!("timeout 20 sh -c \"{poll}\""));
}

async fn set_path(node: &WorldNode, other: &WorldNode, path: PeerPath) {
    let peer = OverlayPeer { underlay: other.underlay, subnet: other.subnet };
    let paths = || PeerPaths::from([(other.underlay, path)]);
    node.network.set_peers("vx0", vec![peer], paths()).await.unwrap();
    node.network.set_ipv6_peers("vx0", prefix(), vec![peer], paths()).await.unwrap();
    node.network.set_return_paths("vx0", &[peer], paths()).await.unwrap();
}

async fn set_mtu(world: &NetworkWorld, mtu: Option<u32>) {
    for (node, other) in world.nodes.iter().zip(world.nodes.iter().rev()) {
        let probe = mtu.map(|_| other.address(254));
        set_path(node, other, PeerPath { mtu, probe, address: None }).await;
    }
}

#[tokio::test]
async fn open_connections_recover_when_the_mtu_is_lowered() {
    let Some(world) = world().await else { return };
    let [first, second] = &world.nodes[..] else { unreachable!() };
    let (client, server) = (first.add_pod(2).await, second.add_pod(2).await);
    let mut web = published(&server);
    web.backends[0].set_port(BULK_PORT);
    let vip = (web.ip, web.port);
    world.sync(&table([("web", web)])).await;
    set_mtu(&world, None).await;
    let routes = || shell(&first.netns, "ip route show table all dev vx0 proto static");
    let before = routes();

    narrow(&world, 1300);
    let transfers = [
        (&client.netns, (IpAddr::V4(server.address), BULK_PORT)),
        (&client.netns, (derived(server.address), BULK_PORT)),
        (&client.netns, vip),
        (&first.netns, (server.address.into(), BULK_PORT)),
        (&first.netns, vip),
        (&world.outside, (first.underlay.into(), NODE_PORT)),
    ];
    let transfers = transfers.map(|(from, to)| Transfer::start(from, &server.netns, to));
    wait_for_loss(second);
    set_mtu(&world, Some(1300)).await;
    for transfer in transfers {
        transfer.finish();
    }

    let to_probe = shell(&first.netns, "ip route get 10.244.2.254");
    assert!(to_probe.contains("vx0") && !to_probe.contains("mtu"), "{to_probe}");
    set_mtu(&world, None).await;
    assert_eq!(routes(), before);
}

#[tokio::test]
async fn one_end_clamps_ipv6_below_its_minimum_and_only_our_ports_of_hosts() {
    let Some(world) = world().await else { return };
    let [first, second] = &world.nodes[..] else { unreachable!() };
    let (client, server) = (first.add_pod(2).await, second.add_pod(2).await);
    narrow(&world, 1100);
    set_mtu(&world, Some(1100)).await;

    let clamp = first.netns.run(|| MssClamp::new("mss").unwrap()).unwrap();
    let paths = |port: u16| NarrowPaths {
        ranges: [(Stack::Ipv6(prefix()).range(second.subnet), 1100)].into(),
        hosts: [(IpAddr::V4(second.underlay).into(), 1150)].into(),
        ports: Vec::from_iter(std::iter::once(port..=port)),
    };
    clamp.set(paths(BULK_PORT)).await.unwrap();
    Transfer::start(&client.netns, &server.netns, (derived(server.address), BULK_PORT)).finish();
    Transfer::start(&first.netns, &second.netns, (second.underlay, BULK_PORT)).finish();
    Transfer::start(&second.netns, &first.netns, (first.underlay, BULK_PORT)).finish();
    assert!(shell(&second.netns, "nft list table wire").contains("packets 0"));

    clamp.set(paths(BULK_PORT + 1)).await.unwrap();
    let _foreign = Transfer::start(&first.netns, &second.netns, (second.underlay, BULK_PORT));
    wait_for_loss(second);

    clamp.set(NarrowPaths::default()).await.unwrap();
    assert!(!shell(&first.netns, "nft list tables").contains("mss"));
}

#[tokio::test]
async fn the_overlay_moves_to_another_address_and_back() {
    let Some(world) = world().await else { return };
    let [first, second] = &world.nodes[..] else { unreachable!() };
    for address in [Some(Ipv4Addr::new(172, 30, 0, 102)), None] {
        set_path(first, second, PeerPath { address, ..PeerPath::default() }).await;
        let entries = shell(&first.netns, "bridge fdb show dev vx0 | cut -d ' ' -f 3");
        assert_eq!(entries.trim(), address.unwrap_or(second.underlay).to_string());
    }
}
