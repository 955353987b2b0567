//! Finishes a restore while this manager is the leader. Each *pass* does all that the state still
//! asks for, so a new leader goes on where the last one stopped.

mod pass;
mod survey;

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_backoff::Schedule;
use pontoon_cluster::rpc::RpcError;
use pontoon_volumes::VolumeCoordinator;
use pontoon_volumes::restore::awaited::AwaitedVolume;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use self::pass::{Outcome, Pass};
use super::status::{self, RestorePlan, RestoreProgress};

/// How often the progress is written, and changes are looked for.
const INTERVAL: Duration = Duration::from_millis(500);
/// The same while the restore waits for a person.
const SETTLED_INTERVAL: Duration = Duration::from_secs(2);
/// The pauses after passes with failures, and how many of those the command waits for.
const BACKOFF: Schedule = Schedule::new(Duration::from_secs(2), Duration::from_secs(600));
const RETRIES_AWAITED: u32 = 2;

/// Returns when nothing is left to do. A cluster without an unfinished restore costs one read for
/// each election: only a restore makes the plan, and that starts a new manager.
pub async fn run(volumes: &VolumeCoordinator) {
    let mut backoff = BACKOFF.start();
    loop {
        let (plan, mut progress) = match status::read(&volumes.objects).await {
            Ok(Some((plan, progress))) if plan.attempt != progress.attempt => {
                backoff.reset();
                let (attempt, has_nodes, is_settled) = (plan.attempt, false, false);
                (plan, RestoreProgress { attempt, has_nodes, is_settled, ..progress })
            }
            Ok(Some((plan, progress))) if !progress.is_complete() => (plan, progress),
            Ok(_) => return,
            Err(_) => {
                sleep(SETTLED_INTERVAL).await;
                continue;
            }
        };

        let nodes = survey::ready_nodes(&volumes.view.read());
        let outcome = run_pass(volumes, &plan, &mut progress).await;
        let retry_after = match &outcome {
            Outcome::WaitsForNodes => Some(INTERVAL),
            Outcome::Done { has_failures, .. } => has_failures.then(|| backoff.next_delay()),
        };
        if let Outcome::Done { problems, has_failures } = outcome {
            progress.is_settled |= !has_failures || backoff.retries() > RETRIES_AWAITED;
            (progress.step, progress.problems) =
                (problems.first().cloned().unwrap_or_default(), problems);
        }

        match progress.write(&volumes.objects).await {
            Ok(()) if progress.is_complete() => {}
            Ok(()) => wait_for_change(volumes, &plan, &nodes, retry_after).await,
            Err(error) => {
                tracing::warn!(error = error.message, "cannot record the progress of the restore");
                sleep(SETTLED_INTERVAL).await;
            }
        }
    }
}

/// Runs a pass, and writes its progress meanwhile.
async fn run_pass(
    volumes: &VolumeCoordinator,
    plan: &RestorePlan,
    progress: &mut RestoreProgress,
) -> Outcome {
    let pass = Pass { volumes, plan, progress: Mutex::new(progress.clone()) };
    let (stop, stopped) = watch::channel(false);
    let working = async {
        let outcome = pass.run().await;
        stop.send_replace(true);
        outcome
    };
    // It is never cancelled in a write, which could then overtake the next one.
    let publishing = async {
        let (mut written, mut stopped) = (progress.clone(), stopped);
        while tokio::time::timeout(INTERVAL, stopped.changed()).await.is_err() {
            let newest = pass.change(|progress| progress.clone());
            if newest != written && newest.write(&volumes.objects).await.is_ok() {
                written = newest;
            }
        }
    };

    let (outcome, ()) = tokio::join!(working, publishing);
    *progress = pass.progress.into_inner();
    outcome.unwrap_or_else(|error: RpcError| Outcome::Done {
        problems: vec![error.message],
        has_failures: true,
    })
}

/// Waits until another pass could do more: the command was run again, a node has come or gone, or a
/// user has taken care of a volume.
async fn wait_for_change(
    volumes: &VolumeCoordinator,
    plan: &RestorePlan,
    nodes: &BTreeSet<String>,
    limit: Option<Duration>,
) {
    let awaited = || AwaitedVolume::all(&volumes.view.read()).len();
    let (started, awaited_before) = (Instant::now(), awaited());
    while limit.is_none_or(|limit| started.elapsed() < limit) {
        sleep(limit.map_or(SETTLED_INTERVAL, |limit| limit.min(SETTLED_INTERVAL))).await;

        let stored = status::read(&volumes.objects).await;
        let has_new_plan = stored.is_ok_and(|it| it.is_none_or(|(new, _)| new != *plan));
        let has_new_nodes = survey::ready_nodes(&volumes.view.read()) != *nodes;
        if has_new_plan || has_new_nodes || awaited() != awaited_before {
            return;
        }
    }
}
