//! Creates objects.

use futures::future::BoxFuture;
use pontoon_admission::Operation;
use pontoon_model::managed_fields::SentManagedFields;
use pontoon_model::object::{Object, TypedSlot};
use pontoon_model::resource::{JOBS, NAMESPACES, Resource};
use pontoon_model::status::Status;
use pontoon_store::{Compare, Read};
use serde_json::{Value, json};

use crate::admission::chain::{Chain, name_or_prefix};
use crate::admission::{namespace, steps};
use crate::allocation::Allocation;
use crate::allocation::service;
use crate::body::{check_namespace, meta_text, metadata_mut};
use crate::clock;
use crate::object_ref::ObjectRef;
use crate::objects::Objects;
use crate::options::{WriteOptions, WrittenPart};
use crate::ownership::Ownership;
use crate::writer::insert::CreateConflict;

/// Attempts with another address or port, or with newer quotas; and with another generated name.
const ATTEMPTS: usize = 32;
/// The metadata of a new object that is ignored.
const SET_BY_SERVER: [&str; 5] =
    ["uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "generation"];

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
    pub fn create_updated<'a>(
        &'a self,
        resource: &'static Resource,
        namespace: Option<&'a str>,
        name: &'a str,
        mut body: Value,
        options: &'a WriteOptions,
    ) -> BoxFuture<'a, Result<Object, Status>> {
        Box::pin(async move {
            name_missing(resource, name, &mut body)?;
            self.create(resource, namespace, body, options).await
        })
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
        chain.ignore_bookkeeping(&mut body);
        let sent = metadata_mut(&mut body).remove("managedFields");
        reset_metadata(resource, namespace, &mut body)?;
        let name = name_or_prefix(&body);
        self.kinds().check_definition(resource, name).await?;
        let found =
            namespace::check_namespace(&self.storage, resource, namespace, name, Read::Local)
                .await?;

        steps::strip_allocations(resource, &mut body);
        chain.kind.set_defaults(&mut body);
        // The creator owns the defaults, but not what admission adds.
        let sent = SentManagedFields::read(sent.as_ref(), None);
        let owners = ownership.after_create(chain.kind.merge_rules(), &sent, &body);
        chain.mutate_new(&mut body).await?;
        if chain.is_intercepted() {
            reset_metadata(resource, namespace, &mut body)?;
        }

        let is_generated = meta_text(&body, "name").is_empty();
        let unnamed = (is_generated && repeats_name(resource)).then(|| body.clone());
        let prepare = |body: &mut Value| {
            set_identity(resource, body);
            chain.kind.prepare_for_create(body);
        };
        prepare(&mut body);
        for _ in 0..ATTEMPTS {
            let typed = chain.validate(&mut body, None).await?;
            let stored = self.store_new(chain, &body, &typed, owners.as_deref(), found.clone());
            match (stored.await?, &unnamed) {
                (Some(created), _) => return Ok(created),
                (None, Some(unnamed)) => {
                    body.clone_from(unnamed);
                    prepare(&mut body);
                }
                (None, None) if is_generated => generate_name(&mut body),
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
        typed: &TypedSlot,
        owners: Option<&str>,
        mut namespace: Option<Object>,
    ) -> Result<Option<Object>, Status> {
        let (resource, name) = (chain.resource(), meta_text(valid, "name"));
        let writer = self.writer();

        // No plugin runs under a lock, so plugins see such an object before its allocations.
        let mut lock = None;
        if let Some(creation_lock) = writer.allocator.creation_lock(resource) {
            chain.approve(valid, None).await?;
            lock = Some(creation_lock.lock().await);
        }

        let mut approved = None;
        for attempt in 0..ATTEMPTS {
            let read = if attempt == 0 { Read::Local } else { Read::Linearizable };
            if attempt > 0 {
                let of_object = Some(meta_text(valid, "namespace"));
                namespace =
                    namespace::check_namespace(&self.storage, resource, of_object, name, read)
                        .await?;
            }
            match chain.check(valid, None, namespace.as_ref()).await {
                // This member's copy of the store may be stale.
                Err(_) if read == Read::Local => continue,
                checked => checked?,
            }
            let new = writer.allocate_new(resource, valid, typed, owners, read).await?;
            // Plugins are asked again only about another address.
            if lock.is_none() && approved != Some(new.object.stored()) {
                chain.approve(&new.value, None).await?;
                approved = Some(new.object.stored());
            }
            refuse_resource_version(valid)?;
            let unchanged = |one: &Object| Compare::unchanged(one.key(), one.meta.resource_version);
            let condition = namespace.as_ref().map(unchanged);
            match writer.insert(&new, condition, read, chain.options).await? {
                Ok(revision) => return Ok(Some(new.object.at(revision))),
                Err(CreateConflict::Name) => return Ok(None),
                // The client has asked for this address, port or range.
                Err(CreateConflict::Allocated(allocation))
                    if matches!(allocation, Allocation::PodRange(_))
                        || writer
                            .allocator
                            .services()
                            .allocations_of(valid)
                            .contains(&allocation) =>
                {
                    if !writer.allocator.release_for(&new.object.key(), allocation).await? {
                        return Err(service::already_allocated(name, &new.value, allocation));
                    }
                }
                // The next attempt reads everything again, and chooses a new address.
                Err(CreateConflict::Dependency | CreateConflict::Allocated(_)) => {}
            }
        }
        Err(always_too_late())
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

/// Whether a new object gets its name in labels too, so that it cannot simply be renamed.
fn repeats_name(resource: &Resource) -> bool {
    [JOBS, NAMESPACES].contains(&resource)
}

/// Gives the object a new name, if it has a `generateName`.
fn generate_name(body: &mut Value) {
    let prefix = meta_text(body, "generateName");
    if !prefix.is_empty() {
        let name = Value::String(clock::generate_name(prefix));
        metadata_mut(body).insert("name".to_owned(), name);
    }
}

/// Sets the uid, the time, the generation and a generated name.
fn set_identity(resource: &Resource, body: &mut Value) {
    if meta_text(body, "name").is_empty() {
        generate_name(body);
    }
    let meta = metadata_mut(body);
    meta.insert("uid".to_owned(), Value::String(clock::uid(resource)));
    meta.insert("creationTimestamp".to_owned(), Value::String(clock::now()));
    if resource.has_generation {
        meta.insert("generation".to_owned(), json!(1));
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::resource::ALL;

    use super::*;
    use crate::kinds::kind_of;
    use crate::tests::fixture;

    #[tokio::test(flavor = "multi_thread")]
    async fn all_kinds_that_repeat_their_name_are_known() {
        let fixture = fixture().await;
        let objects: &Objects = &fixture;
        for resource in ALL {
            let metadata = json!({"name": "the-name", "uid": "u"});
            let mut object = json!({"metadata": metadata, "spec": {"template": {"spec": {}}}});
            kind_of(&objects.storage, resource).unwrap().prepare_for_create(&mut object);
            let is_repeated = object.to_string().matches("the-name").count() > 1;
            assert_eq!(is_repeated, repeats_name(resource), "{resource}");
        }
    }
}
