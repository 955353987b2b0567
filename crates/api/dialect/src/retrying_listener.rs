//! A listener that retries until its address is free. Another program may use the address, above
//! all a real Consul. The node works without it, and `pontoon status` shows the problem.

use std::fmt::Display;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_backoff::Schedule;
use tokio_util::sync::CancellationToken;

/// The backoff while the address is in use. It doubles up to the maximum.
const BACKOFF: Schedule = Schedule::new(Duration::from_secs(1), Duration::from_secs(30));

/// A listener that is opened as soon as possible.
pub struct RetryingListener {
    /// The name of the service, for messages.
    service: &'static str,
    /// Which options choose another address, for messages.
    advice: &'static str,
    /// The address; `None` if the listener is disabled.
    pub listen: Option<SocketAddr>,
    /// Why the last attempt to open the address failed; `None` if it did not.
    problem: Mutex<Option<String>>,
}

impl RetryingListener {
    pub fn new(
        service: &'static str,
        advice: &'static str,
        listen: Option<SocketAddr>,
    ) -> RetryingListener {
        RetryingListener { service, advice, listen, problem: Mutex::default() }
    }

    /// The address, unless the listener is disabled or could not open it.
    pub fn address(&self) -> Option<SocketAddr> {
        self.listen.filter(|_| self.problem().is_none())
    }

    /// Why it is not open, as a message for the user.
    pub fn problem(&self) -> Option<String> {
        self.problem.lock().clone()
    }

    /// Opens the address with `bind`, and retries until that succeeds. `None` if the listener is
    /// disabled, or when `stop` is cancelled.
    pub async fn open<T, E: Display, F: Future<Output = Result<T, E>>>(
        &self,
        bind: impl Fn(SocketAddr) -> F,
        stop: &CancellationToken,
    ) -> Option<T> {
        let address = self.listen?;
        let mut backoff = BACKOFF.start();
        loop {
            let opened = bind(address).await;
            let problem = opened.as_ref().err().map(|error| {
                let RetryingListener { service, advice, .. } = self;
                format!("{service} is not served on this node: {error}. {advice}; retrying")
            });
            self.set_problem(problem);
            if let Ok(listener) = opened {
                tracing::info!(%address, "{}", self.service);
                return Some(listener);
            }
            tokio::select! {
                () = tokio::time::sleep(backoff.next_delay()) => {}
                () = stop.cancelled() => return None,
            }
        }
    }

    /// Updates the problem. Only the first one is logged.
    fn set_problem(&self, problem: Option<String>) {
        let mut current = self.problem.lock();
        if let Some(message) = problem.as_ref().filter(|_| current.is_none()) {
            tracing::warn!("{message}");
        }
        *current = problem;
    }
}
