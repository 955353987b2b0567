//! [`AdmissionPlugin`]: the steps of admission that other crates add to the chain, such as
//! webhooks, policies, and the guard against escalation.

use futures::future::BoxFuture;
use pontoon_admission::Operation;
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use pontoon_rbac::Identity;
use serde_json::Value;

use crate::admission::client::ClientRequest;

/// Everything about a request but its new object.
#[derive(Clone, Copy, Debug)]
pub struct AdmissionRequest<'r> {
    pub user: &'r Identity,
    /// A patch or an apply is an `Update`, or a `Create`.
    pub operation: Operation,
    /// In the version of the request, as the objects are.
    pub resource: &'static Resource,
    /// Empty for the object itself. [`Resource::subresource`] has the kind of its objects.
    pub subresource: &'r str,
    /// `None` for a resource without namespaces, and so for a Namespace, too.
    pub namespace: Option<&'r str>,
    /// Empty while an object with `generateName` is mutated.
    pub name: &'r str,
    pub dry_run: bool,
    /// The `CreateOptions`, `UpdateOptions` or `DeleteOptions`; null for `Connect`.
    pub options: &'r Value,
    /// The stored object, or its Scale, for `Update` and `Delete`. The write depends on this
    /// version, so nobody can change it in between.
    pub old: Option<&'r Value>,
    /// Takes warnings and audit annotations.
    pub client: &'r ClientRequest,
}

/// What the chain itself does to an object, for a plugin that changes it.
pub trait BuiltInMutation: Send + Sync {
    /// Decodes and defaults the object. To be called after each patch.
    ///
    /// # Errors
    /// 500 if it is no longer an object of its kind.
    fn set_defaults(&self, object: &mut Value) -> Result<(), Status>;

    /// Runs the built-in mutation again, so that an injected container gets its token and its
    /// limits. To be called once if the first round has changed the object, before the second.
    fn reinvoke<'a>(&'a self, object: &'a mut Value) -> BoxFuture<'a, Result<(), Status>>;
}

/// A step of admission. No lock is held while it runs. Its objects have no `managedFields`.
pub trait AdmissionPlugin: Send + Sync {
    /// Whether the plugin may have something to say about such a request. It is asked for each
    /// write, so it must be quick. After `false` the plugin is not called, and the object may never
    /// be decoded.
    fn intercepts(&self, resource: &Resource, subresource: &str, operation: Operation) -> bool;

    /// Changes the object, or rejects the request. A deletion has no object.
    fn mutate<'a>(
        &'a self,
        _request: &'a AdmissionRequest<'a>,
        _object: Option<&'a mut Value>,
        _built_in: &'a dyn BuiltInMutation,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async { Ok(()) })
    }

    /// Rejects the request, or lets it pass. The object is valid, and as it will be stored.
    fn validate<'a>(
        &'a self,
        request: &'a AdmissionRequest<'a>,
        object: Option<&'a Value>,
    ) -> BoxFuture<'a, Result<(), Status>>;
}
