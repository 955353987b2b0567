//! Calls the plugins that intercept a request. Deletions, and subresources whose objects are not
//! stored, have no other admission.

use futures::future::BoxFuture;
use pontoon_admission::Operation;
use pontoon_model::object::Object;
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use pontoon_model::validate;
use pontoon_store::Read;
use serde_json::Value;

use crate::admission::caller::Caller;
use crate::admission::client::ClientRequest;
use crate::admission::plugin::{AdmissionPlugin, AdmissionRequest, BuiltInMutation};
use crate::body::check_depth;
use crate::error::{mutation_error, object_error, type_error};
use crate::held::may_hold;
use crate::object_ref::ObjectRef;
use crate::options::DeleteOptions;
use crate::storage::Storage;

/// A request, and the plugins that intercept it: at least one.
pub(crate) struct Interception<'i> {
    caller: &'i Caller,
    plugins: Vec<&'i dyn AdmissionPlugin>,
    target: ObjectRef<'i>,
    subresource: &'i str,
    operation: Operation,
    options: Value,
    /// Takes the notes if the cluster itself writes.
    unread: ClientRequest,
}

impl Caller {
    /// Whether a plugin may have something to say about such a request.
    pub(crate) fn intercepts(
        &self,
        resource: &Resource,
        subresource: &str,
        operation: Operation,
    ) -> bool {
        self.plugins().any(|plugin| plugin.intercepts(resource, subresource, operation))
    }

    /// `None` if no plugin intercepts the request.
    pub(crate) fn interception<'i>(
        &'i self,
        target: ObjectRef<'i>,
        subresource: &'i str,
        operation: Operation,
        options: impl FnOnce() -> Value,
    ) -> Option<Interception<'i>> {
        if target.resource.is_unversioned() {
            return None;
        }
        let plugins = self.plugins();
        let plugins = plugins.filter(|one| one.intercepts(target.resource, subresource, operation));
        let plugins: Vec<_> = plugins.collect();
        (!plugins.is_empty()).then(|| Interception {
            caller: self,
            plugins,
            target,
            subresource,
            operation,
            options: options(),
            unread: ClientRequest::default(),
        })
    }

    /// [`Caller::interception`] of a deletion.
    pub(crate) fn intercept_deletion<'i>(
        &'i self,
        target: ObjectRef<'i>,
        options: &DeleteOptions,
    ) -> Option<Interception<'i>> {
        self.interception(target, "", Operation::Delete, || options.to_value())
    }
}

/// The target of a write in the version that plugins are to see. The garbage collector names
/// custom objects without a version: if a plugin intercepts it, it writes in the object's own.
pub(crate) async fn in_intercepted_version<'t>(
    storage: &Storage,
    caller: &Caller,
    target: ObjectRef<'t>,
    operation: Operation,
) -> Result<ObjectRef<'t>, Status> {
    let ObjectRef { resource, namespace, name } = target;
    if !resource.is_unversioned() {
        return Ok(target);
    }
    let (registry, group, plural) = (storage.kinds().registry(), resource.group, resource.plural);
    let preferred = registry.find(group, plural);
    let Some(preferred) = preferred.filter(|one| caller.intercepts(one, "", operation)) else {
        return Ok(target);
    };
    let stored = storage.load(resource, namespace, name, Read::Linearizable).await?;
    let api_version = stored.api_version();
    let version = api_version.rsplit('/').next().unwrap_or_default();
    let resource = registry.find_version(group, version, plural).unwrap_or(preferred);
    Ok(ObjectRef { resource, namespace, name })
}

/// The result of a write for a caller that has named `resource`; see
/// [`in_intercepted_version`].
pub(crate) fn as_requested(resource: &'static Resource, written: Object) -> Result<Object, Status> {
    if written.resource == resource {
        return Ok(written);
    }
    let revision = written.meta.resource_version;
    Object::from_stored(resource, written.stored(), revision).map_err(|e| object_error(&e))
}

impl Interception<'_> {
    fn request<'r>(&'r self, name: &'r str, old: Option<&'r Value>) -> AdmissionRequest<'r> {
        let resource = self.target.resource;
        AdmissionRequest {
            user: self.caller.user(),
            operation: self.operation,
            resource,
            subresource: self.subresource,
            namespace: self.target.namespace.filter(|_| resource.namespaced),
            name,
            dry_run: !self.options["dryRun"].is_null(),
            options: &self.options,
            old,
            client: self.caller.client().unwrap_or(&self.unread),
        }
    }

    /// Lets each plugin change the object.
    pub(crate) async fn mutate(
        &self,
        name: &str,
        mut object: Option<&mut Value>,
        old: Option<&Value>,
        built_in: &dyn BuiltInMutation,
    ) -> Result<(), Status> {
        let request = self.request(name, old);
        for plugin in &self.plugins {
            may_hold(plugin.mutate(&request, object.as_deref_mut(), built_in)).await?;
        }
        Ok(())
    }

    /// Asks each plugin, up to the first that rejects the request.
    pub(crate) async fn validate(
        &self,
        name: &str,
        object: Option<&Value>,
        old: Option<&Value>,
    ) -> Result<(), Status> {
        let request = self.request(name, old);
        for plugin in &self.plugins {
            may_hold(plugin.validate(&request, object)).await?;
        }
        Ok(())
    }

    /// Admits the deletion of this version of the object.
    pub(crate) async fn admit_deletion(&self, current: &Object) -> Result<(), Status> {
        let (old, _) = current.value_and_managed_fields().map_err(|e| object_error(&e))?;
        let built_in = NotStored { kind: "DeleteOptions" };
        self.mutate(self.target.name, None, Some(&old), &built_in).await?;
        self.validate(self.target.name, None, Some(&old)).await
    }
}

/// The built-in mutation of an object that is not stored. It only checks the types.
pub(crate) struct NotStored {
    pub(crate) kind: &'static str,
}

impl NotStored {
    pub(crate) fn check(&self, object: &Value) -> Result<(), Status> {
        if !object.is_object() {
            return Err(Status::bad_request("the object provided is not a JSON object"));
        }
        check_depth(object)?;
        validate::create_only(self.kind, object).map_err(|e| type_error(&e))
    }
}

impl BuiltInMutation for NotStored {
    fn set_defaults(&self, object: &mut Value) -> Result<(), Status> {
        self.check(object).map_err(|status| mutation_error(&status))
    }

    fn reinvoke<'a>(&'a self, _: &'a mut Value) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async { Ok(()) })
    }
}
