//! Restarts a task after a panic.

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use pontoon_backoff::Schedule;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::panics;

const BACKOFF: Schedule = Schedule::new(Duration::from_millis(200), Duration::from_secs(30));
/// The backoff starts over once a task has run for this long.
const STABLE_AFTER: Duration = Duration::from_mins(10);

/// Runs the task that `start` creates until it returns, and creates it again after each panic. Drop
/// the future to stop it.
///
/// A panic can interrupt the task anywhere, so `start` should build the task's state from scratch.
pub fn supervise<'a, F: Future<Output = ()> + Send + 'a>(
    task: &'static str,
    start: impl FnMut() -> F + Send + 'a,
) -> BoxFuture<'a, ()> {
    supervise_until(task, CancellationToken::new(), start)
}

/// Like [`supervise`], for a task that watches `stop` itself. `stop` only prevents restarts, so the
/// task can clean up before it returns.
pub fn supervise_until<'a, F: Future<Output = ()> + Send + 'a>(
    task: &'static str,
    stop: CancellationToken,
    mut start: impl FnMut() -> F + Send + 'a,
) -> BoxFuture<'a, ()> {
    restart_loop(task, stop, Box::new(move || start().boxed()))
}

/// Not generic, so that it's only compiled once.
fn restart_loop<'a>(
    task: &'static str,
    stop: CancellationToken,
    mut start: Box<dyn FnMut() -> BoxFuture<'a, ()> + Send + 'a>,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let mut backoff = BACKOFF.start();
        loop {
            let started = Instant::now();
            // `start` is called inside the future, because it can panic too.
            if panics::catch(task, Box::pin(async { start().await })).await.is_ok() {
                return;
            }
            if started.elapsed() >= STABLE_AFTER {
                backoff.reset();
            }

            let delay = backoff.next_exact_delay();
            tracing::error!(task, ?delay, "a background task panicked; restarting it");
            if stop.run_until_cancelled(sleep(delay)).await.is_none() {
                return;
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn restarts_back_off_until_the_task_is_stable() {
        panics::install_hook();
        let mut starts = Vec::new();
        supervise("flaky", || {
            starts.push(Instant::now());
            let attempt = starts.len();
            assert!(attempt > 1, "a bug while creating the task");
            async move {
                if attempt == 4 {
                    sleep(STABLE_AFTER).await;
                }
                assert!(attempt == 5, "a bug in the task");
            }
        })
        .await;

        let gaps = Vec::from_iter(starts.windows(2).map(|pair| (pair[1] - pair[0]).as_millis()));
        assert_eq!(gaps, [200, 400, 800, STABLE_AFTER.as_millis() + 200]);
        assert_eq!(panics::counts()["flaky"], 4);
    }

    #[tokio::test(start_paused = true)]
    async fn stopping_lets_the_task_finish_but_prevents_a_restart() {
        panics::install_hook();
        let stop = CancellationToken::new();
        stop.cancel();
        supervise_until("stopping", stop, || async {
            sleep(Duration::from_secs(1)).await;
            panic!("a bug in the cleanup");
        })
        .await;
        assert_eq!(panics::counts()["stopping"], 1);
    }
}
