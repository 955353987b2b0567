//! [`Objects`], through which API servers, controllers and nodes access the API objects.
//!
//! The handle has the verbs, each in its own file. A verb passes the object through a [`Chain`],
//! and hands the result to the [`Writer`]. These parts borrow only the state that they need, and
//! none of them knows the handle.

use std::sync::Arc;

use pontoon_admission::Operation;
use pontoon_model::status::Status;
use pontoon_rbac::Identity;
use pontoon_store::{Allowance, Store};
use tokio::sync::Mutex;

use crate::admission::caller::Caller;
use crate::admission::chain::Chain;
use crate::admission::client::ClientRequest;
use crate::admission::plugin::AdmissionPlugin;
use crate::aggregated::AggregatedServers;
use crate::allocation::allocator::Allocator;
use crate::allocation::ranges::ServiceRanges;
use crate::custom_kinds::Kinds;
use crate::history::{DescribeDeployment, Recorder};
use crate::key_rotation::KeyRotation;
use crate::object_ref::ObjectRef;
use crate::options::{WriteOptions, WrittenPart};
use crate::quota::Quotas;
use crate::quota_locks::QuotaLocks;
use crate::storage::Storage;
use crate::writer::Writer;

/// The API objects of a cluster. Cheap to clone; clones share the watch caches.
#[derive(Clone)]
pub struct Objects {
    pub(crate) storage: Storage,
    pub(crate) caller: Caller,
    /// See [`Objects::with_reserve`].
    has_reserve: bool,
    shared: Arc<SharedState>,
}

/// What all clones of a handle share, besides the storage.
#[derive(Default)]
struct SharedState {
    ranges: ServiceRanges,
    network_lock: Mutex<()>,
    quota_locks: QuotaLocks,
    aggregated: AggregatedServers,
}

impl Objects {
    /// Access to the objects in this store, with the default ranges.
    pub fn new(store: Store) -> Self {
        Self::with_config(store, ServiceRanges::default())
    }

    /// Access to the objects in this store. Requires a tokio runtime.
    pub fn with_config(store: Store, ranges: ServiceRanges) -> Self {
        Self {
            storage: Storage::new(store),
            caller: Caller::default(),
            has_reserve: false,
            shared: Arc::new(SharedState { ranges, ..SharedState::default() }),
        }
    }

    /// The same objects, but writes also pass this plugin, before those that were added earlier.
    #[must_use]
    pub fn with_plugin(&self, plugin: Arc<dyn AdmissionPlugin>) -> Self {
        let mut objects = self.clone();
        let earlier = self.caller.plugins.iter().cloned();
        objects.caller.plugins = [plugin].into_iter().chain(earlier).collect();
        objects
    }

    /// The same objects, for the writes that no webhook or policy may hold up or change.
    #[must_use]
    pub fn without_plugins(&self) -> Self {
        let mut objects = self.clone();
        objects.caller.plugins = Arc::default();
        objects
    }

    /// The same objects, but admission sees this user, and the store's quota applies.
    #[must_use]
    pub fn as_user(&self, user: Arc<Identity>) -> Self {
        let mut objects = self.clone();
        objects.caller.user = Some(user);
        if !self.has_reserve {
            objects.storage.set_allowance(Allowance::Quota);
        }
        objects
    }

    /// The same objects for the writes of a client, whose request gets the notes of admission.
    #[must_use]
    pub fn for_client(&self, request: Arc<ClientRequest>) -> Self {
        let mut objects = self.clone();
        objects.caller.client = Some(request);
        objects
    }

    /// The same objects, for users who keep the cluster working, such as controllers: they may use
    /// the reserve above the store's quota. The API server's own writes always may.
    #[must_use]
    pub fn with_reserve(&self) -> Self {
        let mut objects = Self { has_reserve: true, ..self.clone() };
        objects.storage.set_allowance(Allowance::Reserve);
        objects
    }

    /// The same objects for a client that doesn't see [`pontoon_model::bookkeeping`]: its writes
    /// leave that as it is.
    #[must_use]
    pub fn hiding_bookkeeping(mut self) -> Self {
        self.caller.hides_bookkeeping = true;
        self
    }

    /// The same objects, but writes of StackDeployments are recorded in the history.
    #[must_use]
    pub fn recording_deployments(&self, describe: DescribeDeployment) -> Self {
        let mut objects = self.clone();
        objects.caller.describe_deployment = Some(describe);
        objects
    }

    /// Whether the caller must hide the bookkeeping in the objects that it sends to its client.
    pub fn hides_bookkeeping(&self) -> bool {
        self.caller.hides_bookkeeping
    }

    /// The store.
    pub fn store(&self) -> &Store {
        self.storage.store()
    }

    /// The ranges for allocations.
    pub fn config(&self) -> &ServiceRanges {
        &self.shared.ranges
    }

    /// The served resources, and the definitions of the custom ones.
    pub fn kinds(&self) -> &Kinds {
        self.storage.kinds()
    }

    /// The servers of aggregated APIs.
    pub fn aggregated(&self) -> &AggregatedServers {
        &self.shared.aggregated
    }

    /// The keys that encrypt Secrets.
    pub fn key_rotation(&self) -> KeyRotation<'_> {
        KeyRotation { storage: &self.storage }
    }

    /// The ResourceQuotas of all namespaces.
    pub fn quotas(&self) -> Quotas<'_> {
        Quotas { storage: &self.storage, locks: &self.shared.quota_locks }
    }

    /// The allocated addresses, ports and ranges.
    pub fn allocator(&self) -> Allocator<'_> {
        let SharedState { ranges, network_lock, .. } = &*self.shared;
        Allocator { storage: &self.storage, ranges, network_lock }
    }

    pub(crate) fn writer(&self) -> Writer<'_> {
        Writer {
            storage: &self.storage,
            allocator: self.allocator(),
            quotas: self.quotas(),
            history: Recorder { storage: &self.storage, caller: &self.caller },
        }
    }

    /// The chain of this caller's write to a part of an object.
    pub(crate) fn chain<'c>(
        &'c self,
        target: ObjectRef<'c>,
        operation: Operation,
        sub: WrittenPart,
        options: &'c WriteOptions,
    ) -> Result<Chain<'c>, Status> {
        Chain::new(&self.storage, &self.caller, target, operation, sub, options)
    }
}
