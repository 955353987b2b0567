//! Waits for the exit of a container.

use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_agent::Agent;
use pontoon_docker_types::error::DockerResult;

use super::found::{FoundContainer, running_key};
use super::record::{ContainerRecord, DockerRun, RunPhase};
use super::stop::end_of_run;
use super::table::DockerContainer;
use crate::engine::Engine;

/// What a client waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitCondition {
    NotRunning,
    NextExit,
    Removed,
}

/// Returns the future of a container's exit code. No exit after this call is missed, however late
/// the future is polled.
pub async fn watch_exit(
    engine: &Engine,
    found: &FoundContainer,
    condition: WaitCondition,
) -> DockerResult<BoxFuture<'static, i64>> {
    Ok(match found {
        FoundContainer::Own(container) => {
            let (container, before) = (Arc::clone(container), container.record().run);
            // Subscribed now, so that no exit is missed.
            let records = container.subscribe();
            Box::pin(own_exit(container, records, condition, before))
        }
        FoundContainer::Other(_) => {
            let agent = engine.host.agent().await?;
            let ended = running_key(found).ok().map(|key| end_of_run(agent.clone(), key));
            let container = found.clone();
            Box::pin(async move {
                if let Some(ended) = ended {
                    ended.await;
                }
                exit_of_pod(&agent, &container)
            })
        }
    })
}

/// The exit code once the condition holds. `before` is the run when the client sent its request. As
/// in Docker, an exit counts even if the container restarts after it, but one before the request
/// does not: a restarting container counts as running.
async fn own_exit(
    container: Arc<DockerContainer>,
    mut records: tokio::sync::watch::Receiver<ContainerRecord>,
    condition: WaitCondition,
    before: DockerRun,
) -> i64 {
    let has_exited = |run: &DockerRun| {
        let is_restarting = |run: &DockerRun| run.phase == RunPhase::Restarting;
        run.exit_count > before.exit_count
            || run.finished_at > before.finished_at
            || (is_restarting(run) && !is_restarting(&before))
    };
    let is_met = |record: &ContainerRecord| {
        record.is_removed
            || match condition {
                WaitCondition::Removed => false,
                WaitCondition::NotRunning => !record.run.is_active() || has_exited(&record.run),
                WaitCondition::NextExit => has_exited(&record.run),
            }
    };
    let exit = records.wait_for(is_met).await.map(|record| record.run.exit_code);
    exit.unwrap_or_else(|_| container.read(|record| record.run.exit_code))
}

/// The exit code in the newest status of another pod.
fn exit_of_pod(agent: &Agent, found: &FoundContainer) -> i64 {
    let FoundContainer::Other(container) = found else { return 0 };
    let pods = agent.pods();
    let pod = pods.iter().find(|pod| pod.metadata.uid == container.pod.metadata.uid);
    let statuses = pod.and_then(|pod| pod.status.as_ref()?.container_statuses.as_ref());
    let status = statuses.into_iter().flatten().find(|s| s.name == container.container);
    let terminated = status.and_then(|status| {
        let of = |state: &Option<k8s_openapi::api::core::v1::ContainerState>| {
            state.as_ref()?.terminated.clone()
        };
        of(&status.state).or_else(|| of(&status.last_state))
    });
    terminated.map_or(0, |terminated| terminated.exit_code.into())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use jiff::Timestamp;
    use pontoon_agent::ContainerDirectory;

    use super::super::table::{ContainerTable, tests::record};
    use super::*;

    #[tokio::test]
    async fn no_exit_is_missed() {
        let dir = tempfile::tempdir().unwrap();
        let table = ContainerTable::open(dir.path().to_owned());
        let nothing = |_: &ContainerDirectory| Ok(());
        let container = table.add("0a".repeat(32), record("job"), nothing).await.unwrap();
        let wait = |condition| {
            let before = container.record().run;
            own_exit(container.clone(), container.subscribe(), condition, before)
        };
        // The run is over before anybody looks at the answer.
        let next = wait(WaitCondition::NextExit);
        container.change(|record| record.run.end(7, None));
        assert_eq!(next.await, 7);
        assert_eq!(wait(WaitCondition::NotRunning).await, 7);
        // It restarts after an exit that a client has seen already.
        container.note(|record| record.run.phase = RunPhase::Restarting);
        for condition in [WaitCondition::NotRunning, WaitCondition::NextExit] {
            let mut next = Box::pin(wait(condition));
            assert_eq!((&mut next).now_or_never(), None, "{condition:?}");
            container.note(|record| {
                record.run.finished_at = Some(Timestamp::now());
                record.run.exit_code += 1;
            });
            assert_eq!(next.await, container.record().run.exit_code, "{condition:?}");
        }
        let removed = wait(WaitCondition::Removed);
        table.remove(&container);
        assert_eq!(removed.await, 9, "of the last run");
    }
}
