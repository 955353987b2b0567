//! What the connections of all protocols have in common: the task that serves them, and when they
//! end.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// A connection on which nothing was sent in either direction for this long is closed, as by
/// kubelet. `kubectl` sends pings, so that its connections stay. A client may stop reading for as
/// long: behind `kubectl` may be a pager.
const IDLE_TIMEOUT: Duration = Duration::from_hours(4);

/// A client's connection, which a task of its own serves. Dropping it closes the connection.
pub(crate) struct ClientConnection {
    /// Cancelled to end the connection once everything is sent.
    ending: CancellationToken,
    /// Cancelled when the client has disconnected. Its last input may still be unread.
    ended: CancellationToken,
    _task: AbortOnDropHandle<()>,
}

impl ClientConnection {
    /// Serves a connection: `read` returns when the client has disconnected. `write` may return
    /// when `ending` is cancelled and everything is sent.
    pub(crate) fn spawn(
        ending: CancellationToken,
        activity: Activity,
        read: impl Future<Output = io::Result<()>> + Send + 'static,
        write: impl Future<Output = io::Result<()>> + Send + 'static,
    ) -> Self {
        let ended = CancellationToken::new();
        let ended_guard = ended.clone().drop_guard();
        // After the last data the client closes the connection. Closing it here, with unread data,
        // would reset it, and the client could lose the end.
        let disconnected = ended.clone();
        let write_and_wait = async move {
            // Reading goes on, so that the input which has arrived is still delivered.
            if let Err(error) = write.await {
                tracing::debug!(%error, "cannot write to a client");
                disconnected.cancel();
            }
            std::future::pending::<io::Result<()>>().await
        };
        let serving = async move {
            let _ended_guard = ended_guard;
            let result = tokio::select! {
                result = read => result,
                result = write_and_wait => result,
                () = activity.idle() => Err(io::Error::other("nothing was sent for four hours")),
            };
            if let Err(error) = result {
                tracing::debug!(%error, "a client's connection failed");
            }
        };
        let task = tokio::spawn(serving.boxed());
        Self { ending, ended, _task: AbortOnDropHandle::new(task) }
    }

    /// Returns when the client has disconnected.
    pub(crate) async fn ended(&self) {
        self.ended.cancelled().await;
    }

    /// Sends what is left, and waits until the client closes the connection.
    pub(crate) async fn finish(self) {
        self.ending.cancel();
        // A client that only sends pings is disconnected, too.
        drop(tokio::time::timeout(IDLE_TIMEOUT, self.ended()).await);
    }
}

/// When a connection was last used.
#[derive(Clone, Debug)]
pub(crate) struct Activity(Arc<Mutex<Instant>>);

impl Activity {
    pub(crate) fn begin() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }

    /// Records that something was sent or received.
    pub(crate) fn record(&self) {
        *self.0.lock() = Instant::now();
    }

    /// Returns when the connection has been idle for too long.
    async fn idle(&self) {
        loop {
            let deadline = self.deadline();
            tokio::time::sleep_until(deadline).await;
            if self.deadline() == deadline {
                return;
            }
        }
    }

    fn deadline(&self) -> Instant {
        *self.0.lock() + IDLE_TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_idle_connection_is_closed_after_four_hours() {
        let begun_at = Instant::now();
        let activity = Activity::begin();
        let (used, hour) = (activity.clone(), Duration::from_hours(1));
        let connection = ClientConnection::spawn(
            CancellationToken::new(),
            activity,
            async move {
                tokio::time::sleep(hour).await;
                used.record();
                std::future::pending().await
            },
            std::future::pending(),
        );
        connection.ended().await;
        assert_eq!(begun_at.elapsed().as_secs(), (hour + IDLE_TIMEOUT).as_secs());
    }
}
