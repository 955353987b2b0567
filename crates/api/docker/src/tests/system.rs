//! Tests of requests about the engine.

use std::collections::BTreeMap;

use http::{Method, Request};
use jiff::Timestamp;
use pontoon_docker_swarm::{SwarmManager, SwarmMembership};
use pontoon_docker_types::events::DockerEvent;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::fake_host::manager;
use super::recorded::{assert_like, recorded};

#[tokio::test]
async fn the_engine_answers_as_dockerd_does() {
    let node = manager().await;
    let version = node.get("/v1.41/version").await;
    assert_like(&recorded("version").response, &version, &["BuildTime"]);
    assert_eq!([&version["MinAPIVersion"], &version["ApiVersion"]], ["1.24", "1.51"]);
    let own = env!("CARGO_PKG_VERSION");
    assert_eq!(version["Version"], format!("28.3.0+pontoon-{own}"));
    assert_eq!(version["Components"][1]["Version"], own);
    assert_eq!(node.get("/info").await["ServerVersion"], version["Version"]);
    // Newer engines do not have the limit of kernel memory any more.
    let mut exceptions = vec!["KernelMemory", "KernelMemoryTCP"];
    // The recorded engine is older than CDI.
    exceptions.extend(["CDISpecDirs", "DiscoveredDevices"]);
    let info = node.get("/v1.41/info").await;
    assert_eq!((&info["Name"], &info["Swarm"]["Nodes"]), (&json!("n1"), &json!(1)));
    exceptions.push("Swarm.Cluster.DefaultAddrPool");
    assert_like(&recorded("info_manager").response, &info, &exceptions);
    *node.host.membership.lock() = SwarmMembership::default();
    exceptions.pop();
    assert_like(&recorded("info_inactive").response, &node.get("/info").await, &exceptions);
}

#[tokio::test]
async fn pings_have_the_headers_with_which_clients_choose_a_version() {
    let node = manager().await;
    for target in ["/_ping", "/v1.12/_ping", "/v1.24/_ping", "/v1.99/_ping", "/v2//_ping"] {
        let mut request = Request::new(pontoon_http::full(""));
        (*request.method_mut(), *request.uri_mut()) = (Method::HEAD, target.parse().unwrap());
        let response = node.server.handle(request).await;
        assert!(response.status().is_success(), "{target}");
        let header = |name: &str| response.headers()[name].to_str().unwrap();
        let found = ["api-version", "ostype", "swarm", "docker-experimental"].map(header);
        assert_eq!(found, ["1.51", "linux", "active/manager", "false"]);
        assert!(header("server").ends_with(" (linux)"));
    }
}

#[tokio::test]
async fn unknown_and_unsupported_requests_are_refused() {
    let node = manager().await;
    let none = Value::Null;
    for (method, target, status, message) in [
        (Method::GET, "/nosuch", 404, "page not found"),
        (Method::GET, "/", 404, "page not found"),
        (Method::POST, "/_ping", 404, "page not found"),
        (Method::GET, "/vx/info", 404, "page not found"),
        (Method::GET, "/v1.23/info", 400, "client version 1.23 is too old"),
        (Method::GET, "/nodes/", 404, "page not found"),
        (Method::POST, "/build?squash=1", 501, "--squash is not supported"),
        (Method::POST, "/grpc", 400, "upgrade to h2c"),
        (Method::GET, "/plugins/a/json", 404, "plugin \"a\" not found"),
        (Method::GET, "/events?filters=%7B%22a%22:%5B%22b%22%5D%7D", 400, "Invalid filter 'a'"),
        (Method::GET, "/events?since=x", 400, "not a time"),
        (Method::GET, "/system/df?type=image&type=x", 400, "unknown object type: x"),
        (Method::POST, "/auth", 400, "invalid JSON"),
    ] {
        let (found, text) = node.refusal(method, target, &none).await;
        assert!(found == status && text.contains(message), "{target}: {found} {text}");
    }
}

#[tokio::test]
async fn malformed_bodies_are_refused() {
    let node = manager().await;
    let nested = "[".repeat(10_000);
    let parts = ["configs", "containers", "networks", "secrets", "services", "volumes"];
    for target in parts.map(|part| format!("/{part}/create")) {
        for body in ["", "{", "[]", r#"{"Name": 5, "Image": 5}"#, "{} {", nested.as_str()] {
            let (status, _) = node.send_bytes(Method::POST, &target, body.to_owned()).await;
            assert_eq!(status, 400, "{target}: {body:.30}");
        }
    }
}

#[tokio::test]
async fn past_events_can_be_read_again() {
    let node = manager().await;
    let events = &node.server.engine.events;
    events.record(DockerEvent::local("image", "pull", "a:1", BTreeMap::new()));
    let now = Timestamp::now();
    let until = format!("{}.{:09}", now.as_second(), now.subsec_nanosecond());
    let pulled = node.get(&format!("/events?since=0&until={until}")).await;
    assert_eq!((&pulled["status"], &pulled["Actor"]["ID"]), (&json!("pull"), &json!("a:1")));
    assert_eq!(node.get(&format!("/events?until={until}")).await, pulled);
    let later = now.as_second() + 1;
    assert_eq!(node.get(&format!("/events?since={later}&until={until}")).await, Value::Null);
}

#[tokio::test]
async fn a_new_leader_is_an_event_of_both_managers() {
    let node = manager().await;
    let (notify, leadership) = watch::channel(());
    let change = async {
        let managers = &mut node.host.membership.lock().managers;
        let next = SwarmManager { name: "n2".to_owned(), ..managers[0].clone() };
        managers[0].is_leader = false;
        managers.push(next);
        notify.send_replace(());
        drop(notify);
    };
    tokio::join!(biased; node.server.follow_leader(leadership), change);
    let now = Timestamp::now();
    let target = format!("/events?until={}.{:09}", now.as_second(), now.subsec_nanosecond());
    let (_, events) = node.send_bytes(Method::GET, &target, "").await;
    let events = serde_json::Deserializer::from_slice(&events).into_iter::<Value>();
    let attributes = events.map(|event| event.unwrap()["Actor"]["Attributes"].take());
    let expected = [("n1", "true", "false"), ("n2", "false", "true")]
        .map(|(name, old, new)| json!({"name": name, "leader.old": old, "leader.new": new}));
    assert_eq!(attributes.collect::<Vec<_>>(), expected);
}

#[test]
fn events_have_the_form_of_dockerd() {
    let recorded = recorded("events").response;
    let image = BTreeMap::from([("image".to_owned(), "a:1".to_owned())]);
    let container = DockerEvent::local("container", "create", "c", image.clone());
    assert_like(&recorded[0], &json!(container), &[]);
    let service = DockerEvent::swarm("service", "create", "s".to_owned(), image);
    assert_like(&recorded[1], &json!(service), &[]);
}
