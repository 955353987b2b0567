//! Starts and restarts a container: each run is a new local pod.

use std::sync::Arc;
use std::time::Duration;

use pontoon_agent::{Agent, follow_mirror};
use pontoon_container::WindowSize;
use pontoon_docker_types::error::{DockerError, DockerResult, ErrorReason};

use super::connections::Connections;
use super::failures::{endpoint_error, start_error};
use super::find::no_such_container;
use super::follow::update;
use super::found::{FoundContainer, key_of_run};
use super::mirror::mirror_of;
use super::pod::next_pod;
use super::record::{DockerRun, RunPhase, RunPod};
use super::stop::{stop_other, stop_run};
use super::table::DockerContainer;
use crate::engine::Engine;
use crate::events::record_event;
use crate::host::OwnPodRequest;

/// How long the pod of an earlier run may take to be removed.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a container. Returns whether it was not running before.
pub async fn start(engine: &Engine, container: &Arc<DockerContainer>) -> DockerResult<bool> {
    let _guard = container.actions.lock().await;
    start_locked(engine, container).await
}

/// Like [`start`], for a caller that holds the lock `actions`.
async fn start_locked(engine: &Engine, container: &Arc<DockerContainer>) -> DockerResult<bool> {
    if container.read(|record| record.is_removed) {
        return Err(no_such_container(&container.id));
    }
    if container.read(|record| record.run.is_active()) {
        return Ok(false);
    }
    let exit_count = container.read(|record| record.run.exit_count);
    let begun = begin(engine, container).await;
    if let Err(error) = &begun
        && container.read(|record| record.run.exit_count) == exit_count
    {
        // The agent has not reported it. `docker run --rm` waits until the container is removed.
        update(engine, container, |run| run.fail(error.message.clone(), None));
    }
    begun.map(|()| true)
}

/// Stops a container, if it runs, and starts it again.
pub async fn restart(
    engine: &Engine,
    found: &FoundContainer,
    grace: Option<i64>,
    signal: Option<i32>,
) -> DockerResult<()> {
    let FoundContainer::Own(container) = found else {
        // The pod's controller or restart policy starts the container again.
        return stop_other(engine, found, grace, signal).await;
    };

    let _guard = container.actions.lock().await;
    // A container that could not start again keeps running.
    Connections::of(engine, &container.record(), None).await?;
    container.note(|record| record.is_restarting = true);
    let stopped = stop_run(engine, container, grace, signal).await;
    container.note(|record| record.is_restarting = false);
    stopped?;

    start_locked(engine, container).await?;
    record_event(engine, found, "restart", &[]);
    Ok(())
}

/// Creates the pod of the next run, and waits until its program runs.
async fn begin(engine: &Engine, container: &Arc<DockerContainer>) -> DockerResult<()> {
    let agent = engine.agent().await?;
    wait_until_gone(container).await?;
    let (record, id) = (container.record(), container.id.as_str());
    // The agent may still clean up after a run that a power failure has ended.
    let last = container.directory.pod().unwrap_or_default();
    wait_for_removal(&agent, &last).await?;

    let _ports = engine.containers.starting_ports.guard(id);
    let connections = Connections::of(engine, &record, None).await?;
    for pod in connections.predecessors(engine, &agent) {
        wait_for_removal(&agent, &pod).await?;
    }

    let pod = next_pod(engine, (id, &record), &connections, &agent).await;
    let mut pod = pod.map_err(|error| with_endpoint(id, &record.name, error))?;
    if !connections.requests.is_empty() {
        if record.is_build_step() {
            let why = "a build cannot join a network of the cluster; use a bridge network, or the default";
            return Err(DockerError::unsupported(why));
        }
        // The last mirror may still have the addresses. Usually it is gone.
        if !last.is_empty() {
            let (pod, grace_seconds) = (RunPod::mirror(&last), Some(0));
            engine.host.ask_manager(OwnPodRequest::Delete { pod, grace_seconds }).await.ok();
        }
        let mirror = engine.write_mirror(OwnPodRequest::Create(Box::new(mirror_of(&pod)))).await?;
        follow_mirror(&mut pod, &mirror);
    }

    let [name, uid] =
        [&pod.metadata.name, &pod.metadata.uid].map(|text| text.clone().unwrap_or_default());
    let written = container.directory.set_cgroup_parent(&record.request.host().cgroup_parent);
    written.and_then(|()| container.directory.set_pod(&name)).map_err(|error| {
        DockerError::internal(format!("cannot write the container's directory: {error}"))
    })?;
    let run_pod = RunPod { name, uid };
    {
        let _starts = engine.containers.lock_starts();
        if let Some(networking) = connections.networking(engine, &agent, (id, &record))? {
            networking.write(&mut pod);
        }
        // A daemon that restarts finds the pod by the directory.
        container.note(|record| {
            let DockerRun { exit_count, started_at, .. } = record.run;
            let (phase, pod) = (RunPhase::Starting, Some(run_pod.clone()));
            record.run = DockerRun { phase, pod, exit_count, started_at, ..DockerRun::default() };
        });
        agent.local_runs().run(pod).map_err(DockerError::unavailable)?;
    }

    // The agent's reports change the record.
    let run = container.begun_run().await?;
    if run.error.is_empty() {
        set_first_size(&agent, container, &run).await;
        return Ok(());
    }

    // The client may try again at once, and then needs the ports of the failed run.
    if let Err(error) = wait_for_removal(&agent, &run_pod.name).await {
        tracing::warn!(container = id, %error, "a run that could not start is still on the node");
    }
    Err(start_error(id, &record.name, &run))
}

/// Waits until the pod of an earlier run is removed, and has released its files, ports and
/// addresses.
///
/// # Errors
/// 503 if that takes too long. A restart policy then tries again.
async fn wait_for_removal(agent: &Agent, pod: &str) -> DockerResult<()> {
    tokio::time::timeout(REMOVAL_TIMEOUT, agent.local_runs().removed(pod)).await.map_err(|_| {
        DockerError::unavailable(format!(
            "the pod {pod} of an earlier run has not been removed yet; try again in a moment"
        ))
    })
}

/// Names the endpoint of a port that is taken, as Docker does.
fn with_endpoint(id: &str, name: &str, error: DockerError) -> DockerError {
    if error.reason != Some(ErrorReason::PortAllocated) {
        return error;
    }
    endpoint_error(id, name, &error.message)
}

/// Waits until the pod of the last run is removed: the next run uses the same files.
async fn wait_until_gone(container: &DockerContainer) -> DockerResult<()> {
    let mut records = container.subscribe();
    let gone = records.wait_for(|record| record.run.pod.is_none());
    match tokio::time::timeout(REMOVAL_TIMEOUT, gone).await {
        Ok(gone) => gone.map(drop).map_err(DockerError::internal),
        Err(_) => Err(DockerError::unavailable(
            "the last run of the container has not been removed yet; try again in a moment",
        )),
    }
}

/// Gives a terminal the size that the client had when it created the container.
async fn set_first_size(agent: &Agent, container: &DockerContainer, run: &DockerRun) {
    let [rows, columns] = container.read(|record| record.request.host().console_size);
    if rows == 0 || columns == 0 || !container.read(|record| record.request.config().tty) {
        return;
    }
    if let Some(key) = key_of_run(run) {
        // It may have exited already.
        drop(agent.containers().resize_terminal(&key, WindowSize { rows, columns }).await);
    }
}
