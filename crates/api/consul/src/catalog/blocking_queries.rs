//! The blocking queries of the catalog that wait at this server.

use std::collections::HashMap;
use std::sync::Weak;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::response_cache::QueryKey;
use crate::error::ApiError;
use crate::response::ApiResponse;

/// The next response to a query; `None` until it has been computed.
pub(super) type NextResponse = Option<Result<ApiResponse, ApiError>>;

/// What clients wait for: that the response to a query differs from the one that they have.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct AwaitedChange {
    pub(super) query: QueryKey,
    /// The hash of the response that the clients have.
    pub(super) seen_hash: u64,
}

/// The channels on which clients get the next response.
pub(super) type ResponseChannels = HashMap<AwaitedChange, Weak<watch::Sender<NextResponse>>>;

/// The blocking queries that wait at this server. Clients that wait for the same change share a
/// channel.
#[derive(Default)]
pub(crate) struct BlockingQueries(Mutex<ResponseChannels>);

impl BlockingQueries {
    pub(super) fn lock(&self) -> MutexGuard<'_, ResponseChannels> {
        self.0.lock()
    }

    /// The number of different queries.
    #[cfg(test)]
    pub(crate) fn distinct_queries(&self) -> usize {
        self.lock().len()
    }

    /// The number of blocked clients.
    #[cfg(test)]
    pub(crate) fn blocked_clients(&self) -> usize {
        let clients = |channel: &Weak<watch::Sender<NextResponse>>| {
            channel.upgrade().map(|channel| channel.receiver_count())
        };
        self.lock().values().filter_map(clients).sum()
    }
}
