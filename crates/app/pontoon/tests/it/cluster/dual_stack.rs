//! IPv6 for pods and Services, in a cluster that has run without.

use serde_json::{Value, json};

use crate::harness::scenario;
use crate::world::{World, binary, machines, text, wait_until};

/// The third machine stays outside of the cluster.
const MACHINES: [&str; 3] = ["a", "b", "client"];

scenario!(two_families: set_up => [
    new_pods_have_both_and_older_ones_stay,
    services_have_their_families,
    published_ports_are_open_on_ipv6,
    policies_hold_on_ipv6,
    a_restart_and_a_flush_change_nothing,
    a_node_that_leaves_cleans_up (after a_restart_and_a_flush_change_nothing),
]);

fn set_up() -> Option<World> {
    let world = machines(&MACHINES)?;
    for (number, name) in (1..).zip(MACHINES) {
        shell(&world, name, &format!("ip address add 2001:db8::{number}/64 dev eth0 nodad"));
    }
    world.form_cluster(&["a"]);
    world.join("b", "a", "worker").expect_ok();
    world.wait_for_nodes("a", 2);
    run_pod(&world, "old", "a");

    world.pontoon("a", &["settings", "set", "ipv6-prefix=fd00:1::/64"]).expect_ok();
    for (node, address) in [("a", "2001:db8::1"), ("b", "2001:db8::2")] {
        wait_until("the node reports IPv6", || {
            let node = world.api_get("a", &format!("/api/v1/nodes/{node}"))?;
            (node["status"]["addresses"][1]["address"] == address).then_some(())
        });
    }
    run_pod(&world, "near", "a");
    run_pod(&world, "far", "b");
    Some(world)
}

fn shell(world: &World, machine: &str, script: &str) -> String {
    world.run_inside(machine, &["sh", "-ec", script]).expect_ok().out
}

fn run_pod(world: &World, name: &str, node: &str) {
    let ports =
        if name == "far" { json!([{"containerPort": 8080, "hostPort": 8099}]) } else { json!([]) };
    let container = json!({"name": "hello", "image": "pontoon.local/hello", "ports": ports});
    let pod = json!({"metadata": {"name": name, "labels": {"app": name}},
        "spec": {"nodeName": node, "containers": [container]}});
    world.api_create("a", "/api/v1/namespaces/default/pods", &pod);
    world.wait_for_pods("a", name, 1);
}

fn addresses(world: &World, pod: &str, field: &str) -> Vec<String> {
    let pod = world.api_get("a", &format!("/api/v1/namespaces/default/pods/{pod}")).unwrap();
    pod["status"][field].as_array().unwrap().iter().map(|one| text(&one["ip"])).collect()
}

fn create_service(world: &World, name: &str, mut spec: Value) -> Value {
    (spec["selector"], spec["ports"][0]["targetPort"]) = (json!({"app": "far"}), json!(8080));
    let service = json!({"metadata": {"name": name}, "spec": spec});
    world.api_create("a", "/api/v1/namespaces/default/services", &service)
}

fn reaches_far(world: &World, host: &str) -> bool {
    world.responding_pod("a", "near", &format!("http://{host}/")).as_deref() == Some("far")
}

fn far_on_ipv6(world: &World) -> String {
    format!("[{}]:8080", addresses(world, "far", "podIPs")[1])
}

/// The response to a client outside of the cluster.
fn get(world: &World, host: &str) -> Option<Value> {
    let (program, url) = (binary().to_string_lossy(), format!("http://{host}/"));
    serde_json::from_str(&world.run_inside("client", &[&program, "hello", "get", &url]).out).ok()
}

fn new_pods_have_both_and_older_ones_stay(world: &World) {
    assert_eq!(addresses(world, "old", "podIPs").len(), 1);
    assert_eq!(addresses(world, "far", "hostIPs")[1], "2001:db8::2");
    assert!(reaches_far(world, &far_on_ipv6(world)));

    let node = world.api_get("a", "/api/v1/nodes/a").unwrap();
    assert_eq!(node["spec"]["podCIDRs"], json!(["10.244.0.0/24", "fd00:1::af4:0/120"]));
}

fn services_have_their_families(world: &World) {
    let ports = json!([{"port": 80}]);
    let both = create_service(
        world,
        "both",
        json!({"ipFamilyPolicy": "RequireDualStack", "ports": ports}),
    );
    create_service(world, "six", json!({"ipFamilies": ["IPv6"], "ports": ports}));
    create_service(
        world,
        "pods",
        json!({"ipFamilies": ["IPv6"], "clusterIP": "None", "ports": ports}),
    );

    let [ipv4, ipv6] = [0, 1].map(|index| text(&both["spec"]["clusterIPs"][index]));
    for host in [&ipv4, &format!("[{ipv6}]"), "six", "pods:8080"] {
        wait_until(&format!("{host} leads to the pod"), || reaches_far(world, host).then_some(()));
    }
}

fn published_ports_are_open_on_ipv6(world: &World) {
    let balancer = |port: u16, policy: &str| json!({"type": "LoadBalancer", "ipFamilyPolicy": policy, "ports": [{"port": port}]});
    create_service(world, "native", balancer(8006, "PreferDualStack"));
    create_service(world, "relayed", balancer(8004, "SingleStack"));
    wait_until("the status has both families", || {
        let service = world.api_get("a", "/api/v1/namespaces/default/services/native")?;
        service["status"]["loadBalancer"].to_string().contains("2001:db8::2").then_some(())
    });

    wait_until("the load balancer answers", || get(world, "[2001:db8::1]:8006"));
    let by_host_port = wait_until("the host port answers", || get(world, "[2001:db8::2]:8099"));
    assert!(text(&by_host_port["client"]).starts_with("[2001:db8::3]"), "{by_host_port}");

    wait_until("IPv4 is served", || get(world, &format!("{}:8004", world.address("a"))));
    assert_eq!(get(world, "[2001:db8::1]:8004"), None);
    world.pontoon("a", &["settings", "set", "ipv6-relay=true"]).expect_ok();
    wait_until("the relay answers", || get(world, "[2001:db8::1]:8004"));

    let ranges = r#"{"spec": {"loadBalancerSourceRanges": ["2001:db8:1::/48"]}}"#;
    world.kubectl("a", &["patch", "service", "relayed", "--patch", ranges]).expect_ok();
    wait_until("the relay keeps other clients out", || {
        get(world, "[2001:db8::1]:8004").is_none().then_some(())
    });
}

fn policies_hold_on_ipv6(world: &World) {
    let spec = json!({"podSelector": {"matchLabels": {"app": "far"}},
        "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "near"}}}]}]});
    let policies = "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies";
    wait_until("a client reaches the pod", || get(world, "[2001:db8::2]:8099"));
    world.api_create("a", policies, &json!({"metadata": {"name": "far"}, "spec": spec}));

    wait_until("the client is kept out", || {
        get(world, "[2001:db8::2]:8099").is_none().then_some(())
    });
    wait_until("the peer is let in", || reaches_far(world, &far_on_ipv6(world)).then_some(()));
    world.kubectl("a", &["delete", "networkpolicy", "far"]).expect_ok();
}

fn a_restart_and_a_flush_change_nothing(world: &World) {
    create_service(world, "kept", json!({"ipFamilies": ["IPv6"], "ports": [{"port": 80}]}));
    let before = addresses(world, "far", "podIPs");
    world.kill_daemon("b");
    shell(world, "a", "nft flush ruleset; ip link delete pontoon0; ip link delete pontoon-vx");

    wait_until("the Service works again", || reaches_far(world, "kept").then_some(()));
    wait_until("the daemon is back", || world.pontoon("b", &["members"]).ok.then_some(()));
    world.wait_for_nodes("a", 2);
    assert_eq!(addresses(world, "far", "podIPs"), before);
}

fn a_node_that_leaves_cleans_up(world: &World) {
    world.pontoon("b", &["leave", "--force"]).expect_ok();
    let left = "nft list tables ip6; ip -6 route show root fd00:1::/64
        cat /proc/sys/net/ipv6/conf/all/forwarding";
    assert_eq!(shell(world, "b", left), "0\n");
}
