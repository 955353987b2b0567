//! The mutating phase: policies, then webhooks, one by one. If the object has changed, a second
//! round follows for the built-in mutation and for those who ask for it.

use std::sync::Arc;

use pontoon_admission::{
    Binding, Configurations, Input, Mutations, Policy, Reinvocation, Webhook, apply_webhook_patch,
    mutation_failed, mutation_misconfigured,
};
use pontoon_apiserver::BuiltInMutation;
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use serde_json::Value;

use crate::call::{Passed, call, request_for};
use crate::metrics::Phase;
use crate::subject::{Invocations, Subject};

const AUDIT_PREFIX: &str = "mutation.webhook.admission.k8s.io";

pub(crate) async fn mutate(
    all: &Configurations,
    subject: &mut Subject<'_>,
    built_in: &dyn BuiltInMutation,
) -> Result<(), Status> {
    let mut mutation = Mutation { subject, built_in, rounds: Reinvocation::default() };
    mutation.round(all).await?;
    if mutation.rounds.begin_second_round() {
        if mutation.subject.reinvoke(built_in).await? {
            mutation.rounds.note_change();
        }
        mutation.round(all).await?;
    }
    Ok(())
}

struct Mutation<'m, 'a> {
    subject: &'m mut Subject<'a>,
    built_in: &'m dyn BuiltInMutation,
    rounds: Reinvocation,
}

impl Mutation<'_, '_> {
    async fn round(&mut self, all: &Configurations) -> Result<(), Status> {
        for (policy, bindings) in &all.mutating_policies {
            for binding in bindings {
                self.apply_binding(policy, binding).await?;
            }
        }
        for (index, webhook) in all.mutating_webhooks.iter().enumerate() {
            self.call_webhook(index, webhook).await?;
        }
        Ok(())
    }

    async fn call_webhook(&mut self, index: usize, webhook: &Arc<Webhook>) -> Result<(), Status> {
        let key = index.to_string();
        if !self.rounds.is_due(&key) {
            return Ok(());
        }
        let Some(request) = request_for(webhook, self.subject).await? else { return Ok(()) };
        let annotation = format!("{AUDIT_PREFIX}/round_{}_index_{index}", self.rounds.round());
        let has_changed = match call(webhook, Phase::Mutating, &request, self.subject).await? {
            Passed::Allowed(None) => false,
            Passed::Allowed(Some(patch)) => {
                let patched = apply_webhook_patch(webhook, &request, &patch)?;
                let patched = self.subject.in_own_version(patched, request.resource).await?;
                self.replace(patched)?
            }
            Passed::FailedOpen => {
                self.subject
                    .client
                    .annotate(format!("failed-open.{annotation}"), webhook.name.clone());
                false
            }
        };
        self.subject.client.annotate(annotation, webhook.mutation_annotation(has_changed));
        if webhook.is_reinvoked {
            self.rounds.note_call(key);
        }
        Ok(())
    }

    async fn apply_binding(
        &mut self,
        policy: &Arc<Policy<Mutations>>,
        binding: &Binding,
    ) -> Result<(), Status> {
        if self.rounds.round() > 0 && !policy.is_reinvoked() {
            return Ok(());
        }
        let Invocations { version, parameters } =
            match self.subject.invocations(policy, binding).await {
                Ok(Some(invocations)) => invocations,
                Ok(None) => return Ok(()),
                Err(_) if policy.ignores_failures => return Ok(()),
                Err(misconfigured) => {
                    let (binding, why) = misconfigured.explain(binding);
                    return Err(mutation_misconfigured(
                        self.subject.attributes(),
                        &policy.name,
                        binding,
                        &why,
                    ));
                }
            };
        for params in parameters {
            let name = params.as_ref().and_then(|params| params["metadata"]["name"].as_str());
            let key = format!("{}/{}", binding.name, name.unwrap_or_default());
            if self.rounds.is_due(&key)
                && self.apply_policy(policy, binding, version, params).await?
                && policy.is_reinvoked()
            {
                self.rounds.note_call(key);
            }
        }
        Ok(())
    }

    /// Applies the mutations with one parameter, and returns whether the conditions held.
    async fn apply_policy(
        &mut self,
        policy: &Arc<Policy<Mutations>>,
        binding: &Binding,
        version: &'static Resource,
        params: Option<Arc<Value>>,
    ) -> Result<bool, Status> {
        let shared = self.subject.shared;
        let input = Input { params, ..self.subject.policy_input(policy, version).await? };
        let (evaluated, seen) = (Arc::clone(policy), input.clone());
        match shared.computer.run(move |meter| evaluated.conditions.hold(&seen, meter)).await? {
            Ok(true) => {}
            Ok(false) => return Ok(false),
            Err(why) => return self.fail(policy, binding, &why).map(|()| false),
        }
        for index in 0..policy.mutation_count() {
            let input = Input { request: self.subject.in_version(version).await?, ..input.clone() };
            let (evaluated, definition) =
                (Arc::clone(policy), shared.objects.kinds().definition(version));
            let mutated = shared.computer.run(move |meter| {
                let schema = definition.as_ref().and_then(|one| one.version(version.version));
                let rules =
                    schema.map_or_else(|| version.into(), |schema| schema.merge_rules(version));
                evaluated.mutate(index, &input, rules, meter)
            });
            match mutated.await? {
                Ok(Some(object)) => {
                    let object = self.subject.in_own_version(object, version).await?;
                    // A result that is not an object of the kind is a failure of the policy, too.
                    if let Err(Status { message, .. }) = self.replace(object) {
                        let why = message.trim_start_matches("Internal error occurred: ");
                        self.fail(policy, binding, why)?;
                    }
                }
                Ok(None) => {}
                Err(why) => self.fail(policy, binding, &why)?,
            }
        }
        Ok(true)
    }

    /// Refuses the request, unless the policy's failures are ignored.
    fn fail(&self, policy: &Policy<Mutations>, binding: &Binding, why: &str) -> Result<(), Status> {
        if policy.ignores_failures {
            return Ok(());
        }
        Err(mutation_failed(self.subject.attributes(), binding, why))
    }

    fn replace(&mut self, object: Value) -> Result<bool, Status> {
        let has_changed = self.subject.replace(object, self.built_in)?;
        if has_changed {
            self.rounds.note_change();
        }
        Ok(has_changed)
    }
}
