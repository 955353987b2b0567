//! Tests of the pods of stacks: their health checks, and the files that they keep.

use std::path::PathBuf;

use pontoon_container::MountKind;
use pontoon_model::names::{ANNOTATION_CONTAINER, ANNOTATION_RESTART, LABEL_DOCKER_SERVICE};
use pontoon_model::stack::ANNOTATION_STACK_REPLICA;
use serde_json::Value;

use super::*;

/// A Compose replica whose container `web` has a health check, and this volume at `/data`.
fn replica(volume: &str, restart: &Value) -> Pod {
    let check = json!({"Test": ["CMD", "check"], "Interval": 1_000_000_000, "Retries": 2});
    let settings = json!({"compose": {}, "healthcheck": check,
        "volumes": {"mount-0": {"name": volume, "noCopy": true}}});
    let mount = json!({"name": "mount-0", "mountPath": "/data"});
    let mut pod =
        pod(json!({"containers": [{"name": "web", "image": "i", "volumeMounts": [mount]}],
        "volumes": [{"name": "mount-0", "emptyDir": {}}]}));
    let annotations = [(ANNOTATION_CONTAINER, &settings), (ANNOTATION_RESTART, restart)];
    let annotations = annotations.map(|(name, value)| (name.to_owned(), value.to_string()));
    pod.metadata.annotations = Some(annotations.into());
    pod.metadata.labels = Some([(LABEL_DOCKER_SERVICE.to_owned(), "web".to_owned())].into());
    pod
}

async fn become_unhealthy(fixture: &mut WorkerFixture) {
    fixture.until_status(|status| is_true(status, "Ready")).await;
    fixture.runtime.set_exit_code(1);
    fixture.until_status(|status| !is_true(status, "Ready")).await;
}

/// Writes a file in the writable layer and in the volume of a run. Returns their paths.
fn write_files(fixture: &WorkerFixture, run: &str) -> [PathBuf; 2] {
    let spec = fixture.runtime.spec(run);
    assert!(!spec.volatile_layer);
    let mount = spec.mounts.into_iter().find(|mount| mount.target == "/data").unwrap();
    let MountKind::Bind { source } = mount.kind else { panic!("{mount:?}") };
    [spec.writable_layer.unwrap(), source].map(|directory| {
        std::fs::create_dir_all(&directory).unwrap();
        std::fs::write(directory.join("file"), "").unwrap();
        directory.join("file")
    })
}

#[tokio::test(start_paused = true)]
async fn an_unhealthy_database_keeps_running_and_recovers() {
    let mut fixture = WorkerFixture::new();
    let _handle = fixture.start(&replica("db", &json!({})));
    become_unhealthy(&mut fixture).await;
    tokio::time::sleep(Duration::from_secs(600)).await;

    fixture.runtime.set_exit_code(0);
    fixture.until_status(|status| is_true(status, "Ready")).await;
    assert!(!fixture.calls().iter().any(|call| call.starts_with("kill")));
}

#[tokio::test(start_paused = true)]
async fn an_unhealthy_stateless_replica_is_restarted_even_by_the_next_daemon() {
    let mut fixture = WorkerFixture::new();
    let pod = replica("", &json!({}));
    let handle = fixture.start(&pod);
    become_unhealthy(&mut fixture).await;
    drop(handle);

    let _handle = fixture.restart_daemon("u-1", &pod);
    let restart = fixture.until_started("web.1");
    tokio::time::timeout(Duration::from_secs(600), restart).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn files_and_their_image_outlive_a_crash_and_a_reboot_but_not_an_eviction() {
    let mut fixture = WorkerFixture::new();
    let pod = replica("", &json!({}));
    let handle = fixture.start(&pod);
    fixture.until_started("web.0").await;
    let files = write_files(&fixture, "web.0");
    let first = fixture.runtime.spec("web.0");

    fixture.images.set_files(fixture.pod_directory("u-1"));
    fixture.exit(&handle, "web.0", 1);
    fixture.until_started("web.1").await;
    fixture.until_event("Started").await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    drop(handle);
    let handle = fixture.reboot("u-1", &pod);
    fixture.until_started("web.2").await;
    let last = fixture.runtime.spec("web.2");
    assert_eq!(last.writable_layer, first.writable_layer);
    assert_eq!(last.rootfs.layers, first.rootfs.layers);
    assert!(files.iter().all(|file| file.exists()));

    let failure = PodFailure { reason: "Evicted".to_owned(), message: String::new() };
    handle.pod_events.send(PodEvent::Evicted { failure, grace: None }).unwrap();
    fixture.until_status(|status| status.phase.as_deref() == Some("Failed")).await;
    fixture.until_status(|status| !is_true(status, "PodReadyToStartContainers")).await;
    assert!(!files.iter().any(|file| file.exists()), "the eviction frees the disk");
}

#[tokio::test(start_paused = true)]
async fn an_app_without_a_dockerfile_starts_fresh() {
    let mut fixture = WorkerFixture::new();
    let mut pod = replica("", &json!({}));
    let handle = fixture.start(&pod);
    fixture.until_started("web.0").await;
    let files = write_files(&fixture, "web.0");

    // The controller may annotate the pod after its start.
    let fresh = json!({"startsFresh": ["web"]}).to_string();
    pod.metadata.annotations.as_mut().unwrap().insert(ANNOTATION_STACK_REPLICA.to_owned(), fresh);
    fixture.update(&handle, &pod);
    fixture.exit(&handle, "web.0", 1);
    fixture.until_started("web.1").await;
    assert_eq!(fixture.runtime.spec("web.1").writable_layer, None);
    assert!(!files.iter().any(|file| file.exists()));
}

#[tokio::test(start_paused = true)]
async fn a_container_that_never_restarts_gets_no_durable_layer() {
    let mut fixture = WorkerFixture::new();
    let _handle = fixture.start(&replica("", &json!({"condition": "none"})));
    fixture.until_started("web.0").await;
    assert_eq!(fixture.runtime.spec("web.0").writable_layer, None);
}
