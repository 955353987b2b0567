//! A plugin for tests, which stands for a webhook and records what it is asked.

use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use serde_json::{Value, json};

use crate::{AdmissionPlugin, AdmissionRequest, BuiltInMutation, Objects, Operation};

type Mutate = Box<dyn Fn(&mut Value) + Send + Sync>;
type Validate = Box<dyn Fn() -> BoxFuture<'static, Result<(), Status>> + Send + Sync>;

#[derive(Default)]
pub(super) struct Hook {
    mutate: Option<Mutate>,
    validate: Option<Validate>,
    calls: Mutex<Vec<Value>>,
}

impl Hook {
    pub(super) fn mutating(mutate: impl Fn(&mut Value) + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { mutate: Some(Box::new(mutate)), ..Self::default() })
    }

    pub(super) fn validating<F>(validate: impl Fn() -> F + Send + Sync + 'static) -> Arc<Self>
    where
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let validate: Validate = Box::new(move || Box::pin(validate()));
        Arc::new(Self { validate: Some(validate), ..Self::default() })
    }

    pub(super) fn denying() -> Arc<Self> {
        Self::validating(|| async { Err(Status::bad_request("denied by the hook")) })
    }

    /// The objects, with this hook.
    pub(super) fn on(self: &Arc<Self>, objects: &Objects) -> Objects {
        objects.with_plugin(self.clone())
    }

    /// The calls since the last time.
    pub(super) fn calls(&self) -> Vec<Value> {
        std::mem::take(&mut *self.calls.lock())
    }

    fn record(&self, request: &AdmissionRequest<'_>, object: Option<&Value>) {
        self.calls.lock().push(json!({
            "user": request.user.user, "operation": format!("{:?}", request.operation),
            "version": request.resource.version, "subresource": request.subresource,
            "name": request.name, "namespace": request.namespace, "dryRun": request.dry_run,
            "options": request.options, "object": object, "old": request.old,
        }));
    }
}

impl AdmissionPlugin for Hook {
    fn intercepts(&self, _: &Resource, _: &str, _: Operation) -> bool {
        true
    }

    fn mutate<'a>(
        &'a self,
        request: &'a AdmissionRequest<'a>,
        object: Option<&'a mut Value>,
        built_in: &'a dyn BuiltInMutation,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            self.record(request, object.as_deref());
            if let (Some(mutate), Some(object)) = (&self.mutate, object) {
                mutate(object);
                built_in.set_defaults(object)?;
                built_in.reinvoke(object).await?;
            }
            Ok(())
        })
    }

    fn validate<'a>(
        &'a self,
        request: &'a AdmissionRequest<'a>,
        object: Option<&'a Value>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        self.record(request, object);
        request.client.warn("seen by the hook".to_owned());
        request.client.annotate("hook/name".to_owned(), request.name.to_owned());
        self.validate.as_ref().map_or_else(|| Box::pin(async { Ok(()) }) as _, |ask| ask())
    }
}
