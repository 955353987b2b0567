//! The objects of aggregated APIs, which are in their servers and not in the store.

use futures::future::BoxFuture;
use pontoon_model::status::Status;
use serde_json::Value;

/// Reaches the aggregated servers.
pub trait AggregatedObjects: Send + Sync {
    /// Deletes their objects in a namespace. Fails unless none remains.
    fn delete_in<'a>(&'a self, namespace: &'a str) -> BoxFuture<'a, Result<(), Status>>;

    /// Reads from the preferred version of a group, in the manager's own name.
    fn read<'a>(&'a self, read: AggregatedRead<'a>) -> BoxFuture<'a, Result<Value, String>>;
}

/// A GET request to an aggregated API. Nothing in it is percent-encoded.
#[derive(Clone, Copy, Debug)]
pub struct AggregatedRead<'r> {
    pub group: &'r str,
    /// The path after the version.
    pub segments: &'r [String],
    pub parameters: &'r [(&'static str, String)],
}
