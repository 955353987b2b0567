//! Tells the user when a rollout kills an old replica at the end of its grace period.
//!
//! It follows the changes of pods, because scaling down and removing a service leave no task
//! history.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pontoon_compose::{DesiredStack, StackEvent, StackReporter};
use pontoon_manager::view::View;
use pontoon_model::names::LABEL_DOCKER_SERVICE;
use pontoon_model::pod_state::PodExt;
use pontoon_model::stack::StackName;
use pontoon_services::tasks::container_status;
use pontoon_stack_types::StackVersion;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;

use crate::shared::workloads::{own_name, spec_of, workloads_of};

const EXIT_CODE_KILLED: i32 = 137;
/// With a shorter grace period, the user expects the kill.
const GRACE_SECONDS_MIN: i64 = 2;
/// How long after the end of a grace period a node may take to report the kill.
const REPORT_SECONDS: i64 = 5;
/// How long a deploy waits for old workers. It covers a Procfile's default grace period.
const WAIT_MAX: Duration = Duration::from_secs(35);
/// How long the controllers may take to delete the replicas that a rollout has scaled away.
const DELETION_WAIT_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The grace period of a deleted pod.
#[derive(Clone, Copy)]
struct GracePeriod {
    seconds: i64,
    /// In Unix time.
    end: i64,
}

impl GracePeriod {
    fn of(pod: &Pod) -> Option<Self> {
        let seconds = pod.spec.as_ref()?.termination_grace_period_seconds?;
        // The node shortens the deletion's own period once the containers have stopped.
        let deadline = pod.metadata.deletion_timestamp.as_ref()?.0.as_second();
        let deleted = deadline.saturating_sub(pod.metadata.deletion_grace_period_seconds?);
        (seconds >= GRACE_SECONDS_MIN)
            .then(|| Self { seconds, end: deleted.saturating_add(seconds) })
    }
}

/// The grace period that a pod has used up, if it was then killed.
fn exceeded(pod: &Pod) -> Option<GracePeriod> {
    let grace = GracePeriod::of(pod)?;
    let end = container_status(pod)?.state.as_ref()?.terminated.as_ref()?;
    // Both times are rounded to seconds.
    let is_late = end.finished_at.as_ref()?.0.as_second() >= grace.end - 1;
    let is_killed = end.exit_code == EXIT_CODE_KILLED && end.reason.as_deref() != Some("OOMKilled");
    (is_late && is_killed).then_some(grace)
}

/// `None` if the rollout doesn't decide the count, as for a global or an autoscaled service.
fn wanted_replicas(desired: &DesiredStack, name: &str) -> Option<u64> {
    let Some(service) = desired.services.iter().find(|service| service.spec.name == name) else {
        return (!desired.declared.contains(name)).then_some(0);
    };
    let mode = service.spec.mode.replicated.as_ref()?;
    mode.replicas.filter(|_| service.spec.options.autoscale.is_none())
}

struct OldService {
    name: String,
    /// A server has finished its requests before it is stopped, so nothing waits for it.
    is_worker: bool,
}

pub(crate) struct StopWatch<'w> {
    view: &'w View,
    namespace: &'w str,
    /// By the names of their workloads.
    services: BTreeMap<String, OldService>,
    /// Where the user sets the grace period.
    setting: &'static str,
    report: &'w StackReporter<'w>,
}

impl<'w> StopWatch<'w> {
    /// Call this before the rollout removes any service.
    pub(crate) fn new(
        view: &'w View,
        stack: &'w StackName,
        version: &StackVersion,
        report: &'w StackReporter<'w>,
    ) -> Self {
        let cache = view.read();
        let mut services = BTreeMap::new();
        for workload in workloads_of(stack, &cache) {
            let Some(spec) = spec_of(workload, &cache) else { continue };
            let is_worker = spec.options.ready_port.is_none() && !spec.is_job();
            let name = own_name(workload).to_owned();
            services.insert(workload.meta().name.clone(), OldService { name, is_worker });
        }
        let setting = match version.app {
            Some(_) => "--stop-grace-period",
            None => "`stop_grace_period` in the Compose file",
        };
        Self { view, namespace: &stack.namespace, services, setting, report }
    }

    /// Warns once for each service that has a replica killed.
    pub(crate) async fn report_kills(&self) -> ! {
        let mut changes = self.view.subscribe();
        let mut reported = BTreeSet::new();
        loop {
            let change = match changes.recv().await {
                Ok(change) if change.key.namespace() == self.namespace => change,
                Ok(_) | Err(RecvError::Lagged(_)) => continue,
                Err(RecvError::Closed) => std::future::pending::<!>().await,
            };
            let Some(entry) = change.new.as_ref().or(change.old.as_ref()) else { continue };
            let workload = entry.meta().labels.get(LABEL_DOCKER_SERVICE);
            if let Some(service) = workload.and_then(|name| self.services.get(name))
                && let Some(grace) = entry.get::<Pod>().and_then(|pod| exceeded(pod))
                && reported.insert(&service.name)
            {
                (self.report)(StackEvent::Notice(format!(
                    "an old replica of {} was killed at the end of its {} s grace period. Make it \
                     exit on SIGTERM, or give it more time with {}",
                    service.name, grace.seconds, self.setting
                )));
            }
        }
    }

    /// Waits until the old workers have exited or were killed, and warns of those that take longer.
    pub(crate) async fn wait_for_workers(&self, desired: &DesiredStack) {
        let deadline = Instant::now() + DELETION_WAIT_MAX;
        while self.has_surplus_workers(desired) && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        let deadline = Instant::now() + WAIT_MAX;
        loop {
            let stopping = self.stopping_workers();
            let Some(name) = stopping.keys().next() else { return };
            if Instant::now() >= deadline {
                for (name, grace) in stopping {
                    (self.report)(StackEvent::Notice(format!(
                        "an old replica of {name} is still running, and will be killed at the end \
                         of its {} s grace period, which you can change with {}",
                        grace.seconds, self.setting
                    )));
                }
                return;
            }
            (self.report)(StackEvent::Waiting(format!("an old replica of {name} to exit")));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether a worker that was scaled down or removed has replicas that aren't deleted yet.
    fn has_surplus_workers(&self, desired: &DesiredStack) -> bool {
        let cache = self.view.read();
        for (workload, service) in self.services.iter().filter(|(_, service)| service.is_worker) {
            let Some(wanted) = wanted_replicas(desired, &service.name) else { continue };
            let labels = BTreeMap::from([(LABEL_DOCKER_SERVICE.to_owned(), workload.clone())]);
            let active = cache.pods_labelled(self.namespace, &labels).filter(|pod| pod.is_active());
            if active.count() as u64 > wanted {
                return true;
            }
        }
        false
    }

    fn stopping_workers(&self) -> BTreeMap<&str, GracePeriod> {
        let cache = self.view.read();
        // Past that time, the pod's node is unreachable.
        let earliest_end = Timestamp::now().as_second() - REPORT_SECONDS;
        let mut stopping = BTreeMap::new();
        for (workload, service) in self.services.iter().filter(|(_, service)| service.is_worker) {
            let labels = BTreeMap::from([(LABEL_DOCKER_SERVICE.to_owned(), workload.clone())]);
            let running = cache.pods_labelled(self.namespace, &labels).filter(|pod| pod.may_run());
            let mut periods = running.filter_map(|pod| GracePeriod::of(pod));
            if let Some(grace) = periods.find(|grace| grace.end >= earliest_end) {
                stopping.insert(service.name.as_str(), grace);
            }
        }
        stopping
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A pod that was deleted at second 0.
    fn pod(grace: i64, finished: u32, exit_code: i32, reason: &str) -> Pod {
        let finished_at = format!("2026-01-01T00:00:{finished:02}Z");
        let end = json!({"exitCode": exit_code, "reason": reason, "finishedAt": finished_at});
        let status = json!({
            "name": "a", "image": "a", "imageID": "a", "ready": false, "restartCount": 0,
            "state": {"terminated": end},
        });
        serde_json::from_value(json!({
            "metadata": {
                "deletionTimestamp": format!("2026-01-01T00:00:{grace:02}Z"),
                "deletionGracePeriodSeconds": grace,
            },
            "spec": {"containers": [{"name": "a"}], "terminationGracePeriodSeconds": grace},
            "status": {"containerStatuses": [status]},
        }))
        .unwrap()
    }

    #[test]
    fn only_a_kill_at_the_end_of_the_grace_period_counts() {
        for (pod, expected) in [
            (pod(30, 31, 137, "Error"), Some(30)),
            (pod(30, 29, 137, "Error"), Some(30)),
            (pod(30, 30, 143, "Error"), None),
            (pod(30, 5, 137, "Error"), None),
            (pod(30, 30, 137, "OOMKilled"), None),
            (pod(1, 1, 137, "Error"), None),
        ] {
            assert_eq!(exceeded(&pod).map(|grace| grace.seconds), expected);
        }
    }
}
