//! What `apiserver` calls: a step of its admission chain, and the client of conversion webhooks.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use k8s_openapi::api::admissionregistration::v1::WebhookClientConfig;
use pontoon_admission::{Endpoint, RESOURCES, check_access_to_parameters};
use pontoon_apiserver::{
    AdmissionPlugin, AdmissionRequest, BuiltInMutation, ConversionWebhooks, Objects, Operation,
};
use pontoon_http::NodeProxy;
use pontoon_model::resource::{
    MUTATING_ADMISSION_POLICIES, MUTATING_ADMISSION_POLICY_BINDINGS, Resource,
    VALIDATING_ADMISSION_POLICIES, VALIDATING_ADMISSION_POLICY_BINDINGS,
};
use pontoon_model::status::Status;
use pontoon_model::validate::ErrorList;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use crate::client::Client;
use crate::compute::Computer;
use crate::following::{FollowedConfigurations, FollowedRoles};
use crate::metrics::Metrics;
use crate::mutate::mutate;
use crate::subject::{Shared, Subject};
use crate::validate::validate;

const CONVERSION_TIMEOUT: Duration = Duration::from_secs(30);
/// A ConversionReview may grow by this factor, and by [`CONVERSION_SPARE_BYTES`].
const CONVERSION_GROWTH: usize = 4;
const CONVERSION_SPARE_BYTES: usize = 3 << 20;

/// Returns the same objects, whose writes pass the cluster's webhooks and policies. From now on,
/// `objects` calls conversion webhooks, too. `nodes` leads to the pods of Services. Requires a tokio
/// runtime.
pub fn start(
    objects: &Objects,
    nodes: Arc<dyn NodeProxy>,
    shutdown: &CancellationToken,
) -> Objects {
    let shared = Arc::new(Shared {
        objects: objects.clone(),
        client: Client::start(objects, nodes, shutdown),
        computer: Computer::default(),
        roles: FollowedRoles::new(objects, shutdown),
        metrics: Metrics::register(),
    });
    objects.kinds().set_conversion_webhooks(Arc::new(Conversions(Arc::downgrade(&shared))));
    let configurations = FollowedConfigurations::start(objects, shutdown);
    objects.with_plugin(Arc::new(Admission { shared, configurations }))
}

struct Admission {
    shared: Arc<Shared>,
    configurations: FollowedConfigurations,
}

impl AdmissionPlugin for Admission {
    fn intercepts(&self, resource: &Resource, subresource: &str, operation: Operation) -> bool {
        if RESOURCES.contains(&resource) {
            return subresource.is_empty() && operation != Operation::Delete;
        }
        self.configurations.is_unknown_or(|all| {
            all.may_mutate(resource, subresource, operation)
                || all.may_validate(resource, subresource, operation)
        })
    }

    fn mutate<'a>(
        &'a self,
        request: &'a AdmissionRequest<'a>,
        object: Option<&'a mut Value>,
        built_in: &'a dyn BuiltInMutation,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            if RESOURCES.contains(&request.resource) {
                return Ok(());
            }
            let all = self.configurations.get().await?;
            if all.may_mutate(request.resource, request.subresource, request.operation) {
                let mut subject = Subject::new(&self.shared, request, object.as_deref());
                mutate(&all, &mut subject, built_in).await?;
                if let (Some(object), Some(mutated)) = (object, subject.into_object()) {
                    *object = mutated;
                }
            }
            Ok(())
        })
    }

    fn validate<'a>(
        &'a self,
        request: &'a AdmissionRequest<'a>,
        object: Option<&'a Value>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            if RESOURCES.contains(&request.resource) {
                return self.check_parameters(request, object.unwrap_or(&Value::Null)).await;
            }
            let all = self.configurations.get().await?;
            if !all.may_validate(request.resource, request.subresource, request.operation) {
                return Ok(());
            }
            validate(&all, &mut Subject::new(&self.shared, request, object)).await
        })
    }
}

impl Admission {
    /// Refuses a policy or a binding that names parameters which its author cannot read.
    async fn check_parameters(
        &self,
        request: &AdmissionRequest<'_>,
        object: &Value,
    ) -> Result<(), Status> {
        let (resource, spec, objects) = (request.resource, &object["spec"], &self.shared.objects);
        let is_unchanged = |old: &Value| {
            ["paramKind", "paramRef", "policyName"]
                .iter()
                .all(|f| spec.get(f) == old["spec"].get(f))
        };
        if request.user.is_master() || spec.is_null() || request.old.is_some_and(is_unchanged) {
            return Ok(());
        }
        let bound = [
            (MUTATING_ADMISSION_POLICY_BINDINGS, MUTATING_ADMISSION_POLICIES),
            (VALIDATING_ADMISSION_POLICY_BINDINGS, VALIDATING_ADMISSION_POLICIES),
        ];
        let stored;
        let (policy, binding) = match bound.into_iter().find(|(bindings, _)| *bindings == resource)
        {
            None => (spec, None),
            Some((_, policies)) => {
                let name = spec["policyName"].as_str().unwrap_or_default();
                let policy = objects.get(policies, None, name).await.ok();
                stored = policy.and_then(|policy| policy.value().ok()).unwrap_or_default();
                (&stored["spec"], Some(spec))
            }
        };
        let (roles, registry) =
            (self.shared.roles.get().await?, objects.kinds().loaded_registry().await?);
        let mut errors = ErrorList::default();
        check_access_to_parameters(request.user, &roles, &registry, policy, binding, &mut errors);
        match errors.into_causes() {
            causes if causes.is_empty() => Ok(()),
            causes => Err(Status::invalid(resource, request.name, causes)),
        }
    }
}

/// Weak, because the objects that hold it are what its client reads.
struct Conversions(Weak<Shared>);

impl ConversionWebhooks for Conversions {
    fn post<'a>(
        &'a self,
        config: &'a WebhookClientConfig,
        review: Vec<u8>,
    ) -> BoxFuture<'a, Result<Bytes, String>> {
        async move {
            let shared = self.0.upgrade().ok_or("this manager is stopping")?;
            let max_bytes = review.len() * CONVERSION_GROWTH + CONVERSION_SPARE_BYTES;
            let (endpoint, started) = (Endpoint::new(config), std::time::Instant::now());
            let result = shared.client.post(&endpoint, review, CONVERSION_TIMEOUT, max_bytes).await;
            shared.metrics.note_conversion(started.elapsed(), result.is_ok());
            result
        }
        .boxed()
    }
}
