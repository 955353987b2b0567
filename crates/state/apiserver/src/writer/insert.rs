//! The transaction that writes a new object.

use std::borrow::Cow;

use pontoon_model::object::{Object, TypedSlot};
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use pontoon_store::{Compare, Op, Put, Range, Read, Txn};
use serde_json::Value;

use crate::allocation::allocator::may_allocate;
use crate::allocation::{Allocation, AllocationChanges, has_keys, lookups, taken};
use crate::body::meta_text;
use crate::error::object_error;
use crate::history::is_recorded;
use crate::object_ref::ObjectRef;
use crate::options::WriteOptions;
use crate::storage::record::{StoredValue, check_size};
use crate::writer::Writer;

/// A valid object with its allocations, ready to be written.
pub(crate) struct NewObject<'n> {
    pub(crate) object: Object,
    stored: StoredValue,
    pub(crate) value: Cow<'n, Value>,
    allocations: AllocationChanges,
    /// Whether the object has its typed value.
    is_typed: bool,
}

/// Why the transaction that creates an object failed.
pub(crate) enum CreateConflict {
    /// The namespace, one of its quotas, a `Network` or the kind's definition was changed.
    Dependency,
    /// The name is taken.
    Name,
    /// Another object has this address, port or range.
    Allocated(Allocation),
}

impl Writer<'_> {
    /// Allocates what a valid object needs, and encodes it. `read` says how `Network`s are read.
    pub(crate) async fn allocate_new<'n>(
        &self,
        resource: &'static Resource,
        valid: &'n Value,
        typed: &TypedSlot,
        owners: Option<&str>,
        read: Read,
    ) -> Result<NewObject<'n>, Status> {
        let (mut value, name) = (Cow::Borrowed(valid), meta_text(valid, "name"));
        let allocations = match may_allocate(resource, valid) {
            true => {
                Box::pin(self.allocator.allocate(resource, name, value.to_mut(), None, read))
                    .await?
            }
            false => AllocationChanges::default(),
        };
        let object = Object::with_managed_fields(resource, &value, owners, 0);
        let object = check_size(object.map_err(|e| object_error(&e))?)?;
        let (object, stored) = self.storage.encode_written(object).await?;
        // Validation has not seen the allocations.
        let is_typed = matches!(value, Cow::Borrowed(_)) && !typed.is_empty();
        let object = if is_typed { object.with_typed(typed.clone()) } else { object };
        Ok(NewObject { object, stored, value, allocations, is_typed })
    }

    /// Writes the object, and returns its revision. A dry run only checks the conditions. The inner
    /// error says which of them was not met.
    pub(crate) async fn insert(
        &self,
        new: &NewObject<'_>,
        namespace_unchanged: Option<Compare>,
        read: Read,
        options: &WriteOptions,
    ) -> Result<Result<u64, CreateConflict>, Status> {
        let key = new.object.key();
        let compares = namespace_unchanged.into_iter().chain([Compare::absent(key.clone())]);
        let mut txn =
            Txn { compare: compares.chain(new.allocations.compares()).collect(), ..Txn::new() };
        if !options.dry_run {
            txn.compare.extend(new.stored.condition.clone());
            txn.success = vec![Op::Put(Put::new(key.clone(), new.stored.value.clone()))];
            txn.success.extend(new.allocations.writes(&key));
            if is_recorded(new.object.resource) {
                txn.success.extend(self.history.creation(&new.object).await);
            }
        }

        let quotas =
            self.quotas.charge(ObjectRef::of(&new.object), None, Some(&*new.value), read).await?;
        quotas.add_to(&mut txn, options.dry_run);

        // If a condition is not met, the response says which of these keys exist.
        txn.failure = vec![Op::Range(Range { keys_only: true, ..Range::key(key) })];
        txn.failure.extend(lookups(&new.allocations.added));
        if new.is_typed
            && !options.dry_run
            && let Some(cache) = self.storage.started_cache(new.object.resource)
        {
            cache.expected.add(&new.object);
        }
        let expires = new.object.resource.expires && !options.dry_run;
        let response = if expires {
            self.storage.commit_leased(txn).await
        } else {
            self.storage.commit(txn).await
        }?;

        if response.succeeded {
            return Ok(Ok(if options.dry_run { 0 } else { response.revision }));
        }
        if response.responses.first().is_some_and(has_keys) {
            return Ok(Err(CreateConflict::Name));
        }
        let taken = taken(&new.allocations.added, response.responses.get(1..).unwrap_or_default());
        Ok(Err(taken.map_or(CreateConflict::Dependency, CreateConflict::Allocated)))
    }
}
