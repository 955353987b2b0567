//! Updates objects.

use std::borrow::Cow;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::PodStatus;
use pontoon_admission::Operation;
use pontoon_codec::Codec;
use pontoon_model::object::Object;
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use serde_json::{Value, json};

use crate::admission::chain::Chain;
use crate::body::{meta_text, metadata_mut};
use crate::error::invalid_value;
use crate::next_version::{NewVersion, next_version};
use crate::object_ref::ObjectRef;
use crate::objects::Objects;
use crate::options::{WriteOptions, WrittenPart};
use crate::ownership::{Ownership, StoredVersion};
use crate::scale::check_scale;
use crate::status::{replace_status, with_status};
use crate::writer::{Decision, FirstVersion, ObjectWrite};

impl Objects {
    /// Replaces an object, its status or its scale. Fails with Conflict if the body has an outdated
    /// resourceVersion.
    #[expect(
        clippy::too_many_arguments,
        reason = "the parameters of an API request; a struct would only rename them"
    )]
    pub fn update<'a>(
        &'a self,
        resource: &'static Resource,
        namespace: Option<&'a str>,
        name: &'a str,
        body: Value,
        sub: WrittenPart,
        options: &'a WriteOptions,
    ) -> BoxFuture<'a, Result<Object, Status>> {
        Box::pin(async move {
            check_subresource(resource, sub)?;
            let target = ObjectRef { resource, namespace, name };
            let write =
                self.under_one_definition(resource, body, move |objects, body| async move {
                    objects.update_pinned(target, body, sub, options).await
                });
            write.await
        })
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
            chain.ignore_bookkeeping(&mut body);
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
                next_version(self.allocator(), chain, &current, new).await
            })
        };
        let first = FirstVersion::Read(chain.first_read());
        self.writer().change(target, first, options.dry_run, Box::new(decide)).await
    }

    /// [`Objects::update`] of the status of the pod with the UID of this cached version, which
    /// saves reading it.
    pub fn update_pod_status<'a>(
        &'a self,
        pod: &'a Object,
        status: &'a PodStatus,
        options: &'a WriteOptions,
    ) -> BoxFuture<'a, Result<Object, Status>> {
        Box::pin(async move {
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
                    Box::pin(next_version(self.allocator(), chain, &current, new)).await
                })
            };
            let first = FirstVersion::Cached(pod.clone());
            self.writer().change(target, first, options.dry_run, Box::new(decide)).await
        })
    }
}

/// Whether the write replaces a status that neither the kind nor a plugin looks at.
pub(crate) fn is_plain_status(chain: &Chain<'_>) -> bool {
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
