//! The validating phase: policies, then all webhooks at once.

use std::sync::Arc;

use futures::future::join_all;
use pontoon_admission::{Binding, Configurations, Findings, Input, Policy, Validations};
use pontoon_model::status::Status;

use crate::call::{Passed, call, request_for};
use crate::metrics::Phase;
use crate::subject::{Invocations, Misconfigured, Subject};

const FAILED_OPEN: &str = "failed-open.validating.webhook.admission.k8s.io";

pub(crate) async fn validate(
    all: &Configurations,
    subject: &mut Subject<'_>,
) -> Result<(), Status> {
    let mut findings = Findings::default();
    for (policy, bindings) in &all.validating_policies {
        for binding in bindings {
            let result = evaluate(policy, binding, subject, &mut findings).await;
            if let (Err(misconfigured), false) = (result, policy.ignores_failures) {
                let (binding, why) = misconfigured.explain(binding);
                findings.add_failure(&policy.name, binding, &why);
            }
        }
    }
    let (notes, result) = findings.finish(subject.attributes());
    subject.add_notes(notes);
    result?;
    call_webhooks(all, subject).await
}

async fn evaluate(
    policy: &Arc<Policy<Validations>>,
    binding: &Binding,
    subject: &mut Subject<'_>,
    findings: &mut Findings,
) -> Result<(), Misconfigured> {
    let Some(Invocations { version, parameters }) = subject.invocations(policy, binding).await?
    else {
        return Ok(());
    };
    let failed = |status: Status| Misconfigured::Binding(status.message);
    for params in parameters {
        let input =
            Input { params, ..subject.policy_input(policy, version).await.map_err(failed)? };
        let policy = Arc::clone(policy);
        let verdict = subject.shared.computer.run(move |meter| policy.evaluate(&input, meter));
        findings.add(binding, verdict.await.map_err(failed)?);
    }
    Ok(())
}

/// Waits for all, so that the client gets all warnings, and the same error each time.
async fn call_webhooks(all: &Configurations, subject: &mut Subject<'_>) -> Result<(), Status> {
    let mut matched = Vec::new();
    for webhook in &all.validating_webhooks {
        if let Some(request) = request_for(webhook, subject).await? {
            matched.push((webhook, request));
        }
    }
    let mut calls = Vec::new();
    for (webhook, request) in &matched {
        calls.push(call(webhook, Phase::Validating, request, subject));
    }
    let results = join_all(calls).await;
    for (index, (result, (webhook, _))) in results.iter().zip(&matched).enumerate() {
        if matches!(result, Ok(Passed::FailedOpen)) {
            subject
                .client
                .annotate(format!("{FAILED_OPEN}/round_0_index_{index}"), webhook.name.clone());
        }
    }
    results.into_iter().try_for_each(|result| result.map(drop))
}
