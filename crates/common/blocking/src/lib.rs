//! Runs blocking work on tokio's threads, with one copy of tokio's task code in the binary.
//!
//! `tokio::task::spawn_blocking` compiles a whole task for each closure: its allocation, polling,
//! cancellation and destructors. [`spawn`] hides the types of the closure and its result from tokio.
//! That costs two allocations, which is little beside waking a thread.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::task::{JoinError, JoinHandle};

type AnyOutput = Box<dyn Any + Send>;

/// Starts `work` at once. It runs to its end even if you drop the returned future.
///
/// # Panics
/// Outside a tokio runtime.
#[track_caller]
pub fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Work<T> {
    let task = Task::spawn(Box::new(move || -> AnyOutput { Box::new(work()) }));
    Work { task, output: PhantomData }
}

/// The result of [`spawn`]. It fails if the work panics, or the runtime stops before it starts.
#[derive(Debug)]
pub struct Work<T> {
    task: Task,
    output: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for Work<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let output = std::task::ready!(self.task.poll(context))?;
        Poll::Ready(Ok(*output.downcast::<T>().expect("`spawn` has boxed a value of this type")))
    }
}

/// Its functions are neither generic nor inlined, so they are compiled only once.
#[derive(Debug)]
struct Task(JoinHandle<AnyOutput>);

impl Task {
    #[inline(never)]
    #[track_caller]
    fn spawn(work: Box<dyn FnOnce() -> AnyOutput + Send>) -> Self {
        Self(tokio::task::spawn_blocking(work))
    }

    #[inline(never)]
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<AnyOutput, JoinError>> {
        Pin::new(&mut self.0).poll(context)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn returns_the_result() {
        assert_eq!(spawn(|| "done".to_owned()).await.unwrap(), "done");

        // Such a result must not be confused with the box that it travels in.
        let boxed = spawn(|| -> AnyOutput { Box::new(7_u8) }).await.unwrap();
        assert_eq!(boxed.downcast_ref::<u8>(), Some(&7));
    }

    #[tokio::test]
    async fn reports_a_panic_with_its_payload() {
        let work: Work<()> = spawn(|| std::panic::resume_unwind(Box::new("broken")));
        let payload = work.await.unwrap_err().into_panic();
        assert_eq!(payload.downcast_ref::<&str>(), Some(&"broken"));
    }

    #[tokio::test]
    async fn runs_without_being_awaited() {
        let (start, started) = mpsc::channel();
        let (finish, finished) = mpsc::channel();
        drop(spawn(move || finish.send(started.recv())));

        start.send(7).unwrap();
        assert_eq!(finished.recv().unwrap(), Ok(7));
    }
}
