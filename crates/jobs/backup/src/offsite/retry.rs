//! Repeats a job whose connection to its node broke.
//!
//! A busy server can miss the keepalives of a connection for seconds, which ends the job on both
//! sides. The schedule retries later, but a person who waits shouldn't get an error for that. A job
//! only adds a snapshot at its end, so it is safe to start it again.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_data_wire::backup::requests::JobError;
use pontoon_volumes::ReportStep;

const ATTEMPTS_MAX: u32 = 4;
/// How often to check whether the node is back, and how many times.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const CHECKS_MAX: u32 = 15;

/// The retries of one command's jobs.
pub(super) struct Retries {
    /// The nodes that are worth waiting for: alive at the start, and not given up on since.
    nodes: Mutex<BTreeSet<String>>,
}

impl Retries {
    pub(super) fn new(live_nodes: impl IntoIterator<Item = String>) -> Self {
        Self { nodes: Mutex::new(live_nodes.into_iter().collect()) }
    }

    /// Runs `job` until it ends without an interruption. Gives up if the node doesn't come back.
    pub(super) async fn run<T, F>(
        &self,
        node: &str,
        is_alive: impl Fn() -> bool,
        job: impl Fn() -> F,
        report: &ReportStep,
    ) -> Result<T, JobError>
    where
        F: Future<Output = Result<T, JobError>>,
    {
        let mut attempts = 1;
        loop {
            let error = match job().await {
                Err(error) if error.is_interrupted || !is_alive() => error,
                result => return result,
            };
            if !self.nodes.lock().contains(node) {
                return Err(error);
            }
            if attempts == ATTEMPTS_MAX {
                let message = format!(
                    "{}. All {attempts} attempts failed; check the load and the network of node \
                     {node}, then try again",
                    error.message,
                );
                return Err(JobError { message, ..error });
            }

            report(format!("{}; retrying", error.message));
            if !comes_back(&is_alive).await {
                self.nodes.lock().remove(node);
                return Err(error);
            }
            attempts += 1;
        }
    }
}

async fn comes_back(is_node_alive: &impl Fn() -> bool) -> bool {
    for _ in 0..CHECKS_MAX {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if is_node_alive() {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use pontoon_backup_types::FailureKind;

    use super::*;

    /// The result of a job on node a that fails this many times, and how often it ran.
    async fn run(
        retries: &Retries,
        failures: u32,
        error: &JobError,
        is_alive: impl Fn() -> bool,
    ) -> (Result<(), JobError>, u32) {
        let runs = Cell::new(0);
        let job = || {
            runs.set(runs.get() + 1);
            ready(if runs.get() > failures { Ok(()) } else { Err(error.clone()) })
        };
        (retries.run("a", is_alive, job, &drop::<String>).await, runs.get())
    }

    #[tokio::test(start_paused = true)]
    async fn only_interrupted_jobs_are_repeated() {
        let retries = Retries::new(["a".to_owned()]);
        let interrupted = JobError::interrupted("node a has stopped responding");
        assert_eq!(run(&retries, 3, &interrupted, || true).await, (Ok(()), 4));

        let (result, runs) = run(&retries, u32::MAX, &interrupted, || true).await;
        assert_eq!(runs, 4);
        assert!(result.unwrap_err().message.contains("check the load"));

        let refused = JobError::new(FailureKind::Target, "the bucket is full");
        assert_eq!(run(&retries, 1, &refused, || true).await, (Err(refused.clone()), 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_node_is_awaited_until_it_has_stayed_away_once() {
        let retries = Retries::new(["a".to_owned()]);
        let silent = JobError::new(FailureKind::Node, "node a does not respond");
        let checks = Cell::new(0);
        let is_back_soon = || checks.replace(checks.get() + 1) > 3;
        assert_eq!(run(&retries, 1, &silent, is_back_soon).await, (Ok(()), 2));

        assert_eq!(run(&retries, 1, &silent, || false).await, (Err(silent.clone()), 1));
        checks.set(0);
        assert_eq!(run(&retries, 1, &silent, is_back_soon).await, (Err(silent.clone()), 1));
    }
}
