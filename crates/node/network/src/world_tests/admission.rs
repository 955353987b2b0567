//! The host's firewall decides about published ports, and about pods' connections to the host.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use pontoon_ip_family::{IpFamily, Stack};

use super::dual_stack;
use super::frames::keep_order;
use crate::world::{
    EchoServer, NetworkWorld, PORT, TABLE, WorldNode, WorldPod, cluster_cidr, is_root_with,
    request, server_name, shell, shell_with_input, table,
};
use crate::{
    AdmissionGuard, AdmissionRules, AdmissionSets, Connection, Firewall, HostPortForward, Netns,
    NetworkError, NodePort, OpenPort, OpenedDevices, PortGroup, ServiceRules, ServiceTable,
    TransportProtocol, TunnelGuard, TunnelRules,
};

/// The published ports. Each firewall here closes the first and the last, opens the second, and
/// opens the third only for the partner.
const PORTS: [u16; 4] = [7001, 7002, 7003, 7004];
/// The pod's port for all of them with UDP.
const TARGET: u16 = 7000;
const STRANGER: [&str; 2] = ["172.30.0.200", "2001:db8::200"];
const PARTNER: [&str; 2] = ["172.30.0.201", "2001:db8::201"];
const NODE: [&str; 2] = ["172.30.0.1", "2001:db8::1"];
const OTHER_NODE: [&str; 2] = ["172.30.0.2", "2001:db8::2"];

/// The first node has the firewall, and a pod with the published ports.
struct Host {
    world: NetworkWorld,
    pod: WorldPod,
    /// The pod's port [`TARGET`], in each family.
    in_pod: [Receiver; 2],
    /// Programs on the host, at the gateway's address, where [`PORTS`] aren't published.
    on_host: [Receiver; 4],
    firewall: Firewall,
    guards: [AdmissionGuard; 2],
    rules: AdmissionRules,
    sets: AdmissionSets,
}

impl Host {
    async fn new() -> Option<Self> {
        keep_order();
        let world = dual_stack::world().await?;
        shell(&world.outside, "ip address add 172.30.0.201/24 dev eth0");
        shell(&world.outside, "ip address add 2001:db8::201/64 dev eth0 nodad");
        let node = &world.nodes[0];
        let pod = node.add_pod(2).await;
        let mut sets = AdmissionSets::default();
        for stack in [Stack::Ipv4, Stack::Ipv6(node.ipv6?)] {
            let forward = |protocol, port, to| {
                let target = SocketAddr::new(stack.address(pod.address), to);
                HostPortForward { host_ip: None, protocol, port, target }
            };
            let udp = PORTS.map(|port| forward(TransportProtocol::Udp, port, TARGET));
            let tcp = PORTS.map(|port| forward(TransportProtocol::Tcp, port, PORT));
            let published = ServiceTable {
                cluster_cidr: stack.range(cluster_cidr()),
                service_cidr: None,
                host_ports: udp.into_iter().chain(tcp).collect(),
                ..table([])
            };
            sets.ports.insert(PortGroup::Services, published.published_ports());
            let rules = node.netns.run(|| ServiceRules::in_family(TABLE, stack.family())).unwrap();
            rules.unwrap().sync(Arc::new(published)).await.unwrap();
        }
        sets.nodes = Some(OTHER_NODE.map(ip).into_iter().collect());

        let firewall = node.netns.run(|| Firewall::new(TABLE)).unwrap().unwrap();
        let (pod_devices, tunnel) = (vec!["br0".to_owned()], "wg0".to_owned());
        let rules = AdmissionRules { pod_devices, tunnel, ..AdmissionRules::default() };
        let in_pod = [pod.address.into(), dual_stack::derived(pod.address)]
            .map(|address| Receiver::bind(&pod.netns, (address, TARGET)));
        let on_host = PORTS.map(|port| Receiver::bind(&node.netns, (node.address(1), port)));
        let host =
            Self { guards: guards(node), world, pod, in_pod, on_host, firewall, rules, sets };
        // This also resolves all neighbours, so that later datagrams arrive in order.
        for node in NODE {
            let to = SocketAddr::new(ip(node), PORTS[0]);
            for from in [&host.world.outside, &host.world.nodes[1].netns] {
                assert_eq!(server_name(request(from, to)), host.pod.name);
            }
        }
        Some(host)
    }

    fn node(&self) -> &WorldNode {
        &self.world.nodes[0]
    }

    /// Copies the firewall as it is now.
    async fn apply(&mut self) {
        self.rules.firewall = Arc::new(self.firewall.input_rules(devices()).await.unwrap());
        for guard in &self.guards {
            guard.set(Arc::new(self.rules.clone()), self.sets.clone()).await.unwrap();
        }
    }

    /// The published ports that a client with this address reaches.
    fn open_for(&self, from: &Netns, client: &str) -> Vec<u16> {
        let family = usize::from(ip(client).is_ipv6());
        let is_open = |port: &u16| {
            self.in_pod[family].is_reached(from, ip(client), (ip(NODE[family]), *port).into())
        };
        PORTS.into_iter().filter(is_open).collect()
    }

    /// Those of [`PORTS`] at which the pod reaches a program on the host.
    fn open_for_pod(&self) -> Vec<u16> {
        let open_port = |receiver: &Receiver| {
            let to = receiver.socket.local_addr().unwrap();
            receiver.is_reached(&self.pod.netns, self.pod.address.into(), to).then(|| to.port())
        };
        self.on_host.iter().filter_map(open_port).collect()
    }

    /// Checks the rules that [`PORTS`] describes. The firewall is also open for the pods' bridge.
    async fn check(&mut self, families: usize) {
        let outside = &self.world.outside;
        assert_eq!(self.open_for(outside, STRANGER[0]), PORTS, "forwarding skips input rules");
        assert_eq!(self.open_for_pod(), PORTS);
        self.apply().await;

        let outside = &self.world.outside;
        for family in 0..families {
            assert_eq!(self.open_for(outside, STRANGER[family]), [7002]);
            assert_eq!(self.open_for(outside, PARTNER[family]), [7002, 7003]);
            assert_eq!(self.open_for(&self.world.nodes[1].netns, OTHER_NODE[family]), PORTS);
            let to = SocketAddr::new(ip(NODE[family]), 7002);
            assert_eq!(server_name(request(outside, to)), self.pod.name);
        }
        let again = self.firewall.input_rules(devices()).await.unwrap();
        assert!(again == *self.rules.firewall, "traffic must not change the copy");
        assert!(shell(&self.node().netns, "nft list ruleset").contains("from-outside"));
    }

    /// The command that opens each published port for UDP.
    async fn commands(&self) -> Vec<String> {
        let connection = |port| Connection {
            family: IpFamily::V4,
            device: "eth0".to_owned(),
            source: None,
            destination: self.node().underlay,
            protocol: TransportProtocol::Udp,
            port,
        };
        let connections = PORTS.map(connection).to_vec();
        let predicted = self.firewall.predict(&self.node().network, devices(), connections).await;
        predicted.unwrap().into_iter().map(|one| one.commands.join(" && ")).collect()
    }
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn devices() -> OpenedDevices {
    OpenedDevices { cluster: vec!["br0".to_owned(), "wg0".to_owned()], bridges: Vec::new() }
}

fn guards(node: &WorldNode) -> [AdmissionGuard; 2] {
    let guard = |family| AdmissionGuard::new(&format!("{TABLE}-firewall"), family).unwrap();
    node.netns.run(|| IpFamily::BOTH.map(guard)).unwrap()
}

/// A socket that stays open for the whole test. If it were closed, its address couldn't be bound
/// again at once: each program that another test starts has a copy of it until `exec`.
struct Receiver {
    socket: UdpSocket,
}

impl Receiver {
    fn bind(netns: &Netns, address: impl Into<SocketAddr> + Send) -> Self {
        let socket = netns.run(|| UdpSocket::bind(address.into())).unwrap().unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        Self { socket }
    }

    /// Whether a datagram arrives. A later one from the socket itself shows that none will.
    fn is_reached(&self, from: &Netns, source: IpAddr, to: SocketAddr) -> bool {
        let sender = from.run(|| UdpSocket::bind((source, 0)).unwrap()).unwrap();
        sender.send_to(b"1", to).unwrap();
        self.socket.send_to(b"2", self.socket.local_addr().unwrap()).unwrap();
        let received = std::iter::repeat_with(|| {
            let mut byte = [0];
            self.socket.recv(&mut byte).unwrap();
            byte
        });
        received.take_while(|byte| byte != b"2").count() > 0
    }
}

/// The rules of [`PORTS`] for a program like `iptables`.
fn iptables_rules(program: &str, partner: &str) -> String {
    format!(
        "set -e; alias t={program}
        t -N user; t -A INPUT -i lo -j ACCEPT; t -A INPUT -p ipv6-icmp -j ACCEPT
        t -A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT
        t -A INPUT -i br0 -m comment --comment pontoon -j ACCEPT
        t -A INPUT -m addrtype ! --dst-type LOCAL -j DROP; t -A INPUT -j user
        t -A user -i eth+ -p udp -m multiport --dports 7002,9000:9100 -j ACCEPT
        t -A user -p tcp --dport 7002 -m limit --limit 100/s -j ACCEPT
        t -A user -s {partner} -p udp --dport 7003 -j ACCEPT
        t -A user -p udp --dport 7004 -j REJECT; t -P INPUT DROP"
    )
}

#[tokio::test]
async fn iptables_decides_in_both_of_its_variants() {
    for suffix in ["", "-legacy"] {
        let programs = [format!("iptables{suffix}"), format!("ip6tables{suffix}")];
        if !is_root_with(&[&programs[0], &programs[1]]) {
            return;
        }
        let Some(mut host) = Host::new().await else { return };
        let probe = format!(
            "{} -S >/dev/null && {} -S >/dev/null && echo ok; true",
            programs[0], programs[1]
        );
        if shell(&host.node().netns, &probe).is_empty() {
            return pontoon_test_support::skip_or_fail("this kernel has no iptables-legacy");
        }
        for (program, partner) in programs.iter().zip(["172.30.0.201", "2001:db8::201/128"]) {
            shell(&host.node().netns, &iptables_rules(program, partner));
        }
        host.check(2).await;
        assert_eq!(host.open_for_pod(), [0; 0]);

        let commands = host.commands().await;
        assert_eq!(commands[1..3], ["", ""], "these are open, at least to some");
        shell(&host.node().netns, &commands[0]);
        host.apply().await;
        assert_eq!(host.open_for(&host.world.outside, STRANGER[0]), [7001, 7002]);
    }
}

#[tokio::test]
async fn ufw_and_firewalld_decide_without_the_rules_for_our_devices() {
    let ufw =
        "iptables-restore && iptables -P FORWARD ACCEPT && alias t='iptables -A ufw-user-input'
        t -i br0 -j ACCEPT; t -p udp --dport 7002 -j ACCEPT; t -p tcp --dport 7002 -j ACCEPT
        t -s 172.30.0.201 -p udp --dport 7003 -j ACCEPT";
    let firewalld = "nft -f - && nft 'insert rule inet firewalld filter_INPUT_ZONES iifname br0 goto filter_IN_trusted
        add rule inet firewalld filter_IN_public_allow th dport 7002 accept
        add rule inet firewalld filter_IN_public_allow ip saddr 172.30.0.201 udp dport 7003 accept'";
    let by_zone = "firewall-cmd --zone=public --add-port=7001/udp";
    for (script, rules, command) in [
        (ufw, include_str!("firewalls/ufw.rules"), "ufw allow 7001/udp"),
        (firewalld, include_str!("firewalls/firewalld.nft"), by_zone),
    ] {
        let Some(mut host) = Host::new().await.filter(|_| is_root_with(&["iptables"])) else {
            return;
        };
        shell_with_input(&host.node().netns, script, rules);
        host.check(1).await;
        assert_eq!(host.open_for_pod(), [7002]);
        let commands = host.commands().await;
        assert!(commands[0].starts_with(command), "{commands:?}");
    }
}

#[tokio::test]
async fn a_rate_limit_like_that_of_ufw_counts_connections() {
    let Some(mut host) = Host::new().await.filter(|_| is_root_with(&["iptables"])) else { return };
    let script = "iptables -A INPUT -p udp --dport 7001 -m recent --set &&
        iptables -A INPUT -p udp --dport 7001 -m recent --update --seconds 600 --hitcount 2 -j DROP";
    shell(&host.node().netns, script);
    host.apply().await;
    assert_eq!(host.open_for(&host.world.outside, STRANGER[0]), PORTS);
    assert_eq!(host.open_for(&host.world.outside, STRANGER[0]), PORTS[1..]);
    assert_eq!(host.open_for(&host.world.outside, PARTNER[0]), PORTS);
}

/// A host with sets, maps, limits, and several tables.
async fn elaborate_host() -> Option<Host> {
    let host = Host::new().await?;
    let script = "nft -f - && nft insert rule inet host input iifname '{ br0, lo }' accept &&
        nft insert rule inet second input iifname br0 accept &&
        nft insert rule inet second input iif lo accept";
    shell_with_input(&host.node().netns, script, include_str!("firewalls/elaborate.nft"));
    Some(host)
}

#[tokio::test]
async fn nftables_decides_with_its_sets_maps_and_limits() {
    let Some(mut host) = elaborate_host().await else { return };
    host.check(2).await;
    assert_eq!(host.open_for_pod(), [7002, 7003], "the pod is in a partner's range");
    // `nft` understands the copy well enough to load it again.
    let reload =
        format!("(echo flush ruleset; nft list table ip {TABLE}-firewall) | nft --check -f -");
    shell(&host.node().netns, &reload);

    shell(&host.node().netns, "nft add element inet host partners { 172.30.0.200 }");
    host.apply().await;
    assert_eq!(host.open_for(&host.world.outside, STRANGER[0]), [7002, 7003]);

    shell(&host.node().netns, "nft delete table inet host; nft delete table inet second");
    host.apply().await;
    assert!(!shell(&host.node().netns, "nft list tables").contains("firewall"));
}

#[tokio::test]
async fn exceptions_and_known_ports_outlast_a_restart_and_an_outdated_copy() {
    let Some(mut host) = elaborate_host().await else { return };
    shell(&host.node().netns, "nft flush set inet host partners; nft delete table inet second");
    let protocol = TransportProtocol::Udp;
    let source = Some(IpNet::from(ip(PARTNER[0])));
    host.rules.open_published = vec![OpenPort { protocol, port: 7001, source }];
    host.rules.open_on_host = vec![OpenPort { protocol, port: 7001, source: None }];
    let declared = NodePort { protocol, port: 7003, address: None };
    host.apply().await;
    assert_eq!(host.open_for_pod(), [7001, 7002, 7004]);
    host.sets.ports.insert(PortGroup::HostPods, [declared].into());
    host.apply().await;

    // A new daemon doesn't know any port yet.
    (host.guards, host.sets) = (guards(host.node()), AdmissionSets::default());
    host.apply().await;
    assert_eq!(host.open_for_pod(), PORTS);
    assert_eq!(host.open_for(&host.world.outside, STRANGER[0]), [7002, 7004]);
    assert_eq!(host.open_for(&host.world.outside, PARTNER[0]), [7001, 7002, 7004]);

    host.rules.only_ports = Some([(protocol, 7002), (protocol, 7003)].into());
    host.apply().await;
    assert_eq!(host.open_for(&host.world.outside, PARTNER[0]), [7001, 7002]);
}

#[tokio::test]
async fn a_rule_that_asks_another_program_cannot_be_copied() {
    let Some(host) = Host::new().await.filter(|_| is_root_with(&["iptables"])) else { return };
    shell(&host.node().netns, "iptables -A INPUT -p tcp --dport 25 -j NFQUEUE --queue-bypass");
    assert!(!host.firewall.input_rules(devices()).await.unwrap().is_filtering());
    shell(&host.node().netns, "iptables -A INPUT -p tcp --dport 26 -j NFQUEUE");
    let error = host.firewall.input_rules(devices()).await.unwrap_err();
    assert!(matches!(error, NetworkError::UnknownVerdict(_)), "{error}");
}

#[tokio::test]
async fn in_the_tunnel_the_firewall_applies_to_pods_but_not_to_their_node() {
    let Some(mut host) = elaborate_host().await else { return };
    // A second VXLAN device stands for the tunnel.
    for (node, [own, peer]) in host.world.nodes.iter().zip([[1, 2], [2, 1]]) {
        let script = format!(
            "ip link add wg0 type vxlan id 9 remote 172.30.0.{peer} dstport 7009 &&
            ip address add 241.76.0.{own}/24 dev wg0 && ip link set wg0 up &&
            echo 1 > /proc/sys/net/ipv4/conf/wg0/forwarding"
        );
        shell(&node.netns, &script);
        let (device, range) = ("wg0".to_owned(), "241.76.0.0/24".parse().unwrap());
        let guard = node.netns.run(|| TunnelGuard::new(&format!("{TABLE}-tunnel"))).unwrap();
        guard.unwrap().set(TunnelRules { device, range, pods: None }).await.unwrap();
    }
    let script = "nft insert rule inet host input iifname wg0 accept
        nft insert rule inet host input udp dport 7009 accept";
    shell(&host.node().netns, script);
    host.world.nodes[1].service_rules.sync(Arc::new(table([]))).await.unwrap();
    let pod = host.world.nodes[1].add_pod(2).await;
    let _server = EchoServer::start(&host.node().netns, "host");
    let address = ip("241.76.0.1");
    assert_eq!(server_name(request(&pod.netns, (address, PORT))), "host");

    host.apply().await;
    let closed = SocketAddr::new(address, 7005);
    let receiver = Receiver::bind(&host.node().netns, closed);
    assert!(receiver.is_reached(&host.world.nodes[1].netns, ip("241.76.0.2"), closed));
    assert!(!receiver.is_reached(&pod.netns, pod.address.into(), closed));
}
