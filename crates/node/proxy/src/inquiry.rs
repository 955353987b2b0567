//! Answers the leader's questions about the use of Services, each named as `NAMESPACE/NAME`. A
//! question has its own connection to the proxy, so the daemon keeps nothing that its restart loses.

use std::io;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::control::Order;
use crate::handle::{ProxyHandle, ProxyPaths};

/// How long a question about held requests waits for the first.
const WAIT_TIME: Duration = Duration::from_secs(20);
/// How often a missing proxy is looked for meanwhile.
const SEARCH_PAUSE: Duration = Duration::from_millis(500);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

impl ProxyPaths {
    /// For how long these Services have had no open request. `None` if no proxy runs.
    ///
    /// # Errors
    /// When a proxy does not answer.
    pub async fn idle_time(&self, services: Vec<String>) -> io::Result<Option<Duration>> {
        match ProxyHandle::find(self).await?.as_mut_slice() {
            [] => Ok(None),
            [proxy] if proxy.is_current() => {
                timeout(ANSWER_TIMEOUT, proxy.ask(&Order::IdleTime(services))).await?.map(Some)
            }
            // A former proxy has connections still, and cannot say to which Services.
            _ => Ok(Some(Duration::ZERO)),
        }
    }

    /// The Services for which requests are held, as soon as there are any; none after 20 s.
    pub async fn awaited_services(&self) -> Vec<String> {
        let awaited = async {
            loop {
                match self.ask_for_awaited().await {
                    Some(services) => return services,
                    None => sleep(SEARCH_PAUSE).await,
                }
            }
        };
        timeout(WAIT_TIME, awaited).await.unwrap_or_default()
    }

    async fn ask_for_awaited(&self) -> Option<Vec<String>> {
        let proxies = ProxyHandle::find(self).await.ok()?;
        let mut proxy =
            proxies.into_iter().find(|proxy| proxy.is_current() && proxy.is_active())?;
        // These copies would keep a port open that the node gives up.
        proxy.listeners.clear();
        proxy.ask(&Order::Awaited).await.ok()
    }
}
