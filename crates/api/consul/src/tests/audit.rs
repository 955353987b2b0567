//! Tests of the audit log: it says who wrote which object, but never contains the data.

use std::future::poll_fn;
use std::sync::atomic::Ordering;
use std::task::Poll;

use http::{Method, Request};
use http_body_util::Full;
use serde_json::json;

use super::{ConsulFixture, fixture, fixture_with_acls};
use crate::AuditedWrite;
use crate::acl::DefaultPolicy;
use crate::caller::Caller;

/// The writes that were audited since the last call: method, path and status of each.
fn take_writes(fixture: &ConsulFixture) -> Vec<(Method, String, Option<u16>)> {
    let writes = std::mem::take(&mut *fixture.cluster.writes.lock());
    let summarize = |write: AuditedWrite| {
        let object = String::from_utf8(write.object.to_vec()).unwrap();
        (write.method, object, write.status)
    };
    writes.into_iter().map(summarize).collect()
}

/// Paths in the audit log are decoded, and have neither queries nor secrets.
#[tokio::test]
async fn writes_are_audited_and_reads_are_not() {
    let fixture = fixture().await;
    fixture.put("/v1/kv/a%20b?flags=1", "hidden").await;
    fixture.get("/v1/kv/a%20b").await;
    let session = fixture.create_session("").await;
    fixture.request("PUT", &format!("/v1/session/renew/{session}"), "").await;
    fixture.delete("/v1/kv/a?recurse").await;
    fixture.request("PUT", "/v1/acl/destroy/a-secret", "").await;
    fixture.request("PUT", "/v1/kv/a?token=none", "").await;
    fixture.request("POST", "/v1/kv/a", "").await;
    // Renewals are not audited, and neither are methods that the endpoint does not have.
    let expected = [
        (Method::PUT, "/v1/kv/a b", Some(200)),
        (Method::PUT, "/v1/session/create", Some(200)),
        (Method::DELETE, "/v1/kv/a", Some(200)),
        (Method::PUT, "/v1/acl/", Some(401)),
        (Method::PUT, "/v1/kv/a", Some(403)),
    ];
    assert_eq!(
        take_writes(&fixture),
        expected.map(|(method, path, status)| (method, path.to_owned(), status))
    );

    let get = json!({ "KV": { "Verb": "get", "Key": "a" } });
    let set = json!({ "KV": { "Verb": "set", "Key": "b", "Value": "aGlkZGVu" } });
    fixture.request("PUT", "/v1/txn", json!([get]).to_string()).await;
    fixture.request("PUT", "/v1/txn", json!([get, set]).to_string()).await;
    // The first transaction only reads. The second one fails because the key `a` does not exist,
    // but the attempt is audited, with the first key that it writes.
    assert_eq!(take_writes(&fixture), [(Method::PUT, "/v1/txn b".to_owned(), Some(409))]);

    // An audit log can have reads, too.
    fixture.cluster.audits_reads.store(true, Ordering::Relaxed);
    fixture.request("GET", "/v1/kv/a", "").await;
    fixture.request("PUT", "/v1/txn", json!([get]).to_string()).await;
    let reads = std::mem::take(&mut *fixture.cluster.writes.lock());
    assert!(reads.len() == 2 && reads.iter().all(|read| read.is_read), "{reads:?}");
}

#[tokio::test]
async fn only_writes_of_single_keys_and_sessions_may_be_counted() {
    let fixture = fixture().await;
    let op = |verb: &str| json!({ "KV": { "Verb": verb, "Key": "a" } });
    fixture.put("/v1/kv/a", "1").await;
    fixture.request("PUT", "/v1/txn", json!([op("set"), op("delete")]).to_string()).await;
    fixture.request("PUT", "/v1/txn", json!([op("set"), op("delete-tree")]).to_string()).await;
    fixture.delete("/v1/kv/a?recurse").await;
    fixture.create_session("").await;

    let routes: Vec<_> =
        fixture.cluster.writes.lock().iter().map(|write| write.key_route).collect();
    assert_eq!(routes, [Some("/v1/kv/"), Some("/v1/txn"), None, None, Some("/v1/session/create")]);
}

#[tokio::test]
async fn audit_entries_name_the_accessor() {
    let fixture = fixture_with_acls(DefaultPolicy::Allow).await;
    let token = fixture.request("PUT", "/v1/acl/bootstrap", "").await.json();
    take_writes(&fixture);
    for secret in [token["SecretID"].as_str().unwrap(), ""] {
        assert!(fixture.put(&format!("/v1/kv/a?token={secret}"), "1").await);
    }
    let writes = std::mem::take(&mut *fixture.cluster.writes.lock());
    let accessors: Vec<_> =
        writes.iter().map(|write| write.accessor.unwrap().to_string()).collect();
    let anonymous = "00000000-0000-0000-0000-000000000002";
    assert_eq!(accessors, [token["AccessorID"].as_str().unwrap(), anonymous]);
}

/// Writes are audited even if the client disconnects before the response.
#[tokio::test]
async fn disconnected_clients_are_audited() {
    let fixture = fixture().await;
    let request = Request::put("/v1/kv/a").body(Full::new("1".into())).unwrap();
    let is_operator = false;
    let caller = Caller::forwarded("two", is_operator).at(Some([10, 0, 0, 7].into()));
    let mut response =
        Box::pin(fixture.server.clone().handle(request, fixture.server.caller_policy(caller)));
    // Starts the write, and drops the response before it is complete.
    poll_fn(|cx| {
        assert!(response.as_mut().poll(cx).is_pending());
        Poll::Ready(())
    })
    .await;
    drop(response);
    let writes = std::mem::take(&mut *fixture.cluster.writes.lock());
    let [write] = &writes[..] else { panic!("{writes:?}") };
    assert_eq!((write.status, write.worker.as_deref()), (None, Some("two")));
    assert_eq!(write.address, Some([10, 0, 0, 7].into()));
}
