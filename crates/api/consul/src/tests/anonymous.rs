//! Tests of what clients can't do if they have no token and aren't root.

use std::sync::Arc;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Full};
use serde_json::json;

use super::{ConsulFixture, fixture, fixture_with_acls};
use crate::acl::DefaultPolicy;
use crate::caller::Caller;

const DENIED: &str = "403 Permission denied: \"";
const FULL: &str = "500 database space exceeded: clients without a token";

impl ConsulFixture {
    /// Sends a `PUT` from an unprivileged user of the worker `two`. Returns the status and the body.
    async fn put_as_user(&self, uri: &str, body: impl ToString) -> String {
        let body = Full::new(Bytes::from(body.to_string()));
        let request = Request::put(uri).body(body).unwrap();
        let is_operator = false;
        let caller = self.server.caller_policy(Caller::forwarded("two", is_operator));
        let (head, body) = self.server.clone().handle(request, caller).await.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        format!("{} {}", head.status.as_u16(), String::from_utf8_lossy(&body))
    }

    async fn expect_as_user(&self, uri: &str, body: impl ToString, start: &str) {
        let reply = self.put_as_user(uri, body).await;
        assert!(reply.starts_with(start), "{uri:.60}: {reply}");
    }

    fn add_kubernetes_service(&self, name: &str) {
        let mut catalog = self.cluster.catalog.lock();
        Arc::make_mut(&mut catalog).service_names.insert(name.to_owned());
    }
}

#[tokio::test]
async fn a_user_adds_no_address_to_a_kubernetes_service() {
    const AGENT: &str = "/v1/agent/service/register";
    const CATALOG: &str = "/v1/catalog/register";
    let fixture = fixture().await;
    let instance = |id: &str, address: &str| json!({"ID": id, "Name": "Web", "Address": address});
    let on_node =
        |address: &str, service| json!({"Node": "ext", "Address": address, "Service": service});
    let external = json!({"ID": "ext", "Service": "web"});
    fixture.expect_as_user(AGENT, instance("old", "10.1.1.1"), "200").await;
    fixture.expect_as_user(CATALOG, on_node("10.2.2.2", &external), "200").await;
    fixture.add_kubernetes_service("web");

    let new = json!({"ID": "new", "Service": "web"});
    let txn_service = json!([{"Service": {"Verb": "set", "Node": "ext", "Service": new}}]);
    let txn_node =
        json!([{"Node": {"Verb": "set", "Node": {"Node": "ext", "Address": "10.6.6.6"}}}]);
    for (uri, body) in [
        (AGENT, instance("new", "10.1.1.1")),
        (AGENT, instance("old", "10.6.6.6")),
        (AGENT, json!({"Name": "consul"})),
        (CATALOG, on_node("10.2.2.2", &new)),
        (CATALOG, on_node("10.6.6.6", &external)),
        ("/v1/txn", txn_service),
        ("/v1/txn", txn_node),
    ] {
        fixture.expect_as_user(uri, body, DENIED).await;
    }

    // What exists keeps working, and root can add more.
    let mut again = instance("old", "10.1.1.1");
    again["Check"] = json!({"TTL": "60s"});
    fixture.expect_as_user(AGENT, again, "200").await;
    fixture.expect_as_user("/v1/agent/check/pass/service:old", "", "200").await;
    fixture.expect_as_user(CATALOG, on_node("10.2.2.2", &external), "200").await;
    fixture.expect_as_user(AGENT, json!({"Name": "other"}), "200").await;
    fixture.put(AGENT, instance("of-root", "10.3.3.3").to_string()).await;
    assert_eq!(fixture.get("/v1/catalog/service/web").await.json().as_array().unwrap().len(), 3);
    fixture.expect_as_user("/v1/agent/service/deregister/old", "", "200").await;
}

#[tokio::test]
async fn only_the_anonymous_token_is_anonymous() {
    let fixture = fixture_with_acls(DefaultPolicy::Allow).await;
    fixture.add_kubernetes_service("web");
    let token = fixture.request("PUT", "/v1/acl/bootstrap", "").await.json();
    let register = "/v1/agent/service/register";

    fixture.expect_as_user(register, r#"{"Name":"web"}"#, DENIED).await;
    let with_token = format!("{register}?token={}", token["SecretID"].as_str().unwrap());
    fixture.expect_as_user(&with_token, r#"{"Name":"web"}"#, "200").await;
}

#[tokio::test]
async fn users_fill_only_a_part_of_the_store() {
    const QUOTA: u64 = 1 << 20;
    let fixture = fixture().await;
    fixture.store.set_quota(Some(QUOTA));
    // The cluster's own data doesn't count.
    fixture.store.put("/registry/other", vec![0; 300 << 10]).await.unwrap();
    let (large, small) = ("a".repeat(50 << 10), "a".repeat(3 << 10));

    for key in ["1", "2", "3"] {
        fixture.expect_as_user(&format!("/v1/kv/large/{key}"), &large, "200").await;
    }
    fixture.expect_as_user("/v1/kv/large/4", &large, FULL).await;
    fixture.expect_as_user("/v1/session/create", r#"{"Checks":[]}"#, "200").await;

    // Root may write more, and then users can only change and delete.
    assert!(fixture.put("/v1/kv/of-root", "a".repeat(150 << 10)).await);
    let leases = fixture.store.leases().len();
    for (uri, body) in [
        ("/v1/kv/small", small.as_str()),
        ("/v1/txn", r#"[{"KV":{"Verb":"set","Key":"small"}}]"#),
        ("/v1/session/create", r#"{"TTL":"60s"}"#),
        ("/v1/agent/service/register", r#"{"Name":"web"}"#),
        ("/v1/catalog/register", r#"{"Node":"ext","Address":"10.1.1.1"}"#),
        ("/v1/event/fire/deploy", ""),
    ] {
        fixture.expect_as_user(uri, body, FULL).await;
    }
    assert_eq!(fixture.store.leases().len(), leases);
    fixture.expect_as_user("/v1/kv/large/1", "b".repeat(50 << 10), "200").await;
    assert_eq!(fixture.get("/v1/kv/large/2").await.status, StatusCode::OK);

    let delete = r#"[{"KV":{"Verb":"delete-tree","Key":"large/"}}]"#;
    fixture.expect_as_user("/v1/txn", delete, "200").await;
    fixture.expect_as_user("/v1/kv/small", &small, "200").await;
}
