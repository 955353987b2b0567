//! Tests of ACLs: tokens, policies and roles.
//!
//! Many tests read a key that does not exist, to see what a token permits: the status is 404 with
//! permission to read it, and 403 without.

mod bypasses;
mod command;
mod endpoints;
mod messages;
mod prefix;
mod requests;
mod setting;

use std::sync::Arc;

use ::http::{Request, StatusCode};
use bytes::Bytes;
use http_body_util::Full;
use pontoon_store::{Put, Range, Read, Txn};
use serde_json::{Value, json};

use super::{ConsulFixture, ConsulReply, fixture_with_acls};
use crate::acl::DefaultPolicy;
use crate::keyspace::{ACL_TOKENS, ACL_VERSION, acl_expiration};

const ANONYMOUS: &str = "00000000-0000-0000-0000-000000000002";
const MANAGEMENT: &str = "00000000-0000-0000-0000-000000000001";
/// A valid UUID that no token, policy or role has as its ID or secret.
const UNKNOWN_ID: &str = "11111111-0000-0000-0000-000000000009";

/// A test server with ACLs enabled, and the secret of a management token.
struct AclFixture {
    fixture: ConsulFixture,
    management: String,
}

/// Enables ACLs and creates the initial management token.
async fn acl_fixture(default_policy: DefaultPolicy) -> AclFixture {
    let fixture = fixture_with_acls(default_policy).await;
    let response = fixture.request("PUT", "/v1/acl/bootstrap", "").await;
    assert_eq!(response.status, StatusCode::OK, "{}", response.text());
    let management = response.json()["SecretID"].as_str().unwrap().to_owned();
    AclFixture { fixture, management }
}

/// A server that denies requests by default.
async fn deny_fixture() -> AclFixture {
    acl_fixture(DefaultPolicy::Deny).await
}

impl AclFixture {
    async fn request(
        &self,
        token: &str,
        method: &str,
        uri: &str,
        body: impl Into<Bytes>,
    ) -> ConsulReply {
        let request = Request::builder().method(method).uri(uri).header("x-consul-token", token);
        self.fixture.send(request.body(Full::new(body.into())).unwrap()).await
    }

    /// Sends a request with the management token, which must succeed.
    async fn manage(&self, method: &str, uri: &str, body: impl Into<Bytes>) -> Value {
        let response = self.request(&self.management, method, uri, body).await;
        assert_eq!(response.status, StatusCode::OK, "{method} {uri}: {}", response.text());
        if response.body.is_empty() { Value::Null } else { response.json() }
    }

    /// Creates a token, and a policy for it with this name and these rules. Returns the accessor ID
    /// and the secret of the token.
    async fn token(&self, name: &str, rules: &str) -> (String, String) {
        let policy = json!({ "Name": name, "Rules": rules }).to_string();
        self.manage("PUT", "/v1/acl/policy", policy).await;
        let token = json!({ "Policies": [{ "Name": name }] }).to_string();
        ids(&self.manage("PUT", "/v1/acl/token", token).await)
    }

    /// The status of the response to a request without a body.
    async fn status(&self, token: &str, method: &str, uri: &str) -> StatusCode {
        self.request(token, method, uri, "").await.status
    }
}

/// The accessor ID and the secret of a token.
fn ids(token: &Value) -> (String, String) {
    let text = |name: &str| token[name].as_str().unwrap().to_owned();
    (text("AccessorID"), text("SecretID"))
}

#[tokio::test]
async fn bootstrap_works_once() {
    let acl = deny_fixture().await;
    let second = acl.fixture.request("PUT", "/v1/acl/bootstrap", "").await;
    let management_token = acl.manage("GET", "/v1/acl/token/self", "").await;
    let index = management_token["CreateIndex"].as_u64().unwrap();
    let message =
        format!("Permission denied: ACL bootstrap no longer allowed (reset index: {index})");
    assert_eq!((second.status, second.text()), (StatusCode::FORBIDDEN, message.as_str()));
    let global_management = json!([{ "ID": MANAGEMENT, "Name": "global-management" }]);
    assert_eq!(management_token["Policies"], global_management);
    assert_eq!(management_token["SecretID"], json!(acl.management));
    let anonymous = acl.manage("GET", &format!("/v1/acl/token/{ANONYMOUS}"), "").await;
    assert_eq!(anonymous["SecretID"], "anonymous");
    let policy = acl.manage("GET", "/v1/acl/policy/name/global-management", "").await;
    assert_eq!(policy["ID"], MANAGEMENT);
    let replication = acl.fixture.get("/v1/acl/replication").await;
    assert_eq!(replication.json()["Enabled"], false);
}

#[tokio::test]
async fn the_summary_of_services_has_only_what_a_token_may_read() {
    let acl = deny_fixture().await;
    for (node, service) in [("open", "web"), ("open", "vault"), ("closed", "web")] {
        let body = json!({"Node": node, "Address": "10.1.1.1", "Service": {"Service": service}});
        acl.manage("PUT", "/v1/catalog/register", body.to_string()).await;
    }
    let rules = "node \"open\" { policy = \"read\" }\nservice \"web\" { policy = \"read\" }";
    let (_, secret) = acl.token("web", rules).await;

    let uri = "/v1/health/state/any?by-service";
    assert_eq!(acl.request("", "GET", uri, "").await.json(), json!({}));
    let summaries = acl.request(&secret, "GET", uri, "").await.json();
    assert_eq!(Vec::from_iter(summaries.as_object().unwrap().keys()), ["web"]);
    assert_eq!(summaries["web"]["instances"], 1);
}

#[tokio::test]
async fn accessor_ids_keep_their_case() {
    let acl = deny_fixture().await;
    let (accessor, secret) =
        ("DA1F4C8E-FA52-4C5B-8F5E-3C3B2F8E1D77", "5BD7A2E4-39C5-4D1E-9E22-6F0C9C5B6A10");
    let body = json!({ "AccessorID": accessor, "SecretID": secret, "Description": "d" });
    acl.manage("PUT", "/v1/acl/token", body.to_string()).await;
    for requested in [accessor, &accessor.to_lowercase()] {
        let token = acl.manage("GET", &format!("/v1/acl/token/{requested}"), "").await;
        assert_eq!(ids(&token), (accessor.to_owned(), secret.to_owned()));
    }
    let clone = acl.manage("PUT", &format!("/v1/acl/token/{accessor}/clone"), "{}").await;
    assert_ne!(ids(&clone).0, accessor);
}

#[tokio::test]
async fn tokens_are_accepted_in_headers_and_in_the_query() {
    let acl = deny_fixture().await;
    let (_, secret) = acl.token("k", r#"key_prefix "a/" { policy = "read" }"#).await;
    acl.manage("PUT", "/v1/kv/a/1", "x").await;
    assert_eq!(acl.status(&secret, "GET", "/v1/kv/a/1").await, StatusCode::OK);
    let uri = format!("/v1/kv/a/1?token={secret}");
    assert_eq!(acl.fixture.get(&uri).await.status, StatusCode::OK);
    let bearer = Request::get("/v1/kv/a/1").header("authorization", format!("Bearer {secret}"));
    let response = acl.fixture.send(bearer.body(Full::new(Bytes::new())).unwrap()).await;
    assert_eq!(response.status, StatusCode::OK);
    let response = acl.request("", "GET", "/v1/kv/a/1", "").await;
    assert_eq!((response.status, response.text()), (StatusCode::FORBIDDEN, "Permission denied"));
    let response = acl.request(UNKNOWN_ID, "GET", "/v1/kv/a/1", "").await;
    assert_eq!((response.status, response.text()), (StatusCode::FORBIDDEN, "ACL not found"));
}

#[tokio::test]
async fn tokens_are_updated_cloned_and_deleted() {
    let acl = deny_fixture().await;
    let (accessor, secret) = acl.token("k", r#"key_prefix "a/" { policy = "read" }"#).await;
    let uri = format!("/v1/acl/token/{accessor}");
    let before = acl.manage("GET", &uri, "").await;
    let clone = acl.manage("PUT", &format!("{uri}/clone"), r#"{"Description":"again"}"#).await;
    assert_eq!(clone["Description"], "again");
    assert_eq!(clone["Policies"], before["Policies"]);
    let (_, clone_secret) = ids(&clone);
    // Sends all fields back with changes, like the `consul` command.
    let mut update = before.clone();
    update["Policies"] = json!([]);
    update["ServiceIdentities"] = json!([{ "ServiceName": "web" }, { "ServiceName": "web" }]);
    let after = acl.manage("PUT", &uri, update.to_string()).await;
    assert_eq!(after["ServiceIdentities"], json!([{ "ServiceName": "web" }]));
    assert_eq!(after["CreateIndex"], before["CreateIndex"]);
    assert!(after["ModifyIndex"].as_u64() > before["ModifyIndex"].as_u64());
    assert_ne!(after["Hash"], before["Hash"]);
    assert_eq!(acl.status(&secret, "GET", "/v1/kv/a/1").await, StatusCode::FORBIDDEN);
    assert_eq!(acl.status(&clone_secret, "GET", "/v1/kv/a/1").await, StatusCode::NOT_FOUND);
    assert_eq!(acl.manage("DELETE", &uri, "").await, true);
    assert_eq!(acl.manage("DELETE", &uri, "").await, true);
    let response = acl.request(&secret, "GET", "/v1/acl/token/self", "").await;
    assert_eq!((response.status, response.text()), (StatusCode::FORBIDDEN, "ACL not found"));
}

#[tokio::test]
async fn acl_read_hides_secrets_and_denies_writes() {
    let acl = deny_fixture().await;
    let (accessor, reader) = acl.token("reader", r#"acl = "read""#).await;
    let response = acl.request(&reader, "GET", &format!("/v1/acl/token/{ANONYMOUS}"), "").await;
    assert_eq!(response.json()["SecretID"], "<hidden>");
    let list = acl.request(&reader, "GET", "/v1/acl/tokens", "").await;
    assert!(list.text().contains(&accessor));
    assert!(list.json().as_array().unwrap().iter().all(|token| token["SecretID"] == "<hidden>"));
    let token = format!("/v1/acl/token/{accessor}");
    let policy = format!("/v1/acl/policy/{MANAGEMENT}");
    for (method, uri) in [
        ("PUT", "/v1/acl/token"),
        ("PUT", &token),
        ("PUT", &format!("{token}/clone")),
        ("DELETE", &token),
        ("PUT", "/v1/acl/policy"),
        ("PUT", &policy),
        ("DELETE", &policy),
        ("PUT", "/v1/acl/role"),
    ] {
        let response = acl.request(&reader, method, uri, "{}").await;
        assert_eq!(
            (response.status, response.text()),
            (StatusCode::FORBIDDEN, "Permission denied"),
            "{method} {uri}"
        );
    }
}

#[tokio::test]
async fn roles_identities_and_datacenters_grant_permissions() {
    let acl = deny_fixture().await;
    let for_dc1 = json!({ "Name": "here", "Rules": r#"key "h" { policy = "read" }"#, "Datacenters": ["dc1"] });
    let for_dc2 = json!({ "Name": "there", "Rules": r#"key "t" { policy = "read" }"#, "Datacenters": ["dc2"] });
    for policy in [&for_dc1, &for_dc2] {
        acl.manage("PUT", "/v1/acl/policy", policy.to_string()).await;
    }
    let role = json!({ "Name": "both", "Policies": [{ "Name": "here" }, { "Name": "there" }],
        "NodeIdentities": [{ "NodeName": "n", "Datacenter": "dc1" }] });
    let role = acl.manage("PUT", "/v1/acl/role", role.to_string()).await;
    let token =
        json!({ "Roles": [{ "Name": "both" }], "ServiceIdentities": [{ "ServiceName": "web" }] });
    let (_, secret) = ids(&acl.manage("PUT", "/v1/acl/token", token.to_string()).await);
    let by_role = format!("/v1/acl/tokens?role={}", role["ID"].as_str().unwrap());
    assert_eq!(acl.manage("GET", &by_role, "").await.as_array().unwrap().len(), 1);
    assert_eq!(acl.status(&secret, "GET", "/v1/kv/h").await, StatusCode::NOT_FOUND);
    assert_eq!(acl.status(&secret, "GET", "/v1/kv/t").await, StatusCode::FORBIDDEN);
    let register = |node: &str, service: &str| {
        json!({ "Node": node, "Address": "10.1.1.1", "Service": { "Service": service } })
            .to_string()
    };
    for (node, service, status) in [("n", "web", 200), ("n", "db", 403), ("m", "web", 403)] {
        let response =
            acl.request(&secret, "PUT", "/v1/catalog/register", register(node, service)).await;
        assert_eq!(response.status.as_u16(), status, "{node} {service}: {}", response.text());
    }
    // A deleted policy grants nothing, and tokens no longer list it.
    let id = acl.manage("GET", "/v1/acl/policy/name/here", "").await["ID"].clone();
    acl.manage("DELETE", &format!("/v1/acl/policy/{}", id.as_str().unwrap()), "").await;
    assert_eq!(acl.status(&secret, "GET", "/v1/kv/h").await, StatusCode::FORBIDDEN);
    let role = acl.manage("GET", "/v1/acl/role/name/BOTH", "").await;
    assert_eq!(role["Policies"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn requests_without_a_token_use_the_anonymous_one() {
    let acl = deny_fixture().await;
    let (_, secret) = acl.token("a", r#"key_prefix "" { policy = "read" }"#).await;
    let anonymous = format!("/v1/acl/token/{ANONYMOUS}");
    acl.manage("PUT", &anonymous, r#"{"Policies":[{"Name":"a"}]}"#).await;
    assert_eq!(acl.status("", "GET", "/v1/kv/a").await, StatusCode::NOT_FOUND);
    acl.manage("PUT", &anonymous, "{}").await;
    assert_eq!(acl.status("", "GET", "/v1/kv/a").await, StatusCode::FORBIDDEN);
    assert_eq!(acl.status(&secret, "GET", "/v1/kv/a").await, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn expired_tokens_are_invalid_and_deleted() {
    let acl = deny_fixture().await;
    let token = json!({ "ExpirationTTL": "2m", "Policies": [{ "Name": "global-management" }] });
    let (accessor, secret) = ids(&acl.manage("PUT", "/v1/acl/token", token.to_string()).await);
    assert_eq!(acl.status(&secret, "GET", "/v1/kv/a").await, StatusCode::NOT_FOUND);
    // Changes the stored expiration time, as if two minutes had passed. It is in the token's
    // record, and in a key by which the server finds expired tokens.
    let key = format!("{ACL_TOKENS}{accessor}");
    let store = &acl.fixture.store;
    let response = store.range(Range::key(key.clone()), Read::Local).await.unwrap();
    let (revision, kv) = (response.revision, &response.kvs[0]);
    let mut record: Value = serde_json::from_slice(&kv.value).unwrap();
    record["expires"] = json!("2020-01-01T00:00:00Z");
    let new_year_2020_ms = 1_577_836_800_000;
    // A key without a token, which is deleted as well.
    let stray_key = acl_expiration(new_year_2020_ms, uuid::Uuid::nil());
    store.put(stray_key.clone(), "").await.unwrap();
    let expiration_key = acl_expiration(new_year_2020_ms, accessor.parse().unwrap());
    let txn =
        Txn::new().then(Put::new(key.clone(), record.to_string())).then(Put::new(ACL_VERSION, ""));
    store.txn(txn.then(Put::new(expiration_key, ""))).await.unwrap();
    let response = acl.request(&secret, "GET", "/v1/kv/a", "").await;
    assert_eq!((response.status, response.text()), (StatusCode::FORBIDDEN, "ACL not found"));
    // Waits until the server has deleted the token.
    for key in [Bytes::from(key), stray_key] {
        let changes = pontoon_store::WatchRequest::key(key.clone()).from(revision + 1);
        let mut watch = store.watch(changes).unwrap();
        while !store.range(Range::key(key.clone()), Read::Local).await.unwrap().kvs.is_empty() {
            watch.next().await.unwrap().unwrap();
        }
    }
}

#[tokio::test]
async fn blocking_queries_use_current_permissions() {
    let acl = Arc::new(deny_fixture().await);
    let (accessor, secret) = acl.token("w", r#"key_prefix "a" { policy = "read" }"#).await;
    acl.manage("PUT", "/v1/kv/a", "1").await;
    let index = acl.request(&secret, "GET", "/v1/kv/a", "").await.index();
    let query = tokio::spawn({
        let (acl, uri) = (Arc::clone(&acl), format!("/v1/kv/a?index={index}"));
        async move { acl.request(&secret, "GET", &uri, "").await }
    });
    acl.manage("DELETE", &format!("/v1/acl/token/{accessor}"), "").await;
    // This write wakes the query.
    acl.manage("PUT", "/v1/kv/a", "2").await;
    let response = query.await.unwrap();
    assert_eq!((response.status, response.text()), (StatusCode::FORBIDDEN, "ACL not found"));
}

#[tokio::test]
async fn permissions_are_cached_until_acls_change() {
    let acl = deny_fixture().await;
    let (_, secret) = acl.token("c", "").await;
    let resolver = &acl.fixture.server.inner.resolver;
    let is_same = |a: &Arc<dyn crate::permission::Authorizer>,
                   b: &Arc<dyn crate::permission::Authorizer>| {
        std::ptr::addr_eq(Arc::as_ptr(a), Arc::as_ptr(b))
    };
    let first = resolver.resolve(&secret).await.unwrap().unwrap();
    acl.manage("PUT", "/v1/kv/a", "1").await;
    assert!(
        is_same(&first, &resolver.resolve(&secret).await.unwrap().unwrap()),
        "a write to a key does not change ACLs"
    );
    acl.manage("PUT", "/v1/acl/policy", r#"{"Name":"other"}"#).await;
    assert!(!is_same(&first, &resolver.resolve(&secret).await.unwrap().unwrap()));
}

#[tokio::test]
async fn unsupported_endpoints_do_not_repeat_secrets() {
    let acl = deny_fixture().await;
    let info = format!("/v1/acl/info/{}", acl.management);
    for (method, uri) in [
        ("POST", "/v1/acl/login"),
        ("POST", "/v1/acl/logout"),
        ("GET", "/v1/acl/auth-methods"),
        ("PUT", "/v1/acl/auth-method/x"),
        ("GET", "/v1/acl/binding-rules"),
        ("PUT", "/v1/acl/create"),
        ("GET", "/v1/acl/list"),
        ("GET", &info),
        ("POST", "/v1/acl/rules/translate"),
    ] {
        let response = acl.request("", method, uri, "").await;
        assert_eq!(response.status, StatusCode::NOT_IMPLEMENTED, "{method} {uri}");
        assert!(!response.text().contains(&acl.management), "{uri}: {}", response.text());
    }
    assert_eq!(acl.status("", "GET", "/v1/acl/nope").await, StatusCode::NOT_FOUND);
}
