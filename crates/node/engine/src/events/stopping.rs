//! Tells the events of a container that is being stopped from those of one that ends by itself.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::MutexGuard;
use pontoon_metrics::maps::Counted;

/// The IDs of the containers that are being stopped. Their exit has the event `stop`.
#[derive(Clone, Default)]
pub(crate) struct StoppingContainers(Arc<Counted<BTreeSet<String>>>);

impl StoppingContainers {
    /// Returns whether the container is new here.
    pub(crate) fn insert(&self, id: &str) -> bool {
        self.lock().insert(id.to_owned())
    }

    /// Returns whether the container was here.
    pub(crate) fn remove(&self, id: &str) -> bool {
        self.lock().remove(id)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.lock()
    }
}
