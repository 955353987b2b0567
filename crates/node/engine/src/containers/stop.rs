//! Stops, signals and pauses containers.

use std::sync::Arc;
use std::time::Duration;

use pontoon_agent::{AccessError, Agent, ContainerKey};
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::names::text;
use pontoon_model::names::ANNOTATION_RESTART;
use pontoon_model::signal::{self, SIGKILL, SIGTERM};
use tokio::sync::broadcast::error::RecvError;

use super::follow::has_policy;
use super::found::{FoundContainer, key_of_run, running_key};
use super::pod::restart_policy;
use super::record::{ContainerRecord, RunPhase};
use super::request::RestartBody;
use super::table::DockerContainer;
use crate::engine::Engine;
use crate::events::record_event;

/// Docker's grace period in seconds.
const GRACE: u32 = 10;
/// The grace period in seconds for requests with a negative one: practically unlimited.
const UNLIMITED_GRACE: u32 = 1_000_000;
/// How long a container may take to end after it was killed.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);
/// How many seconds after the grace period the agent sends SIGKILL, in case this daemon has not.
const AGENT_DELAY: u64 = 2;

/// Stops a container for a user. `grace` is the number of seconds until SIGKILL; a negative one is
/// unlimited. `signal` replaces the container's stop signal. Returns whether it was running.
pub async fn stop(
    engine: &Engine,
    found: &FoundContainer,
    grace: Option<i64>,
    signal: Option<i32>,
) -> DockerResult<bool> {
    let FoundContainer::Own(container) = found else {
        return stop_other(engine, found, grace, signal).await.map(|()| true);
    };

    container.change_if(|record| std::mem::take(&mut record.run.waits_for_volume));
    let was_running = stop_run(engine, container, grace, signal).await?;
    if !was_running {
        // The container may be waiting for a manager, to be started again.
        container.change_if(|record| !std::mem::replace(&mut record.run.stopped_by_user, true));
    }
    save_stop(container).await;
    Ok(was_running)
}

/// Keeps the restart policy of a container from undoing a user's stop after a crash. This can't
/// fail, because users stop containers to get out of a full disk.
async fn save_stop(container: &Arc<DockerContainer>) {
    if container.read(has_policy)
        && let Err(error) = container.save().await
    {
        tracing::warn!(%error, "a stopped container may start again");
    }
}

/// Stops a container until the data of its volume is restored. It stays, even with `--rm`.
pub(crate) async fn stop_for_volume(
    engine: &Engine,
    container: &Arc<DockerContainer>,
) -> DockerResult<()> {
    let _guard = container.actions.lock().await;
    // A run that is starting may fail because of the volume, and its client hears of that.
    if !container.begun_run().await?.is_active() {
        return Ok(());
    }

    container.change(|record| record.run.waits_for_volume = true);
    container.note(|record| record.is_restarting = true);
    let stopped = stop_run(engine, container, None, None).await;
    container.note(|record| record.is_restarting = false);
    stopped.map(drop)
}

/// Stops the present run of a container of `docker run`, like [`stop`].
pub(super) async fn stop_run(
    engine: &Engine,
    container: &Arc<DockerContainer>,
    grace: Option<i64>,
    signal: Option<i32>,
) -> DockerResult<bool> {
    engine.stopping.insert(&container.id);
    let ended = end(engine, container, grace, signal).await;

    // The exit of its program has recorded the event, unless it was waiting for a restart.
    if engine.stopping.remove(&container.id) && matches!(ended, Ok(true)) {
        record_event(engine, &FoundContainer::Own(Arc::clone(container)), "stop", &[]);
    }
    ended
}

/// Like [`stop_run`], but without the event `stop`.
pub(super) async fn end(
    engine: &Engine,
    container: &Arc<DockerContainer>,
    grace: Option<i64>,
    signal: Option<i32>,
) -> DockerResult<bool> {
    let run = container.begun_run().await?;
    let Some(pod) = run.pod.clone().filter(|_| run.is_active()) else { return Ok(false) };
    let config = container.read(|record| record.request.config());
    let grace = grace_seconds(grace.or(config.stop_timeout));
    let own_signal = signal_number(&config.stop_signal).unwrap_or(SIGTERM);
    let signal = signal.unwrap_or(own_signal);
    let grace = if signal == SIGKILL { 0 } else { grace };
    let restarts = container.read(|record| record.request.host().restart_policy.name != "no");
    let is_running = run.phase == RunPhase::Running;
    container.change(|record| record.run.stopped_by_user = true);

    let (agent, key) = (engine.agent().await?, key_of_run(&run));
    let found = FoundContainer::Own(Arc::clone(container));
    if is_running {
        record_kill(engine, &found, signal);
    }
    // A frozen program could not react to the signal.
    if let Some(key) = key.as_ref().filter(|key| agent.containers().is_frozen(key)) {
        agent.containers().set_frozen(key, false).await.map_err(access_error)?;
        record_event(engine, &found, "unpause", &[]);
    }

    // The agent would send the container's own signal.
    let has_other_signal = ![own_signal, SIGKILL].contains(&signal);
    if let Some(key) = key.as_ref().filter(|_| is_running && (!restarts || has_other_signal)) {
        let policy = text(&restart_policy(&RestartBody::default()));
        agent.local_runs().change(&pod.name, |pod| {
            let annotations = pod.metadata.annotations.get_or_insert_default();
            annotations.insert(ANNOTATION_RESTART.to_owned(), policy);
        });
        end_program(engine, &found, key, grace, signal).await?;
        agent.local_runs().delete(&pod.name, Duration::ZERO);
        return wait_for_end(container, KILL_TIMEOUT).await.map(|()| true);
    }

    agent.local_runs().delete(&pod.name, Duration::from_secs(u64::from(grace) + AGENT_DELAY));
    if grace > 0 && wait_for_end(container, Duration::from_secs(grace.into())).await.is_ok() {
        return Ok(true);
    }
    if is_running && signal != SIGKILL {
        record_kill(engine, &found, SIGKILL);
    }
    if let Some(key) = key {
        // It may have ended already.
        drop(agent.containers().signal_container(&key, SIGKILL).await);
    }
    wait_for_end(container, KILL_TIMEOUT).await.map(|()| true)
}

/// Records a signal before it is sent: watchers tell a stop from a crash by a `kill` before `die`.
fn record_kill(engine: &Engine, found: &FoundContainer, signal: i32) {
    record_event(engine, found, "kill", &[("signal", &signal.to_string())]);
}

/// The requested grace period in seconds. A negative one is unlimited.
pub(super) fn grace_seconds(wanted: Option<i64>) -> u32 {
    wanted.map_or(GRACE, |seconds| u32::try_from(seconds).unwrap_or(UNLIMITED_GRACE))
}

/// Sends the program of a container this signal and, after the grace period, SIGKILL. Without a
/// grace period it gets only SIGKILL, so that the exit code is always the same. The caller has
/// recorded the first signal.
async fn end_program(
    engine: &Engine,
    found: &FoundContainer,
    key: &ContainerKey,
    grace: u32,
    signal: i32,
) -> DockerResult<()> {
    let agent = engine.host.agent().await?;
    let mut ended = Box::pin(end_of_run(agent.clone(), key.clone()));
    let signals = [(signal, grace), (SIGKILL, 0)].into_iter().skip(usize::from(grace == 0));
    for (next, seconds) in signals {
        if next != signal {
            record_kill(engine, found, next);
        }
        match agent.containers().signal_container(key, next).await {
            Err(AccessError::NotRunning { .. }) => return Ok(()),
            sent => sent.map_err(access_error)?,
        }
        if tokio::time::timeout(Duration::from_secs(seconds.into()), &mut ended).await.is_ok() {
            return Ok(());
        }
    }
    Ok(())
}

/// Waits until the run of a container that was killed has ended.
async fn wait_for_end(container: &DockerContainer, timeout: Duration) -> DockerResult<()> {
    let mut records = container.subscribe();
    let ended = records.wait_for(|record| !record.run.is_active() || record.is_removed);
    match tokio::time::timeout(timeout, ended).await {
        Ok(ended) => ended.map(drop).map_err(DockerError::internal),
        Err(_) => Err(DockerError::internal("the container is still running after SIGKILL")),
    }
}

/// Sends a signal. If it ends the container, the restart policy does not start it again. After
/// SIGKILL, this waits for the end, so that the client can remove the container next.
pub async fn kill(engine: &Engine, found: &FoundContainer, signal: i32) -> DockerResult<()> {
    let is_kept_alive = |record: &ContainerRecord| {
        record.run.is_active() && record.request.host().restart_policy.name != "no"
    };
    if let FoundContainer::Own(container) = found
        && [SIGKILL, stop_signal(found)].contains(&signal)
        && container.read(is_kept_alive)
    {
        if signal == SIGKILL {
            end(engine, container, None, Some(SIGKILL)).await?;
            save_stop(container).await;
            return Ok(());
        }
        if let Some(pod) = container.read(|record| record.run.pod.clone()) {
            container.change(|record| record.run.stopped_by_user = true);
            record_kill(engine, found, signal);
            let grace = Duration::from_secs(UNLIMITED_GRACE.into());
            engine.agent().await?.local_runs().delete(&pod.name, grace);
            save_stop(container).await;
            return Ok(());
        }
    }
    let key = running_key(found)?;
    let agent = engine.host.agent().await?;
    record_kill(engine, found, signal);
    if signal == SIGKILL && agent.containers().is_frozen(&key) {
        agent.containers().set_frozen(&key, false).await.map_err(access_error)?;
        record_event(engine, found, "unpause", &[]);
    }
    agent.containers().signal_container(&key, signal).await.map_err(access_error)?;
    match found {
        FoundContainer::Own(container) if signal == SIGKILL => {
            wait_for_end(container, KILL_TIMEOUT).await
        }
        _ => Ok(()),
    }
}

/// Pauses or unpauses a container.
pub async fn set_paused(
    engine: &Engine,
    found: &FoundContainer,
    is_paused: bool,
) -> DockerResult<()> {
    let (agent, id) = (engine.host.agent().await?, found.id());
    let key = running_key(found)?;
    match (agent.containers().is_frozen(&key), is_paused) {
        (true, true) => Err(DockerError::conflict(format!("Container {id} is already paused"))),
        (false, false) => Err(DockerError::internal(format!("Container {id} is not paused"))),
        _ => {
            agent.containers().set_frozen(&key, is_paused).await.map_err(access_error)?;
            let action = if is_paused { "pause" } else { "unpause" };
            record_event(engine, found, action, &[]);
            Ok(())
        }
    }
}

/// Stops a container of another pod. Its restart policy, or its controller, may start it again.
pub(super) async fn stop_other(
    engine: &Engine,
    found: &FoundContainer,
    grace: Option<i64>,
    signal: Option<i32>,
) -> DockerResult<()> {
    let key = running_key(found)?;
    let signal = signal.unwrap_or_else(|| stop_signal(found));
    engine.stopping.insert(found.id());
    record_kill(engine, found, signal);
    end_program(engine, found, &key, grace_seconds(grace), signal).await
}

/// Waits until the present run of a container has ended.
pub(super) fn end_of_run(agent: Agent, key: ContainerKey) -> impl Future<Output = ()> + Send {
    let (mut reports, run) = (agent.watch_reports(), agent.containers().present_run(&key));
    async move {
        // Each exit is a report.
        while run.is_some() && agent.containers().present_run(&key) == run {
            if matches!(reports.recv().await, Err(RecvError::Closed)) {
                return;
            }
        }
    }
}

/// The error for a container that does not run any more, or of the runtime.
pub fn access_error(error: AccessError) -> DockerError {
    match error {
        AccessError::NotRunning { .. } => DockerError::conflict("the container is not running"),
        other => DockerError::internal(other),
    }
}

/// The number of a signal, as clients write it: see [`signal::number`].
pub fn signal_number(text: &str) -> DockerResult<i32> {
    signal::number(text).ok_or_else(|| DockerError::bad_request(format!("Invalid signal: {text}")))
}

/// The signal with which a container is stopped.
fn stop_signal(found: &FoundContainer) -> i32 {
    let name = match found {
        FoundContainer::Own(container) => {
            container.read(|record| record.request.config().stop_signal)
        }
        FoundContainer::Other(_) => String::new(),
    };
    signal_number(&name).unwrap_or(SIGTERM)
}
