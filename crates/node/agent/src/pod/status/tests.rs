//! Test cases for the status: a state, and the status that clients of the API see.

use serde_json::{Value, json};

use super::*;
use crate::pod::state::{PodFailure, Wait};

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn pod(spec: Value) -> Pod {
    let meta = json!({"name": "p", "namespace": "d", "uid": "u"});
    serde_json::from_value(json!({"metadata": meta, "spec": spec})).unwrap()
}

/// The exit of a container that ran from second 1 to second 2.
fn exit(code: i32) -> ContainerExit {
    ContainerExit {
        container_id: "c1".into(),
        code,
        signal: None,
        reason: if code == 0 { "Completed" } else { "Error" }.into(),
        message: None,
        started_at: Some(at(1)),
        finished_at: at(2),
    }
}

/// The state of a pod whose sandbox is ready.
fn ready_state() -> PodState {
    PodState {
        sandbox: SandboxState::Ready,
        ip: Some("10.244.1.5".parse().unwrap()),
        start_time: Some(at(0)),
        ..PodState::default()
    }
}

/// The first status that is reported, at the second `now`.
fn status_json(pod: &Pod, state: &PodState, now: i64) -> Value {
    let last_reported = None;
    serde_json::to_value(status(at(now), pod, state, last_reported, "192.168.0.1")).unwrap()
}

/// The status and reason of this condition.
fn condition(status: &Value, kind: &str) -> (String, String) {
    let all = status["conditions"].as_array().unwrap();
    let condition = all.iter().find(|c| c["type"] == kind).unwrap();
    let text = |key: &str| condition[key].as_str().unwrap_or_default().to_owned();
    (text("status"), text("reason"))
}

#[test]
fn a_running_pod_is_ready_when_its_containers_are() {
    let (pod, mut state) =
        (pod(json!({"containers": [{"name": "a", "image": "i"}]})), ready_state());
    let container_state = state.container_mut("a");
    container_state.set_running("c1".into(), at(1));
    container_state.started = true;
    let reported = status_json(&pod, &state, 5);
    assert_eq!(reported["phase"], "Running");
    assert_eq!(condition(&reported, "Ready"), ("False".into(), "ContainersNotReady".into()));
    state.container_mut("a").ready = true;
    let reported = status_json(&pod, &state, 5);
    assert_eq!(condition(&reported, "Ready"), ("True".into(), String::new()));
    assert_eq!(reported["podIP"], "10.244.1.5");
    assert_eq!(reported["hostIP"], "192.168.0.1");
    assert_eq!(reported["qosClass"], "BestEffort");
    let container = &reported["containerStatuses"][0];
    assert_eq!(container["containerID"], "pontoon://c1");
    assert_eq!(container["state"]["running"]["startedAt"], "1970-01-01T00:00:01Z");
}

#[test]
fn a_crashing_container_shows_its_back_off_and_last_exit() {
    let (pod, mut state) = (pod(json!({"containers": [{"name": "a"}]})), ready_state());
    let container_state = state.container_mut("a");
    container_state.set_exited(exit(1));
    container_state.next_run();
    container_state.set_exited(exit(1));
    let reported = status_json(&pod, &state, 5);
    assert_eq!(reported["phase"], "Running");
    let container = &reported["containerStatuses"][0];
    assert_eq!(container["restartCount"], 1);
    assert_eq!(container["lastState"]["terminated"]["exitCode"], 1);
    assert_eq!(
        container["state"]["waiting"],
        json!({"reason": "CrashLoopBackOff",
        "message": "back-off 10s restarting failed container=a pod=p_d(u)"})
    );
    // After the back-off it is about to be restarted.
    let reported = status_json(&pod, &state, 12);
    assert_eq!(reported["containerStatuses"][0]["state"]["terminated"]["reason"], "Error");
}

#[test]
fn a_restart_delay_is_written_as_in_docker() {
    let (pod, container) = (pod(json!({"containers": []})), Container::default());
    for (seconds, text) in [(0, "0s"), (160, "2m40s"), (300, "5m0s"), (3600, "1h0m0s")] {
        let waiting = crash_loop_back_off(&pod, &container, Duration::from_secs(seconds));
        let message = waiting.message.unwrap();
        assert!(message.starts_with(&format!("back-off {text} ")), "{message}");
    }
}

#[test]
fn a_failed_pull_is_shown_as_an_error_then_as_a_back_off() {
    let (pod, mut state) =
        (pod(json!({"containers": [{"name": "a", "image": "none"}]})), ready_state());
    state.container_mut("a").image = ImageState::Failed {
        failed_at: at(10),
        retry_at: at(20),
        reason: "ErrImagePull",
        message: "not found".into(),
    };
    let waiting =
        |now| status_json(&pod, &state, now)["containerStatuses"][0]["state"]["waiting"].clone();
    assert_eq!(waiting(10), json!({"reason": "ErrImagePull", "message": "not found"}));
    assert_eq!(
        waiting(13),
        json!({"reason": "ImagePullBackOff",
        "message": "Back-off pulling image \"none\": not found"})
    );
    assert_eq!(status_json(&pod, &state, 13)["phase"], "Pending");
}

#[test]
fn the_phase_depends_on_exit_codes_and_restart_policy() {
    for (policy, codes, expected) in [
        ("Never", [0, 0], "Succeeded"),
        ("Never", [0, 3], "Failed"),
        ("OnFailure", [0, 0], "Succeeded"),
        ("OnFailure", [0, 3], "Running"),
        ("Always", [0, 0], "Running"),
    ] {
        let pod =
            pod(json!({"restartPolicy": policy, "containers": [{"name": "a"}, {"name": "b"}]}));
        let mut state = ready_state();
        state.container_mut("a").set_exited(exit(codes[0]));
        state.container_mut("b").set_exited(exit(codes[1]));
        assert_eq!(phase(&pod, &state).as_str(), expected, "{policy} {codes:?}");
    }
}

#[test]
fn a_failed_pod_is_terminal_when_its_containers_have_ended() {
    let (pod, mut state) = (pod(json!({"containers": [{"name": "a"}]})), ready_state());
    state.container_mut("a").set_running("c1".into(), at(1));
    state.failure = Some(PodFailure { reason: "Evicted".into(), message: "full".into() });
    let reported = status_json(&pod, &state, 5);
    assert_eq!(reported["phase"], "Running");
    assert_eq!(condition(&reported, "Ready"), ("False".into(), "PodFailed".into()));
    state.container_mut("a").set_exited(exit(137));
    assert_eq!(status_json(&pod, &state, 6)["phase"], "Failed");
}

#[test]
fn a_completed_pod_is_not_ready_for_that_reason() {
    let pod = pod(json!({"restartPolicy": "Never", "containers": [{"name": "a"}]}));
    let mut state = ready_state();
    state.container_mut("a").set_exited(exit(0));
    let reported = status_json(&pod, &state, 5);
    assert_eq!(condition(&reported, "Ready"), ("False".into(), "PodCompleted".into()));
    assert_eq!(reported["containerStatuses"][0]["state"]["terminated"]["reason"], "Completed");
}

#[test]
fn a_pod_is_pending_until_its_init_containers_have_completed() {
    let pod = pod(json!({"initContainers": [{"name": "i"}], "containers": [{"name": "a"}]}));
    let mut state = ready_state();
    let reported = status_json(&pod, &state, 5);
    assert_eq!(reported["phase"], "Pending");
    let waiting = &reported["containerStatuses"][0]["state"]["waiting"];
    assert_eq!(waiting["reason"], "PodInitializing");
    assert_eq!(
        condition(&reported, "Initialized"),
        ("False".into(), "ContainersNotInitialized".into())
    );
    state.container_mut("i").set_exited(exit(0));
    let reported = status_json(&pod, &state, 5);
    assert_eq!(reported["initContainerStatuses"][0]["ready"], true);
    assert_eq!(condition(&reported, "Initialized").0, "True");
}

#[test]
fn a_stopped_pod_is_terminal_after_its_sandbox_was_removed() {
    let pod = pod(json!({"containers": [{"name": "a"}]}));
    let mut state = ready_state();
    state.stop = Some(crate::pod::state::StopRequest { grace: Duration::ZERO, delete: true });
    state.container_mut("a").set_exited(exit(143));
    assert_eq!(phase(&pod, &state), PodPhase::Running);
    state.sandbox = SandboxState::Absent;
    assert_eq!(phase(&pod, &state), PodPhase::Failed);
}

#[test]
fn unchanged_conditions_keep_their_transition_times() {
    let (pod, state) = (pod(json!({"containers": [{"name": "a"}]})), ready_state());
    let first = status(at(5), &pod, &state, None, "h");
    let second = status(at(50), &pod, &state, Some(&first), "h");
    assert_eq!(first, second);
}

#[test]
fn readiness_gates_count_and_other_conditions_are_kept() {
    let mut pod = pod(json!({"readinessGates": [{"conditionType": "example.org/lb"}],
        "containers": [{"name": "a"}]}));
    let mut state = ready_state();
    let container_state = state.container_mut("a");
    container_state.set_running("c".into(), at(1));
    (container_state.started, container_state.ready) = (true, true);
    let reported = status_json(&pod, &state, 5);
    assert_eq!(condition(&reported, "Ready"), ("False".into(), "ReadinessGatesNotReady".into()));
    pod.status = serde_json::from_value(json!({"conditions": [
        {"type": "example.org/lb", "status": "True"}]}))
    .unwrap();
    let reported = status_json(&pod, &state, 5);
    assert_eq!(condition(&reported, "Ready").0, "True");
    assert_eq!(condition(&reported, "example.org/lb").0, "True");
}

#[test]
fn an_invalid_configuration_is_shown_as_the_waiting_reason() {
    let (pod, mut state) = (pod(json!({"containers": [{"name": "a"}]})), ready_state());
    state.container_mut("a").run = ContainerRun::Waiting(Wait {
        reason: "CreateContainerConfigError".into(),
        message: Some("configmap \"c\" not found".into()),
        retry_at: None,
    });
    let reported = status_json(&pod, &state, 5);
    let waiting = &reported["containerStatuses"][0]["state"]["waiting"];
    assert_eq!(waiting["reason"], "CreateContainerConfigError");
}

#[test]
fn init_containers_are_ready_when_they_have_completed_and_sidecars_count_for_the_pod() {
    let init = json!([{"name": "i"}, {"name": "s", "restartPolicy": "Always"}, {"name": "j"}]);
    let pod = pod(json!({"initContainers": init, "containers": [{"name": "a"}]}));
    let run = |state: &mut PodState, name: &str, ready: bool| {
        let container = state.container_mut(name);
        container.set_running("c1".into(), at(1));
        (container.started, container.has_started_in_sandbox, container.ready) =
            (true, true, ready);
    };
    let check = |state: &PodState, ready: [bool; 3], kind: &str, message: &str| {
        let reported = status(at(5), &pod, state, None, "");
        let init = reported.init_container_statuses.unwrap();
        assert_eq!(init.iter().map(|status| status.ready).collect::<Vec<_>>(), ready);
        let condition = reported.conditions.unwrap().into_iter().find(|c| c.type_ == kind);
        assert_eq!(condition.unwrap().message.unwrap_or_default(), message);
    };
    let mut state = ready_state();
    run(&mut state, "i", true);
    check(&state, [false; 3], "Initialized", "containers with incomplete status: [i s j]");
    state.container_mut("i").set_exited(exit(0));
    run(&mut state, "s", false);
    check(&state, [true, false, false], "Initialized", "containers with incomplete status: [j]");
    state.container_mut("j").set_exited(exit(0));
    run(&mut state, "a", true);
    check(&state, [true, false, true], "Ready", "containers with unready status: [s]");
    run(&mut state, "s", true);
    check(&state, [true; 3], "Ready", "");
}
