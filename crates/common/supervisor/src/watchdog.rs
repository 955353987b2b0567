//! Feeds systemd's watchdog, which restarts the daemon if its async runtime stops running tasks.
//!
//! The daemon turns the watchdog on itself once it has started, and systemd forgets that at the
//! next start. `WatchdogSec=` in the unit would also apply to an older binary after a rollback,
//! which would be killed again and again. It would also set variables that child processes inherit.
//!
//! Feeding doesn't depend on the disk, the quorum or the progress of any job, because a restart
//! wouldn't fix those.

use std::env;
use std::time::Duration;

use sd_notify::NotifyState;

/// Five minutes, so that an overloaded server isn't mistaken for a hang.
const TIMEOUT_MICROS: u32 = 300_000_000;
const FEED_INTERVAL: Duration = Duration::from_secs(30);

/// Feeds the watchdog until the future is dropped. Returns at once if systemd didn't start this
/// process. Spawn it on the runtime that it should watch.
pub async fn feed() {
    // A process can inherit the socket from an unrelated service, whose watchdog must stay off.
    let is_child =
        env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid.parse() != Ok(std::process::id()));
    // An administrator's own `WatchdogSec=` takes precedence.
    let configured = sd_notify::watchdog_enabled();
    if configured.is_none() {
        if is_child || env::var_os("NOTIFY_SOCKET").is_none() {
            return;
        }
        notify(NotifyState::WatchdogUsec(TIMEOUT_MICROS));
    }

    let interval = configured.map_or(FEED_INTERVAL, |timeout| FEED_INTERVAL.min(timeout / 4));
    loop {
        notify(NotifyState::Watchdog);
        tokio::time::sleep(interval).await;
    }
}

fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify systemd's watchdog");
    }
}
