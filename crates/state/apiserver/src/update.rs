//! Updates objects.

use std::borrow::Cow;

use k8s_openapi::api::core::v1::PodStatus;
use pontoon_admission::Operation;
use pontoon_model::codec::Codec;
use pontoon_model::object::Object;
use pontoon_model::resource::{Admission, Resource};
use pontoon_model::status::Status;
use pontoon_store::Read;
use serde_json::{Value, json};

use crate::allocation::AllocationChanges;
use crate::body::{meta_text, metadata_mut};
use crate::chain::Chain;
use crate::change::{Decision, FirstVersion, ObjectRef, ObjectWrite};
use crate::error::invalid_value;
use crate::merge::{check_identity, increment_generation};
use crate::objects::Objects;
use crate::options::{WriteOptions, WrittenPart};
use crate::ownership::{Ownership, StoredVersion};
use crate::scale::check_scale;
use crate::status::{replace_status, with_status};
use crate::{added_hosts, networks};

/// A new version of an object, or its new Scale. It is decoded, but has yet to pass the chain.
pub(crate) struct NewVersion<'n> {
    pub(crate) old: StoredVersion,
    /// Without `managedFields`.
    pub(crate) value: Value,
    pub(crate) ownership: Ownership<'n>,
}

impl Objects {
    /// Replaces an object, its status or its scale. Fails with Conflict if the body has an outdated
    /// resourceVersion.
    #[expect(
        clippy::too_many_arguments,
        reason = "the parameters of an API request; a struct would only rename them"
    )]
    pub async fn update(
        &self,
        resource: &'static Resource,
        namespace: Option<&str>,
        name: &str,
        body: Value,
        sub: WrittenPart,
        options: &WriteOptions,
    ) -> Result<Object, Status> {
        check_subresource(resource, sub)?;
        let target = ObjectRef { resource, namespace, name };
        let write = self.under_one_definition(resource, body, move |objects, body| async move {
            objects.update_pinned(target, body, sub, options).await
        });
        write.await
    }

    async fn update_pinned(
        &self,
        target: ObjectRef<'_>,
        mut body: Value,
        sub: WrittenPart,
        options: &WriteOptions,
    ) -> Result<Object, Status> {
        let chain = &self.chain(target, Operation::Update, sub, options)?;
        if sub == WrittenPart::Scale {
            check_scale(&body)?;
        } else {
            chain.decode(&mut body, None)?;
        }
        // They are as large as the rest, which each attempt copies.
        let sent = metadata_mut(&mut body).remove("managedFields");
        let (body, sent) = (&body, sent.as_ref());
        let decide = move |current: Object| -> Decision<'_> {
            Box::pin(async move {
                check_resource_version(chain, target.name, body)?;
                if is_plain_status(chain)
                    && let Some(updated) = with_status(&current, body, options)?
                {
                    return Ok(ObjectWrite::Replace(updated));
                }
                let old = StoredVersion::decode(&current)?;
                let ownership = Ownership::changed_by(options, sent.map(Cow::Borrowed));
                let new = NewVersion { old, value: body.clone(), ownership };
                self.next_version(chain, &current, new).await
            })
        };
        let first = FirstVersion::Read(chain.first_read());
        self.change(target, first, options.dry_run, Box::new(decide)).await
    }

    /// [`Objects::update`] of the status of the pod with the UID of this cached version, which
    /// saves reading it.
    pub async fn update_pod_status(
        &self,
        pod: &Object,
        status: &PodStatus,
        options: &WriteOptions,
    ) -> Result<Object, Status> {
        let target = ObjectRef::of(pod);
        let chain = &self.chain(target, Operation::Update, WrittenPart::Status, options)?;
        let decide = move |current: Object| -> Decision<'_> {
            Box::pin(async move {
                if current.meta.uid == pod.meta.uid
                    && is_plain_status(chain)
                    && let Some(updated) =
                        replace_status(&current, status.to_json_value(), options)?
                {
                    return Ok(ObjectWrite::Replace(updated));
                }
                let meta = &pod.meta;
                let value = json!({
                    "metadata": {"namespace": meta.namespace, "name": meta.name, "uid": meta.uid},
                    "apiVersion": "v1", "kind": "Pod", "status": status.to_json_value(),
                });
                let old = StoredVersion::decode(&current)?;
                let new =
                    NewVersion { old, value, ownership: Ownership::changed_by(options, None) };
                // Boxed, because it is many times as large as the rest of this future.
                Box::pin(self.next_version(chain, &current, new)).await
            })
        };
        let first = FirstVersion::Cached(pod.clone());
        self.change(target, first, options.dry_run, Box::new(decide)).await
    }

    /// Passes a new version through the chain. The result replaces the object, or deletes it if it
    /// is terminating and has no finalizers left.
    pub(crate) async fn next_version(
        &self,
        chain: &Chain<'_>,
        current: &Object,
        new: NewVersion<'_>,
    ) -> Result<ObjectWrite, Status> {
        let (resource, kind, sub) = (current.resource, &*chain.kind, chain.sub);
        let NewVersion { old: stored, value: new, ownership } = new;
        let (old, known_owners) = (&stored.value, ownership.owners(&stored));
        check_identity(&new, current)?;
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
        let (name, read) = (current.meta.name.as_str(), Read::Linearizable);
        let is_in_networks = resource.admits(Admission::Networks);
        let allocations = if sub == WrittenPart::None {
            self.allocate(resource, name, &mut merged, Some(old), read).await?
        } else if is_in_networks && sub.changes_annotations() {
            self.join_networks(resource, name, &mut merged, Some(old), read).await?
        } else if is_in_networks && sub == WrittenPart::Status {
            networks::leave_ended(resource, &mut merged)
        } else {
            AllocationChanges::default()
        };
        chain.approve(&merged, Some(old)).await?;
        Ok(ObjectWrite::Put(merged, owners, allocations))
    }
}

/// Whether the write replaces a status that neither the kind nor a plugin looks at.
fn is_plain_status(chain: &Chain<'_>) -> bool {
    chain.sub == WrittenPart::Status && chain.kind.has_plain_status() && !chain.is_intercepted()
}

/// 404 unless the resource has the subresource.
pub(crate) fn check_subresource(resource: &Resource, sub: WrittenPart) -> Result<(), Status> {
    if sub == WrittenPart::None || resource.subresource(sub.name()).is_some() {
        return Ok(());
    }
    Err(Status::no_such_path())
}

/// 422 for an update without a resourceVersion, if the kind needs one.
fn check_resource_version(chain: &Chain<'_>, name: &str, body: &Value) -> Result<(), Status> {
    let is_needed = chain.kind.needs_resource_version() && chain.sub != WrittenPart::Scale;
    if !is_needed || !matches!(meta_text(body, "resourceVersion"), "" | "0") {
        return Ok(());
    }
    let cause = invalid_value("metadata.resourceVersion", "0", "must be specified for an update");
    // Kubernetes names the resource here, not the kind.
    let Resource { group, plural, .. } = chain.resource();
    Err(Status::invalid_kind(group, plural, name, vec![cause.into()]))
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
