//! Services whose only pod terminates, and the Service `kube-dns` beside a user's name server.

use serde_json::{Value, json};

use super::Kubectl;
use crate::world::wait_until;

fn hello_pod(name: &str, node: &str) -> Value {
    let container = json!({"name": "main", "image": "pontoon.local/hello"});
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}},
        "spec": {"nodeName": node, "containers": [container]},
    })
}

pub(super) fn terminating_endpoints_serve_under_each_traffic_policy(kubectl: &Kubectl) {
    // The server gets its stop signal at once, and goes on: it ignores this one.
    let mut server = hello_pod("slow", "a");
    server["spec"]["os"] = json!({"name": "linux"});
    server["spec"]["terminationGracePeriodSeconds"] = json!(600);
    server["spec"]["containers"][0]["lifecycle"] = json!({"stopSignal": "SIGWINCH"});
    server["spec"]["containers"][0]["readinessProbe"] =
        json!({"tcpSocket": {"port": 8080}, "periodSeconds": 1});
    for pod in [server, hello_pod("near", "a"), hello_pod("far", "b")] {
        kubectl.apply(&pod.to_string());
    }
    for (name, policy) in [("1-cluster", "Cluster"), ("2-local", "Local")] {
        let spec = json!({
            "type": "NodePort", "selector": {"app": "slow"}, "ports": [{"port": 80, "targetPort": 8080}],
            "internalTrafficPolicy": policy, "externalTrafficPolicy": policy,
        });
        let metadata = json!({"name": name, "labels": {"app": "slow"}});
        let service =
            json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec});
        kubectl.apply(&service.to_string());
    }
    kubectl.run("wait --for=condition=Ready pod slow near far --timeout=60s");

    kubectl.run("delete pod slow --wait=false");
    let slices = "endpointslices -l kubernetes.io/service-name=1-cluster";
    kubectl.wait_for_field(slices, ".items[*].endpoints[*].conditions.terminating", "true");
    let successes = || {
        let metrics = kubectl.run("get --raw /api/v1/nodes/a/proxy/metrics/probes");
        let is_of_server =
            |line: &&str| line.contains(r#"pod="slow""#) && line.contains("successful");
        metrics
            .lines()
            .find(is_of_server)
            .and_then(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
    };
    // Three more probes take longer than the pod waits for its stop signal.
    let before = successes().expect("the probe has made the pod ready");
    wait_until("the terminating pod is still probed", || {
        successes().filter(|now| *now > before + 3)
    });

    let world = &kubectl.world;
    let at_node = |node: &str, service: &str| {
        let port = kubectl.field(&format!("service {service}"), ".spec.ports[0].nodePort");
        format!("{}:{port}", world.address(node))
    };
    for (client, server, is_served) in [
        ("near", "1-cluster".to_owned(), true),
        ("far", "1-cluster".to_owned(), true),
        ("near", at_node("a", "1-cluster"), true),
        ("far", at_node("a", "1-cluster"), true),
        ("far", at_node("c", "1-cluster"), true),
        ("near", "2-local".to_owned(), true),
        ("far", "2-local".to_owned(), false),
        ("near", at_node("a", "2-local"), true),
        ("far", at_node("a", "2-local"), true),
        ("far", at_node("b", "2-local"), true),
    ] {
        let responders = world.responding_pods("a", client, &format!("http://{server}/"), 3);
        assert_eq!(responders, vec!["slow"; 3 * usize::from(is_served)], "{client} to {server}");
    }
    kubectl.run("delete pod slow near far --grace-period=1");
    kubectl.run("delete service -l app=slow");
}

pub(super) fn a_manifest_of_coredns_takes_kube_dns_over(kubectl: &Kubectl) {
    let (service, address) = ("service kube-dns -n kube-system", "10.96.0.10");
    let set = |value: &str| kubectl.world.pontoon("a", &["settings", "set", value]).expect_ok();
    kubectl.wait_for_field(service, ".spec.clusterIP", address);

    let ports = json!([
        {"name": "dns", "port": 53, "protocol": "UDP"},
        {"name": "dns-tcp", "port": 53, "protocol": "TCP"},
        {"name": "metrics", "port": 9153, "protocol": "TCP"},
    ]);
    let manifest = json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": "kube-dns", "namespace": "kube-system"},
        "spec": {"selector": {"k8s-app": "kube-dns"}, "clusterIP": address, "ports": ports},
    });
    // kubectl warns that it has not created the Service itself.
    kubectl.run_with_input("apply -f -", &manifest.to_string()).expect_ok();
    assert_eq!(kubectl.field(service, ".spec.ports[*].name"), "dns dns-tcp metrics");

    kubectl.run(&format!("delete {service} --wait=false"));
    kubectl.wait_for_field(service, ".spec.ports[*].name", "dns dns-tcp");
    set("kube-dns=false");
    wait_until("the name is free for a chart", || {
        kubectl.run(&format!("get {service} --ignore-not-found")).is_empty().then_some(())
    });
    set("kube-dns=true");
    kubectl.wait_for_field(service, ".spec.clusterIP", address);
}
