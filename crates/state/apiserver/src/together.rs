//! Patches several objects in one transaction.

use futures::future::BoxFuture;
use pontoon_admission::Operation;
use pontoon_model::object::Object;
use pontoon_model::quota::changes_with_updates;
use pontoon_model::status::Status;
use pontoon_store::{Compare, Read, Txn};
use serde_json::Value;

use crate::next_version::next_version;
use crate::object_ref::ObjectRef;
use crate::objects::Objects;
use crate::options::{Patch, WriteOptions, WrittenPart};
use crate::patch::patched_version;

impl Objects {
    /// Applies merge patches, all of them or none. Each has the resourceVersion that it was made
    /// for: if one of the objects has changed, that is a conflict. Watches resume after a revision,
    /// so the objects must be of different resources. Quotas are changed for one of them at most.
    pub fn patch_together<'a>(
        &'a self,
        patches: &'a [(ObjectRef<'a>, WrittenPart, Value)],
        options: &'a WriteOptions,
    ) -> BoxFuture<'a, Result<Vec<Object>, Status>> {
        Box::pin(async move {
            let is_intercepted = patches.iter().any(|(target, sub, _)| {
                self.caller.intercepts(target.resource, sub.name(), Operation::Update)
            });
            // A local read may be stale, and plugins are not asked about such a version.
            if !is_intercepted
                && let Ok(patched) = self.try_patch_together(patches, options, Read::Local).await
            {
                return Ok(patched);
            }
            self.try_patch_together(patches, options, Read::Linearizable).await
        })
    }

    async fn try_patch_together(
        &self,
        patches: &[(ObjectRef<'_>, WrittenPart, Value)],
        options: &WriteOptions,
        read: Read,
    ) -> Result<Vec<Object>, Status> {
        if patches.iter().filter(|(target, ..)| changes_with_updates(target.resource)).count() > 1 {
            // The second would wait forever until the first is written.
            return Err(Status::internal("quotas can count only one of several patched objects"));
        }
        // All pass admission before the first takes the quotas' lock.
        let (mut pinned, mut writes) = (Vec::new(), Vec::new());
        for (target, sub, patch) in patches {
            let objects = self.pinned(target.resource).await?;
            let chain = objects.chain(*target, Operation::Update, *sub, options)?;
            let current =
                objects.storage.load(target.resource, target.namespace, target.name, read).await?;
            let new = patched_version(&chain, &current, &Patch::Merge(patch.clone()))?;
            let write = next_version(objects.allocator(), &chain, &current, new).await?;
            drop(chain);
            pinned.push(objects);
            writes.push((current, write));
        }
        let mut txn = Txn::new();
        let mut quotas = Vec::new();
        let mut patched = Vec::with_capacity(patches.len());
        for (objects, (current, write)) in pinned.iter().zip(writes) {
            let prepared = objects.writer().prepare_write(&current, write, read).await?;
            let is_changed = prepared.txn.is_some();
            if let Some(part) = prepared.txn {
                txn.compare.extend(part.compare);
                txn.success.extend(part.success);
                prepared.quotas.add_to(&mut txn, false);
                quotas.push(prepared.quotas);
            } else {
                let revision = current.meta.resource_version;
                txn.compare.push(Compare::unchanged(current.key(), revision));
            }
            patched.push((prepared.object, is_changed));
        }
        let response = self.storage.commit(txn).await?;
        if let Some((target, ..)) = patches.first().filter(|_| !response.succeeded) {
            return Err(Status::stale(target.resource, target.name));
        }
        let current = |(object, is_changed): (Object, bool)| {
            if is_changed { object.at(response.revision) } else { object }
        };
        Ok(patched.into_iter().map(current).collect())
    }
}
