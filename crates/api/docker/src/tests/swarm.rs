//! Tests of `docker swarm`.

use std::time::Duration;

use http::{Method, StatusCode};
use pontoon_docker_swarm::{SwarmMembership, SwarmState};
use pontoon_model::resource::NETWORKS;
use serde_json::{Value, json};

use super::fake_host::manager;
use super::recorded::{assert_like, recorded};

#[tokio::test]
async fn the_cluster_is_shown_and_changed_as_in_docker() {
    let node = manager().await;
    let swarm = node.get("/swarm").await;
    assert_like(&recorded("swarm").response, &swarm, &["DefaultAddrPool"]);
    let mut spec = swarm["Spec"].clone();
    spec["Orchestration"]["TaskHistoryRetentionLimit"] = json!(3);
    spec["Labels"] = json!({"a": "b"});
    let target = format!("/swarm/update?version={}", swarm["Version"]["Index"]);
    let rotating = format!("{target}&rotateWorkerToken=true&rotateManagerToken=false");
    assert_eq!(node.send(Method::POST, &rotating, &spec).await.0, StatusCode::OK);
    assert_eq!(node.host.take_requests(), ["rotate false"]);
    assert_eq!(node.get("/swarm").await["Spec"], spec);
    let (status, message) = node.refusal(Method::POST, &target, &spec).await;
    assert!(status == 500 && message.contains("update out of sequence"), "{message}");
    // Also an update that changes nothing has a version of its own.
    let index = async || node.get("/swarm").await["Version"]["Index"].as_u64().unwrap();
    let before = index().await;
    let target = format!("/swarm/update?version={before}");
    assert_eq!(node.send(Method::POST, &target, &spec).await.0, StatusCode::OK);
    assert!(index().await > before);
}

#[tokio::test]
async fn a_node_outside_of_a_cluster_creates_or_joins_one() {
    let node = manager().await;
    let member = std::mem::take(&mut *node.host.membership.lock());
    for (method, target) in [(Method::GET, "/swarm"), (Method::GET, "/nodes")] {
        let (status, message) = node.refusal(method, target, &Value::Null).await;
        let expected = "This node is not a swarm manager. Use \"docker swarm init\"";
        assert!(status == 503 && message.starts_with(expected), "{message}");
    }
    let leave = node.refusal(Method::POST, "/swarm/leave", &Value::Null).await;
    assert_eq!(leave, (503, "This node is not part of a swarm".to_owned()));
    let init = recorded("swarm_init");
    // The host creates the cluster while the request waits.
    let membership = &node.host.membership;
    let create = async {
        let requested = async {
            while node.host.requests.lock().is_empty() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), requested)
            .await
            .expect("the host gets the request");
        *membership.lock() = member.clone();
    };
    let (answer, ()) =
        tokio::join!(node.send(Method::POST, "/v1.41/swarm/init", &init.request), create);
    assert_eq!((answer.0.as_u16(), answer.1), (init.status, json!(member.node_id())));
    assert_eq!(node.host.take_requests(), ["init 10.99.0.1", "availability active"]);
    let (status, message) = node.refusal(Method::POST, "/swarm/init", &init.request).await;
    assert!(status == 503 && message.starts_with("This node is already part of a swarm"));
}

#[tokio::test]
async fn a_join_that_takes_long_goes_on_in_the_background() {
    let node = manager().await;
    let member = std::mem::take(&mut *node.host.membership.lock());
    tokio::time::pause();
    let managers = ["192.0.2.1:2377"];
    let body = json!({"RemoteAddrs": managers, "JoinToken": "x", "Availability": "drain"});
    let (status, message) = node.refusal(Method::POST, "/swarm/join", &body).await;
    assert!(status == 503 && message.contains("will continue in the background"), "{message}");
    assert_eq!(node.host.take_requests(), ["join 192.0.2.1:2377"]);
    // Now the managers know the node.
    *node.host.membership.lock() = member;
    let pause = Duration::from_millis(10);
    let ended = async {
        while node.host.requests.lock().is_empty() {
            tokio::time::sleep(pause).await;
        }
    };
    tokio::time::timeout(1000 * pause, ended).await.unwrap();
    assert_eq!(node.host.take_requests(), ["availability drain"]);
}

#[tokio::test]
async fn workers_and_managers_answer_differently() {
    let node = manager().await;
    let (status, message) = node.refusal(Method::POST, "/swarm/leave", &Value::Null).await;
    assert!(status == 503 && message.contains("erases all current state"), "{message}");
    *node.host.membership.lock() =
        SwarmMembership { state: SwarmState::Active, ..SwarmMembership::default() };
    let (status, message) = node.refusal(Method::GET, "/swarm", &Value::Null).await;
    assert!(status == 503 && message.contains("Worker nodes can't be used"), "{message}");
    assert_eq!(node.send(Method::POST, "/swarm/leave", &Value::Null).await.0, StatusCode::OK);
    assert_eq!(node.host.take_requests(), ["leave false"]);
}

#[tokio::test]
async fn without_a_quorum_only_changes_are_refused() {
    let node = manager().await;
    node.host.create(NETWORKS, json!({"metadata": {"name": "front"}})).await;
    let problem = "2 managers, 1 reachable; 2 are needed for a quorum";
    node.host.membership.lock().error = problem.to_owned();
    for (method, target) in [
        (Method::POST, "/services/create"),
        (Method::POST, "/v1.41/nodes/n1/update?version=1"),
        (Method::DELETE, "/networks/front"),
    ] {
        let refusal = node.refusal(method, target, &Value::Null).await;
        assert_eq!(refusal, (503, problem.to_owned()), "{target}");
    }
    assert_eq!(node.get("/nodes").await[0]["Description"]["Hostname"], "n1");
}

#[tokio::test]
async fn options_without_a_counterpart_are_refused() {
    let node = manager().await;
    *node.host.membership.lock() = SwarmMembership::default();
    for (body, option) in [
        (json!({"AutoLockManagers": true}), "autolock"),
        (json!({"DataPathAddr": "192.0.2.9"}), "--data-path-addr"),
        (json!({"DefaultAddrPool": ["10.20.0.0/16"]}), "--default-addr-pool"),
        (json!({"ForceNewCluster": true}), "--force-new-cluster"),
        (json!({"Spec": {"Dispatcher": {"HeartbeatPeriod": 1}}}), "HeartbeatPeriod"),
    ] {
        let (status, message) = node.refusal(Method::POST, "/swarm/init", &body).await;
        assert!(status == 501 && message.contains(option), "{message}");
    }
    assert!(node.host.take_requests().is_empty());
}

#[tokio::test]
async fn a_manager_without_quorum_is_told_how_to_force_a_new_cluster() {
    let node = manager().await;
    let body = json!({"ForceNewCluster": true});
    let (status, message) = node.refusal(Method::POST, "/swarm/init", &body).await;
    assert!(status == 501 && message.contains("pontoon init --force-new-cluster"), "{message}");
}
