//! The patch type for [edits](crate::edit). It responds with a [`Review`]: 200 for a dry run and
//! for a saved edit, or 409 if the user must confirm the changes first.

use std::time::Duration;

use http::{Response, StatusCode};
use k8s_openapi::api::apps::v1::ReplicaSet;
use pontoon_apiserver::{FieldValidation, WriteOptions, WrittenPart};
use pontoon_backoff::Schedule;
use pontoon_http::Body;
use pontoon_model::managed_fields::{MergeRules, ValueRules};
use pontoon_model::names::LABEL_POD_TEMPLATE_HASH;
use pontoon_model::object::Object;
use pontoon_model::resource::{DEPLOYMENTS, REPLICA_SETS};
use pontoon_model::status::Status;
use pontoon_model::{bookkeeping, unsupported};
use serde_json::{Value, json};

use super::write::{check_matches_path, foreign_warnings, write_options};
use crate::authorize::{self, AccessDecision, Attributes};
use crate::call::ResourceCall;
use crate::content;
use crate::custom_version::CustomVersion;
use crate::edit::{Change, Edit, EditRequest, Form, Review};
use crate::respond;

/// A rollout writes the status many times a second, and each write outdates an attempt.
const ATTEMPTS_MAX: usize = 20;
const RETRY_DELAY: Schedule = Schedule::new(Duration::from_millis(5), Duration::from_millis(500));

pub(super) async fn edit(mut call: ResourceCall) -> Result<Response<Body>, Status> {
    let options =
        WriteOptions { field_validation: FieldValidation::Strict, ..write_options(&call)? };
    let body = content::read(call.take_body()).await?;
    let request: EditRequest = serde_json::from_slice(&body)
        .map_err(|error| Status::bad_request(format!("read the edit: {error}")))?;
    let mut edit = request.decode(call.target.resource)?;
    if let Change::Form(Form::RollBack { replica_set, template }) = &mut edit.change {
        *template = template_of(&call, replica_set).await?;
    }

    let mut backoff = RETRY_DELAY.start();
    for _ in 1..ATTEMPTS_MAX {
        match attempt(&call, &edit, &options).await {
            Err(status) if status.is_conflict() => tokio::time::sleep(backoff.next_delay()).await,
            result => return result,
        }
    }
    attempt(&call, &edit, &options).await
}

/// Fails with a conflict if the object changes between the read and the write.
async fn attempt(
    call: &ResourceCall,
    edit: &Edit,
    options: &WriteOptions,
) -> Result<Response<Body>, Status> {
    let resource = call.target.resource;
    let namespace = call.target.namespace();
    let name = call.target.name();
    let custom = CustomVersion::of(call.objects(), resource);
    let rules = ValueRules::from(match &custom {
        Some(custom) => custom.version().merge_rules(resource),
        None => MergeRules::from(resource),
    });

    let current = visible(call, &call.objects().get(resource, namespace, name).await?)?;
    let proposal = edit.propose(rules, &current)?;
    if proposal.changes_nothing() {
        return review_response(StatusCode::OK, &Review::default());
    }
    check_matches_path(&call.target, &proposal.object)?;

    // The proposal has the resourceVersion of `current`, so it can only replace that version.
    let is_saved = !options.dry_run && edit.approves(&proposal);
    let write = WriteOptions { dry_run: !is_saved, ..options.clone() };
    let body = proposal.object.clone();
    let written =
        call.objects().update(resource, namespace, name, body, WrittenPart::None, &write).await?;
    let mut warnings = unsupported::warnings(resource, &proposal.object);
    warnings.extend(foreign_warnings(call, &written, &write).await);

    let review = match is_saved {
        true => Review::default(),
        false => proposal.review(resource, rules, &current, &visible(call, &written)?),
    };
    let needs_consent = !options.dry_run && !review.changes.is_empty();
    let code = if needs_consent { StatusCode::CONFLICT } else { StatusCode::OK };
    Ok(respond::with_warnings(review_response(code, &review)?, &warnings))
}

fn review_response(code: StatusCode, review: &Review) -> Result<Response<Body>, Status> {
    Ok(respond::json_bytes(code, respond::to_json(review)?))
}

/// The object as the client reads it, without `managedFields`.
fn visible(call: &ResourceCall, object: &Object) -> Result<Value, Status> {
    let (mut value, _) =
        object.value_and_managed_fields().map_err(|error| Status::internal(error.to_string()))?;
    if call.objects().hides_bookkeeping() {
        bookkeeping::remove(&mut value);
    }
    Ok(value)
}

/// The pod template of one of the Deployment's ReplicaSets, as `kubectl rollout undo` restores it.
async fn template_of(call: &ResourceCall, name: &str) -> Result<Value, Status> {
    let attributes = Attributes {
        verb: "get",
        group: REPLICA_SETS.group,
        resource: REPLICA_SETS.plural,
        name,
        ..call.attributes()
    };
    let decision = authorize::authorize(&call.shared, &call.identity, &attributes).await;
    if decision != AccessDecision::Allowed {
        let reason = decision.reason();
        return Err(authorize::denial(&call.identity, &attributes, Some(REPLICA_SETS), reason));
    }

    let target = &call.target;
    let revision: ReplicaSet = call.objects().get_as(target.namespace(), name).await?;
    let mut owners = revision.metadata.owner_references.iter().flatten();
    let is_own = target.resource == DEPLOYMENTS
        && owners.any(|owner| owner.kind == DEPLOYMENTS.kind && owner.name == target.name());
    let template = revision.spec.template.filter(|_| is_own);
    let mut template = template.ok_or_else(|| {
        Status::unprocessable(format!(
            "the ReplicaSet {name} isn't a revision of {}",
            target.name()
        ))
    })?;
    if let Some(labels) = template.metadata.as_mut().and_then(|it| it.labels.as_mut()) {
        labels.remove(LABEL_POD_TEMPLATE_HASH);
    }
    Ok(json!(template))
}
