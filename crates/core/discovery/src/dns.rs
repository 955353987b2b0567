//! The cluster's DNS: a zone built from objects, its answers, and the server on each node. When
//! Services change, the zone is updated at a cost that depends on these Services alone. Pods in
//! networks see further names ([`NetworkZones`]). The server ([`DnsServer`]) only has the sockets:
//! a responder ([`Respond`]) gives the answers.

mod answer;
mod custom;
mod domain;
mod forward;
mod metrics;
mod networks;
mod question;
mod records;
pub mod request;
mod resolver;
mod server;
mod settings;
mod zone;
mod zone_queries;

pub use pontoon_dial::resolver::{DnsTransport, SocketSource, Upstream};

pub use answer::{DnsOutcome, Rotation, answer};
pub use domain::{CachedDnsRecords, DnsDomain, DnsRecords, LatestDnsRecords};
pub use forward::OtherDomain;
pub use metrics::write_metrics;
pub(crate) use networks::NameOwner;
pub use networks::{DnsClient, NetworkNames, NetworkZones};
pub use resolver::{EmbeddedResolver, Resolver};
pub use server::{DnsResponse, DnsServer, Respond, ServeError};
pub use settings::DnsSettings;
pub use zone::ClusterZone;

/// The TTL in seconds, also of negative answers. It is short, since changes must be visible at
/// once, and the server is on the same machine.
pub const TTL_SECONDS: u32 = 1;
