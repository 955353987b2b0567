//! Keeps the records of containers up to date with what the agent reports about their pods.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::StatusCode;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use parking_lot::MutexGuard;
use pontoon_agent::Agent;
use pontoon_agent_state::Report;
use pontoon_backoff::Schedule;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::found::key_in_pod;
use super::record::{ContainerRecord, DockerRun, RunPhase, RunPod};
use super::remove;
use super::run_state::LOST;
use super::start::start;
use super::step;
use super::stop::grace_seconds;
use super::table::DockerContainer;
use crate::engine::Engine;
use crate::events::ContainerEvents;
use crate::networks::bridges;

/// First and longest pause before an agent or a manager is asked again.
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(50), Duration::from_secs(10));
/// How long requests wait for a container whose shim does not respond to a new agent.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(2);
const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Keeps the records up to date, and adds the events of the node's containers to the log, until the
/// agent stops.
pub fn follow(engine: &Engine, agent: Agent) -> BoxFuture<'static, ()> {
    // Boxed, so that it is compiled in this crate and not where it is awaited.
    Box::pin(follow_reports(engine.clone(), agent))
}

async fn follow_reports(engine: Engine, agent: Agent) {
    let mut reports = agent.watch_reports();
    // Until then, the agent may not know pods that run.
    let mut backoff = BACKOFF.start();
    while !agent.has_adopted() {
        tokio::time::sleep(backoff.next_delay()).await;
    }
    let mut events = ContainerEvents::new(engine.clone(), agent.clone());
    // First, since the workers wait for them.
    bridges::restore(&engine, &agent).await;
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    while !agent.local_runs().are_known() && Instant::now() < deadline {
        tokio::time::sleep(RECOVERY_POLL_INTERVAL).await;
    }
    if !engine.has_restarted.load(Ordering::Relaxed) {
        step::remove_abandoned(&engine, &agent).await;
    }
    let lost = recover(&engine, &agent);
    note_restarts(&engine, &lost);
    let _following = Following::begin(&engine);
    let _restarts = AbortOnDropHandle::new(tokio::spawn(restart_all(engine.clone()).boxed()));
    loop {
        let report = reports.recv().await;
        let found = match &report {
            Ok(report) => events.of_report(report).await,
            Err(RecvError::Lagged(_)) => events.catch_up(),
            Err(RecvError::Closed) => Vec::new(),
        };
        let _applying = engine.applying_report.write().await;
        // Before the records change, so that a container dies before it is removed or restarted.
        found.into_iter().for_each(|event| engine.events.record(event));
        match report {
            Ok(Report::PodStatus { namespace, name, uid, status }) => {
                if let Some(container) = engine.containers.of_pod(&namespace, &name) {
                    observe(&engine, &agent, &container, &uid, &status);
                }
            }
            Ok(Report::PodRemoved { namespace, name, .. }) => {
                if let Some(container) = engine.containers.of_pod(&namespace, &name) {
                    run_removed(&engine, &container, &name);
                }
            }
            Ok(Report::Event(event)) => {
                let pod = &event.regarding;
                let [namespace, name] =
                    [&pod.namespace, &pod.name].map(|text| text.as_deref().unwrap_or_default());
                if let Some(container) = engine.containers.of_pod(namespace, name) {
                    update(&engine, &container, |run| run.observe_event(&event));
                }
            }
            Ok(_) => {}
            Err(RecvError::Lagged(_)) => drop(recover(&engine, &agent)),
            Err(RecvError::Closed) => return,
        }
    }
}

/// While this exists, the records agree with the agent.
struct Following(Engine);

impl Following {
    fn begin(engine: &Engine) -> Self {
        engine.is_following.send_replace(true);
        Self(engine.clone())
    }
}

impl Drop for Following {
    fn drop(&mut self) {
        self.0.is_following.send_replace(false);
    }
}

/// Waits until the records of running containers are true. Those that a daemon has read at its
/// start may be from before a power failure. Afterwards, the records are at least as new as every
/// event that a client has received.
pub async fn wait_for_records(engine: &Engine) {
    if !*engine.is_following.borrow() && engine.containers.is_any_active() {
        // Without an agent, they are all that is known.
        drop(engine.agent().await);
    }
    drop(engine.applying_report.read().await);
}

/// Compares all containers with the local pods. Returns the IDs of those whose run has ended
/// unseen, as by a power failure.
fn recover(engine: &Engine, agent: &Agent) -> BTreeSet<String> {
    let _starts = engine.containers.lock_starts();
    let pods = agent.local_runs().pods().into_iter();
    let mut pods: BTreeMap<String, Pod> =
        pods.filter_map(|pod| Some((pod.metadata.name.clone()?, pod))).collect();
    let mut lost = BTreeSet::new();
    for container in engine.containers.all() {
        let run = container.read(|record| record.run.clone());
        let Some((name, pod)) = container.directory.pod().and_then(|name| pods.remove_entry(&name))
        else {
            if let Some(pod) = run.pod.as_ref() {
                lost.extend(run.is_active().then(|| container.id.clone()));
                run_removed(engine, &container, &pod.name);
            }
            continue;
        };
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        if run.pod.as_ref().is_none_or(|known| known.name != name) {
            // The daemon ended before it had noted the start.
            let (phase, exit_count) = (RunPhase::Restarting, run.exit_count);
            let pod = Some(RunPod { name, uid: uid.clone() });
            container.note(|record| {
                record.run = DockerRun { phase, pod, exit_count, ..DockerRun::default() };
            });
        } else if !run.is_active() {
            agent.local_runs().delete(&name, Duration::ZERO);
        } else if run.stopped_by_user
            && pod.metadata.deletion_timestamp.is_none()
            && container.actions.try_lock().is_ok()
        {
            // The daemon ended while it stopped the container.
            let grace =
                grace_seconds(container.read(|record| record.request.config().stop_timeout));
            agent.local_runs().delete(&name, Duration::from_secs(grace.into()));
        }
        observe(
            engine,
            agent,
            &container,
            &uid,
            pod.status.as_ref().unwrap_or(&PodStatus::default()),
        );
    }
    // Their containers were removed, unless their records could not be read.
    for name in pods.keys().filter(|_| engine.containers.check_complete().is_ok()) {
        agent.local_runs().delete(name, Duration::ZERO);
    }
    lost
}

fn observe(
    engine: &Engine,
    agent: &Agent,
    container: &Arc<DockerContainer>,
    uid: &str,
    status: &PodStatus,
) {
    let failure = agent.containers().start_failure(&key_in_pod(uid));
    update(engine, container, |run| {
        if let Some(pod) = &mut run.pod {
            uid.clone_into(&mut pod.uid);
        }
        run.observe(status, failure);
    });
}

/// Changes the run of a container, and does what its end requires.
pub(super) fn update(
    engine: &Engine,
    container: &Arc<DockerContainer>,
    change: impl FnOnce(&mut DockerRun),
) {
    let (mut has_ended, mut is_removed, mut pod) = (false, false, None);
    container.change_if(|record| {
        let before = record.run.clone();
        change(&mut record.run);
        has_ended = record.run.exit_count > before.exit_count;
        // Decide this now: a client's restart continues as soon as it sees that the run has ended.
        let is_kept = record.is_restarting || record.is_build_step();
        is_removed = has_ended && !is_kept && record.request.host().auto_remove;
        // Likewise: the next run may have begun before the task below does.
        pod.clone_from(&record.run.pod);
        record.run != before
    });
    if !has_ended {
        return;
    }
    if is_removed {
        // Clients wait for this, and not until the files are gone.
        remove::forget(engine, container, true);
    }
    if let Some(pod) = pod {
        tokio::spawn(delete_ended(engine.clone(), Arc::clone(container), pod.name).boxed());
    }
}

/// Deletes the pod of a run that has ended. If the node has no agent now, the next one's follower
/// does that.
async fn delete_ended(engine: Engine, container: Arc<DockerContainer>, pod: String) {
    let Ok(agent) = engine.agent().await else { return };
    // Otherwise the agent reports its removal.
    if !agent.local_runs().delete(&pod, Duration::ZERO) && agent.has_adopted() {
        run_removed(&engine, &container, &pod);
    }
}

/// Records that the pod of a run was removed. If nobody has stopped the container, its restart
/// policy may begin another run.
pub(super) fn run_removed(engine: &Engine, container: &Arc<DockerContainer>, pod: &str) {
    let mut is_newest = false;
    update(engine, container, |run| {
        is_newest = run.pod.as_ref().is_some_and(|known| known.name == pod);
        if !is_newest {
            return;
        }
        match run.phase {
            RunPhase::Starting => run.fail("its pod was deleted before it ran".to_owned(), None),
            RunPhase::Running => run.end(LOST, None),
            RunPhase::Restarting => run.end(run.exit_code, run.finished_at),
            RunPhase::Created | RunPhase::Exited => {}
        }
        run.pod = None;
    });
    let record = container.record();
    // A container that could not start would fail again. While the records are recovered, all
    // containers are started afterwards, in the order of their creation.
    if is_newest
        && *engine.is_following.borrow()
        && record.run.error.is_empty()
        && must_run(&record)
    {
        tokio::spawn(start_again(engine.clone(), vec![Arc::clone(container)]).boxed());
    }
}

/// Whether the container has a restart policy.
pub(super) fn has_policy(record: &ContainerRecord) -> bool {
    !["", "no"].contains(&record.request.host().restart_policy.name.as_str()) && !record.is_removed
}

/// Whether a container runs unless a user has stopped it, even if it has not failed.
fn must_run(record: &ContainerRecord) -> bool {
    let keeps_running =
        has_policy(record) && record.request.host().restart_policy.name != "on-failure";
    keeps_running && record.run.phase != RunPhase::Created && !record.run.stopped_by_user
}

/// Notes the containers that have to run, after a start of the daemon or its agent. `lost` are the
/// IDs of those that have failed meanwhile.
fn note_restarts(engine: &Engine, lost: &BTreeSet<String>) {
    // The agent also restarts when the node's role or address changes.
    let is_new_daemon = !engine.has_restarted.swap(true, Ordering::Relaxed);
    let must_start = |container: &Arc<DockerContainer>| {
        let record = container.record();
        // With `always`, Docker also starts containers that a user has stopped.
        let is_always = record.request.host().restart_policy.name == "always";
        let ignores_stop = is_new_daemon && is_always && record.run.stopped_by_user;
        let has_failed =
            lost.contains(&container.id) && has_policy(&record) && !record.run.stopped_by_user;
        !record.run.is_active() && (ignores_stop || has_failed || must_run(&record))
    };
    let containers = engine.containers.all().into_iter().filter(must_start);
    to_restart(engine).extend(containers.map(|container| container.id.clone()));
}

fn to_restart(engine: &Engine) -> MutexGuard<'_, BTreeSet<String>> {
    engine.containers.to_restart.lock()
}

/// Starts the noted containers, in the order of their creation.
async fn restart_all(engine: Engine) {
    let (mut containers, noted) = (engine.containers.all(), to_restart(&engine).clone());
    containers.retain(|container| noted.contains(&container.id));
    start_again(engine.clone(), containers).await;
    to_restart(&engine).clear();
}

/// Starts containers, and tries again while they wait for a manager or for another container, as
/// after a power failure. A user can stop them meanwhile.
async fn start_again(engine: Engine, mut containers: Vec<Arc<DockerContainer>>) {
    let mut backoff = BACKOFF.start();
    while !containers.is_empty() {
        let mut waiting = Vec::new();
        for container in containers {
            match start(&engine, &container).await {
                Ok(_) => drop(to_restart(&engine).remove(&container.id)),
                Err(error)
                    if [StatusCode::SERVICE_UNAVAILABLE, StatusCode::CONFLICT]
                        .contains(&error.status) =>
                {
                    tracing::debug!(container = container.id, %error, "a container has to wait");
                    // With `always`, it may be started although a user has stopped it before.
                    let was_stopped = container.read(|record| record.run.stopped_by_user);
                    waiting.push((container, was_stopped));
                }
                Err(error) => {
                    let container = container.id.as_str();
                    tracing::warn!(container, %error, "cannot start a container again");
                }
            }
        }
        if waiting.is_empty() {
            return;
        }
        tokio::time::sleep(backoff.next_delay()).await;
        // The user may also have removed a container meanwhile, or changed its policy.
        waiting.retain(|(container, was_stopped)| {
            container
                .read(|record| has_policy(record) && (*was_stopped || !record.run.stopped_by_user))
        });
        containers = waiting.into_iter().map(|(container, _)| container).collect();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::containers::table::tests::record;
    use crate::containers::{ContainerRequest, FoundContainer, stop};
    use crate::tests::engine_without_agent;

    #[tokio::test]
    async fn a_container_that_waits_for_a_manager_can_be_stopped() {
        let dir = tempfile::tempdir().unwrap();
        let engine = engine_without_agent(dir.path());
        let host = json!({"RestartPolicy": {"Name": "unless-stopped"}});
        let request = Arc::new(ContainerRequest { host, ..ContainerRequest::default() });
        let record = ContainerRecord { request, ..record("web") };
        let container = engine.containers.add("0a".repeat(32), record, |_| Ok(())).await.unwrap();

        let mut records = container.subscribe();
        let starting = tokio::spawn(start_again(engine.clone(), vec![container.clone()]));
        records.wait_for(|record| record.run.exit_count > 0).await.unwrap();

        let was_running = stop(&engine, &FoundContainer::Own(container), None, None).await;
        assert_eq!(was_running, Ok(false));
        tokio::time::timeout(Duration::from_secs(30), starting).await.unwrap().unwrap();
    }
}
