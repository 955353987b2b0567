//! The progress of a build, which each protocol shows in its own way.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
pub use pontoon_build_wire::{BuildEvent, StepKind, StepOutcome};
use tokio::sync::mpsc;

use crate::error::BuildResult;

/// How many events wait for a slow client before the build does.
const QUEUE: usize = 256;

/// Sends the events of a build. A build goes on if their receiver is dropped.
#[derive(Clone)]
pub struct Reporter {
    events: mpsc::Sender<BuildEvent>,
    next_step: Arc<AtomicU32>,
}

impl Reporter {
    #[must_use]
    pub fn channel() -> (Self, mpsc::Receiver<BuildEvent>) {
        let (events, receiver) = mpsc::channel(QUEUE);
        (Self { events, next_step: Arc::default() }, receiver)
    }

    /// Shows a warning as a step of its own.
    pub async fn warn(&self, text: &str) {
        let step = self.begin("warning".to_owned(), StepKind::Internal).await;
        step.output(true, format!("Warning: {text}\n")).await;
        step.end_as(StepOutcome::Done).await;
    }

    pub async fn begin(&self, text: String, kind: StepKind) -> StepReporter {
        let step = self.next_step.fetch_add(1, Ordering::Relaxed);
        drop(self.events.send(BuildEvent::Begin { step, text, kind }).await);
        StepReporter { events: self.events.clone(), step }
    }
}

/// Sends the events of one step.
#[derive(Clone)]
pub struct StepReporter {
    events: mpsc::Sender<BuildEvent>,
    step: u32,
}

impl StepReporter {
    pub async fn output(&self, is_stderr: bool, bytes: impl Into<Bytes>) {
        let (step, bytes) = (self.step, bytes.into());
        drop(self.events.send(BuildEvent::Output { step, is_stderr, bytes }).await);
    }

    pub fn transfer(&self, item: &str, current: u64, total: Option<u64>) {
        let (step, item) = (self.step, item.to_owned());
        drop(self.events.try_send(BuildEvent::Transfer { step, item, current, total }));
    }

    /// Ends the step as done or failed, and returns its result.
    pub async fn end<T>(self, result: BuildResult<T>) -> BuildResult<T> {
        let failure = result.as_ref().err().map(|error| StepOutcome::Failed(error.message.clone()));
        self.end_as(failure.unwrap_or(StepOutcome::Done)).await;
        result
    }

    pub(crate) async fn end_as(self, outcome: StepOutcome) {
        drop(self.events.send(BuildEvent::End { step: self.step, outcome }).await);
    }
}
