//! A DNS domain beside the cluster's own, whose records travel with the assignments of nodes.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::value::RawValue;
use tokio::sync::watch;

use super::forward::OtherDomain;

/// An additional DNS domain, such as Consul's. Managers derive its records from the state, and send
/// them to all nodes.
pub trait DnsDomain: Send + Sync {
    /// The key of the records in the cache on disk.
    fn key(&self) -> &'static str;

    /// The newest records.
    fn records(&self) -> watch::Receiver<LatestDnsRecords>;

    /// Applies a change from a manager.
    fn apply(&self, change: &RawValue);

    /// Answers the queries of pods.
    fn responder(&self) -> Arc<dyn OtherDomain>;
}

/// All DNS records of a [`DnsDomain`].
pub trait DnsRecords: Any + Send + Sync {
    /// The changes since earlier records, for [`DnsDomain::apply`]. Without these, all records.
    fn since(&self, earlier: Option<&dyn DnsRecords>) -> Vec<Arc<RawValue>>;

    /// Depends only on the content, so managers with the same records have the same digest.
    fn digest(&self) -> u64;

    /// The records for the cache on disk.
    fn to_json(&self) -> Box<RawValue>;
}

/// The newest records of a [`DnsDomain`]; `None` until they are known.
pub type LatestDnsRecords = Option<Arc<dyn DnsRecords>>;

/// The DNS records of each dialect's [`DnsDomain`], by the domain's key.
pub type CachedDnsRecords = BTreeMap<String, Box<RawValue>>;
