//! Servers that have only IPv6, one of them behind a firewall that lets nothing in.

use serde_json::json;

use super::mesh::{Capture, Mesh};
use crate::harness::{require, scenario, tests};
use crate::workload::Workload;
use crate::world::{World, binary, machines, text, wait_until};

const NODES: [&str; 4] = ["a", "b", "c", "home"];

scenario!(without_ipv4: set_up => [
    pods_reach_each_other_and_the_api,
    sites_and_load_balancers_are_served,
    the_leader_is_replaced,
]);

tests![a_backup_is_restored_on_a_new_server];

fn machines_without_ipv4(names: &[&str]) -> Option<World> {
    let world = machines(names)?;
    for (number, node) in (1..).zip(names) {
        let script = format!(
            "ip -4 address flush dev eth0; ip address add 2001:db8::{number}/64 dev eth0 nodad"
        );
        world.run_inside(node, &["sh", "-c", &script]).expect_ok();
    }
    Some(world)
}

fn set_up() -> Option<Mesh> {
    require("tcpdump");
    let mesh = Mesh::new(machines_without_ipv4(&NODES)?, &NODES);
    let firewall = "nft 'table inet router { chain input { type filter hook input priority 0;
        iifname eth0 meta l4proto { tcp, udp } ct state new drop; }; }'";
    mesh.shell("home", firewall).expect_ok();

    mesh.world.form_cluster(&NODES[..3]);
    mesh.world.join("home", "a", "worker").expect_ok();
    mesh.world.wait_for_nodes("a", NODES.len());
    Some(mesh.with_pods())
}

fn pods_reach_each_other_and_the_api(mesh: &Mesh) {
    let capture = Capture::start(mesh);
    mesh.wait_until_all_reach_all();
    assert!(!capture.shows_marker());

    for node in ["b", "home"] {
        let pod = &mesh.pod(node).0;
        let call = ["exec", pod, "--", "/pontoon", "hello", "api", "/version"];
        wait_until("the pod reaches the API", || mesh.world.pontoon("a", &call).ok.then_some(()));
    }
    mesh.in_pod("b", "timeout 5 bash -c ': > /dev/tcp/2001:db8::1/2377'").expect_ok();

    // The tests' own network has no IPv6, so kubectl runs on a node.
    let kubectl = mesh.world.kubectl_command("a", &["get", "nodes"]);
    let words = std::iter::once(kubectl.get_program()).chain(kubectl.get_args());
    let words: Vec<_> = words.map(|word| word.to_str().unwrap()).collect();
    mesh.world.run_inside("a", &words).expect_ok();

    let refusal = mesh.world.pontoon("a", &["settings", "set", "encryption=false"]).expect_error();
    assert!(refusal.contains("needs encryption"), "{refusal}");
}

fn sites_and_load_balancers_are_served(mesh: &Mesh) {
    let (world, ports) = (&mesh.world, json!([{"port": 8004, "targetPort": 8080}]));
    let spec = json!({"type": "LoadBalancer", "selector": {"app": "hello"}, "ports": ports});
    let services = "/api/v1/namespaces/default/services";
    world.api_create("a", services, &json!({"metadata": {"name": "hello"}, "spec": spec}));
    let backend = json!({"service": {"name": "hello", "port": {"number": 8004}}});
    let site = json!({"metadata": {"name": "hello"}, "spec": {"defaultBackend": backend}});
    world.api_create("a", "/apis/networking.k8s.io/v1/namespaces/default/ingresses", &site);

    let address = wait_until("the load balancer has an address", || {
        let service = world.api_get("a", &format!("{services}/hello"))?;
        service["status"]["loadBalancer"]["ingress"].get(1).map(|point| text(&point["ip"]))
    });
    assert_eq!(address, "2001:db8::2");
    for port in [8004, 80] {
        let get = format!("{} hello get 'http://[{address}]:{port}/'", binary().display());
        wait_until("a pod answers", || {
            mesh.shell("home", &get).out.contains("hello-").then_some(())
        });
    }
}

fn the_leader_is_replaced(mesh: &Mesh) {
    let world = &mesh.world;
    world.kill("a");
    wait_until("the others go on", || {
        let node = world.api_get("b", "/api/v1/nodes/a")?;
        let conditions = node["status"]["conditions"].as_array()?;
        conditions.iter().any(|one| one["status"] == "Unknown").then_some(())
    });

    let logs = ["logs", &mesh.pod("home").0];
    wait_until("a manager reaches the home", || world.pontoon("b", &logs).ok.then_some(()));
    assert!(mesh.reaches("home", "c"));
}

fn a_backup_is_restored_on_a_new_server() {
    let Some(world) = machines_without_ipv4(&["lost", "new", "worker"]) else { return };
    world.form_cluster(&["lost"]);
    world.run_app("lost", "web", &Workload::hello());
    let [target, password] = ["backups", "password"]
        .map(|name| world.machine_dir("new").join(name).display().to_string());
    std::fs::write(&password, "a long password").unwrap();
    world.pontoon("lost", &["backup", "setup", &target, "--password-file", &password]).expect_ok();
    world.pontoon("lost", &["backup", "now"]).expect_ok();
    world.kill("lost");

    world.pontoon("new", &["backup", "restore", &target, "--password-file", &password]).expect_ok();
    world.wait_for_pods("new", "web", 1);
    world.join("worker", "new", "worker").expect_ok();
    world.wait_for_nodes("new", 2);
}
