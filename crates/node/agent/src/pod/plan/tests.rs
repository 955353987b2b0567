//! Test cases for `plan`: the actions for a pod, given as JSON, and a state.

use std::time::Duration;

use serde_json::{Value, json};

use super::*;
use crate::pod::state::{ContainerExit, PodFailure, StopRequest, Wait};

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn pod(spec: Value) -> Pod {
    let meta = json!({"name": "p", "namespace": "d", "uid": "u"});
    serde_json::from_value(json!({"metadata": meta, "spec": spec})).unwrap()
}

/// A pod with one container, `a`, and this restart policy.
fn pod_with_policy(policy: &str) -> Pod {
    pod(json!({"restartPolicy": policy, "containers": [{"name": "a", "image": "i"}]}))
}

/// The state of a pod whose sandbox is ready.
fn ready() -> PodState {
    PodState { sandbox: SandboxState::Ready, ..PodState::default() }
}

/// The container is running, and its startup probe has succeeded.
fn set_running(state: &mut PodState, name: &str) {
    let container_state = state.container_mut(name);
    container_state.set_running(format!("{name}-id"), at(0));
    container_state.started = true;
    container_state.has_started_in_sandbox = true;
}

/// The container has exited with this code at this second, after running for one second.
fn set_exited(state: &mut PodState, name: &str, code: i32, second: i64) {
    state.container_mut(name).set_exited(ContainerExit {
        container_id: format!("{name}-id"),
        code,
        signal: None,
        reason: String::new(),
        message: None,
        started_at: Some(at(second - 1)),
        finished_at: at(second),
    });
}

fn set_image_ready(state: &mut PodState, name: &str) {
    state.container_mut(name).image = ImageState::Ready;
}

/// Checks the plan at the second `now`: its actions, and the second at which it is made again.
#[track_caller]
fn check(now: i64, pod: &Pod, state: &PodState, actions: &[PodAction], wake_at: Option<i64>) {
    let expected = PodPlan { actions: actions.to_vec(), wake_at: wake_at.map(at) };
    assert_eq!(plan(at(now), pod, state), expected);
}

/// With this action each start and restart of a container begins, even if its image is present.
fn pull(name: &str) -> PodAction {
    PodAction::Pull(name.to_owned())
}

fn start(name: &str) -> PodAction {
    PodAction::Start(name.to_owned())
}

fn stop(name: &str) -> PodAction {
    PodAction::Stop(name.to_owned())
}

#[test]
fn a_new_pod_gets_a_sandbox_then_an_image_then_starts() {
    let (pod, mut state) = (pod_with_policy("Always"), PodState::default());
    check(0, &pod, &state, &[PodAction::PrepareSandbox], None);
    state.sandbox = SandboxState::Ready;
    check(0, &pod, &state, &[pull("a")], None);
    state.container_mut("a").image = ImageState::Pulling;
    check(0, &pod, &state, &[], None);
    set_image_ready(&mut state, "a");
    check(0, &pod, &state, &[start("a")], None);
    set_running(&mut state, "a");
    check(0, &pod, &state, &[], None);
}

#[test]
fn failed_steps_are_retried_after_a_back_off() {
    let (pod, mut state) = (pod_with_policy("Always"), PodState::default());
    // The sandbox.
    state.sandbox = SandboxState::Failed { retry_at: at(9) };
    check(1, &pod, &state, &[], Some(9));
    check(9, &pod, &state, &[PodAction::PrepareSandbox], None);
    state.sandbox = SandboxState::Ready;
    // The pull of the image. After 2 s, the status changes to `ImagePullBackOff`.
    state.container_mut("a").image = ImageState::Failed {
        failed_at: at(0),
        retry_at: at(10),
        reason: "ErrImagePull",
        message: String::new(),
    };
    check(0, &pod, &state, &[], Some(2));
    check(5, &pod, &state, &[], Some(10));
    check(10, &pod, &state, &[pull("a")], None);
    // The start of the container.
    set_image_ready(&mut state, "a");
    state.container_mut("a").run =
        ContainerRun::Waiting(Wait { retry_at: Some(at(20)), ..Wait::default() });
    check(15, &pod, &state, &[], Some(20));
    check(20, &pod, &state, &[start("a")], None);
}

#[test]
fn a_crashed_container_restarts_at_once_and_then_with_back_off() {
    let (pod, mut state) = (pod_with_policy("Always"), ready());
    set_exited(&mut state, "a", 1, 5);
    check(5, &pod, &state, &[pull("a")], None);
    set_exited(&mut state, "a", 1, 6);
    check(7, &pod, &state, &[], Some(16));
    check(16, &pod, &state, &[pull("a")], None);
}

#[test]
fn a_back_off_from_a_clock_that_was_ahead_has_ended() {
    let (pod, mut state, year) = (pod_with_policy("Always"), ready(), 365 * 24 * 3600);
    set_exited(&mut state, "a", 1, year);
    set_exited(&mut state, "a", 1, year + 1);
    check(0, &pod, &state, &[pull("a")], None);

    state.sandbox = SandboxState::Failed { retry_at: at(year) };
    check(0, &pod, &state, &[PodAction::PrepareSandbox], None);
}

#[test]
fn the_restart_policy_decides_about_exited_containers() {
    for (policy, code, restarts) in
        [("Always", 0, true), ("OnFailure", 0, false), ("OnFailure", 1, true), ("Never", 1, false)]
    {
        let (pod, mut state) = (pod_with_policy(policy), ready());
        set_exited(&mut state, "a", code, 5);
        let expected = if restarts { pull("a") } else { PodAction::TearDown };
        check(5, &pod, &state, &[expected], None);
        // Without a sandbox, as after the removal or a reboot.
        state.sandbox = SandboxState::Absent;
        let expected = if restarts { vec![PodAction::PrepareSandbox] } else { vec![] };
        check(5, &pod, &state, &expected, None);
    }
}

#[test]
fn init_containers_run_in_sequence() {
    let pod = pod(json!({"initContainers": [{"name": "i1"}, {"name": "i2"}],
        "containers": [{"name": "a"}, {"name": "b"}]}));
    let mut state = ready();
    check(0, &pod, &state, &[pull("i1")], None);
    set_running(&mut state, "i1");
    check(0, &pod, &state, &[], None);
    set_exited(&mut state, "i1", 0, 1);
    check(1, &pod, &state, &[pull("i2")], None);
    set_exited(&mut state, "i2", 0, 2);
    check(2, &pod, &state, &[pull("a"), pull("b")], None);
    // In a new sandbox they run again.
    state.sandbox_lost(at(3));
    state.sandbox = SandboxState::Ready;
    check(3, &pod, &state, &[pull("i1")], None);
}

#[test]
fn a_failed_init_container_is_retried_or_fails_the_pod() {
    let spec = |policy: &str| json!({"restartPolicy": policy, "initContainers": [{"name": "i"}], "containers": [{"name": "a"}]});
    let mut state = ready();
    set_exited(&mut state, "i", 1, 1);
    check(1, &pod(spec("Always")), &state, &[pull("i")], None);
    check(1, &pod(spec("Never")), &state, &[PodAction::TearDown], None);
}

#[test]
fn containers_wait_until_a_sidecar_has_started() {
    let pod = pod(json!({"restartPolicy": "Never",
        "initContainers": [{"name": "s", "restartPolicy": "Always"}], "containers": [{"name": "a"}]}));
    let mut state = ready();
    // The sidecar is running, but its startup probe has not succeeded yet.
    state.container_mut("s").set_running("s-id".into(), at(0));
    check(0, &pod, &state, &[], None);
    set_running(&mut state, "s");
    check(0, &pod, &state, &[pull("a")], None);
    // If the sidecar exits later, only itself is restarted.
    set_running(&mut state, "a");
    set_exited(&mut state, "s", 0, 1);
    state.container_mut("s").next_run();
    check(1, &pod, &state, &[pull("s")], None);
    // The sidecar is stopped after the last of the other containers has exited.
    set_running(&mut state, "s");
    set_exited(&mut state, "a", 0, 2);
    check(2, &pod, &state, &[stop("s")], None);
}

#[test]
fn a_container_with_a_kill_reason_is_stopped_once() {
    let (pod, mut state) = (pod_with_policy("Always"), ready());
    set_running(&mut state, "a");
    state.container_mut("a").kill_reason = Some("liveness".into());
    check(0, &pod, &state, &[stop("a")], None);
    state.container_mut("a").kill_at = Some(at(1));
    check(0, &pod, &state, &[], Some(1));
    check(1, &pod, &state, &[stop("a")], None);
    state.container_mut("a").stopping = true;
    check(1, &pod, &state, &[], None);
}

#[test]
fn a_stopped_pod_is_removed_after_its_containers_and_sandbox() {
    let (pod, mut state) = (pod_with_policy("Always"), ready());
    set_running(&mut state, "a");
    state.stop = Some(StopRequest { grace: Duration::from_secs(30), delete: true });
    check(0, &pod, &state, &[stop("a")], None);
    state.container_mut("a").stopping = true;
    check(0, &pod, &state, &[], None);
    set_exited(&mut state, "a", 0, 1);
    check(1, &pod, &state, &[PodAction::TearDown], None);
    state.sandbox = SandboxState::Absent;
    check(1, &pod, &state, &[PodAction::Finish], None);
    // The object of a failed pod still exists, so its directories are kept.
    state.stop = Some(StopRequest { grace: Duration::ZERO, delete: false });
    check(1, &pod, &state, &[], None);
}

#[test]
fn a_lost_container_is_not_restarted_with_policy_never() {
    let (pod, mut state) = (pod_with_policy("Never"), ready());
    set_running(&mut state, "a");
    state.sandbox_lost(at(1));
    check(1, &pod, &state, &[], None);
    assert!(is_terminal(&pod, &state));
    // The address must still be released.
    state.holds_address = true;
    check(1, &pod, &state, &[PodAction::TearDown], None);
}

#[test]
fn an_exceeded_deadline_fails_the_pod() {
    let pod = pod(json!({"activeDeadlineSeconds": 10, "containers": [{"name": "a"}]}));
    let mut state = ready();
    set_running(&mut state, "a");
    state.start_time = Some(at(0));
    check(9, &pod, &state, &[], Some(10));
    let plan = plan(at(10), &pod, &state);
    let [PodAction::Fail { reason, message }] = plan.actions.as_slice() else { panic!("{plan:?}") };
    assert_eq!(*reason, "DeadlineExceeded");
    state.failure = Some(PodFailure { reason: (*reason).to_owned(), message: message.clone() });
    check(10, &pod, &state, &[stop("a")], None);
}

#[test]
fn a_pod_with_a_sysctl_of_the_host_fails() {
    let sysctls = json!([{"name": "vm.swappiness", "value": "1"}]);
    let pod = pod(json!({"securityContext": {"sysctls": sysctls}, "containers": [{"name": "a"}]}));
    let message = "forbidden sysctl: \"vm.swappiness\" is not namespaced and affects the host";
    check(
        0,
        &pod,
        &PodState::default(),
        &[PodAction::Fail { reason: "SysctlForbidden", message: message.to_owned() }],
        None,
    );
}

#[test]
fn a_pod_with_a_runtime_class_starts_only_with_a_known_handler() {
    for (handler, starts) in [(Some("runc"), true), (Some("gvisor"), false), (None, false)] {
        let mut pod = pod(json!({"runtimeClassName": "c", "containers": [{"name": "a"}]}));
        let annotation = |name: &str| [(ANNOTATION_RUNTIME_HANDLER.to_owned(), name.to_owned())];
        pod.metadata.annotations = handler.map(|name| annotation(name).into());
        match plan(at(0), &pod, &PodState::default()).actions.as_slice() {
            [PodAction::PrepareSandbox] if starts => {}
            [PodAction::Fail { reason: "RuntimeHandlerUnknown", .. }] if !starts => {}
            actions => panic!("{handler:?}: {actions:?}"),
        }
    }
}

/// A task of `web`, the sidecar `setup` with these settings, and a sidecar that depends on `setup`.
fn task_with_setup(setup: &Value) -> Pod {
    let after = json!({"service": "after", "startsAfter": {"setup": false}});
    let sidecars = json!({"setup": {"compose": setup}, "after": {"compose": after}});
    let settings = json!({"compose": {"service": "web"}, "sidecars": sidecars});
    let containers = ["web", "setup", "after"].map(|name| json!({"name": name, "image": "i"}));
    let mut pod = pod(json!({"containers": containers}));
    let annotations = [
        (pontoon_model::names::ANNOTATION_CONTAINER.to_owned(), settings.to_string()),
        (pontoon_model::names::ANNOTATION_RESTART.to_owned(), "{}".to_owned()),
    ];
    pod.metadata.annotations = Some(annotations.into());
    pod
}

#[test]
fn a_sidecar_can_end_without_its_task() {
    // Its condition, whether it is awaited and its exit code. Then whether it is restarted, and
    // whether its dependent starts and the task is ready.
    for (condition, is_awaited, code, restarts, is_done) in [
        (None, false, Some(0), true, false),
        (Some("none"), false, None, false, true),
        (Some("none"), false, Some(0), false, true),
        (Some("none"), false, Some(1), false, true),
        (Some("on-failure"), false, Some(0), false, true),
        (Some("on-failure"), false, Some(1), true, false),
        (Some("none"), true, None, false, false),
        (Some("none"), true, Some(1), false, false),
        (Some("none"), true, Some(0), false, true),
    ] {
        let restart = condition.map(|condition| json!({"condition": condition}));
        let setup = json!({"service": "setup", "restart": restart, "isAwaited": is_awaited});
        let pod = task_with_setup(&setup);
        let mut state = ready();
        for name in ["web", "setup", "after"] {
            set_running(&mut state, name);
            state.container_mut(name).ready = true;
        }
        if let Some(code) = code {
            set_exited(&mut state, "setup", code, 2);
        }

        let policy = container_restart_policy(&pod, &containers(&pod)[1]);
        let status = crate::pod::status::status(at(3), &pod, &state, None, "192.0.2.1");
        let mut conditions = status.conditions.iter().flatten();
        let seen = (
            policy.restart_at(&state.container("setup")).is_some(),
            crate::pod::compose::may_start(&pod, &state, "after"),
            conditions.any(|it| it.type_ == "Ready" && it.status == "True"),
        );
        assert_eq!(seen, (restarts, is_done, is_done), "{setup} {code:?}");
    }
}
