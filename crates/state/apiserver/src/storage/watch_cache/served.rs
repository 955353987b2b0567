//! Changes of custom objects in the version of a watch. The cache has them as they are stored, and
//! each is converted once for all watchers of a version.

use std::sync::{Arc, Weak};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use pontoon_model::object::Object;
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;

use crate::conversion::Converter;
use crate::definitions::DefinedKind;

/// A conversion. Whichever watcher waits for it drives it, so a client that has stopped reading
/// holds up no other.
pub(crate) type Converting<T> = Shared<BoxFuture<'static, Result<Arc<T>, Status>>>;

/// The version of a custom kind that a watch serves.
#[derive(Clone)]
pub(crate) struct WatchedVersion {
    pub(crate) converter: Converter,
    /// The definition at the start of the watch.
    pub(crate) kind: Arc<DefinedKind>,
    pub(crate) resource: &'static Resource,
}

impl WatchedVersion {
    /// Converts the states of an object. The watch may have yet to end after a change of the
    /// definition, and must not prune new fields meanwhile: so the newest definition counts.
    pub(super) async fn serve(&self, stored: Vec<Object>) -> Result<Vec<Object>, Status> {
        let newest = self.converter.definitions.current(self.resource).await?.kind;
        self.converter.serve(newest.as_ref().unwrap_or(&self.kind), self.resource, stored).await
    }
}

/// The conversions of one change.
pub(super) struct Conversions<T>(Mutex<Vec<Conversion<T>>>);

struct Conversion<T> {
    kind: Weak<DefinedKind>,
    resource: &'static Resource,
    result: Converting<T>,
}

impl<T> Default for Conversions<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Conversions<T> {
    /// The conversion to a version, which `start` makes if there is none, or if it has failed.
    pub(super) fn get(
        &self,
        version: &WatchedVersion,
        start: impl FnOnce() -> BoxFuture<'static, Result<Arc<T>, Status>>,
    ) -> Converting<T> {
        let mut all = self.0.lock();
        all.retain(|one| one.kind.strong_count() > 0 && !matches!(one.result.peek(), Some(Err(_))));
        let (kind, resource) = (Arc::as_ptr(&version.kind), version.resource);
        if let Some(one) =
            all.iter().find(|one| one.kind.as_ptr() == kind && one.resource == resource)
        {
            return one.result.clone();
        }
        let result = start().shared();
        all.push(Conversion {
            kind: Arc::downgrade(&version.kind),
            resource,
            result: result.clone(),
        });
        result
    }
}
