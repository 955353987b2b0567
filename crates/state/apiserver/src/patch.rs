//! Patches objects.

use std::borrow::Cow;

use futures::future::BoxFuture;
use pontoon_admission::Operation;
use pontoon_model::object::Object;
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use pontoon_model::{bookkeeping, patch};

use crate::admission::chain::Chain;
use crate::admission::interception::{as_requested, in_intercepted_version};
use crate::apply::applied_version;
use crate::body::{check_depth, meta_text, metadata_mut};
use crate::error::{object_error, patch_error};
use crate::kind::scale_of;
use crate::next_version::{NewVersion, next_version};
use crate::object_ref::ObjectRef;
use crate::objects::Objects;
use crate::options::{Patch, WriteOptions, WrittenPart};
use crate::ownership::{Ownership, StoredVersion};
use crate::scale::check_scale;
use crate::status::with_patched_status;
use crate::update::{check_subresource, is_plain_status};
use crate::writer::{Decision, FirstVersion, ObjectWrite};

impl Objects {
    /// Patches an object, its status or its scale, or applies a configuration to it. Retries after
    /// concurrent changes, unless the patch has a resourceVersion.
    #[expect(
        clippy::too_many_arguments,
        reason = "the parameters of an API request; a struct would only rename them"
    )]
    pub fn patch<'a>(
        &'a self,
        resource: &'static Resource,
        namespace: Option<&'a str>,
        name: &'a str,
        patch: &'a Patch,
        sub: WrittenPart,
        options: &'a WriteOptions,
    ) -> BoxFuture<'a, Result<Object, Status>> {
        Box::pin(async move {
            if sub == WrittenPart::Scale || resource.is_custom {
                check_subresource(resource, sub)?;
            }
            let target = ObjectRef { resource, namespace, name };
            let target =
                in_intercepted_version(&self.storage, &self.caller, target, Operation::Update)
                    .await?;
            let write =
                self.under_one_definition(target.resource, (), move |objects, ()| async move {
                    objects.patch_pinned(target, patch, sub, options).await
                });
            as_requested(resource, write.await?)
        })
    }

    async fn patch_pinned(
        &self,
        target: ObjectRef<'_>,
        patch: &Patch,
        sub: WrittenPart,
        options: &WriteOptions,
    ) -> Result<Object, Status> {
        let chain = &self.chain(target, Operation::Update, sub, options)?;
        chain.kind.check_patch(patch)?;
        let decide = move |current: Object| -> Decision<'_> {
            Box::pin(async move {
                if let Patch::Merge(patch) = patch
                    && is_plain_status(chain)
                    && let Some(patched) = with_patched_status(chain, &current, patch)?
                {
                    return Ok(ObjectWrite::Replace(patched));
                }
                let new = patched_version(chain, &current, patch)?;
                next_version(self.allocator(), chain, &current, new).await
            })
        };
        let first = FirstVersion::Read(chain.first_read());
        self.writer().change(target, first, options.dry_run, Box::new(decide)).await
    }
}

/// The object, or its Scale, after the patch.
pub(crate) fn patched_version<'c>(
    chain: &Chain<'c>,
    current: &Object,
    patch: &Patch,
) -> Result<NewVersion<'c>, Status> {
    let old = StoredVersion::decode(current)?;
    let is_scale = chain.sub == WrittenPart::Scale;
    let mut value = match patch {
        Patch::Apply(configuration) => return applied_version(chain, old, configuration),
        _ if is_scale => scale_of(&*chain.kind, &old.value)?,
        _ if changes_managed_fields(patch) => current.value().map_err(|e| object_error(&e))?,
        _ => old.value.clone(),
    };
    if chain.hides_bookkeeping() {
        // The patch was written for the object that the client sees.
        bookkeeping::remove(&mut value);
    }
    let lacked_replicas = is_scale && value["spec"]["replicas"].is_null();
    let applied = match patch {
        Patch::Json(operations) => patch::json(&mut value, operations),
        // A Scale has no lists, so a merge patch does the same.
        Patch::Strategic(patch) if !is_scale => {
            patch::strategic(current.resource, &mut value, patch)
        }
        Patch::Merge(patch) | Patch::Strategic(patch) => patch::merge(&mut value, patch),
        Patch::Apply(_) => Ok(()),
    };
    applied.map_err(|e| patch_error(&e))?;
    if matches!(patch, Patch::Json(_)) {
        check_depth(&value)?;
    }
    // Otherwise `"metadata": null` would remove all labels, owners and finalizers.
    if meta_text(&value, "name").is_empty() {
        return Err(Status::bad_request(format!(
            "the name of the object ({} based on URL) was undeterminable: name must be provided",
            current.meta.name
        )));
    }
    if is_scale {
        // kube-apiserver ignores the type in a strategic patch. Ansible sends the workload's kind.
        if matches!(patch, Patch::Strategic(_)) {
            value["apiVersion"] = "autoscaling/v1".into();
            value["kind"] = "Scale".into();
        }
        check_scale(&value)?;
    } else {
        chain.decode(&mut value, Some(&old.value))?;
        chain.ignore_bookkeeping(&mut value);
    }
    if lacked_replicas && value["spec"]["replicas"].is_null() {
        return Err(Status::bad_request("the spec replicas field cannot be empty"));
    }
    let sent = metadata_mut(&mut value).remove("managedFields");
    let ownership = match current.resource.is_unversioned() {
        // Their entries belong to versions.
        true => Ownership::Determined(old.managed_fields.clone()),
        false => Ownership::changed_by(chain.options, sent.map(Cow::Owned)),
    };
    Ok(NewVersion { old, value, ownership })
}

/// Whether a patch reads or writes `managedFields`, as `kubectl` does to move from client-side to
/// server-side apply.
fn changes_managed_fields(patch: &Patch) -> bool {
    let is_in_path = |path: &str| {
        matches!(path, "" | "/metadata") || path.starts_with("/metadata/managedFields")
    };
    match patch {
        Patch::Json(operations) => {
            let operations = operations.as_array().into_iter().flatten();
            let mut paths = operations.flat_map(|o| [o.get("path"), o.get("from")]).flatten();
            paths.any(|path| path.as_str().is_some_and(is_in_path))
        }
        Patch::Merge(patch) | Patch::Strategic(patch) => {
            patch.pointer("/metadata/managedFields").is_some()
        }
        Patch::Apply(_) => false,
    }
}
