//! [`Allocator`]: decides what a write allocates, and releases what no object has.
//!
//! The transaction that deletes an object releases its allocations. So only those of
//! objects that someone has deleted by hand are left over, as with `etcdctl del`.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::future::BoxFuture;
use pontoon_model::names;
use pontoon_model::object::{BadObject, Object};
use pontoon_model::resource::{ALL, Admission, NAMESPACES, Resource};
use pontoon_model::status::Status;
use pontoon_store::{Compare, DeleteRange, KeyValue, Range, Read, Txn, prefix_end};
use serde_json::Value;
use tokio::sync::Mutex;

use crate::allocation::networks;
use crate::allocation::ranges::ServiceRanges;
use crate::allocation::service::ServiceAllocator;
use crate::allocation::{
    Allocation, AllocationChanges, PREFIX, pod_range, stored_allocation, widening,
};
use crate::error::read_error;
use crate::options::WrittenPart;
use crate::storage::Storage;

/// How many allocations are read in one request.
const PAGE: u64 = 500;

/// Whether [`Allocator::allocate`] has anything to do for a new object.
pub(crate) fn may_allocate(resource: &Resource, object: &Value) -> bool {
    let always = [Admission::ServiceAllocation, Admission::PodRange, Admission::NetworkAllocation];
    always.into_iter().any(|admission| resource.admits(admission))
        || (resource.admits(Admission::Networks)
            && !object["metadata"]["annotations"][names::ANNOTATION_NETWORKS].is_null())
}

/// Whether objects of this kind can have allocations.
fn has_allocations(resource: &Resource) -> bool {
    let admissions = [Admission::ServiceAllocation, Admission::Networks, Admission::PodRange];
    admissions.into_iter().any(|admission| resource.admits(admission))
}

/// Gives objects their addresses, ports and ranges, and takes them back.
#[derive(Clone, Copy)]
pub struct Allocator<'s> {
    pub(crate) storage: &'s Storage,
    pub(crate) ranges: &'s ServiceRanges,
    pub(crate) network_lock: &'s Mutex<()>,
}

impl<'s> Allocator<'s> {
    pub(crate) fn services(self) -> ServiceAllocator<'s> {
        ServiceAllocator { storage: self.storage, ranges: self.ranges }
    }

    /// The lock under which objects of this kind are created, if there is one. Each `Network`
    /// depends on all others, so those that are created at once would conflict.
    pub(crate) fn creation_lock(self, resource: &Resource) -> Option<&'s Mutex<()>> {
        resource.admits(Admission::NetworkAllocation).then_some(self.network_lock)
    }

    /// Allocates what a new or updated object lacks, and returns the changes to write. Most kinds
    /// have no allocations. `old` is the stored object that `new` replaces, if any; `read` says how
    /// others are read.
    pub(crate) async fn allocate(
        &self,
        resource: &'static Resource,
        name: &str,
        new: &mut Value,
        old: Option<&Value>,
        read: Read,
    ) -> Result<AllocationChanges, Status> {
        let mut changes = AllocationChanges::default();
        if resource.admits(Admission::ServiceAllocation) {
            changes = self.services().allocate(name, new, old).await?;
        }
        if resource.admits(Admission::PodRange) {
            let range =
                |node: &Value| -> BTreeSet<Allocation> { pod_range(node).into_iter().collect() };
            let old_range = old.map(range).unwrap_or_default();
            changes = AllocationChanges::between(&old_range, &range(new));
        }
        // A network keeps what it has got.
        if resource.admits(Admission::NetworkAllocation) && old.is_none() {
            changes =
                networks::allocate_to_network(self.storage, self.ranges, name, new, read).await?;
        }
        if resource.admits(Admission::Networks) {
            changes.extend(
                networks::join_networks(self.storage, resource, name, new, old, read).await?,
            );
        }
        Ok(changes)
    }

    /// The changes of allocations for an update of this part of an object.
    pub(crate) async fn allocate_update(
        &self,
        current: &Object,
        sub: WrittenPart,
        new: &mut Value,
        old: &Value,
    ) -> Result<AllocationChanges, Status> {
        let (resource, name) = (current.resource, current.meta.name.as_str());
        let is_in_networks = resource.admits(Admission::Networks);
        let read = Read::Linearizable;

        if resource == NAMESPACES && name == names::NAMESPACE_SYSTEM {
            Box::pin(widening::check(self.storage, self.ranges, new, old)).await?;
        }
        if sub == WrittenPart::None {
            self.allocate(resource, name, new, Some(old), read).await
        } else if is_in_networks && sub.changes_annotations() {
            networks::join_networks(self.storage, resource, name, new, Some(old), read).await
        } else if is_in_networks && sub == WrittenPart::Status {
            Ok(networks::leave_ended(resource, new))
        } else {
            Ok(AllocationChanges::default())
        }
    }

    /// Releases the allocations that no object has. Returns how many there were.
    ///
    /// # Errors
    /// When the store cannot be read or written.
    pub fn release_orphans(&self) -> BoxFuture<'_, Result<usize, Status>> {
        Box::pin(async move {
            let end = Some(prefix_end(PREFIX.as_bytes()));
            let (mut next, mut released) = (Bytes::from(PREFIX), 0);
            loop {
                let range = Range { key: next, end: end.clone(), limit: PAGE, ..Range::default() };
                let page = self
                    .storage
                    .store()
                    .range(range, Read::Local)
                    .await
                    .map_err(|e| read_error(&e))?;
                for allocation in &page.kvs {
                    released += usize::from(self.release_orphan(allocation).await?);
                }
                let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(released) };
                next = Bytes::from([&last.key[..], b"\0".as_slice()].concat());
                tokio::task::yield_now().await;
            }
        })
    }

    /// What is allocated to an object.
    pub(crate) fn all_allocations(
        &self,
        object: &Object,
    ) -> Result<BTreeSet<Allocation>, BadObject> {
        let mut all = BTreeSet::new();
        if object.resource.admits(Admission::ServiceAllocation) {
            all.extend(self.services().allocations_of(&object.value()?));
        }
        if object.resource.admits(Admission::Networks) {
            all.extend(networks::attachments_of(&object.meta.annotations));
        }
        if object.resource.admits(Admission::PodRange) {
            all.extend(pod_range(&object.value()?));
        }
        Ok(all)
    }

    /// Releases the stored allocation that keeps the object with the key `holder` from this one.
    /// Returns false if another object has it.
    pub(crate) async fn release_for(
        &self,
        holder: &str,
        allocation: Allocation,
    ) -> Result<bool, Status> {
        let stored = stored_allocation(self.storage, allocation, Read::Linearizable).await?;
        let Some(stored) = stored else { return Ok(true) };
        // A concurrent change may have given it to the object itself.
        Ok(self.release_orphan(&stored).await? || stored.value == holder)
    }

    /// Releases an allocation, if its object does not have it. Returns whether it did.
    async fn release_orphan(&self, allocation: &KeyValue) -> Result<bool, Status> {
        let holder = String::from_utf8_lossy(&allocation.value).into_owned();
        // Keep allocations of a newer version, whose format is unknown.
        let mut resources = ALL.iter().copied().filter(|resource| has_allocations(resource));
        let Some(resource) = resources.find(|one| one.parse_key(&holder).is_some()) else {
            return Ok(false);
        };
        let key = allocation.key.clone();
        let unchanged = Compare::unchanged(key.clone(), allocation.mod_revision);
        let mut txn = Txn::new().when(unchanged).then(DeleteRange::key(key.clone()));
        let Some(stored) = self.storage.key_value(holder.clone(), Read::Local).await? else {
            txn.compare.push(Compare::absent(holder));
            return Ok(self.storage.commit(txn).await?.succeeded);
        };
        // Nobody knows what a damaged object has.
        let Ok(object) = self.storage.decode(resource, &stored) else { return Ok(false) };
        let Ok(used) = self.all_allocations(&object) else { return Ok(false) };
        if used.iter().any(|used| key == used.key()) {
            return Ok(false);
        }
        txn.compare.push(Compare::unchanged(holder.clone(), stored.mod_revision));
        Ok(self.storage.commit(txn).await?.succeeded)
    }
}
