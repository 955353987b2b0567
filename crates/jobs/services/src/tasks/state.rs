//! The state of a task, from the status of its pod.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{
    ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting, ContainerStatus, Node,
    Pod, PodCondition,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_model::conditions::ConditionExt;
use pontoon_model::node_state::NodeExt;
use pontoon_model::pod_state::{NODE_NOT_READY, PodConditionType, PodExt};
use pontoon_model::task_record::{TaskEnd, TaskRecordSpec};
use pontoon_model::task_runs;
use pontoon_model::waiting_reason::WaitingReason;

/// How much later than the start of its container a pod must have become unready, to have been
/// ready in between. Both times are in whole seconds, and a report may come a little later.
const READY_MIN: SignedDuration = SignedDuration::from_secs(2);

/// The states of tasks that are used here, in order: a task never returns to an earlier state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaskState {
    Pending,
    Assigned,
    Preparing,
    /// The task waits to be started, for example for the delay between restarts.
    Ready,
    Starting,
    Running,
    Complete,
    Shutdown,
    Failed,
    Rejected,
}

impl TaskState {
    /// The name of the state in Docker's API, and the message that Swarm's agents report with it.
    pub fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Pending => ("pending", "pending task scheduling"),
            Self::Assigned => ("assigned", "scheduler assigned task to node"),
            Self::Preparing => ("preparing", "preparing"),
            Self::Ready => ("ready", "prepared"),
            Self::Starting => ("starting", "starting"),
            Self::Running => ("running", "started"),
            Self::Complete => ("complete", "finished"),
            Self::Shutdown => ("shutdown", "shutdown"),
            Self::Failed => ("failed", "started"),
            Self::Rejected => ("rejected", "preparing"),
        }
    }
}

/// What the cluster wants a task to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DesiredState {
    Ready,
    Running,
    /// The task of a job should run until it completes.
    Complete,
    Shutdown,
}

impl DesiredState {
    pub fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Running => "running",
            Self::Complete => "complete",
            Self::Shutdown => "shutdown",
        }
    }
}

/// The status of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskStatus {
    pub state: TaskState,
    pub desired: DesiredState,
    /// Why the task cannot run, or has failed; empty otherwise.
    pub error: String,
    /// Since when it has this state.
    pub since: Option<Timestamp>,
    /// `None` until the container exists.
    pub exit_code: Option<i32>,
}

/// The status of the present run of a pod's container.
pub(crate) fn of_pod(pod: &Pod, is_job: bool) -> TaskStatus {
    let is_leaving = pod.metadata.deletion_timestamp.is_some();
    let mut status = TaskStatus {
        state: TaskState::Assigned,
        desired: match (is_leaving, is_job) {
            (true, _) => DesiredState::Shutdown,
            (false, true) => DesiredState::Complete,
            (false, false) => DesiredState::Running,
        },
        error: String::new(),
        since: pod.metadata.creation_timestamp.as_ref().map(|time| time.0),
        exit_code: None,
    };
    let scheduled = pod.condition(PodConditionType::Scheduled);
    status.change(scheduled.and_then(|condition| condition.last_transition_time.as_ref()));
    if pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref()).is_none() {
        status.state = TaskState::Pending;
        let refusal = scheduled.filter(|condition| condition.is_false());
        status.error = refusal.and_then(|refusal| refusal.message.clone()).unwrap_or_default();
        return status;
    }
    let Some(container) = container_status(pod) else {
        if pod.is_finished() {
            // It never started, as when its node had no room.
            let message = pod.status.as_ref().and_then(|status| status.message.clone());
            status.state = TaskState::Rejected;
            status.desired = DesiredState::Shutdown;
            status.error = message.unwrap_or_default();
        }
        return status;
    };
    let state = container.state.clone().unwrap_or_default();
    if let Some(ended) = &state.terminated {
        status.end(ended, is_leaving && !has_succeeded_before_deletion(pod, ended), is_job);
        if is_leaving {
            status.desired = DesiredState::Shutdown;
        }
    } else if let Some(running) = &state.running {
        status.run(running, pod.ready_condition());
    } else {
        status.wait(container, state.waiting.as_ref());
    }
    // The message says why the pod is not replaced yet.
    let lost = pod.ready_condition().filter(|c| c.reason() == NODE_NOT_READY);
    if let Some(message) = lost.and_then(|ready| ready.message.clone()) {
        status.error = message;
    }
    status
}

/// Such a task was not shut down, and its record will say so.
fn has_succeeded_before_deletion(pod: &Pod, ended: &ContainerStateTerminated) -> bool {
    // The timestamp is the end of the grace period.
    let grace = pod.metadata.deletion_grace_period_seconds.unwrap_or(0);
    let times = ended.finished_at.as_ref().zip(pod.metadata.deletion_timestamp.as_ref());
    ended.exit_code == 0
        && times.is_some_and(|(end, deadline)| deadline.0.as_second() - end.0.as_second() > grace)
}

/// The status of a task that has ended.
pub(crate) fn of_record(record: &TaskRecordSpec, is_job: bool) -> TaskStatus {
    let state = of_end(record.end);
    let is_complete = is_job && state == TaskState::Complete;
    TaskStatus {
        state,
        desired: if is_complete { DesiredState::Complete } else { DesiredState::Shutdown },
        error: record.error.as_deref().map(without_back_off).unwrap_or_default(),
        since: record.finished_at.or(record.created_at),
        exit_code: record.exit_code,
    }
}

fn of_end(end: TaskEnd) -> TaskState {
    match end {
        TaskEnd::Complete => TaskState::Complete,
        TaskEnd::Failed => TaskState::Failed,
        TaskEnd::Shutdown => TaskState::Shutdown,
        TaskEnd::Rejected => TaskState::Rejected,
    }
}

impl TaskStatus {
    /// Shows the task of a global service as shut down while its node is down. Unlike those of
    /// other services, its pod is never deleted for that.
    pub fn follow_node(&mut self, pod: &Pod, node: &Node) {
        // While only the daemon is down, as during an upgrade, pods serve for a while.
        let is_down = node.is_recorded_lost() || (node.is_recorded_down() && !pod.is_ready());
        if !is_down || self.state >= TaskState::Complete {
            return;
        }

        (self.state, self.desired) = (TaskState::Shutdown, DesiredState::Shutdown);
        let ready = node.ready_condition();
        self.change(ready.and_then(|ready| ready.last_transition_time.as_ref()));
    }

    /// Sets the time of the last change, if it is known.
    fn change(&mut self, time: Option<&Time>) {
        self.since = time.map(|time| time.0).or(self.since);
    }

    /// Records that the container runs. `ready` is the condition of its pod.
    fn run(&mut self, running: &ContainerStateRunning, ready: Option<&PodCondition>) {
        self.exit_code = Some(0);
        self.change(running.started_at.as_ref());
        self.state = TaskState::Starting;
        let Some(ready) = ready else { return };
        let changed = ready.last_transition_time.as_ref();
        if ready.is_true() {
            self.state = TaskState::Running;
            self.change(changed);
            return;
        }
        // If the pod has become unready during this run, it was ready before.
        let ready_for = changed.zip(running.started_at.as_ref());
        if ready_for.is_some_and(|(end, start)| end.0.duration_since(start.0) >= READY_MIN) {
            self.state = TaskState::Running;
        }
    }

    /// Records that the container has exited.
    fn end(&mut self, ended: &ContainerStateTerminated, is_leaving: bool, is_job: bool) {
        self.change(ended.finished_at.as_ref());
        self.exit_code = Some(ended.exit_code);
        if is_leaving {
            self.state = TaskState::Shutdown;
            return;
        }
        let (end, error) = task_runs::outcome(ended);
        self.state = of_end(end);
        self.error = error.unwrap_or_default();
        let is_complete = is_job && self.state == TaskState::Complete;
        self.desired = if is_complete { DesiredState::Complete } else { DesiredState::Shutdown };
    }

    /// Records that the container does not exist yet, or waits for its restart.
    fn wait(&mut self, container: &ContainerStatus, waiting: Option<&ContainerStateWaiting>) {
        self.state = TaskState::Preparing;
        let reason = waiting.map_or(WaitingReason::ContainerCreating, WaitingReason::of);
        let has_failed = matches!(
            reason,
            WaitingReason::ErrImagePull
                | WaitingReason::ImagePullBackOff
                | WaitingReason::ErrImageNeverPull
                | WaitingReason::Other(_)
        );

        let last = container.last_state.as_ref().and_then(|last| last.terminated.as_ref());
        if has_failed {
            let message = waiting.and_then(|waiting| waiting.message.clone());
            self.error = message.map_or_else(|| reason.to_string(), |text| without_back_off(&text));
        } else if let Some(last) = last {
            self.change(last.finished_at.as_ref());
            self.state = TaskState::Ready;
            if self.desired != DesiredState::Shutdown {
                self.desired = DesiredState::Ready;
            }
        }
    }
}

/// The reason why an image is not pulled, without kubelet's words for the pause before the next
/// attempt: the command line shows the first 30 characters.
fn without_back_off(message: &str) -> String {
    let pause = message.strip_prefix("Back-off pulling image ");
    pause.and_then(|rest| rest.split_once("\": ")).map_or(message, |(_, why)| why).to_owned()
}

/// The status of the first container, which is the service's.
pub fn container_status(pod: &Pod) -> Option<&ContainerStatus> {
    let name = &pod.spec.as_ref()?.containers.first()?.name;
    let statuses = pod.status.as_ref()?.container_statuses.as_ref()?;
    statuses.iter().find(|status| status.name == *name)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The state, the desired state and the error of a pod with this status.
    fn check(pod: Value, is_job: bool, expected: (&str, &str, &str)) {
        let pod: Pod = serde_json::from_value(pod).unwrap();
        let status = of_pod(&pod, is_job);
        let found = (status.state.words().0, status.desired.name(), status.error.as_str());
        assert_eq!(found, expected, "{pod:?}");
    }

    fn pod(node: Option<&str>, status: Value) -> Value {
        let spec = json!({"containers": [{"name": "c"}], "nodeName": node});
        json!({"metadata": {"creationTimestamp": "2026-01-01T00:00:00Z"}, "spec": spec, "status": status})
    }

    fn container(state: Value, last: Value) -> Value {
        json!({
            "name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0,
            "state": state, "lastState": last,
        })
    }

    #[test]
    fn a_task_that_has_completed_stays_so_while_its_pod_is_deleted() {
        for (second, state) in [(19, "complete"), (21, "shutdown")] {
            let ended = json!({"exitCode": 0, "finishedAt": format!("2026-01-01T00:00:{second}Z")});
            let pod = json!({
                "metadata": {"deletionTimestamp": "2026-01-01T00:00:30Z", "deletionGracePeriodSeconds": 10},
                "spec": {"nodeName": "a", "containers": [{"name": "c"}]},
                "status": {"containerStatuses": [{"name": "c", "state": {"terminated": ended}}]},
            });
            check(pod, false, (state, "shutdown", ""));
        }
    }

    #[test]
    fn pods_have_the_states_of_tasks() {
        let full = "no suitable node (insufficient resources on 2 nodes)";
        let refused = json!({"type": "PodScheduled", "status": "False", "message": full});
        check(pod(None, json!({"conditions": [refused]})), false, ("pending", "running", full));
        check(pod(Some("n"), json!({})), false, ("assigned", "running", ""));
        let with = |state: Value, last: Value, conditions: Value| {
            let container = container(state, last);
            pod(Some("n"), json!({"containerStatuses": [container], "conditions": conditions}))
        };
        let waiting = |reason: &str| json!({"waiting": {"reason": reason, "message": "why"}});
        let exited = |code: i32| json!({"terminated": {"exitCode": code, "reason": "Error"}});
        let rejected = json!({"terminated": {
            "exitCode": 128, "reason": "Rejected", "message": "no such path",
        }});
        let at = |second: &str| format!("2026-01-01T00:00:{second}Z");
        let (none, running) = (json!({}), json!({"running": {"startedAt": at("10")}}));
        let ready = json!([{"type": "Ready", "status": "True"}]);
        let not_ready = |reason: &str, since: &str| {
            let mut condition = ready[0].clone();
            condition["status"] = json!("False");
            condition["reason"] = json!(reason);
            condition["message"] = json!("why");
            condition["lastTransitionTime"] = json!(at(since));
            json!([condition])
        };
        let [lost_early, lost] = ["10", "40"].map(|since| not_ready(NODE_NOT_READY, since));
        let [unready_yet, unready] =
            ["11", "40"].map(|since| not_ready("ContainersNotReady", since));
        for (state, last, conditions, is_job, expected) in [
            (waiting("ContainerCreating"), &none, &none, false, ("preparing", "running", "")),
            (waiting("ErrImagePull"), &none, &none, false, ("preparing", "running", "why")),
            (waiting("ImagePullBackOff"), &none, &none, false, ("preparing", "running", "why")),
            (waiting("CreateContainerError"), &none, &none, false, ("preparing", "running", "why")),
            (waiting("CrashLoopBackOff"), &exited(1), &none, false, ("ready", "ready", "")),
            (running.clone(), &none, &none, false, ("starting", "running", "")),
            (running.clone(), &none, &lost_early, false, ("starting", "running", "why")),
            (running.clone(), &none, &lost, false, ("running", "running", "why")),
            (running.clone(), &none, &unready_yet, false, ("starting", "running", "")),
            (running.clone(), &none, &unready, false, ("running", "running", "")),
            (running.clone(), &none, &ready, false, ("running", "running", "")),
            (running, &none, &ready, true, ("running", "complete", "")),
            (exited(0), &none, &none, true, ("complete", "complete", "")),
            (exited(0), &none, &none, false, ("complete", "shutdown", "")),
            (exited(3), &none, &none, false, ("failed", "shutdown", "task: non-zero exit (3)")),
            (rejected, &none, &none, false, ("rejected", "shutdown", "no such path")),
        ] {
            let conditions = if conditions.is_array() { conditions.clone() } else { json!([]) };
            check(with(state, last.clone(), conditions), is_job, expected);
        }
    }

    #[test]
    fn a_global_task_is_shut_down_while_its_node_is_down() {
        use pontoon_model::node_state::{DAEMON_DOWN, LOST};

        let (running, done) = (json!({"running": {}}), json!({"terminated": {"exitCode": 0}}));
        let (up, down) = (("running", "running"), ("shutdown", "shutdown"));
        // The node's `Ready` with its reason, the pod's `Ready`, and the container's state.
        for (of_node, reason, of_pod, state, expected) in [
            ("True", "NodeAnswers", "True", &running, up),
            ("Unknown", LOST, "True", &running, down),
            ("Unknown", LOST, "False", &json!({"waiting": {}}), down),
            ("Unknown", LOST, "False", &done, ("complete", "shutdown")),
            ("False", DAEMON_DOWN, "True", &running, up),
            ("False", DAEMON_DOWN, "False", &running, down),
        ] {
            let conditions = json!([{"type": "Ready", "status": of_node, "reason": reason}]);
            let node = json!({"metadata": {}, "status": {"conditions": conditions}});
            let status = json!({
                "containerStatuses": [container(state.clone(), json!({}))],
                "conditions": [{"type": "Ready", "status": of_pod}],
            });
            let pod: Pod = serde_json::from_value(pod(Some("n"), status)).unwrap();

            let mut status = super::of_pod(&pod, false);
            status.follow_node(&pod, &serde_json::from_value(node).unwrap());
            let found = (status.state.words().0, status.desired.name());
            assert_eq!(found, expected, "{reason} {of_pod} {state}");
        }
    }

    #[test]
    fn the_reason_comes_first_when_an_image_is_not_pulled() {
        let message = "Back-off pulling image \"web:1\": cannot pull `web:1`: denied";
        assert_eq!(without_back_off(message), "cannot pull `web:1`: denied");
        for other in ["task: non-zero exit (3)", "Back-off pulling image \"web:1\""] {
            assert_eq!(without_back_off(other), other);
        }
    }

    #[test]
    fn a_pod_that_is_deleted_shuts_down() {
        let mut leaving = pod(Some("n"), json!({}));
        leaving["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        let states = [
            (json!({"running": {}}), "starting"),
            (json!({"terminated": {"exitCode": 143}}), "shutdown"),
        ];
        for (state, expected) in states {
            leaving["status"]["containerStatuses"] = json!([container(state, json!({}))]);
            check(leaving.clone(), false, (expected, "shutdown", ""));
        }
    }
}
