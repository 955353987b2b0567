//! What follows from the tasks that have ended: which of them count, which service runs again, and
//! which must not. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::Cache;
use pontoon_compose::databases::copy_name;
use pontoon_compose::{DesiredService, DesiredStack, Lifetime};
use pontoon_controllers::volumes::record_on;
use pontoon_model::docker_volumes::mounted_by;
use pontoon_model::names::ANNOTATION_JOB_ITERATION;
use pontoon_model::pod_state::{PodExt, PodPhase};
use pontoon_services::tasks::{Task, TaskService, TaskSource, TaskState, of_service};
use pontoon_services::{FoundService, named};
use pontoon_stack_types::{Adjustment, StackControls};

pub(crate) fn tasks(cache: &Cache, found: &FoundService) -> Vec<Task> {
    let service = TaskService::new(cache, &found.workload).map(Arc::new);
    service.map(|service| of_service(cache, &service)).unwrap_or_default()
}

fn tasks_named(service: &DesiredService, namespace: &str, cache: &Cache) -> Vec<Task> {
    let found = named(cache, namespace, &service.spec.name);
    found.map(|found| tasks(cache, &found)).unwrap_or_default()
}

/// The pod of a task, unless the task is history: a service may return to an earlier specification,
/// and a job has the tasks of all its runs.
pub(crate) fn present_pod<'t>(task: &'t Task, cache: &'t Cache) -> Option<&'t Pod> {
    let pod: &Pod = match &task.source {
        TaskSource::Pod(pod) => pod,
        TaskSource::Record(record) => cache.by_uid(&record.spec.pod_uid)?.1.get::<Pod>()?,
    };

    let run = pod.metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION_JOB_ITERATION));
    let last_run = task.service.workload.meta().annotations.get(ANNOTATION_JOB_ITERATION);
    (task.is_current && run == last_run && !pod.is_terminating()).then_some(pod)
}

/// Whether a task of a service has failed, and nothing but a deployment replaces it. A job needs no
/// restart: each deployment runs it.
pub(crate) fn needs_restart(service: &DesiredService, namespace: &str, cache: &Cache) -> bool {
    let tasks = tasks_named(service, namespace, cache);
    let tasks = tasks.iter().filter(|task| !task.service.is_job);
    let mut pods = tasks.filter_map(|task| present_pod(task, cache));
    pods.any(|pod| pod.has_ended_for_good() && pod.phase() == PodPhase::Failed)
}

/// Whether a task of a service has a named volume that its node hasn't reported yet.
pub(crate) fn has_unreported_volume(
    service: &DesiredService,
    namespace: &str,
    cache: &Cache,
) -> bool {
    let tasks = tasks_named(service, namespace, cache);
    tasks.iter().filter_map(|task| present_pod(task, cache)).any(|pod| {
        let Some(node) = pod.node_name() else { return false };
        let uid = cache.node(node).and_then(|node| node.metadata.uid.as_deref());
        let volumes = mounted_by(pod, node, uid);
        volumes.iter().any(|volume| record_on(cache, node, &volume.name).is_none())
    })
}

/// Whether a pod with an earlier specification may still run.
pub(crate) fn has_outdated_pod(service: &DesiredService, namespace: &str, cache: &Cache) -> bool {
    let tasks = tasks_named(service, namespace, cache);
    let mut outdated = tasks.iter().filter(|task| !task.is_current);
    outdated.any(|task| matches!(&task.source, TaskSource::Pod(pod) if pod.may_run()))
}

/// Leaves out of a version that has run before those services that have proven to be jobs. An old
/// migration may fail on a new schema.
pub(crate) fn leave_out_ended(
    desired: &mut DesiredStack,
    controls: &StackControls,
    adjustment: Option<&Adjustment>,
    cache: &Cache,
) {
    let has_ended = |service: &DesiredService| {
        let mut tasks = tasks_named(service, &desired.name.namespace, cache);
        tasks.sort_by_key(|task| task.status.since);

        let runs = tasks.iter().map(|task| PastRun {
            has_image: image_of(task) == Some(service.spec.container.config.image.as_str()),
            is_current: task.is_current,
            state: task.status.state,
        });
        let policy = service.spec.restart_policy.as_ref();
        is_job(runs, policy.is_some_and(|policy| policy.condition != "none"))
    };

    let jobs = desired
        .services
        .extract_if(.., |service| may_be_job(service, controls, adjustment) && has_ended(service));
    let jobs = BTreeSet::from_iter(jobs.map(|job| job.name));
    for service in &mut desired.services {
        service.dependencies.retain(|needed| !jobs.contains(&needed.service));
    }
}

/// A service that the user restarts or scales by name stays. So do the servers of a database that a
/// `db` command has changed: they exit with 0 when Pontoon stops them, as in a switchover.
fn may_be_job(
    service: &DesiredService,
    controls: &StackControls,
    adjustment: Option<&Adjustment>,
) -> bool {
    let name = &service.name;
    service.lifetime == Lifetime::MayEnd
        && !adjustment.is_some_and(|adjustment| adjustment.names(name))
        && !controls.databases.keys().any(|it| it == name || copy_name(it) == *name)
}

fn image_of(task: &Task) -> Option<&str> {
    match &task.source {
        TaskSource::Pod(pod) => pod.spec.as_ref()?.containers.first()?.image.as_deref(),
        TaskSource::Record(record) => Some(&record.spec.image),
    }
}

#[derive(Clone, Copy)]
struct PastRun {
    /// Whether it has the image of the version that is to return.
    has_image: bool,
    is_current: bool,
    state: TaskState,
}

/// Whether the run that says most about the returning version has ended by itself. The runs are in
/// the order of time. A current one says least: a broken server may exit with 0, too.
fn is_job(runs: impl Iterator<Item = PastRun>, restarts: bool) -> bool {
    let started = runs.filter(|run| (TaskState::Running..=TaskState::Failed).contains(&run.state));
    let telling =
        started.max_by_key(|run| (run.has_image, run.state != TaskState::Failed, !run.is_current));
    telling.is_some_and(|run| match run.state {
        TaskState::Complete => true,
        TaskState::Failed => run.has_image && !restarts,
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::TaskState::{Complete, Failed, Running, Shutdown};
    use super::*;
    use crate::read::needs::tests::desired;

    #[test]
    fn a_database_that_a_command_has_changed_is_never_a_job() {
        let mut controls = StackControls::default();
        controls.databases.entry("db".to_owned()).or_default();
        for (name, expected) in [("db", false), ("db-copy", false), ("migrate", true)] {
            let file = format!("services: {{{name}: {{image: a, restart: 'no'}}}}");
            let service = desired("default", "shop", &file).services.remove(0);
            assert_eq!(service.lifetime, Lifetime::MayEnd);
            assert_eq!(may_be_job(&service, &controls, None), expected, "{name}");
        }
    }

    #[test]
    fn a_service_is_a_job_if_its_former_task_has_ended_by_itself() {
        // The state of the former task, that of the current one, and whether failures restart it.
        for (former, current, restarts, expected) in [
            (Complete, Running, false, true),
            (Complete, Failed, true, true),
            (Failed, Failed, false, true),
            (Failed, Failed, true, false),
            (Running, Failed, false, false),
            (Shutdown, Running, false, false),
            (Shutdown, Complete, false, false),
        ] {
            for has_image in [false, true] {
                let runs = [
                    PastRun { has_image: true, is_current: false, state: former },
                    PastRun { has_image, is_current: true, state: current },
                ];
                assert_eq!(is_job(runs.into_iter(), restarts), expected, "{former:?} {current:?}");
            }
        }
    }
}
