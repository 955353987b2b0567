//! Tests of change detection, and of the whole node network in a network namespace.

use super::*;
use crate::firewall::FirewallReconciler;
use crate::networks::tests::FakeKernel;
use pontoon_agent_state::Report;
use pontoon_model::names::ANNOTATION_CLIENT_ADDRESS;
use pontoon_network::{Netns, Network};
use pontoon_test_support::{find_program, is_root};
use serde_json::json;
use std::io::Write;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};

#[test]
fn only_changed_addresses_of_pods_and_nodes_update_their_names() {
    let pod = |phase: &str, ip: &str| {
        let status = json!({"phase": phase, "podIP": ip});
        Arc::new(serde_json::from_value(json!({"metadata": {}, "status": status})).unwrap())
    };
    let mut old = two_nodes();
    old.pods.insert(("d".into(), "p".into()), pod("Pending", "10.244.1.2"));
    // Whether names stay the same after this change of the assignments.
    let has_same_names = |change: &dyn Fn(&mut Assignments)| {
        let mut new = old.clone();
        change(&mut new);
        same_pod_addresses(&old, &new)
    };
    let replace_pod = |phase: &str, ip: &str| {
        has_same_names(&|all| drop(all.pods.insert(("d".into(), "p".into()), pod(phase, ip))))
    };
    assert!(replace_pod("Running", "10.244.1.2") && !replace_pod("Running", "10.244.1.3"));
    assert!(!has_same_names(&|all| all.pods.clear()));
    assert!(has_same_names(&|all| {
        all.config_maps.insert(("d".into(), "c".into()), Arc::default());
    }));
    // A node's pod range is in its spec.
    let status_removed = |all: &mut Assignments| {
        Arc::make_mut(all.nodes.get_mut("n1").unwrap()).status = None;
    };
    let spec_removed = |all: &mut Assignments| {
        Arc::make_mut(all.nodes.get_mut("n1").unwrap()).spec = None;
    };
    assert!(has_same_names(&status_removed) && !has_same_names(&spec_removed));
}

#[test]
fn connections_are_reset_to_other_nodes_that_are_lost() {
    let mut assignments = two_nodes();
    let mut known = NodeSet::default();
    let mut lost_after = |name: &str, ready: &str| {
        let conditions = json!([{"type": "Ready", "status": ready}]);
        let node = Arc::make_mut(assignments.nodes.get_mut(name).unwrap());
        node.status.as_mut().unwrap().conditions = serde_json::from_value(conditions).unwrap();
        let ranges = lost_ranges(&mut known, &assignments, "n1").into_iter();
        ranges.map(|range| range.to_string()).collect::<Vec<_>>()
    };
    let none: [&str; 0] = [];
    assert_eq!(lost_after("n1", "Unknown"), none, "this node itself");
    assert_eq!(lost_after("n2", "False"), none, "the daemon is down, and the pods run");
    assert_eq!(lost_after("n2", "Unknown"), ["10.244.2.0/24", "192.0.2.2/32"]);
    assert_eq!(lost_after("n2", "True"), none, "the node is back");
}

/// A condition that does not become true within this time fails the test.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Whether the test runs as root and has its programs. If not, it is reported as skipped.
pub(crate) fn can_run() -> bool {
    is_root() && ["ip", "nft"].iter().all(|program| find_program(program).is_some())
}

/// Runs a shell command and returns its output.
pub(crate) fn run(line: &str) -> String {
    let script = format!("PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin\n{line}");
    let output = Command::new("sh").args(["-c", &script]).output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Polls a condition.
pub(crate) async fn wait_until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds().await {
        assert!(Instant::now() < deadline, "timed out until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Runs `test` in a network namespace whose device `eth0` has the address of the node `n1`.
pub(crate) fn in_namespace(test: impl AsyncFnOnce() + Send) {
    let inside = || {
        run(
            "ip link set lo up && ip link add eth0 type veth peer name far && ip link set far up && ip link set eth0 up && \
             ip address add 192.0.2.1/24 dev eth0 && ip route add default via 192.0.2.254",
        );
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().build().unwrap().block_on(test());
    };
    Netns::create().unwrap().run(inside).unwrap();
}

/// Runs `test` there, beside the network tasks of the node. The cluster has two nodes.
fn with_node(test: impl AsyncFnOnce(HostFixture) + Send) {
    in_namespace(async move || {
        let config = NetworkConfig::new("n1", [192, 0, 2, 1].into(), "/nowhere", "/nowhere");
        let network = Network::new("test").unwrap();
        let node_network = Arc::new(NodeNetwork::new(network.clone(), config.clone()).unwrap());
        let (sender, assignments) = watch::channel(Arc::new(two_nodes()));
        let (_ports_sender, pod_ports) = watch::channel(PodPorts::new());
        let (problems, report_queue) =
            (Arc::new(Problems::default()), Arc::<ReportQueue>::default());
        let service_rules = ServiceRules::new(&config.table).unwrap();
        let kernel = Arc::new(FakeKernel::default());
        let networks = NodeNetworks::new(config.clone(), kernel, assignments.clone());
        let services = ServiceUpdater {
            ipv6_rules: ServiceRules::in_family(&config.table, IpFamily::V6).unwrap(),
            zone: empty_zone(&config),
            config,
            network: node_network.clone(),
            networks: Arc::new(networks),
            service_rules: service_rules.clone(),
            assignments: assignments.clone(),
            pod_ports,
            published: watch::Sender::default(),
            problems: problems.clone(),
            report_queue: report_queue.clone(),
        };
        let firewall = FirewallReconciler {
            network: node_network.clone(),
            assignments,
            problems: problems.clone(),
        };
        let shutdown = CancellationToken::new();
        let services = tokio::spawn(services.run(shutdown.clone()));
        let firewall = tokio::spawn(firewall.run(shutdown.clone()));
        let host = HostFixture {
            network,
            node: node_network.clone(),
            service_rules,
            problems,
            assignments: sender.clone(),
            report_queue,
        };
        node_network.up().wait_for(|up| *up).await.unwrap();
        test(host).await;
        shutdown.cancel();
        services.await.unwrap();
        firewall.await.unwrap();
        node_network.remove().await.unwrap();
    });
}

/// The nodes `n1` and `n2` with their pod ranges and addresses.
pub(crate) fn two_nodes() -> Assignments {
    let mut assignments = Assignments { complete: true, ..Assignments::default() };
    for number in [1, 2] {
        let node = json!({"metadata": {}, "spec": {"podCIDR": format!("10.244.{number}.0/24")},
            "status": {"addresses": [{"type": "InternalIP", "address": format!("192.0.2.{number}")}]}});
        let node = Arc::new(serde_json::from_value(node).unwrap());
        assignments.nodes.insert(format!("n{number}"), node);
    }
    assignments
}

/// The node that a test runs beside.
struct HostFixture {
    network: Network,
    node: Arc<NodeNetwork>,
    service_rules: ServiceRules,
    problems: Arc<Problems>,
    assignments: watch::Sender<Arc<Assignments>>,
    report_queue: Arc<ReportQueue>,
}

/// The node's state in the kernel.
#[derive(Debug, PartialEq)]
struct KernelState {
    /// Whether the nftables table of the services exists.
    has_service_table: bool,
    /// The names of the links that are up.
    links: Vec<String>,
    /// The destinations of the routes.
    routes: Vec<String>,
}

impl HostFixture {
    /// Makes the node the holder of these addresses. Each is also the name of its Service.
    fn grant(&self, addresses: &[Ipv4Addr]) {
        let mut all = two_nodes();
        let pool = json!({"settings.pontoon.io/load-balancer-pool": "192.0.2.128/26,198.51.100.9"});
        all.system = serde_json::from_value(json!({"metadata": {"annotations": pool}})).unwrap();
        let condition = json!({"type": pontoon_model::load_balancer::CONDITION, "status": "True",
            "reason": "PoolAddress", "message": "held by n1",
            "lastTransitionTime": "2026-11-23T10:00:00Z"});
        for address in addresses {
            let ip = Ipv4Addr::new(10, 96, 0, address.octets()[3]);
            let service = json!({"metadata": {},
                "spec": {"type": "LoadBalancer", "clusterIP": ip, "ports": [{"port": 80}]},
                "status": {"conditions": [condition], "loadBalancer": {"ingress": [{"ip": address}]}}});
            let key = ("d".to_owned(), address.to_string());
            all.services.insert(key, serde_json::from_value(service).unwrap());
        }
        self.assignments.send_replace(Arc::new(all));
    }

    async fn wait_until_held(&self, addresses: &[Ipv4Addr]) {
        let is_held = async || self.network.held_addresses().await.unwrap().iter().eq(addresses);
        wait_until(&format!("the node holds {addresses:?}"), is_held).await;
    }

    async fn kernel_state(&self) -> KernelState {
        let has_service_table = self.service_rules.exists().await.unwrap();
        let links = self.network.links().await.unwrap();
        let links = links.into_iter().filter(|link| link.up).map(|link| link.name);
        let routes = self.network.routes().await.unwrap();
        let mut routes: Vec<_> = routes.iter().map(|route| route.destination.to_string()).collect();
        routes.sort();
        let mut links: Vec<_> = links.collect();
        links.sort();
        KernelState { has_service_table, links, routes }
    }
}

#[test]
fn devices_addresses_routes_and_tables_are_restored_after_removal() {
    if !can_run() {
        return;
    }
    with_node(async |host| {
        let expected_routes = ["10.244.1.0/24", "10.244.2.0/24", "10.96.0.0/16"];
        // Wait until the node has set up everything.
        let deadline = Instant::now() + TIMEOUT;
        let complete_state = loop {
            let state = host.kernel_state().await;
            let has_route = |route: &&str| state.routes.iter().any(|found| found == *route);
            if state.has_service_table && expected_routes.iter().all(has_route) {
                break state;
            }
            assert!(Instant::now() < deadline, "incomplete: {state:?}");
            tokio::task::yield_now().await;
        };
        for line in [
            "nft flush ruleset",
            "ip link delete pontoon0",
            "ip link delete pontoon-vx",
            "ip address flush dev pontoon0",
            "ip route delete 10.244.2.0/24",
            "ip route delete 10.96.0.0/16",
            "ip link set pontoon0 down",
        ] {
            run(line);
            let restored = async {
                while host.kernel_state().await != complete_state {
                    tokio::task::yield_now().await;
                }
            };
            let result = tokio::time::timeout(TIMEOUT, restored).await;
            let state = host.kernel_state().await;
            assert!(result.is_ok(), "{line}: {state:?} is not {complete_state:?}");
        }
        // The other tables were restored, too, after the first command.
        run("nft list table ip pontoon-overlay && nft list table ip pontoon-forward");
    });
}

#[test]
fn a_join_extends_the_overlay_and_the_return_paths() {
    if !can_run() {
        return;
    }
    with_node(async |host| {
        let service = json!({"metadata": {"annotations": {ANNOTATION_CLIENT_ADDRESS: "true"}},
            "spec": {"clusterIP": "10.96.0.9", "ports": [{"port": 80, "nodePort": 30_080}]}});
        let node = json!({"metadata": {}, "spec": {"podCIDR": "10.244.3.0/24"},
            "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.3"}]}});
        let mut all = two_nodes();
        all.services.insert(("d".into(), "s".into()), serde_json::from_value(service).unwrap());
        host.assignments.send_replace(Arc::new(all.clone()));
        wait_until("n2 has a return path", async || run("ip rule").contains("0xf4022377")).await;
        let table_handle = || run("nft --handle list table ip test-return | sed -n 1p");
        let before = table_handle();

        all.nodes.insert("n3".to_owned(), serde_json::from_value(node).unwrap());
        host.assignments.send_replace(Arc::new(all));
        wait_until("n3 has a return path", async || run("ip rule").contains("0xf4032377")).await;
        for (command, expected) in [
            ("ip route", "10.244.3.0/24 via 10.244.3.0"),
            ("ip neighbour show dev pontoon-vx", "10.244.3.0 lladdr"),
            ("bridge fdb show dev pontoon-vx", "dst 192.0.2.3"),
            ("nft list set ip pontoon-overlay nodes", "192.0.2.2, 192.0.2.3"),
            ("nft list set ip test-return nodes", "192.0.2.2, 192.0.2.3"),
        ] {
            assert!(run(command).contains(expected), "{command}: {}", run(command));
        }
        assert_eq!(table_handle(), before);

        wait_until("joins need not read all routes", async || host.network.has_clear_ranges())
            .await;
        run("ip route add 10.244.4.0/25 dev eth0");
        host.node.defend_ranges(&two_nodes()).await.unwrap();
        wait_until("they must", async || !host.network.has_clear_ranges()).await;
    });
}

#[test]
fn the_anti_spoofing_filter_has_a_pods_port_until_it_is_detached() {
    if !can_run() {
        return;
    }
    with_node(async |host| {
        let (uid, pod) = ("0b5e7a4e", Netns::create().unwrap());
        let address = host.node.allocate(uid).unwrap();
        host.node.attach(pod.path(), uid, address).await.unwrap();
        // An element of the filter's set: interface, MAC address and IPv4 address of a pod.
        let is_filtered = || run("nft list ruleset").contains(&format!(" . {address} }}"));
        assert!(is_filtered());
        run("nft flush ruleset");
        let restored = async {
            while !is_filtered() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(TIMEOUT, restored).await.unwrap();
        // A restarted daemon recovers the pod before it knows its pod range.
        run("nft delete table bridge pontoon-ports");
        let restarted = NodeNetwork::new(host.network.clone(), host.node.config().clone()).unwrap();
        restarted.adopt(uid, address);
        let resync = false;
        restarted
            .ensure("10.244.1.0/24".parse().unwrap(), &Assignments::default(), resync)
            .await
            .unwrap();
        assert!(is_filtered(), "the first call of `ensure` writes the filter");
        host.node.detach(uid).await;
        assert!(!is_filtered());
        // The node of this test does not restore tables with another name.
        for allow_spoofing in [false, true] {
            let mut config = host.node.config().clone();
            (config.table, config.allow_spoofing) = ("other".to_owned(), allow_spoofing);
            let restarted = NodeNetwork::new(host.network.clone(), config).unwrap();
            restarted
                .ensure("10.244.1.0/24".parse().unwrap(), &Assignments::default(), resync)
                .await
                .unwrap();
            let has_filter = run("nft list tables").contains("table bridge other-ports");
            assert_eq!(has_filter, !allow_spoofing);
        }
    });
}

#[test]
fn a_firewall_that_drops_pods_packets_is_a_problem_until_it_is_opened() {
    if !can_run() {
        return;
    }
    with_node(async |host| {
        let mut problems = host.problems.subscribe();
        run(
            "nft 'add table ip t; add chain ip t f { type filter hook forward priority 0; policy drop; }'",
        );
        let reported = problems.wait_for(|all| all.contains_key(&ProblemKind::Firewall));
        let problem = tokio::time::timeout(TIMEOUT, reported).await.unwrap().unwrap()
            [&ProblemKind::Firewall]
            .clone();
        // The problem names the chain, and the command that opens it.
        let advice = format!("(table ip t, chain f); {}", crate::FIREWALL_ADVICE);
        assert!(problem.ends_with(&advice), "{problem}");
        run("nft insert rule ip t f accept");
        let solved = problems.wait_for(|all| !all.contains_key(&ProblemKind::Firewall));
        tokio::time::timeout(TIMEOUT, solved).await.unwrap().unwrap();
    });
}

const POOL: [Ipv4Addr; 2] = [Ipv4Addr::new(192, 0, 2, 130), Ipv4Addr::new(192, 0, 2, 131)];

#[test]
fn an_address_of_the_pool_is_not_held_without_its_table() {
    if !can_run() {
        return;
    }
    with_node(async |host| {
        host.grant(&POOL[..1]);
        host.wait_until_held(&POOL[..1]).await;
        // Nobody else can write a table with an owner, which ends with its process.
        let mut nft = Command::new(find_program("nft").unwrap());
        let mut owner = nft.arg("-i").stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        let line = b"delete table ip pontoon; add table ip pontoon { flags owner; }\n";
        owner.stdin.as_mut().unwrap().write_all(line).unwrap();
        wait_until("it has an owner", async || {
            run("nft list ruleset").contains("table ip pontoon { # progname nft")
        })
        .await;
        host.grant(&POOL);
        host.wait_until_held(&[]).await;
        owner.kill().unwrap();
        owner.wait().unwrap();
        host.wait_until_held(&POOL).await;
    });
}

#[test]
fn a_service_is_warned_of_an_address_in_another_subnet() {
    if !can_run() {
        return;
    }
    with_node(async |host| {
        let mut reports = host.report_queue.subscribe();
        host.grant(&[POOL[0], Ipv4Addr::new(198, 51, 100, 9)]);
        let report = tokio::time::timeout(TIMEOUT, reports.recv()).await.unwrap().unwrap();
        let Report::Event(event) = report else { panic!("{report:?}") };
        assert!(event.warning && event.reason == "AddressNotHeld", "{event:?}");
        assert_eq!(event.regarding.name.as_deref(), Some("198.51.100.9"));
        assert!(event.message.contains("is in a subnet with 198.51.100.9"), "{event:?}");
    });
}

#[test]
fn a_stored_address_is_taken_only_if_no_neighbour_has_it() {
    if !can_run() {
        return;
    }
    in_namespace(async || {
        let neighbour = Netns::create().unwrap();
        let run_there = |line: &str| neighbour.run(|| run(line)).unwrap();
        run(&format!("ip link set far netns {}", neighbour.path_for_others().display()));
        run_there(&format!("ip link set far up && ip address add {}/24 dev far", POOL[0]));
        let states = || [run("ip link show eth0"), run_there("ip link show far")];
        wait_until("the link is up", async || states().iter().all(|s| s.contains("state UP")))
            .await;
        let network = Network::new("test").unwrap();
        let held_after = async |is_served, is_confirmed| {
            let addresses = POOL.map(|address| (address, ObjectReference::default())).into();
            let wanted = HeldAddresses { addresses, is_served, is_confirmed };
            assert!(pool_holder::hold(&network, &wanted, true).await.unwrap().is_empty());
            Vec::from_iter(network.held_addresses().await.unwrap())
        };
        assert_eq!(held_after(true, false).await, [POOL[1]]);
        assert_eq!(held_after(false, true).await, [POOL[1]], "the table is outdated");
        assert_eq!(held_after(true, true).await, POOL, "a manager has said so");
    });
}
