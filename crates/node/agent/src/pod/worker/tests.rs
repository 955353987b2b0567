//! Tests of the pod worker with a fake runtime, image manager and pod network, on a paused clock.
//!
//! The fakes record their calls as texts: `kill a.0 15` is signal 15 for the container `a` in its
//! first run, whose id is `a.0`. The fixture's `until_` methods wait for a call or report.

mod admission;
mod docker;
mod drain;
mod ephemeral;
mod fakes;
mod images;
mod networks;
mod resize;
mod shutdown;
mod sidecars;
mod stacks;
mod tokens;

use std::time::Duration;

use jiff::SignedDuration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_container::ContainerPhase;
use pontoon_test_support::serve_grpc_health;
use serde_json::json;

use super::*;
use fakes::{WorkerFixture, pod};

/// Why the first container is waiting, if it is.
fn waiting_reason(status: &PodStatus) -> Option<&str> {
    let state = status.container_statuses.as_ref()?.first()?.state.as_ref()?;
    state.waiting.as_ref()?.reason.as_deref()
}

#[tokio::test(start_paused = true)]
async fn a_pod_starts_and_its_status_is_reported() {
    let mut fixture = WorkerFixture::new();
    let handle = fixture.start(&pod(json!({"containers": [{"name": "a", "image": "i"}]})));
    let status = fixture.until_status(|status| status.phase.as_deref() == Some("Running")).await;
    assert_eq!(status.pod_ip.as_deref(), Some("10.244.1.2"));
    let container = &status.container_statuses.as_ref().unwrap()[0];
    assert!(container.ready);
    assert_eq!(container.container_id.as_deref(), Some("pontoon://u-1.a.0"));
    assert_eq!(fixture.calls(), ["sandbox u-1", "attach u-1", "create a.0", "start a.0"]);
    assert_eq!(fixture.events(), ["Pulling", "Pulled", "Created", "Started"]);
    assert!(handle.snapshot().unwrap().containers["a"].running_id.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_crashing_container_is_restarted_with_back_off() {
    let mut fixture = WorkerFixture::new();
    let handle = fixture.start(&pod(json!({"containers": [{"name": "a", "image": "i"}]})));
    let mut starts = Vec::new();
    for restart in 0..4 {
        let id = format!("a.{restart}");
        fixture.until_started(&id).await;
        starts.push(fixture.now());
        fixture.exit(&handle, &id, 1);
    }
    let pauses: Vec<i64> =
        starts.windows(2).map(|pair| pair[1].duration_since(pair[0]).as_secs()).collect();
    assert_eq!(pauses, [0, 10, 20]);
    let restarts =
        |status: &PodStatus| status.container_statuses.as_ref().unwrap()[0].restart_count;
    let is_waiting = |status: &PodStatus| restarts(status) == 3 && waiting_reason(status).is_some();
    let status = fixture.until_status(is_waiting).await;
    assert_eq!(waiting_reason(&status), Some("CrashLoopBackOff"));
    assert!(fixture.events().contains(&"BackOff".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn a_power_failure_resets_the_restart_back_off() {
    let mut fixture = WorkerFixture::new();
    let pod =
        pod(json!({"containers": [{"name": "a", "image": "i"}, {"name": "b", "image": "i"}]}));
    let mut handle = fixture.start(&pod);
    // Container `a` crashed some times, and is running now.
    for restart in 0..3 {
        let id = format!("a.{restart}");
        fixture.until_started(&id).await;
        fixture.exit(&handle, &id, 1);
    }
    fixture.until_started("a.3").await;
    // Container `b` is in its restart back-off.
    for restart in 0..4 {
        let id = format!("b.{restart}");
        fixture.until_started(&id).await;
        fixture.exit(&handle, &id, 1);
    }
    let in_back_off = |status: &PodStatus| {
        let state = status.container_statuses.as_ref().unwrap()[1].state.as_ref();
        let reason = state.and_then(|s| s.waiting.as_ref()).and_then(|w| w.reason.as_deref());
        reason == Some("CrashLoopBackOff")
    };
    fixture.until_status(in_back_off).await;
    // Two power failures.
    for failure in 1..=2 {
        drop(handle);
        let rebooted_at = fixture.now();
        handle = fixture.reboot("u-1", &pod);
        fixture.until_started(&format!("a.{}", 3 + failure)).await;
        fixture.until_started(&format!("b.{}", 3 + failure)).await;
        assert!(fixture.now().duration_since(rebooted_at).as_secs() < 10, "without back-off");
    }
    let counts = |status: &PodStatus| -> Vec<i32> {
        status.container_statuses.iter().flatten().map(|c| c.restart_count).collect()
    };
    let status = fixture.until_status(|status| counts(status) == [5, 5]).await;
    let last = status.container_statuses.unwrap()[0].last_state.clone().unwrap();
    assert_eq!(last.terminated.unwrap().reason.as_deref(), Some("ContainerStatusUnknown"));
}

#[tokio::test(start_paused = true)]
async fn a_deleted_pod_gets_sigterm_and_is_removed() {
    let mut fixture = WorkerFixture::new();
    let mut pod = pod(json!({"containers": [{"name": "a", "image": "i"}]}));
    let handle = fixture.start(&pod);
    fixture.until_started("a.0").await;
    pod.metadata.deletion_timestamp = Some(Time(fixture.now()));
    fixture.update(&handle, &pod);
    fixture.until_removed().await;
    let calls = fixture.calls();
    assert_eq!(calls[4..], ["kill a.0 15", "remove u-1", "detach u-1"]);
    assert!(!fixture.pod_directory("u-1").exists());
}

fn is_true(status: &PodStatus, condition: &str) -> bool {
    status.conditions.iter().flatten().any(|c| c.type_ == condition && c.status == "True")
}

#[tokio::test(start_paused = true)]
async fn a_container_that_ignores_sigterm_is_killed_after_its_grace_period() {
    let mut fixture = WorkerFixture::new();
    fixture.runtime.ignore_sigterm();
    let mut pod = pod(json!({"terminationGracePeriodSeconds": 7,
        "containers": [{"name": "a", "image": "i"}]}));
    let handle = fixture.start(&pod);
    fixture.until_started("a.0").await;
    let deleted_at = fixture.now();
    pod.metadata.deletion_timestamp = Some(Time(deleted_at));
    fixture.update(&handle, &pod);
    fixture.until_removed().await;
    assert_eq!(fixture.now().duration_since(deleted_at), SignedDuration::from_secs(7));
    assert!(fixture.calls().contains(&"kill all a.0 9".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn a_grace_period_beyond_the_clocks_range_is_accepted() {
    let mut fixture = WorkerFixture::new();
    fixture.runtime.ignore_sigterm();
    let mut pod = pod(json!({"terminationGracePeriodSeconds": i64::MAX,
        "containers": [{"name": "a", "image": "i"}]}));
    let handle = fixture.start(&pod);
    fixture.until_started("a.0").await;
    pod.metadata.deletion_timestamp = Some(Time(fixture.now()));
    fixture.update(&handle, &pod);
    fixture.until_called("kill a.0 15").await;
    pod.metadata.deletion_grace_period_seconds = Some(3);
    fixture.update(&handle, &pod);
    let shortened_at = fixture.now();
    fixture.until_removed().await;
    assert_eq!(fixture.now().duration_since(shortened_at), SignedDuration::from_secs(3));
    assert!(!fixture.events().contains(&"InternalError".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn containers_keep_running_when_their_worker_panics() {
    let mut fixture = WorkerFixture::new();
    let mut pod =
        pod(json!({"containers": [{"name": "a", "image": "i"}, {"name": "b", "image": "i"}]}));
    let handle = fixture.start(&pod);
    fixture.until_started("b.0").await;
    // Before container `b` is restarted, its previous run is deleted.
    fixture.runtime.panic_at_deletions(3);
    fixture.exit(&handle, "b.0", 1);
    fixture.until_event("InternalError").await;
    assert!(!handle.is_finished());
    fixture.until_started("b.1").await;
    let calls = fixture.calls();
    assert_eq!(calls.iter().filter(|call| *call == "sandbox u-1").count(), 1, "{calls:?}");
    assert_eq!(fixture.runtime.state("a.0"), Some(ContainerPhase::Running));
    pod.metadata.deletion_timestamp = Some(Time(fixture.now()));
    fixture.update(&handle, &pod);
    fixture.until_removed().await;
    assert!(fixture.calls().contains(&"remove u-1".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn a_pod_is_reported_as_removed_only_after_its_sandbox_is() {
    let mut fixture = WorkerFixture::new();
    let mut pod = pod(json!({"containers": [{"name": "a", "image": "i"}]}));
    let handle = fixture.start(&pod);
    fixture.until_started("a.0").await;
    fixture.runtime.fail_removals(3);
    pod.metadata.deletion_timestamp = Some(Time(fixture.now()));
    let deleted_at = fixture.now();
    fixture.update(&handle, &pod);
    fixture.until_event("FailedKillPod").await;
    assert!(fixture.pod_directory("u-1").exists());
    fixture.until_removed().await;
    // The pauses after the three failures.
    assert_eq!(fixture.now().duration_since(deleted_at), SignedDuration::from_secs(1 + 2 + 4));
}

#[tokio::test(start_paused = true)]
async fn an_address_is_released_only_after_the_old_sandbox_is_removed() {
    let mut fixture = WorkerFixture::new();
    let mut pod = pod(json!({"containers": [{"name": "a", "image": "i"}]}));
    let handle = fixture.start(&pod);
    fixture.until_started("a.0").await;
    drop(handle);
    fixture.runtime.fail_removals(3);
    pod.metadata.deletion_timestamp = Some(Time(fixture.now()));
    let _handle = fixture.reboot("u-1", &pod);
    fixture.until_event("FailedKillPod").await;
    assert!(!fixture.calls().contains(&"detach u-1".to_owned()));
    fixture.until_removed().await;
    assert_eq!(fixture.calls().last().map(String::as_str), Some("detach u-1"));
}

#[tokio::test(start_paused = true)]
async fn two_seconds_are_left_after_a_hook_that_uses_up_the_grace_period() {
    let mut fixture = WorkerFixture::new();
    fixture.runtime.ignore_sigterm();
    let lifecycle = json!({"preStop": {"sleep": {"seconds": 100}}});
    let mut pod = pod(json!({"terminationGracePeriodSeconds": 5,
        "containers": [{"name": "a", "image": "i", "lifecycle": lifecycle}]}));
    let handle = fixture.start(&pod);
    fixture.until_started("a.0").await;
    let deleted_at = fixture.now();
    pod.metadata.deletion_timestamp = Some(Time(deleted_at));
    fixture.update(&handle, &pod);
    fixture.until_called("kill a.0 15").await;
    assert_eq!(fixture.now().duration_since(deleted_at), SignedDuration::from_secs(5));
    fixture.until_called("kill all a.0 9").await;
    assert_eq!(fixture.now().duration_since(deleted_at), SignedDuration::from_secs(7));
    fixture.until_removed().await;
    assert!(fixture.events().contains(&"FailedPreStopHook".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn without_a_grace_period_a_container_is_killed_at_once() {
    let mut fixture = WorkerFixture::new();
    let lifecycle = json!({"preStop": {"sleep": {"seconds": 100}}});
    let mut pod = pod(json!({"containers": [{"name": "a", "image": "i", "lifecycle": lifecycle}]}));
    let handle = fixture.start(&pod);
    fixture.until_started("a.0").await;
    let deleted_at = fixture.now();
    pod.metadata.deletion_timestamp = Some(Time(deleted_at));
    fixture.update(&handle, &pod);
    fixture.until_event("Killing").await;
    pod.metadata.deletion_grace_period_seconds = Some(0);
    fixture.update(&handle, &pod);
    fixture.until_removed().await;
    assert_eq!(fixture.now().duration_since(deleted_at), SignedDuration::ZERO);
    assert!(!fixture.calls().contains(&"kill a.0 15".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn the_grace_period_can_be_shortened_during_the_termination() {
    let mut fixture = WorkerFixture::new();
    fixture.runtime.ignore_sigterm();
    let mut pod = pod(json!({"terminationGracePeriodSeconds": 600,
        "containers": [{"name": "a", "image": "i"}]}));
    let handle = fixture.start(&pod);
    fixture.until_started("a.0").await;
    let deleted_at = fixture.now();
    pod.metadata.deletion_timestamp = Some(Time(deleted_at));
    fixture.update(&handle, &pod);
    fixture.until_event("Killing").await;
    pod.metadata.deletion_grace_period_seconds = Some(1);
    fixture.update(&handle, &pod);
    fixture.until_removed().await;
    assert_eq!(fixture.now().duration_since(deleted_at), SignedDuration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn a_missing_config_map_is_reported_and_waited_for() {
    let mut fixture = WorkerFixture::new();
    let env = json!([{"name": "X", "valueFrom": {"configMapKeyRef": {"name": "c", "key": "k"}}}]);
    let pod = pod(json!({"containers": [{"name": "a", "image": "i", "env": env}]}));
    let handle = fixture.start(&pod);
    let error = "CreateContainerConfigError";
    fixture.until_status(|status| waiting_reason(status) == Some(error)).await;
    fixture.add_config_map("c", "k", "v");
    fixture.update(&handle, &pod);
    fixture.until_started("a.0").await;
    assert!(fixture.runtime.spec("a.0").env.contains(&("X".to_owned(), "v".to_owned())));
}

#[tokio::test(start_paused = true)]
async fn a_failed_pull_is_retried() {
    let mut fixture = WorkerFixture::new();
    fixture.images.fail_pulls();
    let begun_at = fixture.now();
    let _handle = fixture.start(&pod(json!({"containers": [{"name": "a", "image": "i"}]})));
    fixture.until_status(|status| waiting_reason(status) == Some("ErrImagePull")).await;
    fixture.until_status(|status| waiting_reason(status) == Some("ImagePullBackOff")).await;
    fixture.images.allow_pulls();
    fixture.until_started("a.0").await;
    assert_eq!(fixture.now().duration_since(begun_at), SignedDuration::from_secs(10));
}

#[tokio::test(start_paused = true)]
async fn a_pod_has_no_sandbox_before_the_images_of_its_volumes() {
    let mut fixture = WorkerFixture::new();
    fixture.images.fail_pulls();
    let volume = json!({"name": "v", "image": {"reference": "files"}});
    let containers = json!([{"name": "a", "image": "i"}]);
    let _handle = fixture.start(&pod(json!({"volumes": [volume], "containers": containers})));
    fixture.until_event("Failed").await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(fixture.images.keychains().len() > 1, "the pull is repeated");
    assert!(fixture.calls().is_empty(), "{:?}", fixture.calls());
}

#[tokio::test(start_paused = true)]
async fn a_failed_pull_is_retried_at_once_when_its_secret_arrives() {
    let mut fixture = WorkerFixture::new();
    fixture.images.fail_pulls();
    let pod = pod(json!({"imagePullSecrets": [{"name": "s"}],
        "containers": [{"name": "a", "image": "i"}]}));
    let handle = fixture.start(&pod);
    fixture.until_event("FailedToRetrieveImagePullSecret").await;
    fixture.until_event("BackOff").await;
    let updated_at = fixture.now();
    let config = r#"{"auths": {"r.example": {"username": "u", "password": "p"}}}"#;
    fixture.images.allow_pulls();
    fixture.add_pull_secret("s", config);
    fixture.update(&handle, &pod);
    fixture.until_started("a.0").await;
    assert_eq!(fixture.now(), updated_at, "without back-off");
    // The first pull had no credentials, the second one those of the secret.
    let keychain = pontoon_image::Keychain::of_config_json(config.as_bytes()).unwrap();
    assert_eq!(fixture.images.keychains(), [Default::default(), keychain]);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_daemon_adopts_running_containers() {
    let mut fixture = WorkerFixture::new();
    let pod =
        pod(json!({"containers": [{"name": "a", "image": "i"}, {"name": "b", "image": "i"}]}));
    let handle = fixture.start(&pod);
    fixture.until_started("b.0").await;
    fixture.until_status(|status| status.phase.as_deref() == Some("Running")).await;
    drop(handle);
    // A container exits while no daemon is running.
    fixture.runtime.exit_without_event("b.0", 3);
    let calls_before = fixture.calls().len();
    let _handle = fixture.restart_daemon("u-1", &pod);
    fixture.until_started("b.1").await;
    assert_eq!(fixture.calls()[calls_before..], ["delete b.0", "create b.1", "start b.1"]);
    let status =
        fixture.until_status(|status| status.container_statuses.as_ref().unwrap()[1].ready).await;
    let containers = status.container_statuses.unwrap();
    assert_eq!((containers[0].restart_count, containers[1].restart_count), (0, 1));
    let last = containers[1].last_state.as_ref().unwrap().terminated.as_ref().unwrap();
    assert_eq!(last.exit_code, 3);
    assert_eq!(fixture.runtime.state("a.0"), Some(ContainerPhase::Running));
}

#[tokio::test(start_paused = true)]
async fn the_record_is_written_after_the_start() {
    let mut fixture = WorkerFixture::new();
    let pod = pod(json!({"containers": [{"name": "a", "image": "i"}]}));
    let handle = fixture.start(&pod);
    fixture.until_status(|status| status.phase.as_deref() == Some("Running")).await;
    let record = PodRecord::read(&fixture.pod_directory("u-1")).unwrap();
    assert!(record.state.container("a").is_running());
    assert!(record.pod.status.is_some(), "it has the transition times of the conditions");
    drop(handle);
}

#[tokio::test(start_paused = true)]
async fn a_container_that_fails_its_liveness_probe_is_restarted() {
    let mut fixture = WorkerFixture::new();
    fixture.runtime.set_exit_code(1);
    fixture.runtime.ignore_sigterm();
    let probe = json!({"exec": {"command": ["check"]}, "periodSeconds": 5, "failureThreshold": 2,
        "terminationGracePeriodSeconds": 3});
    let handle = fixture.start(&pod(json!({"containers": [
        {"name": "a", "image": "i", "livenessProbe": probe}]})));
    fixture.until_called("kill a.0 15").await;
    let killed_at = fixture.now();
    fixture.until_started("a.1").await;
    let grace = fixture.now().duration_since(killed_at);
    assert_eq!(grace, SignedDuration::from_secs(3), "that of the probe");
    assert_eq!(fixture.runtime.state("a.0"), None, "the previous run is removed");
    assert!(fixture.calls().contains(&"kill a.0 15".to_owned()));
    assert!(fixture.events().contains(&"Unhealthy".to_owned()));
    drop(handle);
}

#[tokio::test(start_paused = true)]
async fn probes_do_not_count_while_the_pod_is_paused() {
    let mut fixture = WorkerFixture::new();
    fixture.runtime.set_exit_code(1);
    fixture.runtime.set_paused(true);
    let probe = json!({"exec": {"command": ["check"]}, "failureThreshold": 1});
    let _handle = fixture.start(&pod(json!({"containers": [
        {"name": "a", "image": "i", "livenessProbe": probe}]})));
    fixture.until_started("a.0").await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(!fixture.calls().iter().any(|call| call.starts_with("kill")));

    fixture.runtime.set_paused(false);
    fixture.until_called("kill a.0 15").await;
}

#[tokio::test(start_paused = true)]
async fn a_probe_that_cannot_be_run_does_not_kill_the_container() {
    let mut fixture = WorkerFixture::new();
    // The container has no port of this name.
    let probe = json!({"tcpSocket": {"port": "none"}, "failureThreshold": 1});
    let _handle = fixture.start(&pod(json!({"containers": [
        {"name": "a", "image": "i", "livenessProbe": probe}]})));
    fixture.until_event("Unhealthy").await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(!fixture.calls().iter().any(|call| call.starts_with("kill")));
}

#[tokio::test(start_paused = true)]
async fn a_failed_readiness_probe_does_not_kill_the_container() {
    let mut fixture = WorkerFixture::new();
    fixture.runtime.set_exit_code(1);
    let probe = json!({"exec": {"command": ["check"]}, "periodSeconds": 1});
    let _handle = fixture.start(&pod(json!({"containers": [
        {"name": "a", "image": "i", "readinessProbe": probe}]})));
    let ready = |status: &PodStatus| status.container_statuses.as_ref().unwrap()[0].ready;
    let status = fixture.until_status(|status| status.phase.as_deref() == Some("Running")).await;
    assert!(!ready(&status));
    fixture.runtime.set_exit_code(0);
    fixture.until_status(ready).await;
    fixture.runtime.set_exit_code(1);
    fixture.until_status(|status| !ready(status)).await;
    assert_eq!(fixture.calls().iter().filter(|call| call.starts_with("kill")).count(), 0);
}

/// This runs on the real clock: a paused one would skip the time that the server needs. Only the
/// server's service `bad` is not healthy.
#[tokio::test]
async fn grpc_probes_decide_about_startup_readiness_and_liveness() {
    let port = serve_grpc_health().await.unwrap().port();
    let probe =
        |service| json!({"grpc": {"port": port, "service": service}, "failureThreshold": 1});
    let mut fixture = WorkerFixture::new();
    let _handle = fixture.start(&pod(json!({"hostNetwork": true, "containers": [
        {"name": "a", "image": "i", "startupProbe": probe(""), "livenessProbe": probe(""),
            "readinessProbe": probe("")},
        {"name": "b", "image": "i", "startupProbe": probe(""), "readinessProbe": probe("bad")},
        {"name": "c", "image": "i", "livenessProbe": probe("bad")},
    ]})));
    fixture.until_called("kill c.0 15").await;
    // Whether the containers `a` and `b` have started, and are ready.
    let started_and_ready = |status: &PodStatus| -> Vec<_> {
        let all = status.container_statuses.iter().flatten();
        all.take(2).map(|container| (container.started, container.ready)).collect()
    };
    let expected = [(Some(true), true), (Some(true), false)];
    fixture.until_status(|status| started_and_ready(status) == expected).await;
    let calls = fixture.calls();
    assert!(!calls.iter().any(|call| call.starts_with("kill a") || call.starts_with("kill b")));
}

#[tokio::test(start_paused = true)]
async fn a_dead_sandbox_is_replaced() {
    let mut fixture = WorkerFixture::new();
    let handle = fixture.start(&pod(json!({"containers": [{"name": "a", "image": "i"}]})));
    fixture.until_started("a.0").await;
    handle.pod_events.send(PodEvent::SandboxDied).unwrap();
    fixture.until_started("a.1").await;
    let calls = fixture.calls();
    assert_eq!(calls.iter().filter(|call| *call == "sandbox u-1").count(), 2);
    assert!(fixture.events().contains(&"SandboxChanged".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn lifecycle_hooks_run_after_the_start_and_before_the_stop() {
    let mut fixture = WorkerFixture::new();
    let lifecycle = json!({"postStart": {"exec": {"command": ["hello"]}},
        "preStop": {"exec": {"command": ["goodbye"]}}});
    let mut pod = pod(json!({"containers": [{"name": "a", "image": "i", "lifecycle": lifecycle}]}));
    let handle = fixture.start(&pod);
    fixture.until_status(|status| status.container_statuses.as_ref().unwrap()[0].ready).await;
    pod.metadata.deletion_timestamp = Some(Time(fixture.now()));
    fixture.update(&handle, &pod);
    fixture.until_removed().await;
    let calls = fixture.calls();
    let position = |expected: &str| calls.iter().position(|call| call == expected).unwrap();
    assert!(position("start a.0") < position("run a.0 hello"));
    assert!(position("run a.0 goodbye") < position("kill a.0 15"));
}

#[tokio::test(start_paused = true)]
async fn a_failed_sandbox_creation_is_retried() {
    let mut fixture = WorkerFixture::new();
    fixture.runtime.fail_sandboxes(2);
    let begun_at = fixture.now();
    let _handle = fixture.start(&pod(json!({"containers": [{"name": "a", "image": "i"}]})));
    fixture.until_started("a.0").await;
    // The pauses after the two failures.
    assert_eq!(fixture.now().duration_since(begun_at), SignedDuration::from_secs(1 + 2));
    assert!(fixture.events().contains(&"FailedCreatePodSandBox".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn a_completed_pod_keeps_its_record_but_not_its_sandbox() {
    let mut fixture = WorkerFixture::new();
    let handle = fixture.start(&pod(json!({"restartPolicy": "Never",
        "containers": [{"name": "a", "image": "i"}]})));
    fixture.until_started("a.0").await;
    fixture.exit(&handle, "a.0", 0);
    fixture.until_status(|status| status.phase.as_deref() == Some("Succeeded")).await;
    fixture.until_called("remove u-1").await;
    assert!(!handle.is_finished());
    assert!(fixture.pod_directory("u-1").join("record.json").exists());
}

#[tokio::test(start_paused = true)]
async fn run_as_non_root_refuses_root() {
    let mut fixture = WorkerFixture::new();
    let _handle = fixture.start(&pod(json!({"securityContext": {"runAsNonRoot": true},
        "containers": [{"name": "a", "image": "i"}]})));
    let message = |status: &PodStatus| {
        let state = status.container_statuses.as_ref()?[0].state.clone()?;
        state.waiting?.message
    };
    fixture
        .until_status(|status| message(status).is_some_and(|m| m.contains("runAsNonRoot")))
        .await;
    assert!(!fixture.calls().contains(&"start a.0".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn a_deleted_pod_that_never_ran_here_is_only_reported_as_removed() {
    let mut fixture = WorkerFixture::new();
    let mut pod = pod(json!({"containers": [{"name": "a", "image": "i"}]}));
    pod.metadata.deletion_timestamp = Some(Time(fixture.now()));
    let _handle = fixture.start(&pod);
    fixture.until_removed().await;
    assert_eq!(fixture.calls(), [""; 0]);
    assert!(fixture.has_reported_only_the_removal());
}

#[tokio::test(start_paused = true)]
async fn an_update_without_changes_does_not_trigger_an_early_retry() {
    let mut fixture = WorkerFixture::new();
    fixture.runtime.fail_sandboxes(1000);
    let pod = pod(json!({"containers": [{"name": "a", "image": "i"}]}));
    let handle = fixture.start(&pod);
    fixture.until_event("FailedCreatePodSandBox").await;
    // Each attempt to create the sandbox would take one of the requested failures.
    let failures_left = fixture.runtime.sandbox_failures_left();
    for _ in 0..10 {
        fixture.update(&handle, &pod);
        tokio::task::yield_now().await;
    }
    assert_eq!(fixture.runtime.sandbox_failures_left(), failures_left);
}

#[tokio::test(start_paused = true)]
async fn an_evicted_pod_fails_with_a_reason_and_without_volumes() {
    let mut fixture = WorkerFixture::new();
    let handle = fixture.start(&pod(json!({"volumes": [{"name": "v", "emptyDir": {}}],
        "containers": [{"name": "a", "image": "i"}]})));
    fixture.until_started("a.0").await;
    let volume = fixture.pod_directory("u-1").join("volumes/v");
    assert!(volume.exists());
    let failure = PodFailure { reason: "Evicted".into(), message: "full".into() };
    let pod_event = PodEvent::Evicted { failure, grace: Some(Duration::ZERO) };
    handle.pod_events.send(pod_event).unwrap();
    fixture.until_called("detach u-1").await;
    let status = fixture.until_status(|status| status.phase.as_deref() == Some("Failed")).await;
    assert_eq!(status.reason.as_deref(), Some("Evicted"));
    assert!(!fixture.calls().contains(&"kill a.0 15".to_owned()), "it gets no grace period");
    assert!(fixture.events().contains(&"Evicted".to_owned()));
    assert!(!handle.is_finished(), "the pod's object still exists");
    // Paused time does not advance while this task yields.
    let deadline = std::time::Instant::now() + Duration::from_secs(60);
    while volume.exists() {
        assert!(std::time::Instant::now() < deadline, "the volume is not removed");
        tokio::task::yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_corrected_image_name_is_pulled_at_once() {
    let mut fixture = WorkerFixture::new();
    fixture.images.fail_pulls();
    let begun_at = fixture.now();
    let handle = fixture.start(&pod(json!({"containers": [{"name": "a", "image": "wrong"}]})));
    fixture.until_event("BackOff").await;
    fixture.images.allow_pulls();
    fixture.update(&handle, &pod(json!({"containers": [{"name": "a", "image": "right"}]})));
    fixture.until_started("a.0").await;
    assert_eq!(fixture.now(), begun_at);
}
