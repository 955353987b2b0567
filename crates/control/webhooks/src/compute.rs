//! Evaluates CEL without holding up the runtime.

use std::num::NonZero;
use std::sync::Arc;

use pontoon_admission::Meter;
use pontoon_model::status::Status;
use tokio::sync::Semaphore;

/// What may be spent on a thread of the runtime, which takes about a millisecond. Most policies
/// need a hundredth of it, and less time than it takes to wake another thread.
const QUICK_COST: u64 = 10_000;

pub(crate) struct Computer {
    /// Long evaluations get half of the cores, so that the store keeps the others.
    threads: Arc<Semaphore>,
}

impl Default for Computer {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        Self { threads: Arc::new(Semaphore::new(cores.div_ceil(2))) }
    }
}

impl Computer {
    /// Evaluates at once. If that turns out to be long, starts again on another thread.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        evaluate: impl Fn(&Meter) -> T + Send + 'static,
    ) -> Result<T, Status> {
        tokio::task::coop::consume_budget().await;
        let meter = Meter::new(QUICK_COST);
        let result = evaluate(&meter);
        if !meter.ran_out() {
            return Ok(result);
        }
        // The thread keeps its turn even if the request is given up.
        let turn = Arc::clone(&self.threads).acquire_owned().await;
        let evaluation = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            evaluate(&Meter::full())
        });
        evaluation.await.map_err(|error| Status::internal(format!("evaluate a policy: {error}")))
    }
}
