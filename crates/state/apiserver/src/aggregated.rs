//! The objects of aggregated APIs, which are in their servers and not in the store.

use futures::future::BoxFuture;
use pontoon_model::status::Status;

/// Reaches the aggregated servers.
pub trait AggregatedObjects: Send + Sync {
    /// Deletes their objects in a namespace. Fails unless none remains.
    fn delete_in<'a>(&'a self, namespace: &'a str) -> BoxFuture<'a, Result<(), Status>>;
}
