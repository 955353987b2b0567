//! Runs CPU-heavy work on a project outside the async runtime, a few at a time.

use tokio::sync::Semaphore;

/// More would take the cores from the store, and multiply the memory of the largest project.
static TURNS: Semaphore = Semaphore::const_new(2);

/// Runs work on a project.
///
/// # Errors
/// That of the work, or its panic.
pub async fn off_runtime<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let turn = TURNS.acquire().await.map_err(|error| error.to_string())?;
    let work = pontoon_blocking::spawn(move || {
        // The thread goes on if the caller leaves.
        let _turn = turn;
        work()
    });
    work.await.map_err(|error| format!("read the project: {error}"))?
}
