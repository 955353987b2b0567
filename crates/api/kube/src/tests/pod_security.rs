//! What Pod Security does beyond the answers that `reference` compares with kube-apiserver's.

use std::sync::Arc;

use bytes::Bytes;
use http::{Method, Request};
use http_body_util::Full;
use pontoon_apiserver::{AdmissionNotes, ClientRequest, WriteOptions, WrittenPart};
use pontoon_model::names::{ANNOTATION_CONTAINER, LABEL_DOCKER_CONTAINER};
use pontoon_model::pod_security::{AUDIT_ENFORCED, AUDIT_VIOLATIONS};
use pontoon_model::resource::{POD_TEMPLATES, PODS};
use pontoon_rbac::Identity;
use serde_json::{Value, json};

use super::cluster::{TestCluster, TestResponse, json_request, pod};

const IN_DEFAULT: &str = "/api/v1/namespaces/default/pods";

async fn patch(cluster: &TestCluster, path: &str, metadata: Value) -> TestResponse {
    let request = Request::patch(path).header("content-type", "application/merge-patch+json");
    cluster.send(request.body(json!({"metadata": metadata}).to_string()).unwrap()).await
}

/// A cluster whose namespace `default` enforces `baseline`, and audits `restricted`.
async fn guarded() -> TestCluster {
    let cluster = TestCluster::start().await;
    let labels = json!({
        "pod-security.kubernetes.io/enforce": "baseline",
        "pod-security.kubernetes.io/audit": "restricted",
    });
    let labelled = patch(&cluster, "/api/v1/namespaces/default", json!({"labels": labels})).await;
    assert_eq!(labelled.code, 200);
    cluster
}

fn on_host(name: &str) -> Value {
    let mut pod = pod(name);
    pod["spec"]["hostPID"] = json!(true);
    pod
}

#[tokio::test]
async fn the_level_holds_for_the_clusters_own_writes() {
    let cluster = guarded().await;
    let (namespace, options) = (Some("default"), WriteOptions::default());
    let refused = cluster.objects.create(PODS, namespace, on_host("a"), &options).await;
    assert!(refused.unwrap_err().message.contains("host namespaces (hostPID=true)"));
    cluster.objects.create(PODS, namespace, pod("a"), &options).await.unwrap();
}

#[tokio::test]
async fn dockers_settings_are_checked_however_they_are_written() {
    let cluster = guarded().await;
    cluster.create(IN_DEFAULT, pod("a")).await;
    let with =
        |settings: Value| json!({"annotations": {ANNOTATION_CONTAINER: settings.to_string()}});
    let of_another = with(json!({"id": "0a"}));
    for path in [format!("{IN_DEFAULT}/a"), format!("{IN_DEFAULT}/a/status")] {
        let refused = patch(&cluster, &path, of_another.clone()).await;
        assert!(refused.error_message().ends_with("must not set id)"), "{}", refused.text());
        assert_eq!(patch(&cluster, &path, with(json!({"user": path}))).await.code, 200);
    }
    let mut binding = json!({"metadata": of_another, "target": {"kind": "Node", "name": "n"}});
    binding["metadata"]["name"] = json!("a");
    let refused = cluster.post(&format!("{IN_DEFAULT}/a/binding"), &binding).await;
    assert!(refused.error_message().contains("cannot set the annotation"), "{}", refused.text());
    // Only a node can write the pod of one of its containers; a controller acts for a client.
    let label = json!({"labels": {LABEL_DOCKER_CONTAINER: "true"}});
    assert_eq!(patch(&cluster, &format!("{IN_DEFAULT}/a"), label).await.error_code(), 403);
    let mut mirror = on_host("b");
    mirror["metadata"]["labels"][LABEL_DOCKER_CONTAINER] = json!("true");
    mirror["metadata"]["annotations"] = of_another["annotations"].clone();
    assert_eq!(cluster.post(IN_DEFAULT, &mirror).await.error_code(), 403);
    let mut controlled = mirror.clone();
    controlled["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "u"}]);
    let options = WriteOptions::default();
    let create = |pod: Value| cluster.objects.create(PODS, Some("default"), pod, &options);
    assert_eq!(create(controlled).await.unwrap_err().code, 403);
    create(mirror).await.unwrap();
}

#[tokio::test]
async fn the_audit_log_gets_the_violations_also_of_a_refused_pod() {
    let cluster = guarded().await;
    for (pod, code) in [(pod("a"), 201), (on_host("b"), 403)] {
        let request = json_request(Method::POST, IN_DEFAULT, &pod).map(Full::<Bytes>::from);
        let response = cluster.server.handle(Identity::admin(), request).await;
        assert_eq!(response.status(), code);
        let AdmissionNotes { warnings, audit } = response.extensions().get().unwrap();
        assert!(warnings.is_empty());
        assert_eq!(audit[AUDIT_ENFORCED], "baseline:latest");
        let violations = &audit[AUDIT_VIOLATIONS];
        assert!(violations.starts_with(r#"would violate PodSecurity "restricted:latest": "#));
    }
}

#[tokio::test]
async fn a_client_can_have_new_templates_refused() {
    let cluster = guarded().await;
    let template = json!({"metadata": {"name": "t"}, "template": {"spec": on_host("a")["spec"]}});
    let request = Arc::new(ClientRequest::refusing_templates());
    let (objects, options) = (cluster.objects.for_client(request.clone()), WriteOptions::default());
    let namespace = Some("default");
    let refused = objects.create(POD_TEMPLATES, namespace, template.clone(), &options).await;
    assert_eq!(refused.unwrap_err().code, 403);
    let mut older = cluster.create("/api/v1/namespaces/default/podtemplates", template).await;
    older["metadata"] = json!({"labels": {"a": "b"}});
    let update = |body: Value| {
        objects.update(POD_TEMPLATES, namespace, "t", body, WrittenPart::None, &options)
    };
    update(older.clone()).await.unwrap();
    assert_eq!(request.notes().warnings.len(), 1);
    older["template"]["spec"]["hostname"] = json!("other");
    assert_eq!(update(older).await.unwrap_err().code, 403);
}
