//! Tests of change detection, and of the whole node network in a network namespace.

use super::*;
use crate::node::firewall::FirewallKeeper;
use crate::node::networks::tests::FakeKernel;
use pontoon_network::{Netns, Network};
use pontoon_testing::{find_program, is_root};
use serde_json::json;
use std::process::Command;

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
    let mut lost_after = |name: &str, ready: &str| {
        let conditions = json!([{"type": "Ready", "status": ready}]);
        let node = Arc::make_mut(assignments.nodes.get_mut(name).unwrap());
        node.status.as_mut().unwrap().conditions = serde_json::from_value(conditions).unwrap();
        let ranges = lost_ranges(&assignments, "n1").into_iter();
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
fn can_run() -> bool {
    is_root() && ["ip", "nft"].iter().all(|program| find_program(program).is_some())
}

/// Runs a shell command and returns its output.
fn run(line: &str) -> String {
    let script = format!("PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin\n{line}");
    let output = Command::new("sh").args(["-c", &script]).output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Runs `test` beside the network tasks of the node `n1`, in a network namespace whose device
/// `eth0` has the node's address. The cluster has two nodes.
fn with_node(test: impl AsyncFnOnce(HostFixture) + Send) {
    let netns = Netns::create().unwrap();
    let in_namespace = || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().build().unwrap().block_on(async {
            run("ip link set lo up && ip link add eth0 type veth peer name far && ip link set far up && ip link set eth0 up && \
                 ip address add 192.0.2.1/24 dev eth0 && ip route add default via 192.0.2.254");
            let config = AgentConfig::new("n1", [192, 0, 2, 1].into(), "/nowhere", "/nowhere");
            let network = Network::new("test").unwrap();
            let node_network = Arc::new(NodeNetwork::new(network.clone(), config.clone()).unwrap());
            let (_assignments_sender, assignments) = watch::channel(Arc::new(two_nodes()));
            let (_ports_sender, pod_ports) = watch::channel(PodPorts::new());
            let problems = Arc::new(Problems::default());
            let service_rules = ServiceRules::new(&config.table).unwrap();
            let kernel = Arc::new(FakeKernel::default());
            let networks = NodeNetworks::new(config.clone(), kernel, assignments.clone());
            let services = ServiceUpdater {
                zone: empty_zone(&config),
                config,
                network: node_network.clone(),
                networks: Arc::new(networks),
                service_rules: service_rules.clone(),
                assignments: assignments.clone(),
                pod_ports,
                published: watch::Sender::default(),
                problems: problems.clone(),
                report_queue: Arc::default(),
            };
            let firewall = FirewallKeeper {
                network: node_network.clone(),
                assignments,
                problems: problems.clone(),
            };
            let shutdown = CancellationToken::new();
            let services = tokio::spawn(services.run(shutdown.clone()));
            let firewall = tokio::spawn(firewall.run(shutdown.clone()));
            let host = HostFixture { network, node: node_network.clone(), service_rules, problems };
            node_network.up().wait_for(|up| *up).await.unwrap();
            test(host).await;
            shutdown.cancel();
            services.await.unwrap();
            firewall.await.unwrap();
            node_network.remove().await.unwrap();
        });
    };
    netns.run(in_namespace).unwrap();
}

/// The nodes `n1` and `n2` with their pod ranges and addresses.
fn two_nodes() -> Assignments {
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
        restarted.ensure("10.244.1.0/24".parse().unwrap(), resync).await.unwrap();
        assert!(is_filtered(), "the first call of `ensure` writes the filter");
        host.node.detach(uid).await;
        assert!(!is_filtered());
        // The node of this test does not restore tables with another name.
        for allow_spoofing in [false, true] {
            let mut config = host.node.config().clone();
            (config.table, config.allow_spoofing) = ("other".to_owned(), allow_spoofing);
            let restarted = NodeNetwork::new(host.network.clone(), config).unwrap();
            restarted.ensure("10.244.1.0/24".parse().unwrap(), resync).await.unwrap();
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
        let (cause, command) = problem.split_once("; to allow it, run: ").unwrap();
        assert!(cause.ends_with("(table ip t, chain f)"), "{cause}");
        run(command);
        let solved = problems.wait_for(|all| !all.contains_key(&ProblemKind::Firewall));
        tokio::time::timeout(TIMEOUT, solved).await.unwrap().unwrap();
    });
}
