//! Tests for users from an OpenID Connect issuer: their tokens, and who can name the issuer.

use std::time::Duration;

use http::{Method, Request};
use pontoon_model::resource::CLUSTER_ROLE_BINDINGS;
use pontoon_oidc::FakeIssuer;
use pontoon_rbac::Identity;
use serde_json::{Value, json};

use super::cluster::{TestCluster, TestResponse, json_request};
use super::roles::binding;

const SYSTEM: &str = "/api/v1/namespaces/kube-system";
const ISSUER_URL: &str = "settings.pontoon.io/oidc-issuer-url";
const WHOAMI: &str = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
const REVIEWS: &str = "/apis/authentication.k8s.io/v1/tokenreviews";

async fn annotate(cluster: &TestCluster, user: Identity, path: &str, all: Value) -> TestResponse {
    let request = Request::patch(path).header("content-type", "application/merge-patch+json");
    let body = json!({"metadata": {"annotations": all}}).to_string();
    cluster.send_as(user, request.body(body).unwrap()).await
}

/// A cluster that trusts an issuer, and in which the issuer's group `dev` can view.
async fn cluster_with_issuer() -> (TestCluster, FakeIssuer) {
    let (_, mut viewers) = binding("dev", "view", None);
    viewers["subjects"][0]["kind"] = json!("Group");
    viewers["subjects"][0]["name"] = json!("oidc:dev");
    let bindings = [(CLUSTER_ROLE_BINDINGS, viewers), binding("bob", "cluster-admin", None)];
    let (cluster, issuer) =
        tokio::join!(TestCluster::start_with_roles(&bindings), FakeIssuer::start());
    let set = annotate(&cluster, Identity::admin(), SYSTEM, json!(issuer.annotations())).await;
    assert_eq!(set.code, 200, "{}", set.text());
    (cluster, issuer)
}

async fn send(cluster: &TestCluster, token: &str, method: Method, path: &str) -> TestResponse {
    let mut request = json_request(method, path, &json!({}));
    request.headers_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    cluster.send_as(Identity::anonymous(), request).await
}

#[tokio::test]
async fn a_token_has_the_roles_of_its_groups_while_its_issuer_is_set() {
    let (cluster, issuer) = cluster_with_issuer().await;
    let token = issuer.token(&json!({"groups": ["dev", "system:masters"], "jti": "1"}));
    let user = json!({
        "username": "oidc:eve",
        "groups": ["oidc:dev", "oidc:system:masters", "system:authenticated"],
        "extra": {"authentication.kubernetes.io/credential-id": ["JTI=1"]},
    });
    let whoami = send(&cluster, &token, Method::POST, WHOAMI).await;
    assert_eq!(whoami.json()["status"]["userInfo"], user);
    let get = async |token: &str, path: &str| send(&cluster, token, Method::GET, path).await.code;
    assert_eq!(get(&token, "/api/v1/pods").await, 200);
    assert_eq!(get(&token, "/api/v1/secrets").await, 403);
    assert_eq!(get(&issuer.token(&json!({})), "/api/v1/pods").await, 403);
    assert_eq!(get(&issuer.token(&json!({"exp": 1})), "/api/v1/pods").await, 401);

    let review = async |spec: Value| {
        cluster.post(REVIEWS, &json!({"spec": spec})).await.json()["status"].clone()
    };
    let audiences = [pontoon_tokens::ISSUER];
    let valid = json!({"authenticated": true, "user": user, "audiences": audiences});
    assert_eq!(review(json!({"token": token})).await, valid);
    assert_eq!(review(json!({"token": token, "audiences": ["a", audiences[0]]})).await, valid);
    for (spec, why) in [
        (json!({"token": token, "audiences": ["pontoon"]}), "other audiences"),
        (json!({"token": issuer.token(&json!({"exp": 1}))}), "expired"),
    ] {
        let status = review(spec).await;
        assert_ne!(status["authenticated"], true);
        assert!(status["error"].as_str().unwrap().contains(why), "{status}");
    }

    annotate(&cluster, Identity::admin(), SYSTEM, json!({ISSUER_URL: null})).await;
    assert_eq!(get(&token, "/api/v1/pods").await, 401);
}

#[tokio::test]
async fn only_administrators_change_who_can_sign_in() {
    let (cluster, issuer) = cluster_with_issuer().await;
    let bob = || Identity::new("bob", []);
    let other_setting = json!({"settings.pontoon.io/failover-delay": "1s"});
    assert_eq!(annotate(&cluster, bob(), SYSTEM, other_setting).await.code, 200);
    let prefix = "settings.pontoon.io/oidc-groups-prefix";
    for change in [json!({ISSUER_URL: "https://id.example"}), json!({prefix: ""}), Value::Null] {
        let (code, _, message) = annotate(&cluster, bob(), SYSTEM, change.clone()).await.error();
        assert!(code == 403 && message.contains("only administrators"), "{message}");
        // A subresource either refuses the change, or ignores it.
        annotate(&cluster, bob(), &format!("{SYSTEM}/status"), change.clone()).await;
        let mut namespace = cluster.get(SYSTEM).await.json();
        namespace["metadata"]["annotations"] = change;
        let finalize = json_request(Method::PUT, &format!("{SYSTEM}/finalize"), &namespace);
        cluster.send_as(bob(), finalize).await;
    }
    let stored = &cluster.get(SYSTEM).await.json()["metadata"]["annotations"];
    assert_eq!(stored[ISSUER_URL], issuer.annotations()[ISSUER_URL]);
    assert!(stored[prefix].is_null());
    let reserved = annotate(&cluster, Identity::admin(), SYSTEM, json!({prefix: "system:"})).await;
    assert_eq!(reserved.error_code(), 422);
}

#[tokio::test]
async fn an_issuer_that_hangs_holds_up_only_its_own_users() {
    let (cluster, issuer) = cluster_with_issuer().await;
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    cluster.create(accounts, json!({"metadata": {"name": "web"}})).await;
    let of_account = cluster.create(&format!("{accounts}/web/token"), json!({})).await;
    let (token, hanging) = (issuer.token(&json!({})), issuer.hang().await);
    let others = async {
        while issuer.requests() == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let token = of_account["status"]["token"].as_str().unwrap();
        assert_eq!(send(&cluster, token, Method::POST, WHOAMI).await.code, 201);
        assert_eq!(send(&cluster, "a.b.c", Method::POST, WHOAMI).await.code, 401);
        drop(hanging);
    };
    let (waiting, ()) = tokio::join!(send(&cluster, &token, Method::POST, WHOAMI), others);
    assert_eq!(waiting.code, 201, "it has waited for the issuer, and not timed out");
}
