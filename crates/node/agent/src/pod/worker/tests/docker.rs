//! Tests of the pods that Docker's services and containers have.

use k8s_openapi::api::core::v1::ContainerStateTerminated;
use pontoon_container::{ContainerSpec, MountKind};
use pontoon_model::names::{
    ANNOTATION_CONTAINER, ANNOTATION_RESTART, LABEL_DOCKER_CONTAINER, LABEL_DOCKER_SERVICE,
};
use pontoon_mounts::users;
use serde_json::Value;

use super::*;
use crate::container::docker::docker_container_id;
use crate::images::PullPolicy;

const SECOND: u64 = 1_000_000_000;

/// A pod with this label, whose container `web` has these settings, this restart policy, and this
/// volume at `/data`.
fn task(label: &str, settings: Value, restart: Value, source: Value) -> Pod {
    let mut volume = json!({"name": "mount-0"});
    volume.as_object_mut().unwrap().extend(source.as_object().unwrap().clone());
    let mount = json!({"name": "mount-0", "mountPath": "/data"});
    let container = json!({"name": "web", "image": "i", "volumeMounts": [mount]});
    let mut pod = pod(json!({"containers": [container], "volumes": [volume]}));
    let annotations = [(ANNOTATION_CONTAINER, settings), (ANNOTATION_RESTART, restart)].into_iter();
    pod.metadata.annotations =
        Some(annotations.map(|(name, value)| (name.to_owned(), value.to_string())).collect());
    pod.metadata.labels = Some([(label.to_owned(), "web".to_owned())].into());
    pod
}

/// How the last run of the container has ended.
fn last_end(status: &PodStatus) -> Option<ContainerStateTerminated> {
    let container = status.container_statuses.as_ref()?.first()?;
    let [now, last] = [&container.state, &container.last_state]
        .map(|state| state.as_ref().and_then(|state| state.terminated.clone()));
    now.or(last)
}

#[tokio::test(start_paused = true)]
async fn a_container_restarts_after_its_delay_until_its_attempts_are_used_up() {
    let mut fixture = WorkerFixture::new();
    let restart = json!({"condition": "on-failure", "delay": 3 * SECOND, "maxAttempts": 2});
    let pod = task(LABEL_DOCKER_SERVICE, json!({}), restart, json!({"emptyDir": {}}));
    let handle = fixture.start(&pod);
    let (mut starts, mut names) = (Vec::new(), Vec::new());
    for run in 0..3 {
        let id = format!("web.{run}");
        fixture.until_started(&id).await;
        starts.push(fixture.now());
        names.push(fixture.runtime.spec(&id).hostname.unwrap());
        let file = fixture.pod_directory("u-1").join("etc/hostname");
        assert_eq!(std::fs::read_to_string(file).unwrap().trim(), names[run]);
        fixture.exit(&handle, &id, 1);
    }
    let pauses: Vec<i64> =
        starts.windows(2).map(|pair| pair[1].duration_since(pair[0]).as_secs()).collect();
    assert_eq!(pauses, [3, 3]);
    let ids = [0, 1, 2].map(|run| docker_container_id("u-1", "web", run)[..12].to_owned());
    assert_eq!(names, ids, "each run has the name of another container");
    fixture.until_status(|status| status.phase.as_deref() == Some("Failed")).await;
    fixture.until_called("remove u-1").await;
}

#[tokio::test(start_paused = true)]
async fn only_tasks_may_use_a_local_image_that_the_registry_denies() {
    for (label, policy) in
        [(LABEL_DOCKER_SERVICE, PullPolicy::AlwaysTry), ("app", PullPolicy::Always)]
    {
        let mut fixture = WorkerFixture::new();
        let mut pod = task(label, json!({}), json!({}), json!({"emptyDir": {}}));
        pod.spec.as_mut().unwrap().containers[0].image_pull_policy = Some("Always".to_owned());
        let _worker = fixture.start(&pod);
        fixture.until_started("web.0").await;
        assert_eq!(fixture.images.policies(), [policy]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_unhealthy_container_is_not_ready_and_that_of_a_service_is_replaced() {
    for (label, is_replaced) in [(LABEL_DOCKER_SERVICE, true), (LABEL_DOCKER_CONTAINER, false)] {
        let mut fixture = WorkerFixture::new();
        fixture.receive_local_reports();
        let check = json!({"Test": ["CMD", "check"], "Interval": SECOND, "Retries": 2});
        let settings = json!({"healthcheck": check});
        let pod = task(label, settings, json!({}), json!({"emptyDir": {}}));
        let handle = fixture.start(&pod);
        let is_running = |status: &PodStatus| status.phase.as_deref() == Some("Running");
        let status = fixture.until_status(is_running).await;
        assert!(!is_true(&status, "Ready"), "nothing is known of it yet");
        fixture.until_status(|status| is_true(status, "Ready")).await;
        fixture.runtime.set_exit_code(1);
        fixture.until_status(|status| !is_true(status, "Ready")).await;
        let snapshot = handle.snapshot().unwrap();
        let health = snapshot.containers["web"].health.clone().unwrap();
        assert!(health.status.name() == "unhealthy" && health.failing_streak >= 2, "{health:?}");
        if is_replaced {
            let status = fixture.until_status(|status| last_end(status).is_some()).await;
            assert_eq!(last_end(&status).unwrap().reason.as_deref(), Some("Unhealthy"));
            fixture.until_started("web.1").await;
        } else {
            tokio::time::sleep(Duration::from_secs(60)).await;
            let is_stopped = fixture.calls().iter().any(|call| call.starts_with("kill"));
            assert!(!is_stopped, "`docker run` only shows it");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_missing_path_of_the_host_rejects_the_task_until_it_exists() {
    let mut fixture = WorkerFixture::new();
    let path = fixture.pod_directory("u-1").with_file_name("missing");
    let source = json!({"hostPath": {"path": path, "type": ""}});
    let _handle = fixture.start(&task(LABEL_DOCKER_SERVICE, json!({}), json!({}), source));
    let status = fixture.until_status(|status| last_end(status).is_some()).await;
    let end = last_end(&status).unwrap();
    assert_eq!((end.reason.as_deref(), end.exit_code), (Some("Rejected"), 128));
    let message = end.message.unwrap();
    assert!(message.starts_with("invalid mount config for type \"bind\""), "{message}");
    let has_sandbox = fixture.calls().iter().any(|call| call.starts_with("sandbox"));
    assert!(!path.exists() && !has_sandbox, "nothing was created");
    std::fs::create_dir_all(&path).unwrap();
    fixture.until_started("web.1").await;
}

#[tokio::test(start_paused = true)]
async fn docker_run_does_not_get_the_port_of_a_service() {
    for (protocol, is_refused) in [("TCP", true), ("UDP", false)] {
        let mut fixture = WorkerFixture::new();
        fixture.receive_local_reports();
        let service = json!({"metadata": {}, "spec": {"ports": [{"port": 80, "nodePort": 8081}]}});
        let service = Arc::new(serde_json::from_value(service).unwrap());
        let key = ("d".to_owned(), "shop".to_owned());
        fixture.assignments.send_modify(|all| {
            Arc::make_mut(all).services.insert(key, service);
        });
        let source = json!({"emptyDir": {}});
        let mut pod = task(LABEL_DOCKER_CONTAINER, json!({}), json!({}), source);
        let port = json!({"containerPort": 80, "hostPort": 8081, "protocol": protocol});
        let containers = &mut pod.spec.as_mut().unwrap().containers;
        containers[0].ports = Some(vec![serde_json::from_value(port).unwrap()]);
        let _handle = fixture.start(&pod);
        if is_refused {
            fixture.until_event("FailedCreatePodSandBox").await;
            assert!(!fixture.calls().iter().any(|call| call.starts_with("sandbox")));
        } else {
            fixture.until_started("web.0").await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_settings_end_a_task_that_does_not_restart() {
    let mut fixture = WorkerFixture::new();
    let (settings, restart) = (json!({"oomScoreAdj": 2000}), json!({"condition": "none"}));
    let source = json!({"emptyDir": {}});
    let _handle = fixture.start(&task(LABEL_DOCKER_SERVICE, settings, restart, source));
    let status = fixture.until_status(|status| status.phase.as_deref() == Some("Failed")).await;
    let end = last_end(&status).unwrap();
    assert_eq!(end.reason.as_deref(), Some("Rejected"));
    assert_eq!(
        end.message.unwrap(),
        "Invalid value 2000, range for oom score adj is [-1000, 1000]"
    );
}

#[tokio::test(start_paused = true)]
async fn a_named_volume_outlives_the_pod_with_what_the_image_has() {
    let mut fixture = WorkerFixture::new();
    let image = fixture.pod_directory("u-1").with_file_name("image");
    std::fs::create_dir_all(image.join("data")).unwrap();
    std::fs::write(image.join("data/file"), "from the image").unwrap();
    fixture.images.set_files(image);
    let settings = json!({"volumes": {"mount-0": {"name": "db"}}});
    let pod = task(LABEL_DOCKER_SERVICE, settings, json!({}), json!({"emptyDir": {}}));
    let handle = fixture.start(&pod);
    fixture.until_started("web.0").await;
    let volume = fixture.shared.config.data_dir.join("docker-volumes/db/_data");
    let kind = MountKind::Bind { source: volume.clone() };
    let mounts = fixture.runtime.spec("web.0").mounts;
    assert!(mounts.iter().any(|mount| mount.target == "/data" && mount.kind == kind));
    let run_dir = fixture.shared.config.run_dir.clone();
    assert_eq!(users(&run_dir, &volume).unwrap(), ["u-1"]);
    let mut deleted = pod.clone();
    deleted.metadata.deletion_timestamp = Some(Time(Timestamp::UNIX_EPOCH));
    fixture.update(&handle, &deleted);
    fixture.until_removed().await;
    assert_eq!(users(&run_dir, &volume).unwrap(), [""; 0]);
    assert_eq!(std::fs::read_to_string(volume.join("file")).unwrap(), "from the image");
}

#[tokio::test(start_paused = true)]
async fn a_container_that_never_ran_makes_room_for_the_next_one() {
    let mut fixture = WorkerFixture::new();
    let pod = task(LABEL_DOCKER_SERVICE, json!({}), json!({}), json!({"emptyDir": {}}));
    let handle = fixture.start(&pod);
    fixture.until_started("web.0").await;
    fixture.until_status(|status| status.phase.as_deref() == Some("Running")).await;
    drop(handle);
    // The last daemon ended while it filled a volume for the next run.
    let spec = ContainerSpec { id: "web.1".to_owned(), ..ContainerSpec::default() };
    fixture.runtime.create(spec).await.unwrap();
    let _handle = fixture.restart_daemon("u-1", &pod);
    fixture.until_called("delete web.1").await;
}

#[tokio::test(start_paused = true)]
async fn only_a_new_task_gets_a_new_sandbox_and_new_anonymous_volumes() {
    for (label, volume, is_new_sandbox, is_empty) in [
        (LABEL_DOCKER_SERVICE, "", true, true),
        (LABEL_DOCKER_SERVICE, "named", true, false),
        ("app", "", false, false),
    ] {
        let mut fixture = WorkerFixture::new();
        let settings = json!({"volumes": {"mount-0": {"name": volume, "noCopy": true}}});
        let handle = fixture.start(&task(label, settings, json!({}), json!({"emptyDir": {}})));
        fixture.until_started("web.0").await;
        let mounts = fixture.runtime.spec("web.0").mounts;
        let mount = mounts.into_iter().find(|mount| mount.target == "/data").unwrap();
        let MountKind::Bind { source } = mount.kind else { panic!("{mount:?}") };
        std::fs::write(source.join("lock"), "").unwrap();

        fixture.exit(&handle, "web.0", 1);
        fixture.until_started("web.1").await;
        let sandboxes = fixture.calls().iter().filter(|call| *call == "sandbox u-1").count();
        assert_eq!(sandboxes, 1 + usize::from(is_new_sandbox), "{label} {volume}");
        assert_eq!(source.join("lock").exists(), !is_empty, "{label} {volume}");
        let kept = fixture.pod_directory("u-1").join("ended-volumes/0/mount-0/lock");
        assert_eq!(kept.exists(), is_empty, "{label} {volume}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_of_an_earlier_version_keeps_its_anonymous_volumes() {
    let mut fixture = WorkerFixture::new();
    let settings = json!({"volumes": {"mount-0": {"noCopy": true}}});
    let pod = task(LABEL_DOCKER_SERVICE, settings, json!({}), json!({"emptyDir": {}}));
    let handle = fixture.start(&pod);
    fixture.until_started("web.0").await;
    let mounts = fixture.runtime.spec("web.0").mounts;
    let mount = mounts.into_iter().find(|mount| mount.target == "/data").unwrap();
    let MountKind::Bind { source } = mount.kind else { panic!("{mount:?}") };
    std::fs::write(source.join("row"), "").unwrap();
    // Version 0.3 did not create this directory.
    std::fs::remove_dir(fixture.pod_directory("u-1").join("ended-volumes")).unwrap();

    for (ended, next) in [("web.0", "web.1"), ("web.1", "web.2")] {
        fixture.exit(&handle, ended, 1);
        fixture.until_started(next).await;
        assert!(source.join("row").exists(), "{next}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_logs_and_volumes_of_tasks_stay_for_the_length_of_the_history() {
    let mut fixture = WorkerFixture::new();
    let settings = json!({"volumes": {"mount-0": {"noCopy": true}}});
    let mut pod = task(LABEL_DOCKER_SERVICE, settings, json!({}), json!({"emptyDir": {}}));
    let handle = fixture.start(&pod);
    for run in 0..8 {
        let id = format!("web.{run}");
        fixture.until_started(&id).await;
        std::fs::write(fixture.runtime.spec(&id).log.path.unwrap(), "text").unwrap();
        if run < 7 {
            fixture.exit(&handle, &id, 1);
        }
    }
    let ended = crate::EndedTasks::new(&fixture.shared.config.data_dir);
    let runs = |is_kept: &dyn Fn(u32) -> bool| Vec::from_iter((0..8).filter(|run| is_kept(*run)));
    let has_log = |run| ended.log(&docker_container_id("u-1", "web", run)).is_some();
    let volumes = fixture.pod_directory("u-1").join("ended-volumes");
    assert_eq!(runs(&|run| volumes.join(run.to_string()).exists()), [3, 4, 5, 6]);
    assert_eq!(runs(&has_log), [2, 3, 4, 5], "the pod has the last two");

    pod.metadata.deletion_timestamp = Some(Time(Timestamp::UNIX_EPOCH));
    fixture.update(&handle, &pod);
    fixture.until_removed().await;
    assert_eq!(runs(&has_log), [4, 5, 6, 7]);
}

#[tokio::test(start_paused = true)]
async fn a_chosen_host_port_is_reported_and_outlives_the_daemon() {
    let mut fixture = WorkerFixture::new();
    let settings = json!({"anyHostPorts": [{"port": 53, "protocol": "UDP"}]});
    let pod = task(LABEL_DOCKER_SERVICE, settings, json!({}), json!({"emptyDir": {}}));
    let handle = fixture.start(&pod);
    let status = fixture.until_status(|status| status.phase.as_deref() == Some("Running")).await;
    let reported = pontoon_model::task_ports::added(&Pod { status: Some(status), ..pod.clone() });
    let published = fixture.shared.pod_ports.borrow()["u-1"].clone();
    assert_eq!((reported.len(), published.len(), published[0].pod_port), (1, 1, 53));
    assert_eq!(reported[0].host_port, Some(published[0].host_port.into()));

    drop(handle);
    fixture.shared.pod_ports.send_modify(BTreeMap::clear);
    let _handle = fixture.restart_daemon("u-1", &pod);
    let mut ports = fixture.shared.pod_ports.subscribe();
    assert_eq!(ports.wait_for(|all| !all.is_empty()).await.unwrap()["u-1"], published);
}
