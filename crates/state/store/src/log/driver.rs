//! The loop around the log's writer. It runs on a thread of its own, which may block on the disk.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use super::shared::SharedLog;
use super::writer::{Turn, Writer};

static RUNS_AS_TASK: AtomicBool = AtomicBool::new(false);

/// Makes the stores that this process opens write their logs in a task instead of a thread. That
/// blocks the runtime, so it is only for simulations, which need a repeatable order of events.
pub fn write_logs_in_tasks() {
    RUNS_AS_TASK.store(true, Ordering::Relaxed);
}

/// Starts the writer thread; a simulated host runs a task instead.
pub(super) fn start(shared: Arc<SharedLog>, writer: Writer) -> io::Result<Option<JoinHandle<()>>> {
    #[cfg(test)]
    if crate::simulation::host::is_simulated() {
        crate::runtime::spawn(drive_simulated(shared, writer, crate::simulation::host::latency));
        return Ok(None);
    }
    if RUNS_AS_TASK.load(Ordering::Relaxed) {
        crate::runtime::spawn(drive_simulated(shared, writer, || Duration::from_millis(1)));
        return Ok(None);
    }
    let work = move || drive(&shared, writer);
    std::thread::Builder::new().name("store-log".to_owned()).spawn(work).map(Some)
}

/// Lets the writer do its jobs until the log is closed.
fn drive(shared: &SharedLog, mut writer: Writer) {
    loop {
        match writer.turn() {
            Turn::More => {}
            Turn::Idle => shared.wakeup.wait(shared.queue()),
            Turn::Full => shared.wakeup.wait_for_space(shared.queue()),
            Turn::Closed => return,
        }
    }
}

/// Like [`drive`], on a simulated disk with latency.
async fn drive_simulated(shared: Arc<SharedLog>, mut writer: Writer, latency: fn() -> Duration) {
    loop {
        tokio::time::sleep(latency()).await;
        match writer.turn() {
            Turn::More => {}
            Turn::Idle => shared.wakeup.simulated_wake.notified().await,
            Turn::Full => tokio::time::sleep(super::shared::RETRY).await,
            Turn::Closed => return,
        }
    }
}
