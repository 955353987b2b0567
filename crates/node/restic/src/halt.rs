//! Stops all threads of a job.

use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::error::{Error, Result, shortened};

/// The first reason for which a job cannot go on.
#[derive(Debug, Default)]
pub(crate) struct Halt {
    reason: Mutex<Option<Error>>,
    changed: Condvar,
}

impl Halt {
    /// Halts the job, and returns the first reason: later errors are mostly its consequences.
    pub(crate) fn fail(&self, error: Error) -> Error {
        let first = self.reason.lock().get_or_insert(error).clone();
        self.changed.notify_all();
        first
    }

    pub(crate) fn cancel(&self) -> Error {
        self.fail(Error::crashed("it was stopped"))
    }

    pub(crate) fn check(&self) -> Result<()> {
        self.reason.lock().clone().map_or(Ok(()), Err)
    }

    /// Waits for this long, or until the job halts.
    pub(crate) fn sleep(&self, time: Duration) -> Result<()> {
        self.changed.wait_while_for(&mut self.reason.lock(), |why| why.is_none(), time);
        self.check()
    }
}

/// Turns a panic into an error.
pub(crate) fn catching<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("a panic");
        Err(Error::crashed(shortened(text)))
    })
}
