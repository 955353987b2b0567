//! Tests of what this API passes to admission, and of what it makes of the answers. Policies show
//! that, since they see the same request as webhooks.

use std::time::{Duration, Instant};

use http::{Method, Request};
use pontoon_apiserver::AdmissionNotes;
use pontoon_rbac::Identity;
use serde_json::{Value, json};

use super::cluster::{TestCluster, TestResponse, json_request, pod};

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_PAUSE: Duration = Duration::from_millis(10);

fn alice() -> Identity {
    Identity::new("alice".to_owned(), ["system:masters".to_owned()])
}

/// A cluster with a policy that fails for every request to these resources, with this message.
async fn failing_for(resources: &[&str], message: &str, actions: &[&str]) -> TestCluster {
    let cluster = TestCluster::start().await;
    cluster.create("/api/v1/namespaces/default/pods", pod("p")).await;
    let rule = |resources: &[&str]| json!({"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": resources});
    let spec = json!({
        "matchConstraints": {"resourceRules": [rule(resources), rule(&["secrets"])]},
        "validations": [{"expression": "false", "messageExpression": message}],
        "auditAnnotations": [{"key": "user", "valueExpression": "string(request.userInfo.username)"}],
    });
    let with_name = |spec: Value| json!({"metadata": {"name": "p"}, "spec": spec});
    cluster.create(&format!("{GROUP}/validatingadmissionpolicies"), with_name(spec)).await;
    let binding = with_name(json!({"policyName": "p", "validationActions": actions}));
    cluster.create(&format!("{GROUP}/validatingadmissionpolicybindings"), binding).await;
    let (secrets, probe) =
        ("/api/v1/namespaces/default/secrets?dryRun=All", json!({"metadata": {"name": "s"}}));
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let response = cluster.post(secrets, &probe).await;
        if response.code != 201 || response.headers.contains_key("warning") {
            return cluster;
        }
        assert!(Instant::now() < deadline, "the policy has no effect");
        tokio::time::sleep(POLL_PAUSE).await;
    }
}

#[tokio::test]
async fn connections_and_tokens_are_admitted_with_their_options() {
    let resources = ["pods/*", "services/proxy", "nodes/proxy", "serviceaccounts/token"];
    let message = "[request.userInfo.username, request.operation, object.kind, \
                   object.?command[0].orValue(object.?path.orValue('-'))].join(' ')";
    let cluster = failing_for(&resources, message, &["Deny"]).await;
    for (method, path, seen) in [
        (Method::GET, "pods/p/exec?command=ls&stdout=1", "CONNECT PodExecOptions ls"),
        (Method::POST, "pods/p/attach?stdout=1", "CONNECT PodAttachOptions -"),
        (Method::POST, "pods/p/portforward?ports=80", "CONNECT PodPortForwardOptions -"),
        (Method::GET, "pods/p/proxy/a", "CONNECT PodProxyOptions /a"),
        (Method::DELETE, "services/s/proxy/b", "CONNECT ServiceProxyOptions /b"),
        (Method::GET, "nodes/n/proxy/pods", "CONNECT NodeProxyOptions /pods"),
        (Method::POST, "serviceaccounts/default/token", "CREATE TokenRequest -"),
    ] {
        let scope = if path.starts_with("nodes") { "" } else { "namespaces/default/" };
        let request = json_request(method, &format!("/api/v1/{scope}{path}"), &json!({}));
        let (code, _, message) = cluster.send_as(alice(), request).await.error();
        assert!(code == 422 && message.ends_with(&format!("alice {seen}")), "{path}: {message}");
    }
    let read = cluster.get("/api/v1/namespaces/default/pods/p/status").await;
    assert_eq!(read.code, 200);
}

#[tokio::test]
async fn each_write_returns_its_warnings_and_its_annotations_for_the_audit_log() {
    let message = "[request.operation, request.options.kind, string(request.dryRun)].join(' ')";
    let cluster = failing_for(&["configmaps"], message, &["Warn"]).await;
    let (map, one) = (json!({"metadata": {"name": "a"}}), format!("{MAPS}/a"));
    let delete = |path: &str| Request::delete(path).body(String::new()).unwrap();
    for (request, seen) in [
        (json_request(Method::POST, MAPS, &map), "CREATE CreateOptions false"),
        (
            json_request(Method::PUT, &format!("{one}?dryRun=All"), &map),
            "UPDATE UpdateOptions true",
        ),
        (delete(&format!("{one}?dryRun=All")), "DELETE DeleteOptions true"),
        (delete(MAPS), "DELETE DeleteOptions false"),
    ] {
        let response = cluster.server.handle(alice(), request).await;
        let notes = response.extensions().get::<AdmissionNotes>().cloned().unwrap_or_default();
        let response = TestResponse::of(response).await;
        assert!(response.code < 300, "{}", response.text());
        assert!(response.header("warning").contains(seen), "{seen}: {:?}", response.headers);
        assert_eq!(notes.audit["p/user"], "alice");
    }
}
