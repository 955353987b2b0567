//! Tests of the agent's API: services and checks, and their status.

use std::collections::BTreeSet;
use std::sync::Arc;

use http::StatusCode;
use pontoon_go_compat::duration::GoDuration;
use pontoon_store::{Range, Read, Txn};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::{ConsulFixture, fixture};
use crate::catalog::record::{Check, CheckStatus, StatusSource};
use crate::catalog::{CatalogBatch, CatalogPut};
use crate::{delete_registrations, keyspace};

/// Sends a `PUT` to the agent, which must succeed with an empty response.
async fn put(fixture: &ConsulFixture, uri: &str, body: &str) {
    let response = fixture.request("PUT", &format!("/v1/agent/{uri}"), body.to_owned()).await;
    assert_eq!((response.status, response.text()), (StatusCode::OK, ""), "{uri} {body}");
}

/// The status and the output of a check of this node; `none` if the check does not exist.
async fn check(fixture: &ConsulFixture, id: &str) -> (String, String) {
    let checks = fixture.get("/v1/agent/checks").await.json();
    let text = |name: &str| checks[id][name].as_str().unwrap_or("none").to_owned();
    (text("Status"), text("Output"))
}

/// Repeats a blocking query until the text of the response is as expected. The first query returns
/// at once, and each further one after a change.
async fn wait_until(fixture: &ConsulFixture, uri: &str, is_expected: impl Fn(&str) -> bool) {
    let mut index = 0;
    loop {
        let response = fixture.get_after(uri, index).await;
        if is_expected(response.text()) {
            return;
        }
        index = response.index();
    }
}

/// Waits until a check has this status, like [`wait_until`]. Returns its output.
async fn wait_for_status(fixture: &ConsulFixture, id: &str, status: &str) -> String {
    let mut index = 0;
    loop {
        let response = fixture.get_after("/v1/health/node/one", index).await;
        let check =
            response.json().as_array().unwrap().iter().find(|c| c["CheckID"] == id).cloned();
        if let Some(check) = check.filter(|check| check["Status"] == status) {
            return check["Output"].as_str().unwrap().to_owned();
        }
        index = response.index();
    }
}

#[tokio::test]
async fn services_are_registered_listed_and_deregistered() {
    let fixture = fixture().await;
    assert_eq!(fixture.get("/v1/agent/services").await.text(), "{}");
    assert_eq!(fixture.get("/v1/agent/checks").await.text(), "{}");
    let web = r#"{"Name":"web","ID":"web1","Tags":["v1"],"Port":80,"Address":"10.0.0.1","Meta":{"a":"b"},
                  "Check":{"TTL":"30s"}}"#;
    put(&fixture, "service/register", web).await;
    put(&fixture, "service/register", r#"{"name":"plain"}"#).await;
    let services = "{\"plain\":{\"ID\":\"plain\",\"Service\":\"plain\",\"Tags\":[],\"Meta\":{},\"Port\":0,\
         \"Address\":\"\",\"Weights\":{\"Passing\":1,\"Warning\":1},\"EnableTagOverride\":false},\
         \"web1\":{\"ID\":\"web1\",\"Service\":\"web\",\"Tags\":[\"v1\"],\"Meta\":{\"a\":\"b\"},\"Port\":80,\
         \"Address\":\"10.0.0.1\",\"TaggedAddresses\":{\"lan_ipv4\":{\"Address\":\"10.0.0.1\",\"Port\":80},\
         \"wan_ipv4\":{\"Address\":\"10.0.0.1\",\"Port\":80}},\"Weights\":{\"Passing\":1,\"Warning\":1},\
         \"EnableTagOverride\":false}}";
    assert_eq!(fixture.get("/v1/agent/services").await.text(), services);
    let expected = json!({"service:web1": {
        "Node": "one", "CheckID": "service:web1", "Name": "Service 'web' check", "Status": "critical",
        "Notes": "", "Output": "", "ServiceID": "web1", "ServiceName": "web", "ServiceTags": ["v1"],
        "Type": "ttl", "Definition": {},
    }});
    let mut checks = fixture.get("/v1/agent/checks").await.json();
    for index in ["CreateIndex", "ModifyIndex"] {
        checks["service:web1"].as_object_mut().unwrap().remove(index);
    }
    assert_eq!(checks, expected);
    let service = fixture.get("/v1/agent/service/web1").await;
    assert_eq!(service.json()["ContentHash"], service.header("x-consul-contenthash"));
    assert_eq!(service.json()["Datacenter"], "dc1");
    let hash = service.header("x-consul-contenthash");
    let timed_out = fixture.get(&format!("/v1/agent/service/web1?hash={hash}&wait=1ms")).await;
    assert_eq!(timed_out.body, service.body);
    let missing = fixture.get("/v1/agent/service/none").await;
    let message = "unknown service ID: none";
    assert_eq!((missing.status, missing.text()), (StatusCode::NOT_FOUND, message));
    put(&fixture, "service/deregister/web1", "").await;
    put(&fixture, "service/deregister/none", "").await;
    put(&fixture, "reload", "").await;
    assert_eq!(fixture.get("/v1/agent/checks").await.text(), "{}");
    assert_eq!(fixture.get("/v1/catalog/services").await.text(), r#"{"plain":[]}"#);
}

#[tokio::test]
async fn a_changed_service_wakes_hash_based_blocking_queries() {
    let fixture = Arc::new(fixture().await);
    put(&fixture, "service/register", r#"{"name":"web","port":1}"#).await;
    let hash = fixture.get("/v1/agent/service/web").await.header("x-consul-contenthash").to_owned();
    let query = tokio::spawn({
        let fixture = Arc::clone(&fixture);
        async move { fixture.get(&format!("/v1/agent/service/web?hash={hash}")).await.json() }
    });
    put(&fixture, "service/register", r#"{"name":"other"}"#).await;
    assert!(!query.is_finished());
    put(&fixture, "service/register", r#"{"name":"web","port":2}"#).await;
    assert_eq!(query.await.unwrap()["Port"], 2);
}

#[tokio::test]
async fn registrations_are_deleted_with_their_node() {
    let fixture = fixture().await;
    put(&fixture, "service/register", r#"{"name":"web","Check":{"TTL":"30s"}}"#).await;
    put(&fixture, "maintenance?enable=true", "").await;
    let removal = delete_registrations("One").into_iter().fold(Txn::new(), Txn::then);
    fixture.store.txn(removal).await.unwrap();
    let remaining = fixture.store.range(Range::prefix(keyspace::ALL), Read::Local).await.unwrap();
    assert_eq!(remaining.kvs, []);
}

#[tokio::test]
async fn invalid_services_and_checks_are_rejected() {
    let fixture = fixture().await;
    for (uri, body, status, message) in [
        ("service/register", "", 400, "Request decode failed: EOF"),
        ("service/register", "{}", 400, "Missing service name"),
        (
            "service/register",
            r#"{"Name":"bad","Check":{"HTTP":"http://127.0.0.1:1/"}}"#,
            400,
            "Invalid check: Interval must be > 0 for Script, HTTP, or TCP checks",
        ),
        (
            "service/register",
            r#"{"Name":"bad","Check":{"Name":"x"}}"#,
            400,
            "Invalid check: TTL must be > 0 for TTL checks",
        ),
        (
            "check/register",
            r#"{"Name":"a","TCP":"a:1","Interval":"15s","Timeout":"61s"}"#,
            400,
            "Invalid check: Timeout must be at most 1m",
        ),
        ("check/register", r#"{"TTL":"15s"}"#, 400, "Missing check name"),
        (
            "check/register",
            r#"{"Name":"a","Interval":"15s","TTL":"3s"}"#,
            400,
            "Invalid check: Interval and TTL cannot both be specified",
        ),
        (
            "check/register",
            r#"{"Name":"a","TTL":"3s","ServiceID":"none"}"#,
            500,
            "ServiceID \"none\" does not exist",
        ),
        ("check/pass/none", "", 500, "CheckID \"none\" does not have associated TTL"),
        ("check/update/none", r#"{"Status":"fly"}"#, 400, "Invalid check status: 'fly'"),
        ("service/maintenance/none", "", 400, "Missing value for enable"),
        ("service/maintenance/none?enable=true", "", 404, "No service registered with ID \"none\""),
        ("force-leave/none", "", 500, "agent: No node found with name 'none'"),
        ("leave", "", 500, "this node cannot leave"),
    ] {
        let response = fixture.request("PUT", &format!("/v1/agent/{uri}"), body).await;
        assert_eq!((response.status.as_u16(), response.text()), (status, message), "{uri} {body}");
    }
    let script = r#"{"Name":"bad","Check":{"Args":["x"],"Interval":"10s"}}"#;
    let response = fixture.request("PUT", "/v1/agent/service/register", script).await;
    assert!(response.text().starts_with("Scripts are disabled on this agent from remote calls"));
    assert_eq!(fixture.get("/v1/agent/services").await.text(), "{}");
}

#[tokio::test]
async fn a_negative_interval_counts_as_unset() {
    let fixture = fixture().await;
    put(&fixture, "check/register", r#"{"Name":"a","Interval":"-1s","TTL":"3s"}"#).await;
    assert_eq!(check(&fixture, "a").await.0, "critical");
}

#[tokio::test]
async fn ttl_checks_become_critical() {
    let fixture = fixture().await;
    put(&fixture, "service/register", r#"{"Name":"web","Check":{"TTL":"30s"}}"#).await;
    let id = "service:web";
    put(&fixture, "check/pass/service:web?note=ok", "").await;
    assert_eq!(check(&fixture, id).await, ("passing".to_owned(), "ok".to_owned()));
    let revision = fixture.store.revision();
    put(&fixture, "check/pass/service:web?note=ok", "").await;
    assert_eq!(fixture.store.revision(), revision, "an unchanged check is not written");
    put(&fixture, "check/warn/service:web", "").await;
    assert_eq!(check(&fixture, id).await.0, "warning");
    put(&fixture, "check/update/service:web", r#"{"Status":"passing","Output":"curl"}"#).await;
    put(&fixture, "service/register", r#"{"Name":"web","Check":{"TTL":"30s"}}"#).await;
    assert_eq!(check(&fixture, id).await.0, "passing", "registering again keeps the status");
    fixture.expire_leases().await;
    let output = wait_for_status(&fixture, id, "critical").await;
    assert_eq!(output, "TTL expired (last output before timeout follows): curl");
    put(&fixture, "check/pass/service:web", "").await;
    assert_eq!(check(&fixture, id).await.0, "passing");
}

#[tokio::test]
async fn interrupted_registrations_still_start_ttls() {
    let fixture = fixture().await;
    let name = "unfinished".to_owned();
    let source = StatusSource::Ttl(GoDuration { nanos: 30_000_000_000 });
    let check_without_lease =
        Check { id: name.clone(), name, status: CheckStatus::Passing, source, ..Check::default() };
    // The state after an interrupted registration: the check is stored, but has no lease.
    let registered = fixture.server.update_node("one", |catalog| {
        let mut change = CatalogBatch::default();
        change.put(catalog, CatalogPut::Check("one".to_owned(), check_without_lease.clone()))?;
        Ok((change, ()))
    });
    registered.await.unwrap();
    fixture.server.start_missing_ttls().await.unwrap();
    assert_eq!(check(&fixture, "unfinished").await.0, "passing");

    // The reaper's first pass can come at the same time, and grant a second lease.
    let (catalog, _) = fixture.server.catalog(Read::Linearizable).await.unwrap();
    let id = catalog.node("one").unwrap().check("unfinished").unwrap().ttl_lease;
    assert!(fixture.store.leases().iter().any(|lease| Some(lease.id) == id && lease.ttl == 30));
}

#[tokio::test]
async fn critical_services_are_deregistered() {
    let fixture = fixture().await;
    let web = r#"{"Name":"web","Check":{"TTL":"30s","DeregisterCriticalServiceAfter":"1m"}}"#;
    put(&fixture, "service/register", web).await;
    put(&fixture, "check/pass/service:web", "").await;
    // First there is the lease of the check's TTL. After it has expired, there is one for the time
    // until the service is deregistered.
    let lease_ttls = || fixture.store.leases().iter().map(|lease| lease.ttl).collect::<Vec<_>>();
    assert_eq!(lease_ttls(), [30]);
    fixture.expire_leases().await;
    wait_for_status(&fixture, "service:web", "critical").await;
    assert!(lease_ttls().contains(&60));
    fixture.expire_leases().await;
    wait_until(&fixture, "/v1/catalog/services", |services| services == "{}").await;
    assert_eq!(fixture.get("/v1/agent/checks").await.text(), "{}");
}

#[tokio::test]
async fn services_are_deregistered_after_three_days_by_default() {
    let mut fixture = fixture().await;
    // It would schedule the service, too.
    fixture.check_reaper.abort();
    put(&fixture, "service/register", r#"{"Name":"dead","Check":{"TTL":"30s"}}"#).await;
    let stays = r#"{"Name":"stays","Check":{"TTL":"30s","DeregisterCriticalServiceAfter":"0s"}}"#;
    put(&fixture, "service/register", stays).await;
    assert_eq!(fixture.store.leases(), [], "nothing is scheduled yet");
    // The leader calls `schedule_deregistrations` regularly, with the same set of failed nodes,
    // which is empty here. It starts a lease for each service with a critical check.
    let mut failed_nodes = BTreeSet::new();
    // The second call must not schedule the service again.
    for _ in 0..2 {
        fixture.server.schedule_deregistrations(&mut failed_nodes).await.unwrap();
    }
    let leases: Vec<_> = fixture.store.leases().iter().map(|lease| lease.ttl).collect();
    assert_eq!(leases, [72 * 3600]);
    // A service that has recovered in between starts over.
    put(&fixture, "check/pass/service:dead", "").await;
    put(&fixture, "check/fail/service:dead", "").await;
    fixture.server.schedule_deregistrations(&mut failed_nodes).await.unwrap();
    fixture.expire_leases().await;
    // A new leader finds the expired lease.
    fixture.check_reaper = tokio::spawn(fixture.server.clone().expire_checks());
    wait_until(&fixture, "/v1/catalog/services", |services| services == r#"{"stays":[]}"#).await;
}

#[tokio::test]
async fn unused_leases_are_revoked() {
    let fixture = fixture().await;
    let web = r#"{"Name":"web","Check":{"TTL":"30s","DeregisterCriticalServiceAfter":"1h"}}"#;
    put(&fixture, "service/register", web).await;
    for _ in 0..5 {
        put(&fixture, "check/fail/service:web", "").await;
        put(&fixture, "check/pass/service:web", "").await;
    }
    let lease_ttls = || fixture.store.leases().iter().map(|lease| lease.ttl).collect::<Vec<_>>();
    assert_eq!(lease_ttls(), [30], "only the check's TTL");
    put(&fixture, "service/deregister/web", "").await;
    assert!(lease_ttls().is_empty());
}

#[tokio::test]
async fn alias_checks_follow_their_target() {
    let fixture = fixture().await;
    put(&fixture, "service/register", r#"{"Name":"db","Check":{"TTL":"30s"}}"#).await;
    put(&fixture, "service/register", r#"{"Name":"web","Check":{"AliasService":"db"}}"#).await;
    assert_eq!(check(&fixture, "service:web").await.0, "critical");
    put(&fixture, "check/pass/service:db", "").await;
    let alias = check(&fixture, "service:web").await;
    assert_eq!(alias, ("passing".to_owned(), "All checks passing.".to_owned()));
}

#[tokio::test]
async fn agent_health_endpoints_return_the_worst_status() {
    let fixture = fixture().await;
    put(&fixture, "service/register", r#"{"Name":"web","ID":"w1","Check":{"TTL":"30s"}}"#).await;
    put(&fixture, "service/register", r#"{"Name":"plain"}"#).await;
    let health = async |uri: &str| {
        let response = fixture.get(&format!("/v1/agent/health/service/{uri}")).await;
        (
            response.status.as_u16(),
            response.header("x-consul-reason").to_owned(),
            response.text().to_owned(),
        )
    };
    let (code, reason, body) = health("id/w1").await;
    let body: Value = serde_json::from_str(&body).unwrap();
    assert_eq!(
        (code, reason.as_str(), &body["AggregatedStatus"]),
        (503, "critical", &json!("critical"))
    );
    assert_eq!(body["Checks"][0]["CheckID"], "service:w1");
    assert_eq!(health("name/web").await.0, 503);
    assert_eq!(health("name/plain").await.0, 200);
    put(&fixture, "check/warn/service:w1", "").await;
    assert_eq!(
        health("id/w1?format=text").await,
        (429, "warning".to_owned(), "warning".to_owned())
    );
    let none = r#"{"AggregatedStatus":"critical","Service":null,"Checks":null}"#;
    assert_eq!(
        health("id/none").await,
        (404, "ServiceId none not found".to_owned(), none.to_owned())
    );
}

#[tokio::test]
async fn maintenance_is_a_critical_check() {
    let fixture = fixture().await;
    put(&fixture, "service/register", r#"{"Name":"web"}"#).await;
    let passing = async || {
        fixture.get("/v1/health/service/web?passing").await.json().as_array().map(Vec::len)
    };
    put(&fixture, "service/maintenance/web?enable=true&reason=why", "").await;
    let checks = fixture.get("/v1/agent/checks").await.json();
    assert_eq!(checks["_service_maintenance:web"]["Notes"], "why");
    assert_eq!(passing().await, Some(0));
    put(&fixture, "service/maintenance/web?enable=false", "").await;
    assert_eq!(passing().await, Some(1));
    put(&fixture, "maintenance?enable=true", "").await;
    assert_eq!(passing().await, Some(0));
    put(&fixture, "maintenance?enable=false", "").await;
    assert_eq!(passing().await, Some(1));
}

#[tokio::test]
async fn members_and_the_agents_configuration_are_returned() {
    let fixture = fixture().await;
    let members = fixture.get("/v1/agent/members").await.json();
    // Serf's numbers of a member's status.
    let (alive, failed) = (json!(1), json!(4));
    assert_eq!(
        (&members[0]["Name"], &members[0]["Port"], &members[0]["Status"]),
        (&json!("one"), &json!(8301), &alive)
    );
    assert_eq!((&members[1]["Status"], &members[1]["Tags"]["role"]), (&failed, &json!("node")));
    let agent = fixture.get("/v1/agent/self").await.json();
    assert_eq!(
        (&agent["Config"]["NodeName"], &agent["Config"]["Datacenter"]),
        (&json!("one"), &json!("dc1"))
    );
    assert_eq!(agent["Stats"]["consul"]["leader"], "true");
    put(&fixture, "join/10.0.0.2", "").await;
    assert_eq!(
        fixture.request("PUT", "/v1/agent/join/10.9.9.9", "").await.status,
        StatusCode::NOT_IMPLEMENTED
    );
    // The token `app` has no permission for the agent.
    for uri in ["leave?token=app", "force-leave/two?token=app", "maintenance?token=app&enable=true"]
    {
        let response = fixture.request("PUT", &format!("/v1/agent/{uri}"), "").await;
        assert_eq!(response.status, StatusCode::FORBIDDEN, "{uri}");
    }
}

/// Starts an HTTP server that returns these responses in turn. Returns its address.
async fn serve(responses: &'static [&'static str]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        for response in responses.iter().cycle() {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 1024];
            if stream.read(&mut request).await.is_ok() {
                drop(stream.write_all(response.as_bytes()).await);
            }
        }
    });
    address
}

#[tokio::test]
async fn probe_results_update_checks() {
    let fixture = fixture().await;
    let probe_task = tokio::spawn(fixture.server.clone().run_checks());
    let healthy = serve(&["HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"]).await;
    let redirecting =
        serve(&["HTTP/1.1 302 Found\r\nLocation: /x\r\nContent-Length: 0\r\n\r\n"]).await;
    let register = async |name: &str, probe_type: &str, target: &str| {
        let body =
            json!({"Name": name, "Check": {probe_type: target, "Interval": "10s"}}).to_string();
        put(&fixture, "service/register", &body).await;
    };
    register("good", "HTTP", &format!("http://{healthy}/health")).await;
    register("moved", "HTTP", &format!("http://{redirecting}/")).await;
    register("open", "TCP", &healthy).await;
    let output = wait_for_status(&fixture, "service:good", "passing").await;
    assert_eq!(output, format!("HTTP GET http://{healthy}/health: 200 OK Output: ok"));
    assert_eq!(
        wait_for_status(&fixture, "service:open", "passing").await,
        format!("TCP connect {healthy}: Success")
    );
    // Redirects are not followed. This check is critical from the beginning, so wait for its
    // output.
    wait_until(&fixture, "/v1/health/node/one", |checks| checks.contains("302 Found")).await;
    assert_eq!(check(&fixture, "service:moved").await.0, "critical");
    probe_task.abort();
}
