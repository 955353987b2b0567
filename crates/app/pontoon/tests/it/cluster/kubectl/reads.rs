//! kubectl commands that read objects of a small cluster.

use super::streams::{StreamProtocol, get_by_port_forward};
use super::{Kubectl, assert_contains};

/// Creates what all checks read, and waits for what the controllers add to it.
pub(super) fn create_objects(kubectl: &Kubectl) {
    kubectl.run("create deployment web --image=pontoon.local/hello --replicas=2 --port=8080");
    kubectl.run("expose deployment web --port=80 --target-port=8080");
    kubectl.run("rollout status deployment web");
    kubectl.run("create configmap conf --from-literal=color=red");
    kubectl.run("create secret generic sec --from-literal=pw=s3cret");
    kubectl.wait_for_field("endpoints web", ".subsets[0].ports[0].port", "8080");
    kubectl.wait_for_field("endpointslices -l app=web", ".items[0].ports[0].port", "8080");
    kubectl.wait_for_event("ScalingReplicaSet", "web");
    let pod = kubectl.field("pods", ".items[0].metadata.name");
    for reason in ["Scheduled", "Started"] {
        kubectl.wait_for_event(reason, &pod);
    }
}

pub(super) fn discovery_lists_the_kinds(kubectl: &Kubectl) {
    assert_contains(&kubectl.run_with_warnings("version"), "Server Version: v1.36");
    let resources = kubectl.run("api-resources");
    for kind in [
        "Namespace",
        "Node",
        "Lease",
        "Pod",
        "ReplicaSet",
        "Deployment",
        "DaemonSet",
        "Service",
        "Endpoints",
        "EndpointSlice",
        "ConfigMap",
        "Secret",
        "ServiceAccount",
        "Event",
    ] {
        assert_contains(&resources, kind);
    }
}

pub(super) fn get_selects_and_formats(kubectl: &Kubectl) {
    // The first node has the first /24 of the pods' addresses.
    let pod_ip_prefix = "10.244.0.";
    assert_contains(&kubectl.run("get deployments"), "2/2");
    assert_contains(&kubectl.run("get all -o wide"), "pontoon.local/hello");
    assert_contains(&kubectl.run("get pods -A -o wide"), pod_ip_prefix);
    assert_contains(&kubectl.run("get deploy web -o yaml"), "kind: Deployment");
    assert_eq!(kubectl.object("deploy web")["status"]["readyReplicas"], 2);
    assert_eq!(kubectl.run("get pods -l app=web -o name").lines().count(), 2);
    assert_eq!(kubectl.run("get pods -l 'app in (web),app!=x' -o name").lines().count(), 2);
    assert_eq!(kubectl.run("get pods -l app=other -o name"), "");
    let on_a =
        kubectl.run("get pods --field-selector=spec.nodeName=a,status.phase=Running -o name");
    assert_eq!(on_a.lines().count(), 2);
    assert_contains(&kubectl.run("get pods --show-labels --sort-by=.metadata.name"), "app=web");
    let columns = kubectl.run("get pods -o custom-columns=N:.metadata.name,I:.status.podIP");
    assert_contains(&columns, pod_ip_prefix);
    assert_contains(
        &kubectl.run("get deploy,rs,svc,endpoints,endpointslices -l app=web"),
        "service/web",
    );
    assert_contains(&kubectl.expect_error("get pod nosuch"), "pods \"nosuch\" not found");
    assert_contains(&kubectl.expect_error("get nosuch"), "doesn't have a resource type");
    assert_contains(
        &kubectl.expect_error("get pods --field-selector=foo=bar"),
        "field label not supported: foo",
    );
}

pub(super) fn a_watch_begins_with_existing_pods(kubectl: &Kubectl) {
    let mut watch = kubectl.spawn("get pods -w");
    for start in ["NAME", "web-", "web-"] {
        let line = watch.next_line();
        assert!(line.starts_with(start), "{line}");
    }
    // The server ends this watch. `--request-timeout` would also end the requests of a slow client.
    let path = "/api/v1/namespaces/default/pods?watch=true&timeoutSeconds=1";
    let events = kubectl.run(&format!("get --raw {path}"));
    assert_eq!(events.lines().count(), 2, "one for each pod: {events}");
}

/// The description of each kind contains what is particular to it.
pub(super) fn describe_knows_each_kind(kubectl: &Kubectl) {
    for (object, expected) in [
        ("node a", "control-plane"),
        ("namespace default", "Active"),
        ("deployment web", "NewReplicaSetAvailable"),
        ("rs", "2 Running"),
        ("pods", "Started container hello"),
        ("service web", "TargetPort:"),
        ("endpoints web", "8080"),
        ("endpointslices", "web-"),
        ("configmap conf", "red"),
        ("secret sec", "6 bytes"),
        ("serviceaccount default", "default"),
        ("events", "Scheduled"),
    ] {
        assert_contains(&kubectl.run(&format!("describe {object}")), expected);
    }
}

pub(super) fn explain_shows_schemas(kubectl: &Kubectl) {
    assert_contains(&kubectl.run("explain deployment.spec.replicas"), "Number of desired pods");
    assert_contains(&kubectl.run("explain pod.spec.containers.livenessProbe"), "failureThreshold");
}

pub(super) fn auth_shows_users_and_permissions(kubectl: &Kubectl) {
    assert_contains(&kubectl.run("auth whoami"), "admin");
    assert_eq!(kubectl.run("auth can-i create pods"), "yes\n");
    assert_contains(&kubectl.run("auth whoami --as=eve"), "eve");
    kubectl.run("get pods");
    assert_contains(&kubectl.expect_error("get pods --as=eve"), "cannot list resource \"pods\"");
}

pub(super) fn events_and_raw_paths_are_served(kubectl: &Kubectl) {
    assert_contains(&kubectl.run("events --for deployment/web"), "ScalingReplicaSet");
    assert_eq!(kubectl.run("get --raw /readyz"), "ok");
    let metrics = kubectl.run("get --raw /api/v1/nodes/a/proxy/metrics/resource");
    let of_web = r#"memory_working_set_bytes{container="hello",namespace="default",pod="web-"#;
    assert_contains(&metrics, of_web);
}

pub(super) fn port_forward_reaches_a_service(kubectl: &Kubectl) {
    let response = get_by_port_forward(kubectl, "service/web :80", "/x", StreamProtocol::WebSocket);
    assert_contains(&response, r#""path":"/x""#);
}
