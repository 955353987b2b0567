//! The objects of aggregated APIs, which are in their servers and not in the store.

use std::sync::{OnceLock, Weak};

use futures::future::BoxFuture;
use pontoon_model::status::Status;
use serde_json::Value;

use crate::held::may_hold;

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

/// The way from controllers to the aggregated servers, which only the Kubernetes API can reach.
#[derive(Default)]
pub struct AggregatedServers(OnceLock<Weak<dyn AggregatedObjects>>);

impl AggregatedServers {
    /// Sets what reaches the aggregated servers. Only the first call counts.
    pub fn set(&self, servers: Weak<dyn AggregatedObjects>) {
        self.0.get_or_init(|| servers);
    }

    /// Deletes the objects of aggregated APIs in a namespace. Fails unless none remains.
    pub async fn delete_in(&self, namespace: &str) -> Result<(), Status> {
        let Some(servers) = self.0.get() else { return Ok(()) };
        let stopping = || Status::service_unavailable("the API server is shutting down");
        let servers = servers.upgrade().ok_or_else(stopping)?;
        servers.delete_in(namespace).await
    }

    /// Reads from an aggregated API. A slow one holds the caller as a webhook does.
    pub async fn read(&self, read: AggregatedRead<'_>) -> Result<Value, String> {
        let servers = self.0.get().and_then(Weak::upgrade);
        may_hold(servers.ok_or("the API server is not running")?.read(read)).await
    }
}
