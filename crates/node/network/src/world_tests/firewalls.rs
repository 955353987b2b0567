//! Firewalls of the host, with rules as Docker, ufw, firewalld and others write them. Dropped
//! traffic is reported with a command that allows it. In Docker's firewall it is allowed
//! automatically.

use crate::world::{
    EchoServer, NetworkWorld, PORT, WorldNode, WorldPod, exchange, is_root_with, request, shell,
    shell_with_input, table, udp_socket,
};
use crate::{
    Allowance, BlockedTraffic, Certainty, DockerUser, Firewall, FirewallTool, MissingRule, Network,
    NodeDevices, Opener, PortTraffic, RequiredTraffic, Ruling, TransportProtocol,
};
use pontoon_test_support::find_program;
use std::net::SocketAddrV4;
use std::process::Command;

const DOCKER: &str = include_str!("firewalls/docker.rules");
const UFW: &str = include_str!("firewalls/ufw.rules");
const FIREWALLD: &str = include_str!("firewalls/firewalld.nft");
const NFTABLES: &str = include_str!("firewalls/nftables.conf");
/// As in the images of Oracle Cloud.
const WITH_STATE: &str = "*filter
-A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT
-A INPUT -i lo -j ACCEPT
-A INPUT -p tcp -m state --state NEW -m tcp --dport 22 -j ACCEPT
-A INPUT -j REJECT --reject-with icmp-host-prohibited
-A FORWARD -j REJECT --reject-with icmp-host-prohibited
COMMIT
";
const ADMITTED: [Ruling; 3] = [const { Ruling::Admits }; 3];

/// Two nodes, of which the first has the firewall, their pods, and a server outside.
struct FirewalledHost {
    world: NetworkWorld,
    /// Two on the first node, one on the second.
    pods: [WorldPod; 3],
    firewall: Firewall,
    docker: DockerUser,
    _servers: [EchoServer; 2],
}

impl FirewalledHost {
    /// `None` if this machine lacks root or the program.
    async fn new(program: &str) -> Option<Self> {
        if !is_root_with(&[program]) {
            return None;
        }
        let world = NetworkWorld::new(2).await;
        world.sync(&table([])).await;
        let [node, other] = [&world.nodes[0], &world.nodes[1]];
        let pods = [node.add_pod(2).await, node.add_pod(3).await, other.add_pod(2).await];
        let (firewall, docker) =
            node.netns.run(|| (Firewall::new("pontoon").unwrap(), docker())).unwrap();
        let servers =
            [EchoServer::start(&node.netns, "node"), EchoServer::start(&world.outside, "outside")];
        Some(Self { firewall, docker, pods, _servers: servers, world })
    }

    fn node(&self) -> &WorldNode {
        &self.world.nodes[0]
    }

    /// What the first node reports about its firewall.
    async fn check(&self) -> Vec<BlockedTraffic> {
        self.firewall.check(self.needs()).await.unwrap()
    }

    /// Its rulings on port 4789 from and to the second node, and on forwarding.
    async fn judge(&self, opener: Opener) -> [Ruling; 3] {
        let [local, remote] =
            [0, 1].map(|index| SocketAddrV4::new(self.world.nodes[index].underlay, 4789));
        let network = self.node().netns.run(|| Network::new("test").unwrap()).unwrap();
        let traffic =
            PortTraffic { protocol: TransportProtocol::Udp, local, remote, link: None, opener };
        let port = self.firewall.judge_port(&network, traffic).await.unwrap();
        [port.inbound, port.outbound, self.firewall.judge_forwarding(self.needs()).await.unwrap()]
    }

    /// The rules that the first node lacks for this traffic.
    async fn missing(&self, wanted: Vec<Allowance>) -> Vec<MissingRule> {
        let network = self.node().netns.run(|| Network::new("test").unwrap()).unwrap();
        self.firewall.missing_rules(&network, devices(), wanted).await.unwrap()
    }

    /// All that the first node needs.
    fn allowances(&self) -> Vec<Allowance> {
        let source = std::net::IpAddr::V4(self.world.nodes[1].underlay).into();
        let ports = vec![4789..=4789, 17_800..=17_899];
        let node = Allowance::Node { source, protocol: TransportProtocol::Udp, ports };
        [devices().allowances(), vec![Allowance::Public { port: 443 }, node]].concat()
    }

    fn needs(&self) -> RequiredTraffic {
        let [node, other] = [&self.world.nodes[0], &self.world.nodes[1]];
        RequiredTraffic {
            bridge: "br0".to_owned(),
            gateway: "10.244.1.1".parse().unwrap(),
            overlay: "vx0".to_owned(),
            overlay_port: 4789,
            tunnel: Some("wg0".to_owned()),
            node: node.underlay,
            underlay: Some("eth0".to_owned()),
            uplink: Some("eth0".to_owned()),
            peer: Some((other.underlay, self.pods[2].address)),
        }
    }

    /// Checks that these chains are reported and drop packets, and that `allow` ends both.
    async fn check_blocked_until_allowed(
        &self,
        chains: &[&str],
        allow: impl AsyncFnOnce(Vec<BlockedTraffic>),
    ) {
        let [one, two, far] = &self.pods;
        let sockets = [udp_socket(&one.netns, two.target()), udp_socket(&far.netns, one.target())];
        for socket in &sockets {
            socket.send(b"dropped").unwrap();
        }
        let blocked = self.check().await;
        let reported: Vec<_> = blocked.iter().map(|one| one.chain.as_str()).collect();
        assert_eq!(reported, chains, "{blocked:?}");
        assert!(blocked.iter().all(|chain| chain.command.contains("wg0")), "{blocked:?}");
        allow(blocked).await;
        assert_eq!(self.check().await, []);
        // If the dropped packet had arrived, its response would come first. `take_error` clears the
        // error of a rejected one.
        for socket in &sockets {
            socket.take_error().unwrap();
            let response = exchange(socket, "allowed").unwrap();
            assert!(response.ends_with(" allowed"), "{response}");
        }
        let gateway = SocketAddrV4::new("10.244.1.1".parse().unwrap(), PORT);
        for (to, name) in
            [(gateway, "node"), (SocketAddrV4::new(crate::world::OUTSIDE, PORT), "outside")]
        {
            assert!(request(&one.netns, to).unwrap().starts_with(name));
        }
        assert!(request(&one.netns, far.target()).unwrap().starts_with(&far.name));
    }
}

fn devices() -> NodeDevices {
    let [bridge, overlay, tunnel, builds] = ["br0", "vx0", "wg0", "builds0"].map(str::to_owned);
    NodeDevices { bridge, gateway: "10.244.1.1".parse().unwrap(), overlay, tunnel, builds }
}

fn docker() -> DockerUser {
    DockerUser::new("pontoon", vec!["br0".to_owned(), "vx0".to_owned()]).unwrap()
}

#[tokio::test]
async fn pods_traffic_is_accepted_in_dockers_user_chain() {
    let Some(host) = FirewalledHost::new("iptables").await else { return };
    let netns = &host.node().netns;
    assert!(!host.docker.ensure().await.unwrap(), "without Docker nothing is added");
    shell_with_input(
        netns,
        "iptables-restore && iptables -I DOCKER-USER -s 192.0.2.7 -j DROP",
        DOCKER,
    );
    host.check_blocked_until_allowed(&["FORWARD"], async |_| {
        assert!(host.docker.ensure().await.unwrap())
    })
    .await;
    let ours = [
        "-A DOCKER-USER -i br0 -m comment --comment pontoon -j ACCEPT",
        "-A DOCKER-USER -o br0 -m comment --comment pontoon -j ACCEPT",
        "-A DOCKER-USER -i vx0 -m comment --comment pontoon -j ACCEPT",
        "-A DOCKER-USER -o vx0 -m comment --comment pontoon -j ACCEPT",
    ];
    let (first, last) = (
        "-N DOCKER-USER\n-A DOCKER-USER -s 192.0.2.7/32 -j DROP\n",
        "\n-A DOCKER-USER -j RETURN\n",
    );
    let list = || shell(netns, "iptables -S DOCKER-USER");
    assert_eq!(list(), format!("{first}{}{last}", ours.join("\n")));
    // After a restart the daemon finds its rules. If the chain is flushed, they are added again.
    let next = netns.run(docker).unwrap();
    assert!(!next.ensure().await.unwrap());
    shell(netns, "iptables-save > /dev/null && iptables-save | iptables-restore");
    assert!(!next.ensure().await.unwrap(), "{}", list());
    shell(netns, "iptables -F DOCKER-USER");
    assert!(next.ensure().await.unwrap() && !next.ensure().await.unwrap());
    assert_eq!(host.check().await, []);
    // Rules after one that ends the chain would be unreachable.
    shell(netns, "iptables -I DOCKER-USER -j RETURN");
    assert!(next.ensure().await.unwrap() && !next.ensure().await.unwrap());
    assert_eq!(host.check().await, []);
    assert!(next.remove().await.unwrap() && !next.remove().await.unwrap());
    assert_eq!(list(), "-N DOCKER-USER\n-A DOCKER-USER -j RETURN\n");
}

#[tokio::test]
async fn a_rule_for_one_port_rules_direct_routes_out() {
    let Some(host) = FirewalledHost::new("iptables").await else { return };
    let netns = &host.node().netns;
    let allow = "iptables -A FORWARD -i br0 -j ACCEPT && iptables -A FORWARD -o br0 -j ACCEPT";
    for firewall in [DOCKER, UFW] {
        shell_with_input(netns, &format!("iptables-restore && {allow}"), firewall);
        for (rule, is_open) in [
            ("-i eth0 -o docker0 -p tcp --dport 5432", true),
            ("-i eth0 -p tcp --dport 5432", false),
            ("-o eth0 -p udp -m multiport --dports 137,138", false),
            ("-o vx0 -p tcp --dport 25", false),
        ] {
            shell(netns, &format!("iptables -I FORWARD {rule} -j DROP"));
            let found = host.firewall.forwards_all_ports(host.needs()).await.unwrap();
            assert_eq!(found, is_open, "{rule}");
            shell(netns, "iptables -D FORWARD 1");
        }
    }
}

#[tokio::test]
async fn the_reported_ufw_commands_allow_pods_traffic() {
    let Some(host) = FirewalledHost::new("iptables").await else { return };
    let netns = &host.node().netns;
    shell_with_input(netns, "iptables-restore", UFW);
    host.check_blocked_until_allowed(&["INPUT", "FORWARD"], async |blocked| {
        let commands: Vec<_> = blocked.iter().map(|one| one.command.as_str()).collect();
        let route = "ufw route allow in on br0 && ufw route allow out on br0 && \
                     ufw route allow in on vx0 && ufw route allow out on vx0 && \
                     ufw route allow in on wg0 out on wg0";
        assert_eq!(commands, ["ufw allow in on br0 && ufw allow in on wg0", route]);
        // The rules that these commands add.
        let devices = "for d in br0 vx0; do for e in -i -o; do iptables -A ufw-user-forward $e $d -j ACCEPT; done; done";
        shell(netns, &format!("iptables -A ufw-user-input -i br0 -j ACCEPT && {devices}"));
    })
    .await;
    assert_eq!(host.judge(Opener::Both).await, ADMITTED);
    shell(netns, "iptables -D ufw-user-input -p udp -m udp --dport 4789 -j ACCEPT");
    let blocked = host.check().await;
    assert_eq!(blocked.len(), 1);
    let peer = host.world.nodes[1].underlay;
    let command = format!("ufw allow from {peer} to any port 4789 proto udp comment pontoon");
    assert_eq!(blocked[0].command, command);
}

#[tokio::test]
async fn firewallds_trusted_zone_allows_pods_traffic() {
    let Some(host) = FirewalledHost::new("nft").await else { return };
    let netns = &host.node().netns;
    shell_with_input(netns, "nft -f -", FIREWALLD);
    let chains = ["filter_IN_public", "filter_FWD_public"];
    host.check_blocked_until_allowed(&chains, async |blocked| {
        let zone =
            "firewall-cmd --permanent --zone=trusted --add-interface=br0 --add-interface=vx0";
        assert!(blocked.iter().all(|one| one.command.starts_with(zone)), "{blocked:?}");
        // The rules that these commands add.
        for device in ["br0", "vx0"] {
            for (hook, zone) in [("INPUT", "IN"), ("FORWARD", "FWD")] {
                let rule =
                    format!("filter_{hook}_ZONES iifname {device} goto filter_{zone}_trusted");
                shell(netns, &format!("nft insert rule inet firewalld {rule}"));
            }
        }
    })
    .await;
}

#[tokio::test]
async fn the_reported_nft_commands_allow_pods_traffic() {
    let Some(host) = FirewalledHost::new("nft").await else { return };
    let netns = &host.node().netns;
    shell_with_input(netns, "nft -f -", NFTABLES);
    // The file's first line (`flush ruleset`) has deleted our tables, too.
    host.world.sync(&table([])).await;
    host.check_blocked_until_allowed(&["input", "forward"], async |blocked| {
        for one in blocked {
            assert_eq!(one.table, "inet filter");
            shell(netns, &one.command);
        }
    })
    .await;
}

#[tokio::test]
async fn the_reported_iptables_legacy_commands_allow_pods_traffic() {
    let Some(host) = FirewalledHost::new("iptables-legacy").await else { return };
    let netns = &host.node().netns;
    let program = find_program("iptables-legacy").unwrap();
    let set_policy = || Command::new(&program).args(["-P", "FORWARD", "DROP"]).output().unwrap();
    if !netns.run(set_policy).unwrap().status.success() {
        pontoon_test_support::skip_or_fail("this kernel has no iptables-legacy");
        return;
    }
    let rules = "iptables-legacy -N web && iptables-legacy -A INPUT -i lo -j ACCEPT && \
                 iptables-legacy -A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT && \
                 iptables-legacy -A INPUT -p udp --dport 4789 -j ACCEPT && \
                 iptables-legacy -A INPUT -j web && iptables-legacy -A web -p tcp --dport 22 -j ACCEPT && \
                 iptables-legacy -A INPUT -j REJECT";
    shell(netns, rules);
    host.check_blocked_until_allowed(&["INPUT", "FORWARD"], async |blocked| {
        for one in blocked {
            shell(netns, &one.command);
        }
    })
    .await;
}

#[tokio::test]
async fn the_traffic_of_one_peer_is_admitted_only_if_that_is_certain() {
    let Some(host) = FirewalledHost::new("nft").await else { return };
    let (netns, peer) = (&host.node().netns, host.world.nodes[1].underlay);
    for (hook, rules, opener, expected) in [
        ("input", format!("ip saddr {peer} accept; drop"), Opener::Both, "admits admits admits"),
        ("input", format!("ip saddr {peer} drop"), Opener::Both, "drops admits admits"),
        ("input", "ct state new drop".into(), Opener::Remote, "drops admits admits"),
        ("input", "ct state new drop".into(), Opener::Local, "admits admits admits"),
        ("input", "meta length > 99 drop".into(), Opener::Both, "? admits admits"),
        ("output", "oif eth0 udp dport 4789 drop".into(), Opener::Both, "admits drops admits"),
        ("forward", "iifname vx0 drop".into(), Opener::Both, "admits admits drops"),
        ("prerouting", "iifname eth0 drop".into(), Opener::Both, "? admits admits"),
    ] {
        let chain = format!("chain c {{ type filter hook {hook} priority 0; {rules}; }}");
        shell_with_input(netns, "nft -f -", &format!("table inet t {{ {chain}; }}"));
        let words = host.judge(opener).await.map(|ruling| match ruling {
            Ruling::Admits => "admits",
            Ruling::Uncertain => "?",
            Ruling::Drops(sentence) => {
                shell(netns, sentence.split_once("run: ").unwrap().1);
                "drops"
            }
        });
        assert_eq!(words.join(" "), expected, "{rules}");

        if words.contains(&"drops") {
            assert_eq!(host.judge(opener).await, ADMITTED, "after the command for {rules}");
        }
        shell(netns, "nft delete table inet t");
    }
}

#[tokio::test]
async fn a_firewall_that_allows_pods_traffic_is_not_reported() {
    let Some(host) = FirewalledHost::new("nft").await else { return };
    let netns = &host.node().netns;
    for rules in [
        // Rules by address, with port ranges, with a wildcard, and with a limit whose result is
        // unknown.
        "ip saddr 10.244.0.0/16 accept; ip daddr 10.244.0.0/16 accept; udp dport 4000-5000 accept;",
        "iifname { br0, vx0 } accept; oifname vmap { br0 : accept, vx0 : accept }; udp dport 4789 accept;",
        "meta length > 0 accept;",
        // A policy that lets pods connect only to each other.
        "ip saddr 10.244.0.0/16 ip daddr 10.244.0.0/16 accept; udp dport 4789 accept;",
        // Rules that drop packets of our devices by name, which are assumed to be intended.
        "iifname br0 drop; oifname br0 drop; udp dport 4789 accept;",
        // The same by index.
        "iif { br0, vx0 } accept; oif br0 accept; iif eth0 udp dport 4789 accept;",
        "iif br0 drop; oif { br0, vx0 } drop; udp dport 4789 accept;",
    ] {
        let chain = |hook| {
            format!("chain {hook} {{ type filter hook {hook} priority 0; policy drop; {rules} }}")
        };
        let table = format!("table ip t {{ {}; {}; }}", chain("input"), chain("forward"));
        shell_with_input(netns, "nft -f -", &table);
        assert_eq!(host.check().await, [], "{rules}");
        shell(netns, "nft delete table ip t");
    }
}

#[tokio::test]
async fn the_missing_rules_are_complete_and_can_be_removed() {
    for (program, load, rules, list, chains) in [
        ("iptables", "iptables-restore", WITH_STATE, "iptables -S", ["INPUT", "FORWARD"]),
        ("nft", "nft -f -", NFTABLES, "nft list table inet filter", ["input", "forward"]),
    ] {
        let Some(host) = FirewalledHost::new(program).await else { return };
        let netns = &host.node().netns;
        shell_with_input(netns, load, rules);
        host.world.sync(&table([])).await;
        let before = shell(netns, list);
        let missing = host.missing(host.allowances()).await;
        for one in &missing {
            // A rule that matches an interface's index can't be evaluated for an absent device.
            let is_absent = matches!(one.rule.allowance.device(), Some("wg0" | "builds0"));
            let least = if is_absent { Certainty::Probable } else { Certainty::Certain };
            assert!(one.certainty >= least, "{one:?}");
        }

        let mut reported = Vec::from_iter(host.check().await.into_iter().map(|one| one.chain));
        reported.dedup();
        assert_eq!(reported, chains);
        for command in missing.iter().flat_map(|one| one.rule.add()) {
            shell(netns, &command.to_string());
        }
        assert_eq!(host.missing(host.allowances()).await, []);
        assert_eq!(host.check().await, []);
        let [one, _, far] = &host.pods;
        assert!(request(&one.netns, far.target()).unwrap().starts_with(&far.name));

        for MissingRule { rule, .. } in &missing {
            let listing = rule.list_chain().map(|list| shell(netns, &list.to_string()));
            for command in listing.map_or_else(|| rule.remove(), |all| rule.remove_listed(&all)) {
                shell(netns, &command.to_string());
            }
        }
        assert_eq!(shell(netns, list), before);
    }
}

#[tokio::test]
async fn a_rule_belongs_to_ufw_only_if_packets_reach_its_chains() {
    let Some(host) = FirewalledHost::new("iptables").await else { return };
    let netns = &host.node().netns;
    shell_with_input(netns, "iptables-restore", UFW);
    let tools = async || {
        let missing = host.missing(vec![Allowance::Public { port: 443 }]).await;
        Vec::from_iter(missing.iter().map(|one| one.rule.tool))
    };
    assert_eq!(tools().await, [FirewallTool::Ufw]);
    shell(netns, "iptables -I INPUT -j REJECT");
    assert_eq!(tools().await, [FirewallTool::Iptables]);
}

#[tokio::test]
async fn a_site_port_is_open_only_if_that_is_certain_or_intended() {
    use Certainty::{Certain, Possible, Probable};
    let Some(host) = FirewalledHost::new("nft").await else { return };
    let netns = &host.node().netns;
    for (rules, expected) in [
        ("tcp dport 443 accept; drop", None),
        ("tcp dport 80 accept; drop", Some(Certain)),
        ("meta length > 99 accept; drop", Some(Probable)),
        ("meta length > 99 drop", Some(Possible)),
        // Only a CDN may connect. An office that may use any port doesn't count.
        ("ip saddr 198.51.100.0/24 tcp dport 443 accept; drop", None),
        ("ip saddr 198.51.100.0/24 accept; drop", Some(Certain)),
    ] {
        let chain = format!("chain c {{ type filter hook input priority 0; {rules}; }}");
        shell_with_input(netns, "nft -f -", &format!("table inet t {{ {chain}; }}"));
        let missing = host.missing(vec![Allowance::Public { port: 443 }]).await;
        assert_eq!(missing.first().map(|one| one.certainty), expected, "{rules}");
        shell(netns, "nft delete table inet t");
    }
}
