//! Changes existing objects by optimistic concurrency: read, modify, and write if the object is
//! still unchanged, else retry.

pub(crate) mod insert;

use std::collections::BTreeSet;

use futures::future::BoxFuture;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::object::Object;
use pontoon_model::resource::{Admission, NAMESPACES};
use pontoon_model::status::Status;
use pontoon_store::{Allowance, Compare, DeleteRange, Put, Read, Txn};
use serde_json::Value;

use crate::additions::TxnAdditions;
use crate::allocation::allocator::Allocator;
use crate::allocation::{Allocation, AllocationChanges, lookups, taken};
use crate::allocation::{networks, service};
use crate::error::object_error;
use crate::history::{Recorder, is_recorded};
use crate::object_ref::ObjectRef;
use crate::quota::Quotas;
use crate::storage::Storage;
use crate::storage::record::check_size;

/// Attempts before a conflict is returned.
pub(crate) const ATTEMPTS: usize = 32;

/// The write that a request results in.
pub(crate) enum ObjectWrite {
    Unchanged,
    /// The new version without `managedFields`, and these as JSON.
    Put(Value, Option<String>, AllocationChanges),
    /// The new version as it is to be stored. It has the same allocations as the old one.
    Replace(Object),
    Delete,
    /// Removes the object because its last finalizer was removed. This is its last version.
    DeleteFinalized(Value),
}

/// A write as a transaction, which fails if the object has changed.
pub(crate) struct PreparedWrite<'t> {
    /// The object after the write, or its last version.
    pub(crate) object: Object,
    /// `None` if nothing changes.
    pub(crate) txn: Option<Txn>,
    /// The updates of the quotas that count the object.
    pub(crate) quotas: TxnAdditions<'t>,
    new_allocations: BTreeSet<Allocation>,
}

impl PreparedWrite<'_> {
    fn new(object: Object, txn: Option<Txn>) -> Self {
        Self { object, txn, quotas: TxnAdditions::default(), new_allocations: BTreeSet::new() }
    }
}

/// The write that a request makes of the current object, after admission.
pub(crate) type Decision<'d> = BoxFuture<'d, Result<ObjectWrite, Status>>;

/// Chooses the write for the current object, perhaps several times.
pub(crate) type Decide<'d> = Box<dyn FnMut(Object) -> Decision<'d> + Send + 'd>;

/// A [`Decide`] that waits for nothing.
pub(crate) fn at_once<'d>(
    mut decide: impl FnMut(&Object) -> Result<ObjectWrite, Status> + Send + 'd,
) -> Decide<'d> {
    Box::new(move |current| Box::pin(std::future::ready(decide(&current))))
}

/// The version of an object with which a change begins.
pub(crate) enum FirstVersion {
    Read(Read),
    /// It may be stale, as a local read.
    Cached(Object),
}

/// The result of a conditional write.
pub(crate) enum WriteOutcome {
    Done(Object),
    /// The object was changed since it was read.
    Conflict,
    /// Another object has this address or port of the new version.
    Allocated(Allocation, Object),
}

/// Commits the writes that admission has let pass, each in one transaction with its allocations, its
/// share of the quotas and its entry in the history.
#[derive(Clone, Copy)]
pub(crate) struct Writer<'s> {
    pub(crate) storage: &'s Storage,
    pub(crate) allocator: Allocator<'s>,
    pub(crate) quotas: Quotas<'s>,
    pub(crate) history: Recorder<'s>,
}

impl<'s> Writer<'s> {
    /// Reads the object, lets `decide` choose the write, and commits it if the object is still
    /// unchanged, else starts again. The first version may be stale, so errors, and writes that
    /// change nothing, are only returned after a linearizable read.
    pub(crate) fn change<'a>(
        &'a self,
        target: ObjectRef<'a>,
        first: FirstVersion,
        dry_run: bool,
        mut decide: Decide<'a>,
    ) -> BoxFuture<'a, Result<Object, Status>> {
        Box::pin(async move {
            let (mut cached, mut read) = match first {
                FirstVersion::Read(read) => (None, read),
                FirstVersion::Cached(cached) => (Some(cached), Read::Local),
            };
            // The result of the first read, if the write does not change that.
            let mut unchanged = None;
            for _ in 0..ATTEMPTS {
                let current = match cached.take() {
                    Some(cached) => Ok(cached),
                    None => {
                        self.storage
                            .load(target.resource, target.namespace, target.name, read)
                            .await
                    }
                };
                if unchanged.is_some() && unchanged.take().as_ref() == current.as_ref().ok() {
                    return current;
                }
                let decided = match current {
                    Ok(current) => decide(current.clone()).await.map(|write| (current, write)),
                    Err(status) => Err(status),
                };
                let last_read = std::mem::replace(&mut read, Read::Linearizable);
                let was_local = last_read == Read::Local;
                let (current, write) = match decided {
                    // The first read may have been stale.
                    Err(_) | Ok((_, ObjectWrite::Unchanged)) if was_local => continue,
                    decided => decided?,
                };
                let additions = TxnAdditions::default();
                match self.write(&current, write, additions, last_read, dry_run).await? {
                    WriteOutcome::Done(object) if was_local && object == current => {
                        unchanged = Some(object);
                    }
                    WriteOutcome::Done(object) => return Ok(object),
                    // The next attempt chooses another address in the network.
                    WriteOutcome::Conflict | WriteOutcome::Allocated(Allocation::Member(..), _) => {
                    }
                    WriteOutcome::Allocated(allocation, new) => {
                        if !self.allocator.release_for(&new.key(), allocation).await? {
                            let value = new.value().map_err(|e| object_error(&e))?;
                            return Err(service::already_allocated(
                                target.name,
                                &value,
                                allocation,
                            ));
                        }
                    }
                }
            }
            Err(Status::stale(target.resource, target.name))
        })
    }

    /// Writes if the object is unchanged.
    pub(crate) async fn write(
        &self,
        current: &Object,
        write: ObjectWrite,
        additions: TxnAdditions<'_>,
        read: Read,
        dry_run: bool,
    ) -> Result<WriteOutcome, Status> {
        let is_removal = matches!(write, ObjectWrite::Delete | ObjectWrite::DeleteFinalized(_));
        let PreparedWrite { object, txn, quotas, new_allocations } =
            self.prepare_write(current, write, read).await?;
        match txn {
            Some(mut txn) if !dry_run => {
                additions.add_to(&mut txn, dry_run);
                quotas.add_to(&mut txn, dry_run);
                let allowance = match is_removal && is_recorded(current.resource) {
                    // The entry in the history must not keep anybody from emptying a full store.
                    true => Allowance::Unlimited,
                    false => self.allowance_for(current, &object),
                };
                self.commit_write(object, txn, &new_allocations, allowance).await
            }
            _ => Ok(WriteOutcome::Done(object)),
        }
    }

    /// How far a change may fill the store. The two ways out of a full store are always open: to
    /// begin a deletion, and to change the settings, which have the quota.
    fn allowance_for(&self, old: &Object, new: &Object) -> Allowance {
        let begins_deletion = new.meta.is_terminating() && !old.meta.is_terminating();
        let has_settings = old.resource == NAMESPACES && old.meta.name == NAMESPACE_SYSTEM;
        if begins_deletion || has_settings {
            Allowance::Unlimited
        } else {
            self.storage.allowance()
        }
    }

    /// The transaction for a write. `read` says how the object was read; its quotas are read in the
    /// same way.
    pub(crate) async fn prepare_write(
        &self,
        current: &Object,
        write: ObjectWrite,
        read: Read,
    ) -> Result<PreparedWrite<'s>, Status> {
        let (target, revision) = (ObjectRef::of(current), current.meta.resource_version);
        match write {
            ObjectWrite::Unchanged => Ok(PreparedWrite::new(current.clone(), None)),
            ObjectWrite::Put(value, managed_fields, allocations) => {
                let (resource, managed_fields) = (current.resource, managed_fields.as_deref());
                let object =
                    Object::with_managed_fields(resource, &value, managed_fields, revision);
                let (object, txn) =
                    self.put(current, object.map_err(|e| object_error(&e))?).await?;
                let Some(mut txn) = txn else { return Ok(PreparedWrite::new(object, None)) };
                // After `put`, which may call a webhook: the quotas take a lock.
                let quotas = self.quotas.charge(target, Some(current), Some(&value), read).await?;
                txn.compare.extend(allocations.compares());
                txn.success.extend(allocations.writes(&current.key()));
                let new_allocations = allocations.added;
                Ok(PreparedWrite { object, txn: Some(txn), quotas, new_allocations })
            }
            ObjectWrite::Replace(object) => {
                let (object, txn) = self.put(current, object).await?;
                Ok(PreparedWrite::new(object, txn))
            }
            ObjectWrite::Delete => self.prepare_removal(current, current.clone(), read).await,
            ObjectWrite::DeleteFinalized(last) => {
                let last = Object::from_value(current.resource, last, revision);
                self.prepare_removal(current, last.map_err(|e| object_error(&e))?, read).await
            }
        }
    }

    /// The transaction that removes an object. `last` is its last version, which may never have
    /// been stored.
    async fn prepare_removal(
        &self,
        current: &Object,
        last: Object,
        read: Read,
    ) -> Result<PreparedWrite<'s>, Status> {
        let key = current.key();
        let unchanged = Compare::unchanged(key.clone(), current.meta.resource_version);
        let mut txn = Txn::new().when(unchanged).then(DeleteRange::key(key.clone()));
        let released = self.allocator.all_allocations(current).map_err(|e| object_error(&e))?;
        if current.resource.admits(Admission::NetworkAllocation) {
            txn.compare.push(networks::no_members(&current.meta.uid));
        }
        let release = AllocationChanges { released, ..AllocationChanges::default() };
        txn.success.extend(release.writes(&key));
        if is_recorded(current.resource) {
            txn.success.extend(self.history.removal(current).await);
        }
        let quotas = self.quotas.charge(ObjectRef::of(current), Some(current), None, read).await?;
        Ok(PreparedWrite { quotas, ..PreparedWrite::new(last, Some(txn)) })
    }

    /// The object after it has replaced `current`, and the transaction for that, unless nothing
    /// changes. The key keeps its lease: a change of an event does not delay when it expires.
    async fn put(&self, current: &Object, object: Object) -> Result<(Object, Option<Txn>), Status> {
        let object = check_size(object)?;
        if object == *current {
            return Ok((object, None));
        }
        let (object, stored) = self.storage.encode_written(object).await?;
        if object == *current {
            return Ok((object, None));
        }
        let unchanged = Compare::unchanged(current.key(), current.meta.resource_version);
        let put = Put { ignore_lease: true, ..Put::new(object.key(), stored.value) };
        let mut txn = Txn::new().when(unchanged).then(put);
        txn.compare.extend(stored.condition);
        if is_recorded(current.resource) {
            txn.success.extend(self.history.update(current, &object).await);
        }
        Ok((object, Some(txn)))
    }

    /// Commits the transaction. If it fails, the same round trip tells whether one of the new
    /// allocations was the reason.
    async fn commit_write(
        &self,
        object: Object,
        mut txn: Txn,
        new_allocations: &BTreeSet<Allocation>,
        allowance: Allowance,
    ) -> Result<WriteOutcome, Status> {
        txn.failure = lookups(new_allocations).collect();
        let response = self.storage.commit_with(allowance, txn).await?;
        if response.succeeded {
            return Ok(WriteOutcome::Done(object.at(response.revision)));
        }
        Ok(match taken(new_allocations, &response.responses) {
            Some(allocation) => WriteOutcome::Allocated(allocation, object),
            None => WriteOutcome::Conflict,
        })
    }
}
