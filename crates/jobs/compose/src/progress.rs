//! Computes the progress of a stack's services from the responses of the API. Pure.

use pontoon_docker_types::app::LABEL_SCHEDULE;
use serde_json::Value;

use crate::service::DependencyCondition;

/// The progress of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServiceProgress {
    /// How many of its tasks with the current specification run, and how many have succeeded.
    running: u64,
    complete: u64,
    /// How many should run.
    wanted: u64,
    is_updating: bool,
    /// Whether its tasks are not replaced after they have succeeded.
    can_complete: bool,
    /// What the newest task waits for, or why the last one has failed.
    detail: String,
    /// Why it cannot make progress any more.
    pub failure: Option<String>,
}

impl ServiceProgress {
    /// The progress of a service with this specification. `update` is the state of its update, and
    /// the tasks are those with the present specification.
    pub(crate) fn new(spec: &Value, update: &Value, tasks: &[&Value]) -> Self {
        let state = |task: &Value| task["Status"]["State"].as_str().unwrap_or_default().to_owned();
        let in_state = |wanted: &str| tasks.iter().filter(|task| state(task) == wanted).count();
        let count = |wanted: &str| u64::try_from(in_state(wanted)).unwrap_or(u64::MAX);
        let mode = &spec["Mode"];
        let job = &mode["ReplicatedJob"];
        let is_job = job.is_object() || mode["GlobalJob"].is_object();
        let restarts = spec["TaskTemplate"]["RestartPolicy"]["Condition"].as_str();
        let newest = tasks.iter().max_by_key(|task| task["CreatedAt"].to_string());
        let detail = newest.filter(|task| state(task) != "running").map(|task| {
            let error = task["Status"]["Err"].as_str().filter(|error| !error.is_empty());
            error.map_or_else(|| state(task), str::to_owned)
        });
        let mut progress = Self {
            running: count("running"),
            complete: count("complete"),
            wanted: wanted(spec, tasks),
            is_updating: false,
            can_complete: is_job || matches!(restarts, Some("none" | "on-failure")),
            detail: detail.unwrap_or_default(),
            failure: None,
        };
        match update["State"].as_str().unwrap_or_default() {
            "updating" | "rollback_started" => progress.is_updating = true,
            "paused" | "rollback_paused" | "rollback_completed" => {
                let message = update["Message"].as_str().unwrap_or("its update has failed");
                progress.failure = Some(message.to_owned());
            }
            _ => {}
        }
        // Nothing replaces its tasks.
        if restarts == Some("none")
            && progress.wanted > 0
            && count("failed") + count("rejected") > 0
        {
            progress.failure = Some(progress.detail.clone());
        }
        progress
    }

    /// Whether all tasks run, or have succeeded.
    pub(crate) fn is_done(&self) -> bool {
        let done = if self.can_complete { self.running + self.complete } else { self.running };
        !self.is_updating && done >= self.wanted
    }

    /// Whether a service that depends on this one with this condition can start.
    pub(crate) fn meets(&self, condition: DependencyCondition) -> bool {
        match condition {
            DependencyCondition::Started => true,
            DependencyCondition::Healthy => self.is_done(),
            DependencyCondition::Completed => !self.is_updating && self.complete >= self.wanted,
        }
    }

    /// Such as `1/2 (No such image: nope)`.
    pub(crate) fn describe(&self) -> String {
        let done = self.running + if self.can_complete { self.complete } else { 0 };
        let count = format!("{done}/{}", self.wanted);
        match self.detail.as_str() {
            "" => count,
            _ if self.is_done() => count,
            detail => format!("{count} ({detail})"),
        }
    }
}

/// How many tasks should run. A global service has one on each node that is suitable.
fn wanted(spec: &Value, tasks: &[&Value]) -> u64 {
    let mode = &spec["Mode"];
    // The command does not wait for a service that runs on a schedule.
    if spec["Labels"][LABEL_SCHEDULE].is_string() {
        return 0;
    }
    if mode["Global"].is_object() || mode["GlobalJob"].is_object() {
        let planned = tasks.iter().filter(|task| task["DesiredState"] != "shutdown").count();
        return u64::try_from(planned).unwrap_or(u64::MAX).max(1);
    }
    let job = &mode["ReplicatedJob"];
    if job.is_object() {
        let number = |name: &str| job[name].as_u64().unwrap_or(1);
        return number("MaxConcurrent").min(number("TotalCompletions"));
    }
    mode["Replicated"]["Replicas"].as_u64().unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn progress(mode: Value, restarts: &str, update: &str, states: &[&str]) -> ServiceProgress {
        let policy = json!({"Condition": restarts});
        let spec = json!({"Mode": mode, "TaskTemplate": {"RestartPolicy": policy}});
        let update = json!({"State": update, "Message": "why"});
        let task = |state: &&str| json!({"Status": {"State": state, "Err": "e"}, "CreatedAt": "1"});
        let tasks: Vec<Value> = states.iter().map(task).collect();
        ServiceProgress::new(&spec, &update, &tasks.iter().collect::<Vec<_>>())
    }

    #[test]
    fn a_service_is_done_when_its_tasks_run() {
        let two = json!({"Replicated": {"Replicas": 2}});
        for (mode, restarts, update, states, is_done) in [
            (&two, "any", "", &["running"][..], false),
            (&two, "any", "", &["running", "running"], true),
            (&two, "any", "completed", &["running", "running"], true),
            (&two, "any", "updating", &["running", "running"], false),
            (&two, "any", "", &["running", "complete"], false),
            (&two, "on-failure", "", &["running", "complete"], true),
            (&json!({"Replicated": {}}), "any", "", &["running"], true),
            (&json!({"Replicated": {"Replicas": 0}}), "any", "", &[], true),
            (&json!({"Global": {}}), "any", "", &[], false),
            (&json!({"Global": {}}), "any", "", &["running"], true),
            (&json!({"Global": {}}), "any", "", &["running", "pending"], false),
            (&json!({"ReplicatedJob": {"MaxConcurrent": 1}}), "any", "", &["complete"], true),
        ] {
            let progress = progress(mode.clone(), restarts, update, states);
            assert_eq!(progress.is_done(), is_done, "{mode} {restarts} {update} {states:?}");
            assert_eq!(progress.failure, None);
        }
    }

    #[test]
    fn what_will_not_get_any_further_has_failed() {
        let one = json!({"Replicated": {}});
        let failure = |restarts, update, state| {
            progress(one.clone(), restarts, update, &[state]).failure.unwrap_or_default()
        };
        assert_eq!(failure("none", "", "failed"), "e");
        assert_eq!(failure("any", "", "failed"), "");
        assert_eq!(failure("any", "paused", "running"), "why");
    }

    #[test]
    fn dependencies_have_conditions() {
        let complete = progress(json!({"Replicated": {}}), "none", "", &["complete"]);
        assert!(complete.meets(DependencyCondition::Completed));
        let running = progress(json!({"Replicated": {}}), "none", "", &["running"]);
        assert!(!running.meets(DependencyCondition::Completed));
        assert!(running.meets(DependencyCondition::Healthy));
        let starting = progress(json!({"Replicated": {}}), "any", "", &["starting"]);
        assert!(!starting.meets(DependencyCondition::Healthy));
        assert_eq!(starting.describe(), "0/1 (e)");
    }
}
