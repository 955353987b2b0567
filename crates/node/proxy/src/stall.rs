//! A timer for many waits in a row. It is made at the first wait, and afterwards only moved, which
//! takes no lock as long as it moves forward.

use std::pin::Pin;
use std::task::Context;

use tokio::time::{Instant, Sleep, sleep_until};

#[derive(Default)]
pub(crate) struct Stall {
    timer: Option<Pin<Box<Sleep>>>,
    is_running: bool,
}

impl Stall {
    /// Whether the deadline has passed. `deadline` is asked when the wait begins.
    pub(crate) fn is_over(
        &mut self,
        cx: &mut Context<'_>,
        deadline: impl FnOnce() -> Instant,
    ) -> bool {
        if !std::mem::replace(&mut self.is_running, true) {
            match &mut self.timer {
                Some(timer) => timer.as_mut().reset(deadline()),
                None => self.timer = Some(Box::pin(sleep_until(deadline()))),
            }
        }
        self.timer.as_mut().is_some_and(|timer| timer.as_mut().poll(cx).is_ready())
    }

    pub(crate) fn is_running(&self) -> bool {
        self.is_running
    }

    /// Ends the current wait.
    pub(crate) fn end(&mut self) {
        self.is_running = false;
    }
}
