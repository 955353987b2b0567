//! kubectl with nodes: cordon, drain, taints, labels, leases and DaemonSets. Also rolling updates
//! over two nodes.

use std::path::Path;

use super::{Kubectl, assert_contains, firewall, rollout};
use crate::cluster::misuse::{ListenerProtocol, occupy_port};
use crate::harness::{require, scenario};
use crate::world::wait_until;

/// A DaemonSet, which runs a pod on each node.
const MONITOR: &str = "
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: monitor}
spec:
  selector: {matchLabels: {app: monitor}}
  template:
    metadata: {labels: {app: monitor}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: main, image: pontoon.local/hello}]
";

scenario!(two_nodes: set_up => [
    rollout::updates_lose_no_request,
    rollout::a_deployment_is_rolled_back_and_paused (after rollout::updates_lose_no_request),
    leases_are_renewed,
    the_api_has_a_service,
    the_api_proxies_to_pods_and_services,
    a_daemon_set_is_updated,
    a_daemon_set_is_rolled_back (after a_daemon_set_is_updated),
    nodes_are_cordoned_and_drained,
    a_taint_evicts_pods,
    selectors_and_requests_restrict_nodes,
    a_host_port_belongs_to_one_pod,
    a_host_port_stays_open_while_its_shim_is_silent,
    a_pod_waits_for_a_used_host_port,
    firewall::it_closes_a_host_port_unless_that_has_an_exception,
    firewall::a_program_that_starts_later_gets_a_loopback_port,
    read_only_cgroups_make_a_node_unready,
    a_strict_firewall_makes_a_node_unready,
]);

/// The managers a and b, with [`MONITOR`].
fn set_up() -> Option<Kubectl> {
    let kubectl = Kubectl::with_cluster(&["a", "b"])?;
    kubectl.apply(MONITOR);
    kubectl.run("rollout status ds/monitor");
    Some(kubectl)
}

fn a_daemon_set_is_updated(kubectl: &Kubectl) {
    // Two changes of the DaemonSet: a variable, and the annotation by which `restart` works.
    kubectl.run("set env ds/monitor X=1");
    kubectl.run("rollout status ds/monitor");
    kubectl.run("rollout restart ds/monitor");
    kubectl.run("rollout status ds/monitor");
    assert_contains(
        &kubectl.run("describe ds monitor"),
        "Number of Nodes Scheduled with Available Pods: 2",
    );
}

/// The API server proxies requests to pods on all nodes, and to the pods of a service. The pods
/// respond with a description of the request.
fn the_api_proxies_to_pods_and_services(kubectl: &Kubectl) {
    let get = |path: &str| {
        let response = kubectl.run(&format!("get --raw /api/v1/namespaces/default/{path}"));
        serde_json::from_str::<serde_json::Value>(&response).unwrap()
    };
    let pods = kubectl.run("get pods -l app=monitor -o jsonpath={.items[*].metadata.name}");
    assert_eq!(pods.split_whitespace().count(), 2, "{pods}");
    for pod in pods.split_whitespace() {
        let response = get(&format!("pods/{pod}:8080/proxy/a/b?c=d"));
        assert_eq!((&response["pod"], &response["path"]), (&pod.into(), &"/a/b?c=d".into()));
    }
    kubectl.run("create service clusterip monitor --tcp=80:8080");
    kubectl.wait_for_field("endpoints monitor", ".subsets[0].ports[0].port", "8080");
    let service_pod = get("services/monitor:80/proxy/")["pod"].clone();
    assert!(pods.split_whitespace().any(|pod| service_pod == pod), "{service_pod}");
    kubectl.run("delete service monitor");
}

/// The DaemonSet has three revisions: the manifest, the variable `X`, and the restart. It can be
/// rolled back to each.
fn a_daemon_set_is_rolled_back(kubectl: &Kubectl) {
    let history = kubectl.run("rollout history ds/monitor");
    // A line begins with the number of its revision.
    for line in ["\n1 ", "\n2 ", "\n3 "] {
        assert_contains(&history, line);
    }
    assert_contains(&kubectl.run("rollout history ds/monitor --revision=2"), "X:\t1");
    kubectl.run("rollout undo ds/monitor --to-revision=1");
    kubectl.run("rollout status ds/monitor");
    assert_eq!(kubectl.field("ds monitor", ".spec.template.spec.containers[0].env"), "");
    assert_contains(&kubectl.run("get controllerrevisions"), "daemonset.apps/monitor");
    // A revision that is restored gets the next number instead of its old one.
    let history = kubectl.run("rollout history ds/monitor");
    assert!(history.contains("\n4 ") && !history.contains("\n1 "), "{history}");
    assert_contains(&kubectl.run("rollout undo ds/monitor"), "rolled back");
    kubectl.run("rollout status ds/monitor");
    assert_contains(&kubectl.run("rollout history ds/monitor"), "\n5 ");
}

/// A node whose firewall drops pods' packets is not ready and gets no new pods, but keeps those
/// that it has.
fn a_strict_firewall_makes_a_node_unready(kubectl: &Kubectl) {
    let nft = require("nft");
    let nft = nft.to_str().unwrap();
    run_pod_on_b(kubectl, "kept");
    let run_nft = |command: &str| {
        kubectl.world.run_inside("b", &[nft, command]).expect_ok();
    };
    run_nft("add table inet strict");
    run_nft("add chain inet strict guard { type filter hook forward priority 0; policy drop; }");
    let ready = ".status.conditions[?(@.type==\"Ready\")]";
    kubectl.wait_for_field("node b", &format!("{ready}.reason"), "FirewallBlocksPods");
    assert_contains(&kubectl.field("node b", &format!("{ready}.message")), "chain guard");
    // The taints are `not-ready` and `network-unavailable`. None has the effect `NoExecute`.
    kubectl.wait_for_field("node b", ".spec.taints[*].effect", "NoSchedule NoSchedule");
    assert_contains(&kubectl.run("get node b"), "NotReady");
    let nodes = kubectl.world.json("a", &["node", "ls"]);
    let nodes = nodes["nodes"].as_array().unwrap();
    let node = nodes.iter().find(|node| node["name"] == "b").unwrap();
    assert!(node["status"] == "NotReady" && node["keepsPods"] == true, "{node}");
    assert_eq!(kubectl.field("pod kept", &format!("{ready}.status")), "True");
    run_nft("delete table inet strict");
    kubectl.wait_for_field("node b", &format!("{ready}.status"), "True");
    kubectl.wait_for_field("node b", ".spec.taints[*].effect", "");
}

/// A node whose cgroups are read-only is not ready, and recovers when they are writable.
fn read_only_cgroups_make_a_node_unready(kubectl: &Kubectl) {
    // With cgroup v1, each controller has its own mount.
    let memory = "/sys/fs/cgroup/memory";
    let mount = if Path::new(memory).exists() { memory } else { "/sys/fs/cgroup" };
    let remount = |mode: &str| {
        let mode = format!("remount,bind,{mode}");
        kubectl.world.run_inside("b", &["mount", "-o", &mode, mount]).expect_ok();
    };
    let ready = ".status.conditions[?(@.type==\"Ready\")]";
    remount("ro");
    kubectl.wait_for_field("node b", &format!("{ready}.reason"), "CgroupsNotReady");
    assert_contains(&kubectl.field("node b", &format!("{ready}.message")), "mount -o remount,rw");
    // The taint follows the condition, and only the taint keeps pods away.
    let taint = r#".spec.taints[?(@.effect=="NoSchedule")].key"#;
    wait_until("the node has a taint", || {
        kubectl.field("node b", taint).contains("node.kubernetes.io/not-ready").then_some(())
    });
    kubectl.apply(&pod_on_b("late", ""));
    assert_contains(
        &kubectl.wait_for_event("FailedScheduling", "late"),
        "node.kubernetes.io/not-ready",
    );
    remount("rw");
    kubectl.wait_for_field("node b", &format!("{ready}.status"), "True");
    kubectl.run("wait --for=condition=Ready pod/late --timeout=60s");
}

/// The service `kubernetes` leads to the managers, and its address is in their certificates.
fn the_api_has_a_service(kubectl: &Kubectl) {
    // It has the first address of the service range.
    kubectl.wait_for_field("svc kubernetes", ".spec.clusterIP", "10.96.0.1");
    let managers = kubectl.field("nodes", ".items[*].status.addresses[0].address");
    kubectl.wait_for_field("endpoints kubernetes", ".subsets[0].addresses[*].ip", &managers);
    let config = kubectl.world.data_dir("a").join("admin.kubeconfig");
    let binary = require("kubectl");
    let binary = binary.to_str().unwrap();
    let get_readyz = |server: &str| {
        let args = [binary, "--kubeconfig", config.to_str().unwrap(), "--server", server];
        kubectl.world.run_inside("b", &[&args[..], &["get", "--raw", "/readyz"]].concat())
    };
    wait_until("the service has a manager as endpoint", || {
        get_readyz("https://10.96.0.1").ok.then_some(())
    });
}

/// The leader renews a Lease for every node that is alive.
fn leases_are_renewed(kubectl: &Kubectl) {
    for node in ["a", "b"] {
        let described = wait_until("the node has a lease", || {
            let described = kubectl.run(&format!("describe node {node}"));
            described.contains("HolderIdentity").then_some(described)
        });
        assert_contains(&described, &format!("HolderIdentity:  {node}"));
        let lease = format!("-n kube-node-lease lease {node}");
        let owner_uid = kubectl.field(&lease, ".metadata.ownerReferences[0].uid");
        assert_eq!(owner_uid, kubectl.field(&format!("node {node}"), ".metadata.uid"));
        let renewed_before = kubectl.field(&lease, ".spec.renewTime");
        wait_until("the lease is renewed", || {
            (kubectl.field(&lease, ".spec.renewTime") > renewed_before).then_some(())
        });
    }
}

fn nodes_are_cordoned_and_drained(kubectl: &Kubectl) {
    kubectl.run("cordon b");
    assert_contains(&kubectl.run("get nodes"), "Ready,SchedulingDisabled");
    kubectl.run("create deployment web --image=pontoon.local/hello --replicas=2");
    kubectl.run("rollout status deploy/web");
    assert_eq!(kubectl.field("pods -l app=web", ".items[*].spec.nodeName"), "a a");
    kubectl.run("uncordon b");
    assert_contains(&kubectl.expect_error("drain a"), "cannot delete DaemonSet-managed Pods");
    let drained = kubectl.run_with_warnings("drain a --ignore-daemonsets --timeout=60s");
    assert_contains(&drained, "node/a drained");
    wait_until("the pods run on the other node", || {
        let nodes = kubectl.try_run("get pods -l app=web -o jsonpath={.items[*].spec.nodeName}");
        (nodes.out == "b b").then_some(())
    });
    kubectl.run("rollout status deploy/web");
    kubectl.run("uncordon a");
    assert_contains(&kubectl.run("uncordon a"), "already uncordoned");
}

/// A taint evicts the DaemonSet's pod from a node until the DaemonSet tolerates it.
fn a_taint_evicts_pods(kubectl: &Kubectl) {
    kubectl.run("taint node a keep=out:NoExecute");
    kubectl.wait_for_field("pods -l app=monitor", ".items[*].spec.nodeName", "b");
    assert_contains(
        &kubectl.expect_error("taint node a keep=out:NoExecute"),
        "--overwrite is false",
    );
    let tolerate =
        r#"'{"spec":{"template":{"spec":{"tolerations":[{"key":"keep","operator":"Exists"}]}}}}'"#;
    kubectl.run(&format!("patch ds monitor -p {tolerate}"));
    kubectl.run("rollout status ds/monitor");
    assert_eq!(kubectl.field("ds monitor", ".status.numberReady"), "2");
    kubectl.run("taint node a keep-");
}

/// Node selectors and resource requests restrict where pods run.
fn selectors_and_requests_restrict_nodes(kubectl: &Kubectl) {
    let pod = "
apiVersion: v1
kind: Pod
metadata: {name: choosy}
spec:
  nodeSelector: {disk: ssd}
  containers: [{name: main, image: pontoon.local/hello}]
";
    kubectl.apply(pod);
    let message = kubectl.wait_for_event("FailedScheduling", "choosy");
    assert_contains(
        &message,
        "0/2 nodes are available: 2 node(s) didn't match Pod's node affinity/selector.",
    );
    kubectl.run("label node b disk=ssd");
    kubectl.run("wait --for=condition=Ready pod/choosy --timeout=60s");
    assert_eq!(kubectl.field("pod choosy", ".spec.nodeName"), "b");
    // A pod that may run on any node, but requests 900 CPUs.
    let big = pod.replace("choosy", "big").replace("nodeSelector: {disk: ssd}", "nodeName: ''");
    let big = big.replace("hello}]", "hello, resources: {requests: {cpu: '900'}}}]");
    kubectl.apply(&big);
    assert_contains(&kubectl.wait_for_event("FailedScheduling", "big"), "2 Insufficient cpu.");
}

/// A pod with these ports, which may run only on b.
pub(super) fn pod_on_b(name: &str, ports: &str) -> String {
    format!(
        "
apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  nodeSelector: {{kubernetes.io/hostname: b}}
  containers: [{{name: main, image: pontoon.local/hello, ports: [{ports}]}}]
"
    )
}

/// Starts a pod on b, and waits until it is ready.
fn run_pod_on_b(kubectl: &Kubectl, name: &str) {
    kubectl.apply(&pod_on_b(name, ""));
    kubectl.run(&format!("wait --for=condition=Ready pod/{name} --timeout=60s"));
}

/// A host port belongs to one pod of a node, and port 53 does not keep other pods from using the
/// cluster's DNS.
fn a_host_port_belongs_to_one_pod(kubectl: &Kubectl) {
    let ports = "{containerPort: 8080, hostPort: 18080}, {containerPort: 5353, hostPort: 53}, \
                 {containerPort: 5353, hostPort: 53, protocol: UDP}";
    kubectl.apply(&pod_on_b("port1", ports));
    kubectl.run("wait --for=condition=Ready pod/port1 --timeout=60s");
    kubectl.apply(&pod_on_b("port2", ports));
    assert_contains(
        &kubectl.wait_for_event("FailedScheduling", "port2"),
        "1 node(s) didn't have free ports",
    );
    let node_ip = kubectl.field("pod port1", ".status.hostIP");
    let url = format!("http://{node_ip}:18080/");
    let binary = crate::world::binary().to_str().unwrap();
    wait_until("the host port reaches the pod", || {
        let result = kubectl.world.run_inside("a", &[binary, "hello", "get", &url]);
        result.out.contains("\"pod\":\"port1\"").then_some(())
    });
    run_pod_on_b(kubectl, "neighbour");
    kubectl.run("create service clusterip monitor --tcp=80:8080");
    wait_until("another pod on b finds a service by its name", || {
        kubectl.world.responding_pod("a", "neighbour", "http://monitor/").map(drop)
    });
    kubectl.run("delete service monitor");
}

/// A daemon that starts gives up waiting for a shim after some seconds, and adopts its pod later.
fn a_host_port_stays_open_while_its_shim_is_silent(kubectl: &Kubectl) {
    let world = &kubectl.world;
    let serve = |name: &str, port: u16| {
        kubectl.apply(&pod_on_b(name, &format!("{{containerPort: 8080, hostPort: {port}}}")));
        let url = format!("http://{}:{port}/", world.address("b"));
        let binary = crate::world::binary().to_str().unwrap();
        let answers = move || world.run_inside("a", &[binary, "hello", "get", &url]).ok;
        wait_until("the host port reaches the pod", || answers().then_some(()));
        answers
    };
    let answers = serve("silent", 18082);
    kubectl.run("wait --for=condition=Ready pod/silent --timeout=60s");
    let program = world.run_inside("b", &["pgrep", "--newest", "-x", "-f", "/pontoon hello"]).out;
    let status = world.run_inside("b", &["cat", &format!("/proc/{}/status", program.trim())]).out;
    let shim = status.lines().find_map(|line| line.strip_prefix("PPid:")).unwrap().trim();

    world.run_inside("b", &["kill", "-STOP", shim]).expect_ok();
    world.kill_daemon("b");
    wait_until("the node waits for the pod", || {
        let waits_for = world.json_or_null("b", &["status"])["waitsFor"].to_string();
        waits_for.contains("pod default/silent is still being recovered").then_some(())
    });
    // The port of a new pod shows that this daemon has written its rules.
    drop(serve("later", 18083));
    let (has_answered, pods) = (answers(), kubectl.run("get --raw /api/v1/nodes/b/proxy/pods"));
    world.run_inside("b", &["kill", "-CONT", shim]).expect_ok();
    assert!(has_answered, "the host port is closed");
    assert_contains(&pods, "\"name\":\"silent\"");

    world.wait_for_adoption("a", [&"silent".to_owned()]);
    kubectl.run("delete pod silent later");
}

/// A pod waits for a host port that a program of the host uses.
fn a_pod_waits_for_a_used_host_port(kubectl: &Kubectl) {
    let occupied = occupy_port(&kubectl.world, "b", 18081, ListenerProtocol::Tcp).unwrap();
    kubectl.apply(&pod_on_b("port3", "{containerPort: 8080, hostPort: 18081}"));
    let message = kubectl.wait_for_event("FailedCreatePodSandBox", "port3");
    assert_contains(&message, "18081/tcp is in use by");
    drop(occupied);
    kubectl.run("wait --for=condition=Ready pod/port3 --timeout=60s");
}
