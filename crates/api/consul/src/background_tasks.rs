//! The tasks that run beside the API, such as health checks.

use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::sync::watch;

use crate::dns::DnsRows;
use crate::server::ConsulServer;

impl ConsulServer {
    /// The tasks that every manager runs beside the API, each until it is dropped. One publishes
    /// the rows for DNS, of which there are none until they are known.
    pub fn background_tasks(
        &self,
        dns_rows: watch::Sender<Option<Arc<DnsRows>>>,
    ) -> [BoxFuture<'static, ()>; 3] {
        [
            self.clone().run_checks(),
            self.clone().track_server_health(),
            self.clone().publish_dns(dns_rows),
        ]
    }
}
