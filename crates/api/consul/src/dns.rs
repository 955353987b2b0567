//! Consul's DNS interface: nodes, services, prepared queries and addresses.
//!
//! - Managers derive [`DnsRows`] from the catalog whenever it changes (`publish.rs`). The rows
//!   contain what the anonymous token can read, and the results of prepared queries.
//! - Every node receives the rows, and derives a look-up table from them (`table.rs`).
//! - [`DnsResponder`] answers queries by the table, without the store (`lookup.rs`).
//!
//! All steps are incremental: their cost depends on the size of a change, not on that of the
//! catalog.

mod lookup;
mod name;
mod publish;
mod queries;
mod rows;
mod size_limit;
mod table;

use std::net::IpAddr;
use std::sync::Arc;

use hickory_proto::op::{Message, Query, ResponseCode};
use parking_lot::RwLock;
use pontoon_discovery::dns::request::{self, Unanswerable};
use pontoon_discovery::dns::{DnsResponse, DnsTransport, OtherDomain, Respond};
use tokio::sync::watch;
use tokio::time::Instant;

use name::{ConsulZone, QueryTarget};
pub use pontoon_discovery::dns::{DnsServer, ServeError};
pub(crate) use rows::EncodedRows;
pub use rows::{DnsRowChange, DnsRows};
use size_limit::{SizeLimit, encode};
use table::DnsTable;

/// The default domain.
pub const DOMAIN: &str = "consul";

/// An invalid domain or datacenter.
#[derive(Debug, thiserror::Error)]
#[error("domain {domain:?} and datacenter {datacenter:?} are not valid in DNS names")]
pub struct DomainError {
    pub domain: String,
    pub datacenter: String,
}

/// Answers DNS queries by the latest table, and with SERVFAIL until there is one. A [`DnsServer`]
/// receives the queries. The cluster's own DNS server, which pods ask, passes on those for this
/// domain.
#[derive(Debug)]
pub struct DnsResponder {
    zone: ConsulZone,
    table: RwLock<Option<Arc<DnsTable>>>,
}

impl DnsResponder {
    /// Creates a responder for a domain with one datacenter.
    ///
    /// # Errors
    /// When one of them is invalid in a domain name.
    pub fn new(domain: &str, datacenter: &str) -> Result<Arc<DnsResponder>, DomainError> {
        let invalid =
            || DomainError { domain: domain.to_owned(), datacenter: datacenter.to_owned() };
        let zone = ConsulZone::new(domain, datacenter).ok_or_else(invalid)?;
        Ok(Arc::new(DnsResponder { zone, table: RwLock::default() }))
    }

    /// Updates the table whenever the rows change, until the channel closes.
    pub async fn follow(self: Arc<Self>, mut rows: watch::Receiver<Option<Arc<DnsRows>>>) {
        let mut table = DnsTable::default();
        loop {
            let latest_rows = rows.borrow_and_update().clone();
            if let Some(latest_rows) = latest_rows {
                let began = Instant::now();
                table.update(&latest_rows, &self.zone);
                let table = Some(Arc::new(table.clone()));
                *self.table.write() = table;
                // Limits the load to half a CPU, however often rows change.
                tokio::time::sleep(began.elapsed()).await;
            }
            if rows.changed().await.is_err() {
                return;
            }
        }
    }

    fn table(&self) -> Option<Arc<DnsTable>> {
        self.table.read().clone()
    }

    /// The encoded response; `None` if it does not fit, and the client gets no response.
    fn reply(&self, request: &Message, query: &Query, transport: DnsTransport) -> Option<Vec<u8>> {
        let limit = SizeLimit::of(request, transport);
        let pending = match self.table() {
            Some(table) => lookup::lookup(&table, &self.zone, request, query, &limit),
            None => lookup::failed(request, ResponseCode::ServFail),
        };
        encode(pending, &limit)
    }
}

impl Respond for DnsResponder {
    fn respond(self: &Arc<Self>, packet: &[u8], _: IpAddr, transport: DnsTransport) -> DnsResponse {
        let request = match request::receive(packet) {
            Ok(request) => request,
            Err(why) => return unanswered(why),
        };
        let query = match request::question(&request) {
            Ok(query) => query,
            Err(why) => return unanswered(why),
        };
        self.reply(&request, query, transport).map_or(DnsResponse::Nothing, DnsResponse::Now)
    }
}

impl OtherDomain for DnsResponder {
    /// Answers queries for names in the domain, and reverse queries for its addresses.
    fn answer(&self, request: &Message, transport: DnsTransport) -> Option<Vec<u8>> {
        let query = request::question(request).ok()?;
        let is_in_zone = match self.zone.parse(query.name()) {
            QueryTarget::OutOfZone => false,
            QueryTarget::Reverse(address) => {
                self.table().is_some_and(|table| table.name_of(address).is_some())
            }
            _ => true,
        };
        if is_in_zone { self.reply(request, query, transport) } else { None }
    }
}

/// The response to a packet that is not a valid query, if it gets any.
fn unanswered(why: Unanswerable) -> DnsResponse {
    match why {
        Unanswerable::Ignore => DnsResponse::Nothing,
        Unanswerable::Refuse(reply) => {
            reply.to_vec().map_or(DnsResponse::Nothing, DnsResponse::Now)
        }
    }
}
