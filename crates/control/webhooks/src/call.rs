//! Decides whether an admission webhook is called, and calls it.

use std::sync::Arc;
use std::time::Instant;

use pontoon_admission::{Request, Webhook, with_go_members};
use pontoon_model::status::Status;
use serde_json::Value;
use uuid::Uuid;

use crate::metrics::{EndedCall, Phase};
use crate::subject::Subject;

/// Enough for a patch that replaces the largest object, in base64.
const MAX_ANSWER_BYTES: usize = 8 << 20;

/// The end of a call that lets the request go on.
pub(crate) enum Passed {
    /// With its patch, if it has one.
    Allowed(Option<Value>),
    /// It has failed, and its failures are ignored.
    FailedOpen,
}

/// The request as the webhook gets it; `None` if it is not for this webhook.
pub(crate) async fn request_for(
    webhook: &Arc<Webhook>,
    subject: &mut Subject<'_>,
) -> Result<Option<Request>, Status> {
    let Some(version) = subject.matched(&webhook.matcher).await? else { return Ok(None) };
    let input = subject.input(version, webhook.conditions.uses_authorizer()).await?;
    let request = input.request.clone();
    if webhook.conditions.is_empty() {
        return Ok(Some(request));
    }
    let evaluated = Arc::clone(webhook);
    match subject.shared.computer.run(move |meter| evaluated.conditions.hold(&input, meter)).await?
    {
        Ok(hold) => Ok(hold.then_some(request)),
        Err(_) if webhook.ignores_failures => Ok(None),
        Err(why) => Err(subject.attributes().forbidden(&why)),
    }
}

/// Calls a webhook, and passes its warnings on.
///
/// # Errors
/// If it denies the request, or fails and must not.
pub(crate) async fn call(
    webhook: &Webhook,
    phase: Phase,
    request: &Request,
    subject: &Subject<'_>,
) -> Result<Passed, Status> {
    let (shared, uid, started) = (subject.shared, Uuid::new_v4().to_string(), Instant::now());
    let review = webhook.review(&uid, &with_go_members(request));
    let body =
        shared.client.post(&webhook.endpoint, review, webhook.timeout, MAX_ANSWER_BYTES).await;
    let answer = body
        .map_err(|why| format!("failed to call webhook: {why}"))
        .and_then(|body| webhook.answer(&uid, &body, phase == Phase::Mutating));
    let ended = EndedCall {
        phase,
        operation: request.attributes.operation,
        duration: started.elapsed(),
        is_rejected: answer
            .as_ref()
            .map_or(!webhook.ignores_failures, |answer| answer.result.is_err()),
        has_failed: answer.is_err(),
    };
    let begins_to_fail = shared.metrics.note_admission(&webhook.name, &ended);
    if let (true, Err(error)) = (begins_to_fail, &answer) {
        let Webhook { name, configuration, ignores_failures, .. } = webhook;
        tracing::warn!(
            webhook = name,
            configuration,
            ignores_failures,
            error,
            "an admission webhook fails"
        );
    }
    match answer {
        Ok(answer) => {
            subject.add_notes(answer.notes);
            answer.result.map(Passed::Allowed)
        }
        Err(_) if webhook.ignores_failures => Ok(Passed::FailedOpen),
        Err(why) => Err(webhook.failure(&why)),
    }
}
