//! Caches the responses to catalog queries. A response is valid until the part of the catalog that
//! it depends on changes.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hasher};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::endpoint_authorizer::EndpointAuthorizer;
use crate::error::ApiError;
use crate::query::QueryParams;

/// The limits of the cache.
const ENTRIES_MAX: usize = 1024;
const BYTES_MAX: usize = 16 << 20;

/// The cache key. Requests with equal keys have equal responses.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct QueryKey {
    /// The path of the endpoint's route, such as `/v1/catalog/node/`.
    pub(crate) path: &'static str,
    /// What follows `path` in the URL: the name of a node or service.
    pub(crate) subpath: Bytes,
    /// The parameters that affect the data in the response.
    pub(crate) params: QueryParams,
    /// Whose permissions apply; `None` if the token can read everything.
    pub(crate) authz: Option<EndpointAuthorizer>,
    /// The node whose agent responds; `None` if the response does not depend on it.
    pub(crate) agent: Option<String>,
}

/// The part of the catalog that a response depends on, and whose changes invalidate it. Names are
/// in lower case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CacheScope {
    Everything,
    /// A node with its services and checks.
    Node(String),
    /// The instances of a service, with their nodes and checks.
    Service(String),
}

impl CacheScope {
    /// The scope of a query's response.
    pub(crate) fn of(query: &QueryKey) -> CacheScope {
        let name = || String::from_utf8_lossy(&query.subpath).to_ascii_lowercase();
        match query.path {
            // Sorting by distance depends on all nodes.
            _ if query.params.has("near") => CacheScope::Everything,
            "/v1/catalog/node/" | "/v1/catalog/node-services/" | "/v1/health/node/" => {
                CacheScope::Node(name())
            }
            "/v1/catalog/service/" | "/v1/health/checks/" | "/v1/health/service/" => {
                CacheScope::Service(name())
            }
            _ => CacheScope::Everything,
        }
    }
}

/// Identifies a change of the catalog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ChangeStamp {
    /// The revision of the store.
    pub(crate) revision: u64,
    /// Counts the changes, since several may have the same revision.
    pub(super) number: u64,
}

/// The body of a response with its hash.
#[derive(Clone)]
pub(crate) struct CachedBody {
    pub(crate) body: Bytes,
    pub(crate) hash: u64,
}

impl CachedBody {
    fn new(body: Vec<u8>) -> CachedBody {
        let mut hasher = DefaultHasher::new();
        hasher.write(&body);
        CachedBody { body: Bytes::from(body), hash: hasher.finish() }
    }
}

/// Caches response bodies with the last change of their scope. A later change makes them stale.
#[derive(Default)]
pub(crate) struct ResponseCache(Mutex<CacheEntries>);

#[derive(Default)]
struct CacheEntries {
    /// Each body with the last change of its scope when it was computed.
    bodies: HashMap<QueryKey, (ChangeStamp, CachedBody)>,
    /// The size of all keys and bodies.
    total_bytes: usize,
}

impl ResponseCache {
    /// Returns the cached response if its scope has not changed since, or computes it.
    /// `last_change` is the current last change of the scope.
    pub(crate) fn get(
        &self,
        key: QueryKey,
        last_change: ChangeStamp,
        compute: impl FnOnce() -> Result<Vec<u8>, ApiError>,
    ) -> Result<CachedBody, ApiError> {
        let lock = || self.0.lock();
        if let Some((_, cached)) =
            lock().bodies.get(&key).filter(|(cached_change, _)| *cached_change == last_change)
        {
            return Ok(cached.clone());
        }
        let computed = CachedBody::new(compute()?);
        lock().insert(key, last_change, computed.clone());
        Ok(computed)
    }
}

impl CacheEntries {
    fn insert(&mut self, key: QueryKey, last_change: ChangeStamp, computed: CachedBody) {
        let key_bytes = key.subpath.len() + key.params.bytes_len();
        if let Some((_, replaced)) = self.bodies.remove(&key) {
            self.total_bytes -= key_bytes + replaced.body.len();
        }
        let entry_bytes = key_bytes + computed.body.len();
        // A full cache is emptied: most of its entries are stale by then, and the others are
        // recomputed once.
        if self.bodies.len() == ENTRIES_MAX || self.total_bytes + entry_bytes > BYTES_MAX {
            *self = CacheEntries::default();
        }
        if entry_bytes <= BYTES_MAX {
            self.total_bytes += entry_bytes;
            self.bodies.insert(key, (last_change, computed));
        }
    }
}

impl std::fmt::Debug for ResponseCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ResponseCache").finish_non_exhaustive()
    }
}
