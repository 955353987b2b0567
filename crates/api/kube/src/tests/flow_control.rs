//! Tests that stored FlowSchemas and priority levels decide about requests.

use std::time::{Duration, Instant};

use http::Request;
use pontoon_model::flow_control::default_objects;
use pontoon_rbac::Identity;
use serde_json::json;

use super::cluster::{TestCluster, TestResponse};

const GROUP: &str = "/apis/flowcontrol.apiserver.k8s.io/v1";
const SCHEMA_UID: &str = "x-kubernetes-pf-flowschema-uid";
const DEADLINE: Duration = Duration::from_secs(30);

/// Repeats a request until it has the schema with this name.
async fn get_by(cluster: &TestCluster, schema: &str, user: &str, path: &str) -> TestResponse {
    let stored = cluster.get(&format!("{GROUP}/flowschemas/{schema}")).await.json();
    let deadline = Instant::now() + DEADLINE;
    loop {
        let request = Request::get(path).body(String::new()).unwrap();
        let response = cluster.send_as(Identity::new(user, []), request).await;
        if stored["metadata"]["uid"] == response.header(SCHEMA_UID) {
            return response;
        }
        assert!(Instant::now() < deadline, "{user} does not get {schema} for {path}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn a_schema_puts_a_user_into_a_level_without_seats() {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    let cluster = TestCluster::start_with_roles(&default_objects()).await;
    assert_eq!(get_by(&cluster, "probes", "ann", "/livez/ping").await.code, 200);
    let rule = json!({
        "subjects": [{"kind": "User", "user": {"name": "ann"}}],
        "resourceRules":
            [{"verbs": ["list"], "apiGroups": [""], "resources": ["pods"], "namespaces": ["*"]}],
    });
    let spec = json!({"priorityLevelConfiguration": {"name": "jail"}, "rules": [rule]});
    let schema = json!({"metadata": {"name": "ann"}, "spec": spec});
    cluster.create(&format!("{GROUP}/flowschemas"), schema).await;
    // A schema without its level matches nothing.
    assert_eq!(get_by(&cluster, "global-default", "ann", PODS).await.code, 403);
    let response = json!({"type": "Reject"});
    let limited = json!({"nominalConcurrencyShares": 0, "borrowingLimitPercent": 0, "limitResponse": response});
    let level =
        json!({"metadata": {"name": "jail"}, "spec": {"type": "Limited", "limited": limited}});
    let level = cluster.create(&format!("{GROUP}/prioritylevelconfigurations"), level).await;
    let rejected = get_by(&cluster, "ann", "ann", PODS).await;
    assert_eq!((rejected.error_code(), rejected.header("retry-after")), (429, "1"));
    assert_eq!(level["metadata"]["uid"], rejected.header("x-kubernetes-pf-prioritylevel-uid"));
    assert_eq!(get_by(&cluster, "global-default", "bob", PODS).await.code, 403);
    assert_eq!(
        get_by(&cluster, "global-default", "ann", &format!("{PODS}?watch=1")).await.code,
        403
    );
    assert_eq!(get_by(&cluster, "global-default", "ann", "/api").await.code, 200);
}
