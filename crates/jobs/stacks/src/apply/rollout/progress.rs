//! How far a service has come, from its update and its tasks. Pure.

use pontoon_compose::DependencyCondition;
use pontoon_docker_types::app::AppService;
use pontoon_model::docker::{UpdateState, UpdateStatus};
use pontoon_services::tasks::{DesiredState, TaskState, TaskStatus};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// How many of its tasks with the current specification run, and how many have succeeded.
    running: u64,
    complete: u64,
    wanted: u64,
    is_updating: bool,
    /// Whether its tasks are not replaced after they have succeeded.
    can_complete: bool,
    /// What the newest task waits for, or why the last one has failed.
    detail: String,
    /// Why it cannot make progress any more.
    pub failure: Option<String>,
}

pub(super) fn has_failed(task: &TaskStatus) -> bool {
    matches!(task.state, TaskState::Failed | TaskState::Rejected)
}

impl Progress {
    /// The tasks are those with the present specification.
    pub(super) fn new(
        spec: &AppService,
        update: Option<&UpdateStatus>,
        tasks: &[&TaskStatus],
    ) -> Self {
        let count = |state| tasks.iter().filter(|task| task.state == state).count() as u64;
        let is_job = spec.is_job();
        let restarts = spec.restart_policy.as_ref().map_or("", |policy| &policy.condition);

        let newest = tasks.iter().max_by_key(|task| (task.since, !task.error.is_empty()));
        let newest = newest.filter(|task| task.state != TaskState::Running);
        let detail = newest.map_or("", |task| match task.error.as_str() {
            "" => task.state.words().0,
            error => error,
        });
        let mut progress = Self {
            running: count(TaskState::Running),
            complete: count(TaskState::Complete),
            wanted: wanted(spec, tasks),
            is_updating: false,
            can_complete: is_job || matches!(restarts, "none" | "on-failure"),
            detail: detail.to_owned(),
            failure: None,
        };

        match update.map(|update| (update.state, &update.message)) {
            None | Some((UpdateState::Completed, _)) => {}
            Some((UpdateState::Updating | UpdateState::RollbackStarted, _)) => {
                progress.is_updating = true
            }
            // The task knows the cause, and the update only that there was one.
            Some((_, message)) => {
                let cause = tasks.iter().map(|task| &task.error).find(|error| !error.is_empty());
                progress.failure = Some(cause.unwrap_or(message).clone());
            }
        }
        // Nothing replaces its tasks.
        if restarts == "none" && progress.wanted > 0 && tasks.iter().any(|task| has_failed(task)) {
            progress.failure = Some(progress.detail.clone());
        }
        progress
    }

    fn done(&self) -> u64 {
        self.running + if self.can_complete { self.complete } else { 0 }
    }

    /// Whether its tasks are ready or have succeeded, even if its update still monitors them.
    pub(super) fn is_up(&self) -> bool {
        self.done() >= self.wanted
    }

    /// Whether a service that depends on this one with this condition can start.
    pub(super) fn meets(&self, condition: DependencyCondition) -> bool {
        match condition {
            DependencyCondition::Started => true,
            DependencyCondition::Healthy => !self.is_updating && self.is_up(),
            DependencyCondition::Completed => !self.is_updating && self.complete >= self.wanted,
        }
    }

    /// Such as `1/2 (No such image: nope)`.
    pub(super) fn describe(&self) -> String {
        let count = format!("{}/{}", self.done(), self.wanted);
        match self.detail.is_empty() || self.meets(DependencyCondition::Healthy) {
            true => count,
            false => format!("{count} ({})", self.detail),
        }
    }
}

/// How many tasks should run. A global service has one on each node that is suitable.
fn wanted(spec: &AppService, tasks: &[&TaskStatus]) -> u64 {
    // Nobody waits for a service that runs on a schedule.
    if spec.is_scheduled() {
        return 0;
    }
    if spec.mode.global.is_some() || spec.mode.global_job.is_some() {
        let planned = tasks.iter().filter(|task| task.desired != DesiredState::Shutdown);
        return (planned.count() as u64).max(1);
    }

    let at_once = spec.mode.tasks_at_once().unwrap_or(1);
    let job = spec.mode.replicated_job.as_ref();
    job.map_or(at_once, |job| at_once.min(job.total_completions.unwrap_or(1)))
}

#[cfg(test)]
mod tests {
    use pontoon_docker_types::spec;
    use serde_json::{Value, json};

    use super::TaskState::{Complete, Failed, Pending, Running};
    use super::*;

    fn progress(
        mode: &Value,
        restarts: &str,
        update: Option<UpdateState>,
        states: &[TaskState],
    ) -> Progress {
        let task =
            json!({"ContainerSpec": {"Image": "a"}, "RestartPolicy": {"Condition": restarts}});
        let spec = spec::parse(json!({"Mode": mode, "TaskTemplate": task})).unwrap();
        let update = update.map(|state| UpdateStatus {
            state,
            started_at: None,
            completed_at: None,
            message: "paused".to_owned(),
            template: None,
            no_rollback: false,
        });

        let task = |state: &TaskState| TaskStatus {
            state: *state,
            desired: DesiredState::Running,
            error: if *state == Failed { "exit 1" } else { "" }.to_owned(),
            since: None,
            exit_code: None,
        };
        let tasks = Vec::from_iter(states.iter().map(task));
        Progress::new(
            &AppService::from_docker(spec).unwrap(),
            update.as_ref(),
            &Vec::from_iter(&tasks),
        )
    }

    #[test]
    fn a_service_is_done_when_its_tasks_run() {
        let (two, global) = (json!({"Replicated": {"Replicas": 2}}), json!({"Global": {}}));
        for (mode, restarts, update, states, is_done) in [
            (&two, "any", None, &[Running][..], false),
            (&two, "any", Some(UpdateState::Completed), &[Running, Running], true),
            (&two, "any", Some(UpdateState::Updating), &[Running, Running], false),
            (&two, "any", None, &[Running, Complete], false),
            (&two, "on-failure", None, &[Running, Complete], true),
            (&json!({"Replicated": {"Replicas": 0}}), "any", None, &[], true),
            (&global, "any", None, &[], false),
            (&global, "any", None, &[Running, Pending], false),
            (&json!({"ReplicatedJob": {}}), "any", None, &[Complete], true),
        ] {
            let progress = progress(mode, restarts, update, states);
            assert_eq!(progress.meets(DependencyCondition::Healthy), is_done, "{mode} {states:?}");
            assert_eq!(progress.failure, None);
        }
    }

    #[test]
    fn a_failure_has_the_cause_of_its_task() {
        let (one, paused) = (json!({"Replicated": {}}), Some(UpdateState::Paused));
        for (restarts, update, state, failure) in [
            ("any", None, Failed, None),
            ("none", None, Failed, Some("exit 1")),
            ("any", paused, Failed, Some("exit 1")),
            ("any", paused, Running, Some("paused")),
        ] {
            assert_eq!(progress(&one, restarts, update, &[state]).failure.as_deref(), failure);
        }
    }
}
