//! Commands that read: discovery, schemas, tables, `describe`, watches, permissions and logs.

use pontoon_apiserver::{WriteOptions, WrittenPart};
use pontoon_model::resource::{NODES, PODS};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};

use super::cluster::{TestCluster, pod};
use super::kubectl::{ClusterKubectl, rows};
use super::roles::binding;

const PODS_PATH: &str = "/api/v1/namespaces/default/pods";

#[tokio::test]
async fn discovery_and_versions() {
    let Some(kubectl) = ClusterKubectl::start().await else { return };
    // An older kubectl warns of the distance.
    let version = kubectl.run(&["version"], "").await.stdout;
    assert!(version.contains("Server Version: v1.36.0+pontoon-0.1.0"), "{version}");
    let resources = kubectl.ok("api-resources").await;
    for expected in ["deployments deploy apps/v1 true Deployment", "nodes no v1 false Node"] {
        let expected: Vec<&str> = expected.split(' ').collect();
        assert!(rows(&resources).contains(&expected), "{resources}");
    }
    let by_verb = kubectl.ok("api-resources --verbs=list --namespaced=true -o name").await;
    assert!(by_verb.lines().any(|line| line == "endpointslices.discovery.k8s.io"), "{by_verb}");
    let versions = kubectl.ok("api-versions").await;
    assert!(versions.lines().any(|line| line == "coordination.k8s.io/v1"), "{versions}");
    assert_eq!(kubectl.ok("get --raw=/readyz").await, "ok");
    let info = kubectl.ok("cluster-info").await;
    assert!(info.contains("is running at"), "{info}");
}

#[tokio::test]
async fn explain_shows_the_schemas() {
    let Some(kubectl) = ClusterKubectl::start().await else { return };
    let pod = kubectl.ok("explain pod.spec.containers.image").await;
    assert!(pod.contains("FIELD: image <string>"), "{pod}");
    assert!(pod.contains("Container image name."), "{pod}");
    let all = kubectl.ok("explain deployments --recursive").await;
    assert!(all.contains("progressDeadlineSeconds"), "{all}");
    let port = kubectl.ok("explain service.spec.ports.targetPort").await;
    assert!(port.contains("IntOrString"), "{port}");
    let subnet = kubectl.ok("explain network.spec.subnet").await;
    assert!(subnet.contains("FIELD: subnet <string>"), "{subnet}");
    let required = kubectl.ok("explain deployment.spec").await;
    assert!(required.contains("-required-"), "{required}");
    assert!(kubectl.fails("explain pod.spec.nosuch").await.contains("does not exist"));
}

#[tokio::test]
async fn get_prints_tables_of_pods() {
    let Some(kubectl) = ClusterKubectl::start().await else { return };
    let none = kubectl.run(&["get", "pods"], "").await;
    assert_eq!((none.ok, none.stderr.trim()), (true, "No resources found in default namespace."));
    for name in ["a", "b"] {
        kubectl.cluster.create(PODS_PATH, pod(name)).await;
    }
    let table = kubectl.ok("get pods").await;
    assert_eq!(rows(&table)[0], ["NAME", "READY", "STATUS", "RESTARTS", "AGE"]);
    assert_eq!(rows(&table)[1][..4], ["a", "0/1", "Pending", "0"]);
    let wide = kubectl.ok("get po -o wide -A").await;
    assert!(wide.starts_with("NAMESPACE"), "{wide}");
    assert!(wide.contains("NOMINATED NODE"), "{wide}");
    let labels = kubectl.ok("get pods -l app=b --show-labels --no-headers").await;
    assert!(labels.starts_with("b ") && labels.trim_end().ends_with("app=b"), "{labels}");
    let column = kubectl.ok("get pods -L app --sort-by=.metadata.name").await;
    assert!(column.contains("APP"), "{column}");
    assert_eq!(kubectl.ok("get pods --field-selector metadata.name=b -o name").await, "pod/b\n");
    assert_eq!(kubectl.ok("get pods --chunk-size=1 -o name").await, "pod/a\npod/b\n");
    let one: Value = serde_json::from_str(&kubectl.ok("get pod a -o json").await).unwrap();
    assert_eq!((&one["kind"], &one["metadata"]["name"]), (&json!("Pod"), &json!("a")));
    assert!(kubectl.ok("get pods -o yaml").await.contains("kind: List"));
    assert_eq!(
        kubectl.ok("get pods -o jsonpath={.items[*].spec.containers[0].name}").await,
        "main main"
    );
    assert_eq!(
        kubectl.fails("get pod nosuch").await,
        "Error from server (NotFound): pods \"nosuch\" not found\n"
    );
    assert!(kubectl.fails("get nosuch").await.contains("doesn't have a resource type"));
    assert!(kubectl.ok("get all").await.contains("pod/a"));
}

#[tokio::test]
async fn get_and_describe_work_for_every_kind() {
    let Some(kubectl) = ClusterKubectl::start().await else { return };
    kubectl.ok("create namespace n").await;
    kubectl.ok("create configmap c --from-literal=k=v").await;
    kubectl.ok("create secret generic s --from-literal=k=v").await;
    kubectl.ok("create serviceaccount sa").await;
    kubectl.ok("create deployment d --image=pontoon.local/hello --replicas=2").await;
    kubectl.ok("create service clusterip svc --tcp=80:8080").await;
    let made = kubectl.cluster.create(PODS_PATH, pod("p")).await;
    kubectl.cluster.create("/api/v1/nodes", json!({"metadata": {"name": "n1"}})).await;
    kubectl
        .cluster
        .create(
            "/apis/coordination.k8s.io/v1/namespaces/default/leases",
            json!({"metadata": {"name": "l"}, "spec": {"holderIdentity": "me"}}),
        )
        .await;
    kubectl.cluster.create("/api/v1/namespaces/default/events", json!({
        "metadata": {"name": "e"}, "involvedObject": {"kind": "Pod", "name": "p", "namespace": "default", "uid": made["metadata"]["uid"]},
        "type": "Warning", "reason": "Failed", "message": "it failed",
        "firstTimestamp": "2026-11-23T10:00:00Z", "lastTimestamp": "2026-11-23T10:00:00Z"})).await;
    let objects = "ns/n cm/c secret/s sa/sa deploy/d svc/svc pod/p node/n1";
    for (command, heading) in [("get -o wide", "NAME "), ("describe", "Name:")] {
        let output = kubectl.ok(&format!("{command} {objects}")).await;
        let headings = output.lines().filter(|line| line.starts_with(heading));
        assert_eq!(headings.count(), objects.split(' ').count(), "{output}");
    }
    assert!(kubectl.ok("describe pod p").await.contains("it failed"));
    assert!(kubectl.ok("get events -o wide").await.contains("it failed"));
    assert!(kubectl.ok("events").await.contains("it failed"));
    assert!(kubectl.ok("get leases").await.contains("me"));
    assert!(kubectl.ok("describe lease l").await.contains("Holder Identity"));
    for kind in ["rs", "ds", "ep", "endpointslices"] {
        assert!(kubectl.run(&["get", kind], "").await.ok, "{kind}");
    }
}

#[tokio::test]
async fn get_watch_prints_new_rows() {
    let Some(kubectl) = ClusterKubectl::start().await else { return };
    kubectl.cluster.create(PODS_PATH, pod("a")).await;
    let mut child = kubectl.spawn("get pods -w");
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut next = async || lines.next_line().await.unwrap().unwrap();
    assert!(next().await.starts_with("NAME"));
    assert!(next().await.starts_with("a "));
    kubectl.cluster.create(PODS_PATH, pod("b")).await;
    assert!(next().await.starts_with("b "));
    kubectl.ok("delete pod b").await;
    assert!(next().await.starts_with("b "));
    child.kill().await.unwrap();
}

#[tokio::test]
async fn wait_returns_at_a_condition_or_deletion() {
    let Some(kubectl) = ClusterKubectl::start().await else { return };
    kubectl.cluster.create(PODS_PATH, pod("a")).await;
    let waiting = kubectl.ok("wait --for=condition=Ready pod/a --timeout=60s");
    let ready = async {
        let status = json!({"metadata": {"name": "a"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        let (namespace, options) = (Some("default"), WriteOptions::default());
        let objects = &kubectl.cluster.objects;
        objects.update(PODS, namespace, "a", status, WrittenPart::Status, &options).await.unwrap();
    };
    let (output, ()) = tokio::join!(waiting, ready);
    assert_eq!(output, "pod/a condition met\n");
    let waiting = kubectl.ok("wait --for=delete pod/a --timeout=60s");
    let (output, _) = tokio::join!(waiting, kubectl.ok("delete pod a"));
    assert!(output.is_empty() || output == "pod/a condition met\n", "{output}");
}

#[tokio::test]
async fn auth_commands() {
    let own = [binding("eve", "view", Some("default"))];
    let cluster = TestCluster::start_with_roles(&own);
    let Some(kubectl) = ClusterKubectl::start_in(cluster).await else { return };
    assert_eq!(kubectl.ok("auth can-i create pods").await, "yes\n");
    assert_eq!(kubectl.ok("auth can-i get pods --subresource=log -n kube-system").await, "yes\n");
    let whoami = kubectl.ok("auth whoami").await;
    assert!(whoami.contains("admin") && whoami.contains("system:masters"), "{whoami}");
    let list = kubectl.ok("auth can-i --list").await;
    assert!(list.contains("*.*"), "{list}");
    let whoami = kubectl.ok("auth whoami --as=eve --as-group=devs").await;
    assert!(whoami.contains("eve") && whoami.contains("devs"), "{whoami}");
    assert_eq!(kubectl.ok("auth can-i list pods --as=eve").await, "yes\n");
    kubectl.fails("auth can-i delete pods --as=eve").await;
    let list = kubectl.ok("auth can-i --list --as=eve").await;
    assert!(list.contains("pods/log") && !list.contains("*.*"), "{list}");
    let without_metadata = r#"{"apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview",
        "spec": {"user": "eve", "nonResourceAttributes": {"path": "/metrics", "verb": "get"}}}"#;
    kubectl.ok_with("create -f -", without_metadata).await;
    let refused = kubectl.fails("get secrets --as=eve").await;
    assert!(refused.contains("User \"eve\" cannot list resource \"secrets\""), "{refused}");
}

#[tokio::test]
async fn roles_are_created_and_reconciled() {
    let Some(kubectl) = ClusterKubectl::start().await else { return };
    kubectl.ok("create role reader --verb=get,list --resource=pods,pods/log").await;
    kubectl.ok("create rolebinding ann --role=reader --user=ann --serviceaccount=default:a").await;
    let bindings = kubectl.ok("get rolebindings ann -o wide").await;
    let expected = ["NAME", "ROLE", "AGE", "USERS", "GROUPS", "SERVICEACCOUNTS"];
    assert_eq!(rows(&bindings)[0], expected);
    assert!(bindings.contains("Role/reader") && bindings.contains("default/a"), "{bindings}");
    let more = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "Role",
        "metadata": {"name": "reader", "namespace": "default"},
        "rules": [{"verbs": ["watch"], "apiGroups": [""], "resources": ["pods"]}],
    });
    let output = kubectl.run(&["auth", "reconcile", "-f", "-"], &more.to_string()).await;
    assert!(output.ok && output.stdout.contains("reconciled"), "{}", output.stderr);
    assert!(output.stderr.contains("missing rules added"), "{}", output.stderr);
    let verbs = kubectl.ok("get role reader -o jsonpath={.rules[*].verbs[*]}").await;
    assert_eq!(verbs, "get list watch");
}

/// Creates a pod on a fake node, with the status that the node would report in this phase:
/// `Running` or `Pending`.
pub(super) async fn run_pod_on(kubectl: &ClusterKubectl, name: &str, node: &str, phase: &str) {
    let cluster = &kubectl.cluster;
    if cluster.objects.get(NODES, None, node).await.is_err() {
        cluster.create("/api/v1/nodes", json!({"metadata": {"name": node}})).await;
    }
    cluster.create(PODS_PATH, pod(name)).await;
    cluster.bind_pod(name, node).await;
    let state = if phase == "Running" {
        json!({"running": {}})
    } else {
        json!({"waiting": {"reason": "ContainerCreating"}})
    };
    let status = json!({"metadata": {"name": name}, "status": {"phase": phase,
        "containerStatuses": [{"name": "main", "image": "i", "imageID": "", "ready": true, "restartCount": 0, "state": state}]}});
    let options = WriteOptions::default();
    cluster
        .objects
        .update(PODS, Some("default"), name, status, WrittenPart::Status, &options)
        .await
        .unwrap();
}

#[tokio::test]
async fn logs_come_from_the_node() {
    let Some(kubectl) = ClusterKubectl::start().await else { return };
    run_pod_on(&kubectl, "p", "n1", "Running").await;
    assert_eq!(kubectl.ok("logs p").await, "one\ntwo\n");
    assert_eq!(
        kubectl.ok("logs -f p -c main --tail=5 --timestamps --since=10s").await,
        "one\ntwo\n"
    );
    let requests = kubectl.cluster.nodes.requests.lock().clone();
    assert_eq!(requests[0], "/logs/default/p/main");
    assert_eq!(
        requests[1],
        "/logs/default/p/main?follow=true&timestamps=true&tailLines=5&sinceSeconds=10"
    );
    run_pod_on(&kubectl, "young", "n1", "Pending").await;
    assert_eq!(
        kubectl.fails("logs young").await,
        "Error from server (BadRequest): container \"main\" in pod \"young\" is waiting to start: ContainerCreating\n"
    );
    let unreachable_node = "n2";
    run_pod_on(&kubectl, "lost", unreachable_node, "Running").await;
    // `kubectl` would repeat the request for ten seconds.
    let failed = kubectl.cluster.get(&format!("{PODS_PATH}/lost/log")).await;
    assert!(failed.error_message().contains("cannot reach node n2"), "{}", failed.text());
    kubectl.cluster.create(PODS_PATH, pod("unbound")).await;
    assert_eq!(kubectl.ok("logs unbound").await, "");
    // All connections to nodes are closed.
    let mut open = kubectl.cluster.nodes.open.subscribe();
    open.wait_for(|count| *count == 0).await.unwrap();
}

#[tokio::test]
async fn raw_requests_reach_pods_by_proxy() {
    let Some(kubectl) = ClusterKubectl::start().await else { return };
    super::proxy::serve_web(&kubectl.cluster).await;
    let path = "/api/v1/namespaces/default/services/web:80/proxy/a?b=c";
    let output = kubectl.ok(&format!("get --raw={path}")).await;
    assert!(output.starts_with("10.244.0.7:8080 GET /a?b=c\n"), "{output}");
}

#[tokio::test]
async fn tokens_are_created_for_service_accounts() {
    let Some(kubectl) = ClusterKubectl::start().await else { return };
    kubectl.ok("create serviceaccount web").await;
    let token = kubectl.ok("create token web").await;
    assert_eq!(token.trim_end().split('.').count(), 3, "{token}");
    kubectl.ok("create secret generic s").await;
    let options =
        "--duration=20m --audience=vault --bound-object-kind=Secret --bound-object-name=s";
    let request = kubectl.ok(&format!("create token web {options} -o json")).await;
    let request: Value = serde_json::from_str(&request).unwrap();
    assert_eq!(request["spec"]["audiences"], json!(["vault"]));
    assert_eq!(request["spec"]["expirationSeconds"], 1200);
    assert_eq!(request["spec"]["boundObjectRef"]["name"], "s");
}
