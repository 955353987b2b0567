//! Passes a new version of an object through the chain, for an update, a patch or an apply.

use pontoon_model::bookkeeping;
use pontoon_model::object::Object;
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use serde_json::Value;

use crate::admission::added_hosts;
use crate::admission::chain::Chain;
use crate::allocation::allocator::Allocator;
use crate::merge::{check_identity, increment_generation};
use crate::ownership::{Ownership, StoredVersion};
use crate::writer::ObjectWrite;

/// A new version of an object, or its new Scale. It is decoded, but has yet to pass the chain.
pub(crate) struct NewVersion<'n> {
    pub(crate) old: StoredVersion,
    /// Without `managedFields`.
    pub(crate) value: Value,
    pub(crate) ownership: Ownership<'n>,
}

/// Passes a new version through the chain. The result replaces the object, or deletes it if it
/// is terminating and has no finalizers left.
pub(crate) async fn next_version(
    allocator: Allocator<'_>,
    chain: &Chain<'_>,
    current: &Object,
    new: NewVersion<'_>,
) -> Result<ObjectWrite, Status> {
    let (resource, kind, sub) = (current.resource, &*chain.kind, chain.sub);
    let NewVersion { old: stored, value: mut new, ownership } = new;
    let (old, known_owners) = (&stored.value, ownership.owners(&stored));
    check_identity(&new, current)?;
    // Before the plugins, because the guard of stacks writes bookkeeping.
    if chain.hides_bookkeeping() {
        bookkeeping::keep(&mut new, old);
    }

    let mut merged = kind.merge(sub, new, old, known_owners)?;
    // Nobody owns what plugins add.
    let owners = ownership.after_change(kind, sub, &stored, &merged);
    if chain.is_intercepted() {
        let mutated = Box::pin(chain.mutate_update(merged, old)).await?;
        check_identity(&mutated, current)?;
        merged = kind.merge(sub, mutated, old, known_owners)?;
    }

    if kind.is_new_generation(sub, &merged, old) {
        increment_generation(&mut merged);
    }
    chain.validate(&mut merged, Some(old)).await?;
    chain.check(&merged, Some(old), None).await?;
    if is_finalized(resource, current, &merged) {
        chain.approve(&merged, Some(old)).await?;
        return Ok(ObjectWrite::DeleteFinalized(merged));
    }

    let owners = stored.keep_times(owners, &merged);
    if sub.changes_annotations() && added_hosts::claims_hosts(resource) {
        added_hosts::record(&mut merged, old, &jiff::Timestamp::now().to_string());
    }
    let allocations = allocator.allocate_update(current, sub, &mut merged, old).await?;
    chain.approve(&merged, Some(old)).await?;
    Ok(ObjectWrite::Put(merged, owners, allocations))
}

/// Whether the object can be removed: it is terminating, its new version has no finalizers left,
/// and it has no grace period, in which a node would still have to stop the pod.
fn is_finalized(resource: &Resource, current: &Object, new: &Value) -> bool {
    let is_not_empty = |pointer: &str| {
        new.pointer(pointer).and_then(Value::as_array).is_some_and(|list| !list.is_empty())
    };
    if !current.meta.is_terminating() || is_not_empty("/metadata/finalizers") {
        return false;
    }
    if resource.has_finalize() {
        return !is_not_empty("/spec/finalizers");
    }
    current.meta.deletion_grace_period_seconds == Some(0)
}
