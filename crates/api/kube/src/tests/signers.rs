//! Tests of CertificateSigningRequests: who is recorded as the requester, and who may approve and
//! sign.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{Method, Request};
use pontoon_model::certificate_request::CLIENT_SIGNER;
use pontoon_model::resource::{CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, Resource};
use pontoon_rbac::Identity;
use rcgen::{CertificateParams, DnType, KeyPair};
use serde_json::{Value, json};

use super::cluster::{TestCluster, json_request};

const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";

fn request(signer: &str, group: &str) -> Value {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::OrganizationName, group);
    let pem = params.serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap();
    json!({"metadata": {"name": "r"}, "spec": {
        "request": STANDARD.encode(pem), "signerName": signer, "usages": ["client auth"],
        "username": "admin",
    }})
}

/// Lets the user write requests in any way, and use the verb on the signer.
fn grant(user: &str, verb: &str, signer: &str) -> [(&'static Resource, Value); 2] {
    let groups = ["certificates.k8s.io"];
    let resources = ["", "/approval", "/status"].map(|s| format!("certificatesigningrequests{s}"));
    let rules = json!([
        {"apiGroups": groups, "resources": resources, "verbs": ["*"]},
        {"apiGroups": groups, "resources": ["signers"], "verbs": [verb], "resourceNames": [signer]},
    ]);
    let binding = json!({
        "metadata": {"name": user},
        "roleRef": {"kind": "ClusterRole", "name": user},
        "subjects": [{"kind": "User", "name": user}],
    });
    let role = json!({"metadata": {"name": user}, "rules": rules});
    [(CLUSTER_ROLES, role), (CLUSTER_ROLE_BINDINGS, binding)]
}

#[tokio::test]
async fn a_request_is_approved_and_signed_by_those_with_the_verbs() {
    let roles = [
        grant("ann", "approve", "example.com/other"),
        grant("approver", "approve", "example.com/*"),
        grant("signer", "sign", "example.com/a"),
    ];
    let cluster = TestCluster::start_with_roles(&roles.concat()).await;
    let create = json_request(Method::POST, REQUESTS, &request("example.com/a", "dev"));
    let created = cluster.send_as(Identity::new("ann", []), create).await;
    assert_eq!(created.json()["spec"]["username"], "ann", "{}", created.text());
    let approved = json!({"status": {"conditions": [{"type": "Approved", "status": "True"}]}});
    let issued = json!({"status": {"certificate": STANDARD.encode("-----BEGIN CERTIFICATE-----")}});
    for (user, part, patch, code) in [
        ("ann", "", &json!({"spec": {"signerName": "example.com/other"}}), 200),
        ("ann", "/approval", &approved, 403),
        ("signer", "/approval", &approved, 403),
        ("signer", "/status", &approved, 422),
        ("approver", "/approval", &approved, 200),
        ("approver", "/status", &issued, 403),
        ("signer", "/status", &issued, 200),
    ] {
        let request = Request::patch(format!("{REQUESTS}/r{part}"));
        let request = request.header("content-type", "application/merge-patch+json");
        let request = request.body(patch.to_string()).unwrap();
        let response = cluster.send_as(Identity::new(user, []), request).await;
        assert_eq!(response.code, code, "{user} {part}: {}", response.text());
    }
    let read = cluster.get(&format!("{REQUESTS}/r/approval")).await.json();
    assert_eq!(read["status"]["certificate"], issued["status"]["certificate"]);
    assert!(read["status"]["conditions"][0]["lastUpdateTime"].is_string());
    let selected = format!("{REQUESTS}?fieldSelector=spec.signerName%3Dexample.com/a");
    assert_eq!(cluster.get(&selected).await.json()["items"][0]["metadata"]["name"], "r");

    let master = cluster.post(REQUESTS, &request(CLIENT_SIGNER, "system:masters")).await;
    assert!(master.error_message().contains("system:masters group is not allowed"));
    let mut malformed = request(CLIENT_SIGNER, "dev");
    malformed["spec"]["request"] = json!("AA==");
    assert_eq!(cluster.post(REQUESTS, &malformed).await.error_code(), 422);
}
