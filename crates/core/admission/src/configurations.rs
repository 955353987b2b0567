//! All webhooks and policies of a cluster, compiled.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::admissionregistration::v1 as api;
use pontoon_model::resource::{
    MUTATING_ADMISSION_POLICIES, MUTATING_ADMISSION_POLICY_BINDINGS,
    MUTATING_WEBHOOK_CONFIGURATIONS, Resource, VALIDATING_ADMISSION_POLICIES,
    VALIDATING_ADMISSION_POLICY_BINDINGS, VALIDATING_WEBHOOK_CONFIGURATIONS,
};
use pontoon_model::validate::{BadValue, ErrorList, FieldError, WrongType, read};
use serde_json::Value;

use crate::matcher::Matcher;
use crate::mutating::{self, Mutations};
use crate::policy::{Binding, Policy};
use crate::request::Operation;
use crate::validating::{self, Validations};
use crate::webhook::{self, Webhook};

/// The kinds that configure admission. They pass no webhook or policy, so that a broken one can
/// always be removed.
pub const RESOURCES: &[&Resource] = &[
    MUTATING_WEBHOOK_CONFIGURATIONS,
    VALIDATING_WEBHOOK_CONFIGURATIONS,
    MUTATING_ADMISSION_POLICIES,
    VALIDATING_ADMISSION_POLICIES,
    MUTATING_ADMISSION_POLICY_BINDINGS,
    VALIDATING_ADMISSION_POLICY_BINDINGS,
];

/// Validates an object of one of the [`RESOURCES`], but for its metadata. Others pass.
///
/// # Errors
/// If a field has the wrong type.
pub fn validate(
    resource: &Resource,
    new: &Value,
    old: Option<&Value>,
) -> Result<Vec<FieldError>, WrongType> {
    // A rule that is newer than the object must not keep its finalizers from being removed.
    let is_unchanged = |old: &Value| ["spec", "webhooks"].iter().all(|f| new.get(f) == old.get(f));
    let mut errors = ErrorList::default();
    if RESOURCES.contains(&resource) && !old.is_some_and(is_unchanged) {
        let (kind, version) = (resource.kind, resource.version);
        Configuration::read(resource, new, &mut errors).map_err(|error| WrongType {
            kind,
            version,
            reason: error.to_string(),
        })?;
    }
    Ok(errors.into_errors())
}

/// One compiled object. Cheap to clone.
#[derive(Clone, Debug)]
pub enum Configuration {
    MutatingWebhooks(Arc<[Arc<Webhook>]>),
    ValidatingWebhooks(Arc<[Arc<Webhook>]>),
    MutatingPolicy(Arc<Policy<Mutations>>),
    ValidatingPolicy(Arc<Policy<Validations>>),
    MutatingBinding(Arc<Binding>),
    ValidatingBinding(Arc<Binding>),
}

impl Configuration {
    /// Compiles an object of one of the [`RESOURCES`], and adds what is invalid to `errors`.
    ///
    /// # Errors
    /// If a field has the wrong type.
    pub fn read(
        resource: &Resource,
        object: &Value,
        errors: &mut ErrorList,
    ) -> Result<Self, BadValue> {
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        Ok(if resource == MUTATING_WEBHOOK_CONFIGURATIONS {
            let given = read::<api::MutatingWebhookConfiguration>(object)?.webhooks;
            Self::MutatingWebhooks(
                webhook::read_all(name, given.into_iter().flatten(), errors).into(),
            )
        } else if resource == VALIDATING_WEBHOOK_CONFIGURATIONS {
            let given = read::<api::ValidatingWebhookConfiguration>(object)?.webhooks;
            let given = given.into_iter().flatten().map(webhook::as_mutating);
            Self::ValidatingWebhooks(webhook::read_all(name, given, errors).into())
        } else if resource == MUTATING_ADMISSION_POLICIES {
            let spec = read::<api::MutatingAdmissionPolicy>(object)?.spec.unwrap_or_default();
            Self::MutatingPolicy(Arc::new(mutating::read(name, spec, errors)))
        } else if resource == VALIDATING_ADMISSION_POLICIES {
            let spec = read::<api::ValidatingAdmissionPolicy>(object)?.spec.unwrap_or_default();
            Self::ValidatingPolicy(Arc::new(validating::read(name, spec, errors)))
        } else if resource == MUTATING_ADMISSION_POLICY_BINDINGS {
            let spec =
                read::<api::MutatingAdmissionPolicyBinding>(object)?.spec.unwrap_or_default();
            Self::MutatingBinding(Arc::new(Binding::read_mutating(name.to_owned(), spec, errors)))
        } else {
            let spec = read::<api::ValidatingAdmissionPolicyBinding>(object)?.spec;
            Self::ValidatingBinding(Arc::new(Binding::read_validating(
                name.to_owned(),
                spec,
                errors,
            )))
        })
    }
}

/// A policy with its bindings, of which there is at least one.
pub type BoundPolicy<A> = (Arc<Policy<A>>, Vec<Arc<Binding>>);

/// What is in effect, each in the order of its calls.
#[derive(Debug, Default)]
pub struct Configurations {
    pub mutating_policies: Vec<BoundPolicy<Mutations>>,
    pub mutating_webhooks: Vec<Arc<Webhook>>,
    pub validating_policies: Vec<BoundPolicy<Validations>>,
    pub validating_webhooks: Vec<Arc<Webhook>>,
}

impl Configurations {
    /// Puts together the objects, which come in the order of their names.
    pub fn new<'c>(objects: impl IntoIterator<Item = &'c Configuration>) -> Self {
        let mut all = Self::default();
        let (mut mutating, mut mutating_bindings) = (Vec::new(), Vec::new());
        let (mut validating, mut validating_bindings) = (Vec::new(), Vec::new());
        for object in objects {
            match object {
                Configuration::MutatingWebhooks(list) => {
                    all.mutating_webhooks.extend_from_slice(list)
                }
                Configuration::ValidatingWebhooks(list) => {
                    all.validating_webhooks.extend_from_slice(list)
                }
                Configuration::MutatingPolicy(policy) => mutating.push(policy),
                Configuration::ValidatingPolicy(policy) => validating.push(policy),
                Configuration::MutatingBinding(binding) => mutating_bindings.push(binding),
                Configuration::ValidatingBinding(binding) => validating_bindings.push(binding),
            }
        }
        all.mutating_policies = bind(&mutating, &mutating_bindings);
        all.validating_policies = bind(&validating, &validating_bindings);
        all
    }

    /// Whether anything may mutate such a request.
    pub fn may_mutate(&self, resource: &Resource, subresource: &str, operation: Operation) -> bool {
        let mut matchers = matchers(&self.mutating_policies, &self.mutating_webhooks);
        matchers.any(|matcher| matcher.may_match(resource, subresource, operation))
            && !RESOURCES.contains(&resource)
    }

    /// Whether anything may validate such a request.
    pub fn may_validate(
        &self,
        resource: &Resource,
        subresource: &str,
        operation: Operation,
    ) -> bool {
        let mut matchers = matchers(&self.validating_policies, &self.validating_webhooks);
        matchers.any(|matcher| matcher.may_match(resource, subresource, operation))
            && !RESOURCES.contains(&resource)
    }
}

fn matchers<'c, A>(
    policies: &'c [BoundPolicy<A>],
    webhooks: &'c [Arc<Webhook>],
) -> impl Iterator<Item = &'c Matcher> {
    let of_policies = policies.iter().map(|(policy, _)| &policy.matcher);
    of_policies.chain(webhooks.iter().map(|webhook| &webhook.matcher))
}

fn bind<A>(policies: &[&Arc<Policy<A>>], bindings: &[&Arc<Binding>]) -> Vec<BoundPolicy<A>> {
    let mut by_policy: BTreeMap<&str, Vec<Arc<Binding>>> = BTreeMap::new();
    for binding in bindings {
        by_policy.entry(&binding.policy).or_default().push(Arc::clone(binding));
    }
    let bound = |policy: &&Arc<Policy<A>>| {
        Some((Arc::clone(policy), by_policy.remove(policy.name.as_str())?))
    };
    policies.iter().filter_map(bound).collect()
}
