//! Deletes objects, immediately or gracefully.

use futures::StreamExt;
use futures::future::BoxFuture;
use jiff::SignedDuration;
use pontoon_admission::Operation;
use pontoon_model::names::{FINALIZER_FOREGROUND, FINALIZER_ORPHAN};
use pontoon_model::object::Object;
use pontoon_model::resource::{Admission, CUSTOM_RESOURCE_DEFINITIONS, Resource};
use pontoon_model::status::Status;
use pontoon_store::{Compare, Read};
use serde_json::{Value, json};

use crate::additions::TxnAdditions;
use crate::admission::interception::{as_requested, in_intercepted_version};
use crate::allocation::AllocationChanges;
use crate::allocation::networks::finalizer_of_network;
use crate::clock;
use crate::error::object_error;
use crate::merge::increment_generation;
use crate::object_ref::ObjectRef;
use crate::objects::Objects;
use crate::options::{DeleteOptions, ListOptions, Propagation};
use crate::storage::list::List;
use crate::writer::{Decision, FirstVersion, ObjectWrite, WriteOutcome};

/// How many objects of a collection are deleted concurrently.
const CONCURRENCY: usize = 32;

impl Objects {
    /// Deletes an object. Running pods, objects with finalizers and namespaces only get a
    /// `deletionTimestamp`, and are removed later. Returns the new or last state.
    pub fn delete<'a>(
        &'a self,
        resource: &'static Resource,
        namespace: Option<&'a str>,
        name: &'a str,
        options: &'a DeleteOptions,
    ) -> BoxFuture<'a, Result<Object, Status>> {
        Box::pin(async move {
            if resource.protected_names.contains(&name) {
                let why = format!("this {} may not be deleted", resource.singular);
                return Err(Status::forbidden(resource, name, &why));
            }
            let target = ObjectRef { resource, namespace, name };
            let target =
                in_intercepted_version(&self.storage, &self.caller, target, Operation::Delete)
                    .await?;
            let plugins = self.caller.intercept_deletion(target, options);
            let (plugins, is_network) =
                (plugins.as_ref(), resource.admits(Admission::NetworkAllocation));
            let decide = move |current: Object| -> Decision<'_> {
                Box::pin(async move {
                    let finalizer = match is_network {
                        true => Box::pin(finalizer_of_network(&self.storage, &current)).await?,
                        false => None,
                    };
                    let write = deletion_with(&current, options, finalizer)?;
                    if let Some(plugins) = plugins {
                        Box::pin(plugins.admit_deletion(&current)).await?;
                    }
                    Ok(write)
                })
            };
            let read =
                if is_network || plugins.is_some() { Read::Linearizable } else { Read::Local };
            let first = FirstVersion::Read(read);
            as_requested(
                resource,
                self.writer().change(target, first, options.dry_run, Box::new(decide)).await?,
            )
        })
    }

    /// Deletes an object if another one still has this resourceVersion, in one transaction. This is
    /// how the pods of a fenced node are removed, so no plugin is asked.
    ///
    /// # Errors
    /// 409 if one of them has changed meanwhile.
    pub fn delete_if_unchanged<'a>(
        &'a self,
        target: ObjectRef<'a>,
        options: &'a DeleteOptions,
        other: ObjectRef<'a>,
        resource_version: u64,
    ) -> BoxFuture<'a, Result<Object, Status>> {
        Box::pin(async move {
            let read = Read::Linearizable;
            let current =
                self.storage.load(target.resource, target.namespace, target.name, read).await?;
            let write = deletion(&current, options)?;
            let other_key = other.resource.key(other.namespace, other.name);
            let conditions = vec![Compare::unchanged(other_key, resource_version)];
            let additions = TxnAdditions { conditions, ..TxnAdditions::default() };
            match self.writer().write(&current, write, additions, read, options.dry_run).await? {
                WriteOutcome::Done(deleted) => Ok(deleted),
                WriteOutcome::Conflict | WriteOutcome::Allocated(..) => {
                    Err(Status::stale(other.resource, other.name))
                }
            }
        })
    }

    /// Deletes the selected objects and returns them. Plugins are asked about each.
    pub fn delete_collection<'a>(
        &'a self,
        resource: &'static Resource,
        namespace: Option<&'a str>,
        selection: &'a ListOptions,
        options: &'a DeleteOptions,
    ) -> BoxFuture<'a, Result<List, Status>> {
        Box::pin(async move {
            let list = self.list(resource, namespace, selection).await?;
            let deletions = futures::stream::iter(list.items.clone()).map(|object| async move {
                let (namespace, name) =
                    (object.meta.namespace.as_deref(), object.meta.name.as_str());
                match self.delete(resource, namespace, name, options).await {
                    Err(status) if !status.is_not_found() => Err(status),
                    _ => Ok(()),
                }
            });
            let mut deletions = deletions.buffer_unordered(CONCURRENCY);
            while let Some(done) = deletions.next().await {
                done?;
            }
            Ok(list)
        })
    }
}

/// The write that removes the object, or marks it as terminating.
pub(crate) fn deletion(current: &Object, options: &DeleteOptions) -> Result<ObjectWrite, Status> {
    let finalizer = None;
    deletion_with(current, options, finalizer)
}

/// [`deletion`] of an object that gets this finalizer, if it does not have it yet.
fn deletion_with(
    current: &Object,
    options: &DeleteOptions,
    finalizer: Option<&str>,
) -> Result<ObjectWrite, Status> {
    check_preconditions(current, options)?;
    let (mut value, managed_fields) =
        current.value_and_managed_fields().map_err(|e| object_error(&e))?;
    let propagation = options.propagation.or_else(|| default_propagation(current));
    set_propagation_finalizer(&mut value, propagation);
    if let Some(finalizer) = finalizer.filter(|new| !finalizers(&value).contains(new)) {
        let mut list = finalizers(&value);
        list.push(finalizer);
        let list = json!(list);
        value["metadata"]["finalizers"] = list;
    }
    if current.resource == CUSTOM_RESOURCE_DEFINITIONS && !current.meta.is_terminating() {
        // Its objects are deleted first.
        pontoon_crd::prepare_for_delete(&mut value, &clock::now());
    }
    if current.resource.has_finalize() {
        return Ok(terminate(current, value, managed_fields));
    }
    let grace_seconds = current.resource.strategy.grace_period(&value, options.grace_seconds);
    let has_finalizers = !finalizers(&value).is_empty();
    if grace_seconds == 0 && !has_finalizers {
        return Ok(ObjectWrite::Delete);
    }
    let timestamp_changed = set_deletion_timestamp(current, &mut value, grace_seconds);
    let old_finalizers: Vec<&str> = current.meta.finalizers.iter().map(String::as_str).collect();
    if !timestamp_changed && finalizers(&value) == old_finalizers {
        return Ok(ObjectWrite::Unchanged);
    }
    Ok(ObjectWrite::Put(value, managed_fields, AllocationChanges::default()))
}

fn check_preconditions(current: &Object, options: &DeleteOptions) -> Result<(), Status> {
    let meta = &current.meta;
    let conflict = |why: String| Err(Status::conflict(current.resource, &meta.name, &why));
    if let Some(uid) = options.uid.as_deref().filter(|uid| *uid != meta.uid) {
        return conflict(format!(
            "Precondition failed: UID in precondition: {uid}, UID in object meta: {}",
            meta.uid
        ));
    }
    if let Some(version) = options.resource_version.filter(|v| *v != meta.resource_version) {
        return conflict(format!(
            "Precondition failed: ResourceVersion in precondition: {version}, ResourceVersion in object meta: {}",
            meta.resource_version
        ));
    }
    Ok(())
}

/// The write that deletes a namespace, or another kind with `spec.finalizers`. The object is
/// Terminating until all its finalizers are removed.
fn terminate(current: &Object, mut value: Value, managed_fields: Option<String>) -> ObjectWrite {
    let spec_finalizers = value["spec"]["finalizers"].as_array();
    let has_spec_finalizers = spec_finalizers.is_some_and(|list| !list.is_empty());
    let has_finalizers = has_spec_finalizers || !finalizers(&value).is_empty();
    if current.meta.is_terminating() {
        return if has_finalizers { ObjectWrite::Unchanged } else { ObjectWrite::Delete };
    }
    if !has_finalizers {
        return ObjectWrite::Delete;
    }
    value["metadata"]["deletionTimestamp"] = json!(clock::now());
    value["status"]["phase"] = json!("Terminating");
    ObjectWrite::Put(value, managed_fields, AllocationChanges::default())
}

fn finalizers(value: &Value) -> Vec<&str> {
    let list = value["metadata"]["finalizers"].as_array();
    list.into_iter().flatten().filter_map(Value::as_str).collect()
}

/// The policy of a kind whose dependents stay by default, unless an earlier request has set one.
fn default_propagation(current: &Object) -> Option<Propagation> {
    let has_policy =
        current.meta.finalizers.iter().any(|f| f == FINALIZER_FOREGROUND || f == FINALIZER_ORPHAN);
    (current.resource.orphans_by_default && !has_policy).then_some(Propagation::Orphan)
}

/// Sets the finalizer that tells the garbage collector the propagation policy.
fn set_propagation_finalizer(value: &mut Value, propagation: Option<Propagation>) {
    let Some(propagation) = propagation else { return };
    let finalizer = match propagation {
        Propagation::Background => None,
        Propagation::Foreground => Some(FINALIZER_FOREGROUND),
        Propagation::Orphan => Some(FINALIZER_ORPHAN),
    };
    let is_other = |f: &&str| ![FINALIZER_FOREGROUND, FINALIZER_ORPHAN].contains(f);
    let mut list: Vec<String> =
        finalizers(value).into_iter().filter(is_other).map(str::to_owned).collect();
    list.extend(finalizer.map(str::to_owned));
    if list.is_empty() {
        if let Some(meta) = value["metadata"].as_object_mut() {
            meta.remove("finalizers");
        }
    } else {
        value["metadata"]["finalizers"] = json!(list);
    }
}

/// Sets the `deletionTimestamp`, which is the end of the grace period. If the object is terminating
/// already, the timestamp can only be moved to an earlier time. Returns whether it was changed.
fn set_deletion_timestamp(current: &Object, value: &mut Value, grace_seconds: i64) -> bool {
    if let Some(old_deadline) = current.meta.deletion_timestamp {
        let old_grace_seconds = current.meta.deletion_grace_period_seconds.unwrap_or(0);
        if grace_seconds >= old_grace_seconds {
            return false;
        }
        // The shorter grace period, too, counts from the first request. Its end may be over: so the
        // timestamp always tells when that request was.
        let difference = SignedDuration::from_secs(old_grace_seconds - grace_seconds);
        let deadline = old_deadline.checked_sub(difference).unwrap_or(old_deadline);
        value["metadata"]["deletionTimestamp"] = json!(pontoon_model::object::timestamp(deadline));
    } else {
        value["metadata"]["deletionTimestamp"] = json!(clock::in_seconds(grace_seconds));
        // A new generation of a definition would end the watches that are to see its objects go.
        if value["metadata"]["generation"].is_i64()
            && current.resource != CUSTOM_RESOURCE_DEFINITIONS
        {
            increment_generation(value);
        }
    }
    value["metadata"]["deletionGracePeriodSeconds"] = json!(grace_seconds);
    true
}
