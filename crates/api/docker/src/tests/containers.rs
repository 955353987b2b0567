//! Containers of `docker run` that do not run, compared with those of a real dockerd.

use std::time::Duration;

use http::{Method, StatusCode};
use pontoon_docker_swarm::SwarmState;
use pontoon_docker_types::id::container_id;
use pontoon_engine::containers::{RunPhase, RunPod};
use pontoon_http::percent;
use pontoon_model::names::{ANNOTATION_SLOT, LABEL_DOCKER_CONTAINER, LABEL_DOCKER_SERVICE};
use pontoon_model::resource::PODS;
use pontoon_model::task_id::task_id;
use serde_json::{Value, json};

use super::fake_host::{FakeNode, manager};
use super::images::{IMAGE, with_image};
use super::recorded::{assert_like, recorded};

/// Creates a container, and returns its id.
pub(crate) async fn create(node: &FakeNode, name: &str, body: Value) -> String {
    let target = format!("/containers/create?name={name}");
    let (status, answer) = node.send(Method::POST, &target, &body).await;
    assert_eq!(status, StatusCode::CREATED, "{answer}");
    answer["Id"].as_str().unwrap().to_owned()
}

/// Marks a container as running.
fn run(node: &FakeNode, name: &str) {
    let pod = RunPod { name: name.to_owned(), uid: "u-1".to_owned() };
    node.server.engine.containers.get(name).unwrap().note(|record| {
        (record.run.phase, record.run.pod) = (RunPhase::Running, Some(pod));
    });
}

async fn names(node: &FakeNode, query: &str) -> Vec<Value> {
    let list = node.get(&format!("/containers/json?{query}")).await;
    list.as_array().unwrap().iter().map(|entry| entry["Names"][0].clone()).collect()
}

#[tokio::test]
async fn containers_have_dockers_form() {
    let Some(node) = with_image().await else { return };
    let made = recorded("container_create");
    let target = "/containers/create?name=made";
    let (status, answer) = node.send(Method::POST, target, &made.request).await;
    assert_eq!(status.as_u16(), made.status, "{answer}");
    assert_like(&made.response, &answer, &[]);
    let inspected = node.get("/containers/made/json").await;
    assert_like(&recorded("container_inspect").response, &inspected, &[]);
    assert_eq!((&inspected["Path"], &inspected["Args"]), (&json!("serve"), &json!([])));
    let list = node.get("/containers/json?all=1").await;
    assert_like(&recorded("container_list").response, &list, &[]);
    let (config, host) = (&inspected["Config"], &inspected["HostConfig"]);
    assert_eq!((&config["Env"], &config["Image"]), (&json!(["VERSION=1"]), &json!(IMAGE)));
    // Programs that update containers send back what they have read.
    let mut again = config.clone();
    again["HostConfig"] = host.clone();
    again["NetworkingConfig"] =
        json!({"EndpointsConfig": inspected["NetworkSettings"]["Networks"]});
    create(&node, "again", again).await;
    let again = node.get("/containers/again/json").await;
    assert_eq!((&again["Config"], &again["HostConfig"]), (config, host));
}

#[tokio::test]
async fn a_running_container_has_dockers_form() {
    let Some(node) = with_image().await else { return };
    create(&node, "up", recorded("container_create").request).await;
    run(&node, "up");
    let (expected, shown) =
        (recorded("container_running").response, node.get("/containers/up/json").await);
    assert_like(&expected["State"], &shown["State"], &[]);
    // The recorded container has a published port.
    assert_like(&expected["NetworkSettings"], &shown["NetworkSettings"], &["Ports"]);
}

#[tokio::test]
async fn clients_pull_an_image_that_is_missing() {
    let node = manager().await;
    let body = json!({"Image": "nosuch", "Cmd": ["true"]});
    let refusal = node.refusal(Method::POST, "/containers/create", &body).await;
    assert_eq!(refusal, (404, "No such image: nosuch:latest".to_owned()));
    for (method, target) in [(Method::GET, "json"), (Method::POST, "start"), (Method::POST, "exec")]
    {
        let target = format!("/containers/nosuch/{target}");
        let refusal = node.refusal(method, &target, &Value::Null).await;
        assert_eq!(refusal, (404, "No such container: nosuch".to_owned()), "{target}");
    }
}

#[tokio::test]
async fn a_container_that_names_its_networks_is_in_no_other_even_without_a_cluster() {
    let Some(node) = with_image().await else { return };
    node.host.membership.lock().state = SwarmState::Inactive;
    let networks = json!({"EndpointsConfig": {"closed": {}}});
    create(&node, "web", json!({"Image": IMAGE, "NetworkingConfig": networks})).await;
    let shown = node.get("/containers/web/json").await["NetworkSettings"]["Networks"].take();
    assert_eq!(shown.as_object().unwrap().keys().collect::<Vec<_>>(), ["closed"]);
}

#[tokio::test]
async fn the_node_chooses_the_addresses_of_the_bridge() {
    let Some(node) = with_image().await else { return };
    for (endpoint, status, message) in [
        (json!({"IPAMConfig": {"IPv4Address": "10.0.0.9"}}), 400, "user defined networks only"),
        (json!({"IPAMConfig": {"IPv6Address": "fd00::9"}}), 501, "IPv6Address is not supported"),
    ] {
        let body = json!({
            "Image": IMAGE, "NetworkingConfig": {"EndpointsConfig": {"default": endpoint}},
        });
        let refusal = node.refusal(Method::POST, "/containers/create", &body).await;
        assert!(refusal.0 == status && refusal.1.contains(message), "{refusal:?}");
    }
}

#[tokio::test]
async fn containers_are_listed_as_clients_ask() {
    let Some(node) = with_image().await else { return };
    create(&node, "web", json!({"Image": IMAGE, "Labels": {"a": "b"}})).await;
    create(&node, "web2", json!({"Image": IMAGE, "Entrypoint": "serve now"})).await;
    assert!(names(&node, "").await.is_empty(), "they do not run");
    for (query, filters, expected) in [
        ("all=1&limit=0", json!({}), &["/web2", "/web"][..]),
        ("limit=1", json!({}), &["/web2"]),
        ("all=1", json!({"name": ["^/web$"]}), &["/web"]),
        ("all=1", json!({"name": {"^web$": true}}), &["/web"]),
        ("all=1", json!({"label": {"a=b": true}}), &["/web"]),
        ("all=1", json!({"label": ["a=x"]}), &[]),
        ("", json!({"status": ["created"], "ancestor": [IMAGE]}), &["/web2", "/web"]),
        ("all=1", json!({"ancestor": ["nosuch"]}), &[]),
        ("", json!({"before": ["web2"]}), &["/web"]),
    ] {
        let encoded = percent::encode(&filters.to_string());
        let found = names(&node, &format!("{query}&filters={encoded}")).await;
        assert_eq!(found, expected, "{query} {filters}");
    }
    let command = node.get("/containers/web2/json").await["Config"]["Entrypoint"].clone();
    assert!(command.is_array(), "{command}");
    let wrong = percent::encode(r#"{"nonsense": ["1"]}"#);
    let target = format!("/containers/json?filters={wrong}");
    let refusal = node.refusal(Method::GET, &target, &Value::Null).await;
    assert_eq!(refusal, (400, "Invalid filter 'nonsense'".to_owned()));
}

#[tokio::test]
async fn names_are_unique_and_can_change() {
    let Some(node) = with_image().await else { return };
    let id = create(&node, "web", json!({"Image": IMAGE})).await;
    let body = json!({"Image": IMAGE});
    let taken = node.refusal(Method::POST, "/containers/create?name=web", &body).await;
    assert!(
        taken.0 == 409 && taken.1.starts_with("Conflict. The container name \"/web\""),
        "{taken:?}"
    );
    let send = async |method, target: &str| node.send(method, target, &Value::Null).await.0;
    assert_eq!(send(Method::POST, "/containers/web/rename?name=app").await, StatusCode::NO_CONTENT);
    assert_eq!(node.get("/containers/app/json").await["Id"], json!(id));
    let image = node.refusal(Method::DELETE, &format!("/images/{IMAGE}"), &Value::Null).await;
    assert!(image.0 == 409 && image.1.contains(&id[..12]), "{image:?}");
    let short = format!("/containers/{}", &id[..12]);
    assert_eq!(send(Method::DELETE, &short).await, StatusCode::NO_CONTENT);
    assert_eq!(send(Method::DELETE, &short).await, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn clients_learn_that_a_container_cannot_start() {
    let Some(node) = with_image().await else { return };
    let (no_agent, none) = ((503, "this test has no agent".to_owned()), Value::Null);
    // With `--rm`, they also wait until it is removed.
    let host = json!({"AutoRemove": true});
    let id = create(&node, "job", json!({"Image": IMAGE, "HostConfig": host})).await;
    let target = |action: &str| format!("/containers/{id}/{action}");
    let [wait, start] = ["wait?condition=removed", "start"].map(target);
    let waiting = node.send(Method::POST, &wait, &none);
    let starting = node.refusal(Method::POST, &start, &none);
    let ((_, exit), refusal) = tokio::join!(biased; waiting, starting);
    assert_eq!((&exit["StatusCode"], refusal), (&json!(128), no_agent.clone()));
    assert!(names(&node, "all=1").await.is_empty());
    // Others stay, and say why.
    create(&node, "web", json!({"Image": IMAGE})).await;
    assert_eq!(node.refusal(Method::POST, "/containers/web/start", &none).await, no_agent);
    let state = node.get("/containers/web/json").await["State"].clone();
    assert_eq!((&state["Status"], &state["ExitCode"]), (&json!("created"), &json!(128)));
    assert_eq!(state["Error"], no_agent.1);
}

#[tokio::test]
async fn a_container_starts_although_its_client_disconnects() {
    let Some(node) = with_image().await else { return };
    create(&node, "web", json!({"Image": IMAGE})).await;
    node.host.is_joining.send_replace(true);
    tokio::select! {
        biased;
        answer = node.send(Method::POST, "/containers/web/start", &Value::Null) => {
            panic!("{answer:?}")
        }
        // The request is dropped as soon as it waits.
        () = std::future::ready(()) => {}
    }
    node.host.is_joining.send_replace(false);
    let has_ended = async {
        while node.get("/containers/web/json").await["State"]["Error"] == "" {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), has_ended).await.expect("the start goes on");
}

#[tokio::test]
async fn containers_of_other_nodes_are_found_by_what_nobody_else_can_mean() {
    let node = manager().await;
    let pod = async |name: &str, label: &str| {
        let annotations = json!({ANNOTATION_SLOT: "1"});
        let metadata = json!({"name": name, "labels": {label: "web"}, "annotations": annotations});
        let spec = json!({"nodeName": "n2", "containers": [{"name": "main", "image": "a:1"}]});
        let created = node.host.create(PODS, json!({"metadata": metadata, "spec": spec})).await;
        created.meta.uid.clone()
    };
    let id = container_id(&pod("db", LABEL_DOCKER_CONTAINER).await, "main", 0);
    let task = task_id(&pod("web-1", LABEL_DOCKER_SERVICE).await, 0).unwrap();
    for (wanted, is_there) in [
        ("db", false),
        (&id[..4], false),
        (&id[..12], true),
        (&*id, true),
        (&*format!("web.1.{task}"), true),
    ] {
        let target = format!("/containers/{wanted}?force=1");
        let (status, why) = node.refusal(Method::DELETE, &target, &Value::Null).await;
        let expected = if is_there { (503, "other nodes") } else { (404, "No such container") };
        assert!(status == expected.0 && why.contains(expected.1), "{wanted}: {status} {why}");
    }
}

#[tokio::test]
async fn commands_need_a_container_that_runs() {
    let Some(node) = with_image().await else { return };
    let id = create(&node, "web", json!({"Image": IMAGE})).await;
    let exec = "/containers/web/exec";
    let none = node.refusal(Method::POST, exec, &json!({"Cmd": []})).await;
    assert_eq!(none, (400, "No exec command specified".to_owned()));
    let stopped = node.refusal(Method::POST, exec, &json!({"Cmd": ["true"]})).await;
    assert_eq!(stopped, (409, format!("Container {id} is not running")));
    let host = json!({"RestartPolicy": {"Name": "always"}});
    let id = create(&node, "kept", json!({"Image": IMAGE, "HostConfig": host})).await;
    let killed = node.refusal(Method::POST, "/containers/kept/kill", &Value::Null).await;
    let expected = format!("Cannot kill container: kept: Container {id} is not running");
    assert_eq!(killed, (409, expected));
    let signal = "/containers/web/stop?signal=NONSENSE";
    let invalid = node.refusal(Method::POST, signal, &Value::Null).await;
    assert_eq!(invalid, (400, "Invalid signal: NONSENSE".to_owned()));
    let missing = node.refusal(Method::GET, "/exec/nosuch/json", &Value::Null).await;
    assert_eq!(missing, (404, "No such exec instance: nosuch".to_owned()));
    run(&node, "web");
    let again = node.send(Method::POST, "/containers/web/start", &Value::Null).await;
    assert_eq!(again, (StatusCode::NOT_MODIFIED, Value::Null));
}

#[tokio::test]
async fn files_are_not_mounted_twice() {
    let Some(node) = with_image().await else { return };
    create(&node, "web", json!({"Image": IMAGE})).await;
    run(&node, "web");
    node.server
        .engine
        .containers
        .get("web")
        .unwrap()
        .note(|record| record.run.phase = RunPhase::Exited);
    // It is unknown whether the last run still has them.
    node.host.membership.lock().state = SwarmState::Error;
    let refusal =
        node.refusal(Method::GET, "/containers/web/archive?path=/bin", &Value::Null).await;
    assert_eq!(refusal, (503, "this test has no agent".to_owned()));
}

#[tokio::test]
async fn only_terminals_get_a_size() {
    let Some(node) = with_image().await else { return };
    for (name, tty, status) in [("plain", false, 200), ("terminal", true, 503)] {
        create(&node, name, json!({"Image": IMAGE, "Tty": tty})).await;
        let target = format!("/containers/{name}/resize?h=24&w=80");
        assert_eq!(node.refusal(Method::POST, &target, &Value::Null).await.0, 409, "{name}");
        run(&node, name);
        // To resize a terminal, the server needs the agent, which is missing in this test.
        let (answer, why) = node.send(Method::POST, &target, &Value::Null).await;
        assert_eq!(answer.as_u16(), status, "{why}");
    }
}
