//! [`Storage`]: the objects in the store, below admission. It reads, decodes and encodes them, and
//! commits transactions. It knows no users, plugins, allocations or quotas.

pub(crate) mod encryption;
pub(crate) mod event_lease;
pub(crate) mod list;
pub(crate) mod record;
pub(crate) mod token;
pub(crate) mod watch;
pub(crate) mod watch_cache;

use std::sync::Arc;

use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use pontoon_store::{Allowance, Op, Store, Txn, TxnResponse, WriteError};

use crate::custom_kinds::Kinds;
use crate::definitions::DefinedKind;
use crate::error::{redefined, write_error};
use crate::storage::encryption::SecretsKeyring;
use crate::storage::event_lease::EventLease;
use crate::storage::watch_cache::{WatchCache, WatchCaches};

/// The stored objects. Cheap to clone; clones share the watch caches.
#[derive(Clone)]
pub(crate) struct Storage {
    shared: Arc<SharedStorage>,
    /// How far commits may fill the store.
    allowance: Allowance,
    /// See [`Storage::pinned`].
    pin: Option<(&'static Resource, Arc<DefinedKind>)>,
}

struct SharedStorage {
    store: Store,
    kinds: Kinds,
    keyring: SecretsKeyring,
    event_lease: EventLease,
    caches: WatchCaches,
}

impl Storage {
    /// The objects in this store. Commits may use its reserve. Requires a tokio runtime.
    pub(crate) fn new(store: Store) -> Self {
        let shared = SharedStorage {
            kinds: Kinds::start(store.clone()),
            store,
            keyring: SecretsKeyring::default(),
            event_lease: EventLease::default(),
            caches: WatchCaches::default(),
        };
        Self { shared: Arc::new(shared), allowance: Allowance::Reserve, pin: None }
    }

    pub(crate) fn store(&self) -> &Store {
        &self.shared.store
    }

    pub(crate) fn kinds(&self) -> &Kinds {
        &self.shared.kinds
    }

    pub(crate) fn keyring(&self) -> &SecretsKeyring {
        &self.shared.keyring
    }

    pub(crate) fn allowance(&self) -> Allowance {
        self.allowance
    }

    pub(crate) fn set_allowance(&mut self, allowance: Allowance) {
        self.allowance = allowance;
    }

    /// The same storage, but reading or encoding an object of this version of a custom kind fails
    /// once its definition serves something else than now. An encoded object is written only under
    /// its definition.
    pub(crate) async fn pinned(&self, resource: &'static Resource) -> Result<Self, Status> {
        let kind = self.kinds().converter().kind(resource).await?;
        Ok(Self { pin: Some((resource, kind)), ..self.clone() })
    }

    /// Fails if the resource is pinned to another definition than this one.
    pub(crate) fn check_pin(
        &self,
        resource: &Resource,
        kind: &Arc<DefinedKind>,
    ) -> Result<(), Status> {
        match &self.pin {
            Some((of, pinned)) if *of == resource && !Arc::ptr_eq(pinned, kind) => Err(redefined()),
            _ => Ok(()),
        }
    }

    /// The watch cache of a resource, which is started on first use.
    pub(crate) fn cache(&self, resource: &'static Resource) -> Arc<WatchCache> {
        self.shared.caches.get(resource, &self.shared.store, &self.shared.keyring)
    }

    /// The watch cache of a resource, if it was started.
    pub(crate) fn started_cache(&self, resource: &'static Resource) -> Option<Arc<WatchCache>> {
        self.shared.caches.find(resource)
    }

    /// Commits a transaction.
    pub(crate) async fn commit(&self, txn: Txn) -> Result<TxnResponse, Status> {
        self.commit_with(self.allowance(), txn).await
    }

    /// Commits a transaction that may fill the store this far.
    pub(crate) async fn commit_with(
        &self,
        allowance: Allowance,
        txn: Txn,
    ) -> Result<TxnResponse, Status> {
        self.store().with_allowance(allowance).txn(txn).await.map_err(|e| write_error(&e))
    }

    /// Commits a transaction whose writes expire with the events' lease. If that was revoked, it
    /// tries again with a new one.
    pub(crate) async fn commit_leased(&self, txn: Txn) -> Result<TxnResponse, Status> {
        for is_last_attempt in [false, true] {
            let lease =
                self.shared.event_lease.get(self.store()).await.map_err(|e| write_error(&e))?;
            let mut txn = txn.clone();
            for op in &mut txn.success {
                if let Op::Put(put) = op {
                    put.lease = lease;
                }
            }
            match self.store().with_allowance(self.allowance()).txn(txn).await {
                Err(WriteError::LeaseNotFound { .. }) if !is_last_attempt => {
                    self.shared.event_lease.forget().await;
                }
                response => return response.map_err(|e| write_error(&e)),
            }
        }
        Err(Status::service_unavailable(
            "the store lease of new events was revoked twice; try again",
        ))
    }
}
