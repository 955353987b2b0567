//! What a manager provides for its index.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use futures::stream::{self, BoxStream};
use jiff::Timestamp;
use pontoon_apiserver::history::HistoryUpdate;
use pontoon_cache::Key;
use pontoon_diagnosis::Finding;
use pontoon_manager::view::View;
use pontoon_metrics::usage::UsageSource;

use crate::route_errors::RouteSamples;

/// What the rows are made of. None of it may need a quorum.
pub trait Source: Send + Sync + 'static {
    fn view(&self) -> &View;

    /// Waits until the view has all objects.
    fn synced(&self) -> BoxFuture<'_, ()>;

    /// The JSON of all Warning events, and then of those that change. It ends with any error.
    fn warnings(&self) -> BoxStream<'_, Bytes>;

    /// The history of changes since a time, and then its updates. It ends with any error.
    fn history(&self, _since: Timestamp) -> BoxStream<'_, HistoryUpdate> {
        Box::pin(stream::pending())
    }

    fn usage(&self) -> &dyn UsageSource;

    /// Asks the nodes for the routes that have had server errors.
    fn route_samples(&self) -> BoxFuture<'_, RouteSamples> {
        Box::pin(ready(RouteSamples::default()))
    }

    /// Must not wait for the network.
    fn reports(&self) -> BoxFuture<'_, Reports>;
}

/// The findings that a manager has without an object. So they need no write to the store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reports {
    pub cluster: Vec<Finding>,
    /// Those of the manager's own Node, and of the Secrets of channels.
    pub objects: BTreeMap<Key, Vec<Finding>>,
}

impl Reports {
    pub(crate) fn of(&self, key: &Key) -> &[Finding] {
        self.objects.get(key).map_or(&[][..], Vec::as_slice)
    }
}
