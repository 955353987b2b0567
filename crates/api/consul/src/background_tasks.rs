//! The tasks that run beside the API, such as the expiration of sessions.

use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::sync::watch;

use crate::dns::DnsRows;
use crate::server::ConsulServer;

impl ConsulServer {
    /// The tasks that every manager runs beside the API, each until it is dropped. Most of them
    /// wait until this server leads. One publishes the rows for DNS, of which there are none until
    /// they are known.
    #[must_use]
    pub fn background_tasks(
        &self,
        dns_rows: watch::Sender<Option<Arc<DnsRows>>>,
    ) -> [BoxFuture<'static, ()>; 7] {
        [
            self.clone().expire_sessions(),
            self.clone().expire_checks(),
            self.clone().expire_tokens(),
            self.clone().run_checks(),
            self.clone().sync_coordinates(),
            self.clone().track_server_health(),
            self.clone().publish_dns(dns_rows),
        ]
    }
}
