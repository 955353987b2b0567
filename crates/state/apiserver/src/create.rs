//! Creates objects.

use std::borrow::Cow;

use futures::future::BoxFuture;
use pontoon_admission::Operation;
use pontoon_model::managed_fields::SentManagedFields;
use pontoon_model::object::Object;
use pontoon_model::resource::{Admission, NAMESPACES, Resource};
use pontoon_model::status::Status;
use pontoon_store::{Allowance, Compare, Op, Put, Range, Read, Txn, TxnResponse, WriteError};
use serde_json::{Value, json};

use crate::allocation::{Allocation, AllocationChanges, has_keys, lookups, may_allocate, taken};
use crate::body::{check_namespace, meta_text, metadata_mut};
use crate::chain::{Chain, name_or_prefix};
use crate::change::ObjectRef;
use crate::error::{object_error, write_error};
use crate::objects::Objects;
use crate::options::{WriteOptions, WrittenPart};
use crate::ownership::Ownership;
use crate::record::{StoredValue, check_size};
use crate::{clock, networks, service};

/// Attempts with another address or port, or with newer quotas; and with another generated name.
const ATTEMPTS: usize = 32;
/// The metadata of a new object that is ignored.
const SET_BY_SERVER: [&str; 5] =
    ["uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "generation"];

/// A valid object with its allocations, ready to be written.
struct NewObject<'n> {
    object: Object,
    stored: StoredValue,
    value: Cow<'n, Value>,
    allocations: AllocationChanges,
}

/// Why the transaction that creates an object failed.
enum CreateConflict {
    /// The namespace, one of its quotas, a `Network` or the kind's definition was changed.
    Dependency,
    /// The name is taken.
    Name,
    /// Another object has this address, port or range.
    Allocated(Allocation),
}

impl Objects {
    /// Creates an object: defaults, admission, validation, and one transaction.
    pub fn create<'a>(
        &'a self,
        resource: &'static Resource,
        namespace: Option<&'a str>,
        body: Value,
        options: &'a WriteOptions,
    ) -> BoxFuture<'a, Result<Object, Status>> {
        Box::pin(self.under_one_definition(resource, body, move |objects, body| async move {
            let target = ObjectRef { resource, namespace, name: "" };
            let chain = objects.chain(target, Operation::Create, WrittenPart::None, options)?;
            objects.create_owned(&chain, namespace, body, Ownership::of_new(options)).await
        }))
    }

    /// Creates the object of an update that found none with this name.
    pub async fn create_updated(
        &self,
        resource: &'static Resource,
        namespace: Option<&str>,
        name: &str,
        mut body: Value,
        options: &WriteOptions,
    ) -> Result<Object, Status> {
        name_missing(resource, name, &mut body)?;
        self.create(resource, namespace, body, options).await
    }

    /// [`Objects::create`] with this ownership of the object's fields.
    pub(crate) async fn create_owned(
        &self,
        chain: &Chain<'_>,
        namespace: Option<&str>,
        mut body: Value,
        ownership: Ownership<'_>,
    ) -> Result<Object, Status> {
        let resource = chain.resource();
        chain.decode(&mut body, None)?;
        let sent = metadata_mut(&mut body).remove("managedFields");
        reset_metadata(resource, namespace, &mut body)?;
        let name = name_or_prefix(&body);
        self.check_definition(resource, name).await?;
        let found = self.check_namespace(resource, namespace, name, Read::Local).await?;
        if resource.admits(Admission::Networks) {
            networks::strip_attachments(&mut body);
        }
        chain.kind.set_defaults(&mut body);
        // The creator owns the defaults, but not what admission adds.
        let sent = SentManagedFields::read(sent.as_ref(), None);
        let owners = ownership.after_create(chain.kind.merge_rules(), &sent, &body);
        chain.mutate_new(&mut body).await?;
        if chain.is_intercepted() {
            reset_metadata(resource, namespace, &mut body)?;
        }
        for _ in 0..ATTEMPTS {
            let unnamed = meta_text(&body, "name").is_empty().then(|| body.clone());
            set_identity(resource, &mut body);
            if resource == NAMESPACES {
                // It has its name in a label.
                chain.kind.set_defaults(&mut body);
            }
            chain.kind.prepare_for_create(&mut body);
            chain.validate(&mut body, None).await?;
            match (self.store_new(chain, &body, owners.as_deref(), found.clone()).await?, unnamed) {
                (Some(created), _) => return Ok(created),
                (None, Some(unnamed)) => body = unnamed,
                (None, None) => {
                    return Err(Status::already_exists(resource, meta_text(&body, "name")));
                }
            }
        }
        Err(always_too_late())
    }

    /// Checks a valid object, allocates what it needs, and writes it. `None` if its name is taken.
    /// `owners` are its `managedFields`, and `namespace` is as this member had it.
    async fn store_new(
        &self,
        chain: &Chain<'_>,
        valid: &Value,
        owners: Option<&str>,
        mut namespace: Option<Object>,
    ) -> Result<Option<Object>, Status> {
        let (resource, name) = (chain.resource(), meta_text(valid, "name"));
        // Each network depends on all others. Those that are created at once would conflict.
        let mut lock = None;
        if resource.admits(Admission::NetworkAllocation) {
            chain.approve(valid, None).await?;
            lock = Some(self.network_lock().lock().await);
        }
        let mut approved = None;
        for attempt in 0..ATTEMPTS {
            let read = if attempt == 0 { Read::Local } else { Read::Linearizable };
            if attempt > 0 {
                let of_object = Some(meta_text(valid, "namespace"));
                namespace = self.check_namespace(resource, of_object, name, read).await?;
            }
            match chain.check(valid, None, namespace.as_ref()).await {
                // This member's copy of the store may be stale.
                Err(_) if read == Read::Local => continue,
                checked => checked?,
            }
            let new = self.allocate_new(resource, valid, owners, read).await?;
            // Plugins are asked again only about another address.
            if lock.is_none() && approved != Some(new.object.stored()) {
                chain.approve(&new.value, None).await?;
                approved = Some(new.object.stored());
            }
            refuse_resource_version(valid)?;
            let unchanged = |one: &Object| Compare::unchanged(one.key(), one.meta.resource_version);
            let condition = namespace.as_ref().map(unchanged);
            match self.insert(&new, condition, read, chain.options).await? {
                Ok(revision) => return Ok(Some(new.object.at(revision))),
                Err(CreateConflict::Name) => return Ok(None),
                // The client has asked for this address, port or range.
                Err(CreateConflict::Allocated(allocation))
                    if matches!(allocation, Allocation::PodRange(_))
                        || self.allocations_of(valid).contains(&allocation) =>
                {
                    if !self.release_for(&new.object.key(), allocation).await? {
                        return Err(service::already_allocated(name, &new.value, allocation));
                    }
                }
                // The next attempt reads everything again, and chooses a new address.
                Err(CreateConflict::Dependency | CreateConflict::Allocated(_)) => {}
            }
        }
        Err(always_too_late())
    }

    /// Allocates what a valid object needs, and encodes it. `read` says how `Network`s are read.
    async fn allocate_new<'n>(
        &self,
        resource: &'static Resource,
        valid: &'n Value,
        owners: Option<&str>,
        read: Read,
    ) -> Result<NewObject<'n>, Status> {
        let (mut value, name) = (Cow::Borrowed(valid), meta_text(valid, "name"));
        let allocations = match may_allocate(resource, valid) {
            true => Box::pin(self.allocate(resource, name, value.to_mut(), None, read)).await?,
            false => AllocationChanges::default(),
        };
        let object = Object::with_managed_fields(resource, &value, owners, 0);
        let object = check_size(object.map_err(|e| object_error(&e))?)?;
        let (object, stored) = self.encode_written(object).await?;
        Ok(NewObject { object, stored, value, allocations })
    }

    /// Writes the object, and returns its revision. A dry run only checks the conditions. The inner
    /// error says which of them was not met.
    async fn insert(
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
        }
        let quotas = self.charge(ObjectRef::of(&new.object), None, Some(&*new.value), read).await?;
        quotas.add_to(&mut txn, options.dry_run);
        // If a condition is not met, the response says which of these keys exist.
        txn.failure = vec![Op::Range(Range { keys_only: true, ..Range::key(key) })];
        txn.failure.extend(lookups(&new.allocations.added));
        let expires = new.object.resource.expires && !options.dry_run;
        let response =
            if expires { self.commit_leased(txn).await } else { self.commit(txn).await }?;
        if response.succeeded {
            return Ok(Ok(if options.dry_run { 0 } else { response.revision }));
        }
        if response.responses.first().is_some_and(has_keys) {
            return Ok(Err(CreateConflict::Name));
        }
        let taken = taken(&new.allocations.added, response.responses.get(1..).unwrap_or_default());
        Ok(Err(taken.map_or(CreateConflict::Dependency, CreateConflict::Allocated)))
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
    async fn commit_leased(&self, txn: Txn) -> Result<TxnResponse, Status> {
        for is_last_attempt in [false, true] {
            let lease = self.event_lease().get(self.store()).await.map_err(|e| write_error(&e))?;
            let mut txn = txn.clone();
            for op in &mut txn.success {
                if let Op::Put(put) = op {
                    put.lease = lease;
                }
            }
            match self.store().with_allowance(self.allowance()).txn(txn).await {
                Err(WriteError::LeaseNotFound { .. }) if !is_last_attempt => {
                    self.event_lease().forget().await;
                }
                response => return response.map_err(|e| write_error(&e)),
            }
        }
        Err(Status::service_unavailable(
            "the store lease of new events was revoked twice; try again",
        ))
    }
}

/// As in Kubernetes, this is checked after admission, whose refusals come first.
fn refuse_resource_version(new: &Value) -> Result<(), Status> {
    if meta_text(new, "resourceVersion").is_empty() {
        return Ok(());
    }
    Err(Status::bad_request("resourceVersion should not be set on objects to be created"))
}

fn always_too_late() -> Status {
    Status::service_unavailable(format!(
        "other requests were faster in each of {ATTEMPTS} attempts"
    ))
}

/// Prepares the object of an update or apply for its creation, because none has this name. 409 if
/// the client means one that existed: it sends its uid.
pub(crate) fn name_missing(
    resource: &'static Resource,
    name: &str,
    body: &mut Value,
) -> Result<(), Status> {
    let uid = meta_text(body, "uid");
    if !uid.is_empty() {
        let why = format!(
            "uid mismatch: the provided object specified uid {uid}, and no existing object was found"
        );
        return Err(Status::conflict(resource, name, &why));
    }
    let meta = metadata_mut(body);
    // As in Kubernetes, it is ignored if the object does not exist.
    meta.remove("resourceVersion");
    meta.insert("name".to_owned(), json!(name));
    Ok(())
}

/// Checks that the metadata fits the request, sets the namespace, and removes what clients and
/// plugins cannot choose.
fn reset_metadata(
    resource: &Resource,
    namespace: Option<&str>,
    body: &mut Value,
) -> Result<(), Status> {
    if resource.namespaced && namespace.is_none_or(str::is_empty) {
        return Err(Status::bad_request("an empty namespace may not be set during creation"));
    }
    check_namespace(body, namespace)?;
    let meta = metadata_mut(body);
    for field in SET_BY_SERVER {
        meta.remove(field);
    }
    if let Some(namespace) = namespace.filter(|_| resource.namespaced) {
        meta.insert("namespace".to_owned(), json!(namespace));
    }
    Ok(())
}

/// Sets the uid, the time, the generation and a generated name.
fn set_identity(resource: &Resource, body: &mut Value) {
    let prefix = meta_text(body, "generateName");
    let is_generated = meta_text(body, "name").is_empty() && !prefix.is_empty();
    let name = is_generated.then(|| clock::generate_name(prefix));
    let meta = metadata_mut(body);
    meta.extend(name.map(|name| ("name".to_owned(), Value::String(name))));
    meta.insert("uid".to_owned(), Value::String(clock::uid(resource)));
    meta.insert("creationTimestamp".to_owned(), Value::String(clock::now()));
    if resource.has_generation {
        meta.insert("generation".to_owned(), json!(1));
    }
}
