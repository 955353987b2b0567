//! Restart policies: those of Kubernetes, of Docker's services and of `docker run`. Pure.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, Pod};
use pontoon_agent_state::pod_spec::{containers, docker_settings, init_containers, spec};
use pontoon_backoff::Schedule;
use pontoon_model::docker::{TaskRestartCondition, TaskRestartPolicy, annotation};
use pontoon_model::names::{
    ANNOTATION_RESTART, ANNOTATION_RUN_TO_COMPLETION, LABEL_DOCKER_CONTAINER, LABEL_JOB_NAME,
};

use super::state::{ContainerExit, TrackedContainer, after};

/// Swarm's delay before a restart.
const DOCKER_DELAY: Duration = Duration::from_secs(5);
/// The shortest delay, which is also the first one of `docker run`. It doubles up to the longest,
/// and is reset after a run of [`STABLE_AFTER`].
const SHORTEST_DELAY: Duration = Duration::from_millis(100);
const LONGEST_DELAY: Duration = Duration::from_secs(60);
const STABLE_AFTER: SignedDuration = SignedDuration::from_secs(10);
/// The most restarts within a window that are counted.
const COUNTED_RESTARTS_MAX: u64 = 1000;

/// The restart policy of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestartPolicy {
    Always,
    OnFailure,
    Never,
    /// For a pod with the annotation [`ANNOTATION_RESTART`].
    Docker(DockerRestart),
}

impl RestartPolicy {
    pub(super) fn parse(text: Option<&str>) -> Option<Self> {
        match text {
            Some("Always") => Some(Self::Always),
            Some("OnFailure") => Some(Self::OnFailure),
            Some("Never") => Some(Self::Never),
            _ => None,
        }
    }

    /// When to restart the container; `None` if it has not exited, or is not restarted.
    pub(crate) fn restart_at(self, state: &TrackedContainer) -> Option<Timestamp> {
        let exit = state.exit()?;
        if state.restarts_at_once {
            return Some(exit.finished_at);
        }
        let restarts = match self {
            Self::Always => true,
            Self::OnFailure => !exit.succeeded(),
            Self::Never => false,
            Self::Docker(restart) => restart.restarts_after(exit, state),
        };
        restarts.then(|| after(exit.finished_at, self.delay(state)))
    }

    /// The delay before the next restart.
    pub(crate) fn delay(self, state: &TrackedContainer) -> Duration {
        match self {
            Self::Docker(restart) => restart.delay(state),
            _ => state.restart_delay(),
        }
    }
}

/// Whose rules apply to the delay and the attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rules {
    /// The delay is constant.
    Swarm,
    /// The delay doubles with each restart.
    DockerRun,
    /// As in dockerd, there is next to no delay after a long run, and a reboot resets the attempts.
    /// In a crash loop the delay is Swarm's: it gives a dependency time to start on another node
    /// before the attempts are used up, and never grows to a minute.
    Compose,
}

/// A restart policy in Docker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DockerRestart {
    condition: TaskRestartCondition,
    /// `None` unless the policy sets one.
    delay: Option<Duration>,
    rules: Rules,
    /// 0 is unlimited.
    max_attempts: u64,
    /// The period over which the attempts count; zero means without end.
    window: Duration,
}

impl DockerRestart {
    /// The policy in the pod's annotation.
    pub(super) fn of(pod: &Pod) -> Option<Self> {
        Some(Self::new(pod, &annotation(pod.metadata.annotations.as_ref(), ANNOTATION_RESTART)?))
    }

    fn new(pod: &Pod, policy: &TaskRestartPolicy) -> Self {
        let (labels, annotations) = (&pod.metadata.labels, &pod.metadata.annotations);
        let has_label =
            |name: &str| labels.as_ref().is_some_and(|labels| labels.contains_key(name));
        let runs_once = annotations.as_ref().and_then(|all| all.get(ANNOTATION_RUN_TO_COMPLETION));
        let is_job = has_label(LABEL_JOB_NAME) || runs_once.is_some_and(|value| value == "true");
        let condition = match policy.condition {
            // Do not repeat a job that has succeeded.
            TaskRestartCondition::Any if is_job => TaskRestartCondition::OnFailure,
            condition => condition,
        };
        let rules = if has_label(LABEL_DOCKER_CONTAINER) {
            Rules::DockerRun
        } else if docker_settings(pod).is_some_and(|settings| settings.compose.is_some()) {
            Rules::Compose
        } else {
            Rules::Swarm
        };
        Self {
            condition,
            delay: policy.delay.map(Duration::from_nanos),
            rules,
            max_attempts: policy.max_attempts.unwrap_or(0),
            window: Duration::from_nanos(policy.window.unwrap_or(0)),
        }
    }

    fn restarts_after(self, exit: &ContainerExit, state: &TrackedContainer) -> bool {
        let is_wanted = match self.condition {
            TaskRestartCondition::Any => true,
            TaskRestartCondition::OnFailure => !exit.succeeded(),
            TaskRestartCondition::None => false,
        };
        is_wanted && (self.max_attempts == 0 || self.attempts(exit, state) < self.max_attempts)
    }

    /// How often the container was restarted within the window before this exit.
    fn attempts(self, exit: &ContainerExit, state: &TrackedContainer) -> u64 {
        if self.window.is_zero() {
            return state.restarts.saturating_sub(state.uncounted_restarts).into();
        }
        let is_recent = |restart: &&Timestamp| after(**restart, self.window) > exit.finished_at;
        state.restarted_at.iter().filter(is_recent).count() as u64
    }

    fn delay(self, state: &TrackedContainer) -> Duration {
        let delay = self.delay.unwrap_or(DOCKER_DELAY).max(SHORTEST_DELAY);
        match self.rules {
            Rules::DockerRun => {
                Schedule::new(delay, LONGEST_DELAY).delay(state.crashes.saturating_sub(1))
            }
            Rules::Compose if self.delay.is_none() && had_long_run(state) => SHORTEST_DELAY,
            Rules::Compose | Rules::Swarm => delay,
        }
    }

    /// Notes an exit: a long run resets the delay.
    pub(super) fn exited(self, state: &mut TrackedContainer) {
        if had_long_run(state) {
            state.crashes = 1;
        }
    }

    /// Notes that the node has rebooted. A container that has attempts left gets all of them again.
    pub(super) fn rebooted(self, state: &mut TrackedContainer) {
        let comes_back = state.exit().is_some_and(|exit| self.restarts_after(exit, state));
        if self.rules == Rules::Compose && comes_back {
            state.uncounted_restarts = state.restarts.saturating_add(1);
        }
    }

    /// Notes a restart, if the policy counts them within a window.
    pub(super) fn restarted(self, state: &mut TrackedContainer, now: Timestamp) {
        if self.window.is_zero() || self.max_attempts == 0 {
            return;
        }
        state.restarted_at.push(now);
        let counted = self.max_attempts.min(COUNTED_RESTARTS_MAX) as usize;
        let excess = state.restarted_at.len().saturating_sub(counted);
        state.restarted_at.drain(..excess);
    }
}

fn had_long_run(state: &TrackedContainer) -> bool {
    let ran = state.exit().and_then(|exit| Some(exit.finished_at.duration_since(exit.started_at?)));
    ran.is_some_and(|ran| ran >= STABLE_AFTER)
}

pub(crate) fn pod_restart_policy(pod: &Pod) -> RestartPolicy {
    RestartPolicy::parse(spec(pod).restart_policy.as_deref()).unwrap_or(RestartPolicy::Always)
}

/// The restart policy of one of `containers`.
pub(crate) fn container_restart_policy(pod: &Pod, container: &Container) -> RestartPolicy {
    if containers(pod).len() > 1
        && let Some(own) = super::compose::settings(pod, &container.name).and_then(|it| it.restart)
    {
        return RestartPolicy::Docker(DockerRestart::new(pod, &own));
    }
    if let Some(restart) = DockerRestart::of(pod) {
        return RestartPolicy::Docker(restart);
    }
    RestartPolicy::parse(container.restart_policy.as_deref())
        .unwrap_or_else(|| pod_restart_policy(pod))
}

/// The restart policy of one of `init_containers`: it runs until it succeeds, or once if the pod's
/// policy is `Never`.
pub(crate) fn init_restart_policy(pod: &Pod, container: &Container) -> RestartPolicy {
    match RestartPolicy::parse(container.restart_policy.as_deref()) {
        Some(policy) => policy,
        None if pod_restart_policy(pod) == RestartPolicy::Never => RestartPolicy::Never,
        None => RestartPolicy::OnFailure,
    }
}

/// The restart policy of the pod's container with this name; `None` if it is ephemeral.
pub(crate) fn restart_policy(pod: &Pod, name: &str) -> Option<RestartPolicy> {
    let init = init_containers(pod).iter().find(|container| container.name == name);
    let main = containers(pod).iter().find(|container| container.name == name);
    init.map(|container| init_restart_policy(pod, container))
        .or_else(|| main.map(|container| container_restart_policy(pod, container)))
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::ANNOTATION_CONTAINER;
    use serde_json::{Value, json};

    use super::*;

    const SECOND: u64 = 1_000_000_000;

    /// The policy of a pod with this annotation and this label.
    fn policy(restart: Value, label: &str) -> DockerRestart {
        let pod = json!({"metadata": {"annotations": {ANNOTATION_RESTART: restart.to_string()},
                                      "labels": {label: "x"}}});
        DockerRestart::of(&serde_json::from_value(pod).unwrap()).unwrap()
    }

    fn compose_policy(restart: &Value) -> DockerRestart {
        let annotations = json!({ANNOTATION_RESTART: restart.to_string(),
                                 ANNOTATION_CONTAINER: r#"{"compose": {}}"#});
        let pod = json!({"metadata": {"annotations": annotations}});
        DockerRestart::of(&serde_json::from_value(pod).unwrap()).unwrap()
    }

    /// Ends a run with this code that has begun at this second and taken so long, and returns the
    /// milliseconds until the next one.
    fn end(
        restart: DockerRestart,
        state: &mut TrackedContainer,
        code: i32,
        run: [i64; 2],
    ) -> Option<i64> {
        let [begin, end] = [run[0], run[0] + run[1]].map(|at| Timestamp::from_second(at).unwrap());
        state.set_exited(ContainerExit {
            container_id: String::new(),
            code,
            signal: None,
            reason: String::new(),
            message: None,
            started_at: Some(begin),
            finished_at: end,
        });
        restart.exited(state);
        let next = RestartPolicy::Docker(restart).restart_at(state)?;
        state.next_run();
        restart.restarted(state, next);
        Some(next.duration_since(end).as_millis() as i64)
    }

    #[test]
    fn the_condition_decides_and_jobs_end_with_success() {
        for (condition, label, code, expected) in [
            ("any", "app", 0, Some(5000)),
            ("any", LABEL_JOB_NAME, 0, None),
            ("any", LABEL_JOB_NAME, 1, Some(5000)),
            ("on-failure", "app", 0, None),
            ("on-failure", "app", 1, Some(5000)),
            ("none", "app", 1, None),
        ] {
            let restart = policy(json!({"condition": condition}), label);
            let found = end(restart, &mut TrackedContainer::default(), code, [0, 1]);
            assert_eq!(found, expected, "{condition} {label} {code}");
        }
    }

    #[test]
    fn attempts_count_for_ever_or_within_the_window() {
        let limited = policy(json!({"delay": SECOND, "maxAttempts": 2}), "app");
        let mut state = TrackedContainer::default();
        let ends = [0, 1000, 2000].map(|begin| end(limited, &mut state, 1, [begin, 1]));
        assert_eq!(ends, [Some(1000), Some(1000), None]);
        let within =
            policy(json!({"delay": SECOND, "maxAttempts": 2, "window": 60 * SECOND}), "app");
        let mut state = TrackedContainer::default();
        // When the third run ends, the first restart is a minute old. When the fourth does, two are
        // younger.
        let ends = [0, 30, 70, 80].map(|begin| end(within, &mut state, 1, [begin, 1]));
        assert_eq!(ends, [Some(1000), Some(1000), Some(1000), None]);
        assert_eq!(state.restarted_at.len(), 2);
    }

    #[test]
    fn only_a_compose_container_without_a_delay_restarts_at_once_after_a_long_run() {
        for (restart, seconds, expected) in [
            (compose_policy(&json!({})), 10, 100),
            (compose_policy(&json!({})), 9, 5000),
            (compose_policy(&json!({"delay": 5 * SECOND})), 10, 5000),
            (policy(json!({}), "app"), 10, 5000),
        ] {
            let found = end(restart, &mut TrackedContainer::default(), 1, [0, seconds]);
            assert_eq!(found, Some(expected), "{restart:?} {seconds}");
        }
    }

    #[test]
    fn a_reboot_resets_the_attempts_of_a_compose_container_that_has_some_left() {
        let twice = json!({"condition": "on-failure", "maxAttempts": 2});
        let restarts_after_reboot = |restart: DockerRestart, earlier_crashes: usize| {
            let mut pod = crate::pod::state::PodState::default();
            for _ in 0..earlier_crashes {
                end(restart, pod.container_mut("web"), 1, [0, 1]).unwrap();
            }
            pod.container_mut("web").set_running(String::new(), Timestamp::UNIX_EPOCH);
            pod.sandbox_lost(Timestamp::UNIX_EPOCH);

            let state = pod.container_mut("web");
            restart.rebooted(state);
            (0..10).map_while(|_| end(restart, state, 1, [0, 1])).count()
        };
        // The first restart is the one for the reboot.
        assert_eq!(restarts_after_reboot(compose_policy(&twice), 1), 3);
        assert_eq!(restarts_after_reboot(compose_policy(&twice), 2), 0);
        assert_eq!(restarts_after_reboot(policy(twice, "app"), 1), 1);
    }

    #[test]
    fn docker_run_waits_twice_as_long_each_time() {
        let restart = policy(json!({"delay": SECOND / 10}), LABEL_DOCKER_CONTAINER);
        let mut state = TrackedContainer::default();
        let delays: Vec<_> =
            (0..12).map(|_| end(restart, &mut state, 1, [0, 1]).unwrap()).collect();
        assert_eq!(delays[..4], [100, 200, 400, 800]);
        assert_eq!(delays[9..], [51_200, 60_000, 60_000]);
        assert_eq!(end(restart, &mut state, 1, [0, 10]), Some(100));
    }
}
