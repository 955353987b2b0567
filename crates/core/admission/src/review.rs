//! `AdmissionReview`: what a webhook is sent, and what it may answer.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
use pontoon_model::status::{InnerReason, Status, StatusCause, StatusDetails};
use pontoon_model::validate::name;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::request::{Notes, Request, annotation_value};
use crate::webhook::Webhook;

/// The most audit annotations that are taken from one answer.
const MAX_ANNOTATIONS: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReviewVersion {
    V1,
    /// Its answers need no uid, kind or type of patch.
    V1Beta1,
}

impl ReviewVersion {
    pub(crate) fn named(version: &str) -> Option<Self> {
        match version {
            "v1" => Some(Self::V1),
            "v1beta1" => Some(Self::V1Beta1),
            _ => None,
        }
    }

    fn api_version(self) -> &'static str {
        match self {
            Self::V1 => "admission.k8s.io/v1",
            Self::V1Beta1 => "admission.k8s.io/v1beta1",
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SentReview<'r> {
    kind: &'static str,
    api_version: &'static str,
    request: SentRequest<'r>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SentRequest<'r> {
    uid: &'r str,
    #[serde(flatten)]
    members: Value,
    object: Option<&'r Value>,
    old_object: Option<&'r Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ReceivedReview {
    kind: Option<String>,
    api_version: Option<String>,
    response: Option<Response>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    uid: Option<String>,
    allowed: Option<bool>,
    status: Option<ResponseStatus>,
    patch: Option<ByteString>,
    patch_type: Option<String>,
    audit_annotations: Option<BTreeMap<String, String>>,
    warnings: Option<Vec<String>>,
}

#[derive(Default, Deserialize)]
struct ResponseStatus {
    code: Option<i64>,
    message: Option<String>,
    reason: Option<String>,
    details: Option<meta::StatusDetails>,
}

/// A webhook's valid answer.
#[derive(Debug)]
pub struct Answer {
    pub notes: Notes,
    /// The JSON patch, if it has operations; or the denial.
    pub result: Result<Option<Value>, Status>,
}

impl Webhook {
    /// The JSON of the review of a request.
    pub fn review(&self, uid: &str, request: &Request) -> Vec<u8> {
        let (object, old_object) = (request.object.as_deref(), request.old.as_deref());
        let review = SentReview {
            kind: "AdmissionReview",
            api_version: self.review_version.api_version(),
            request: SentRequest { uid, members: request.members(), object, old_object },
        };
        serde_json::to_vec(&review).expect("JSON values can be written")
    }

    /// Reads the answer to the review with this uid.
    ///
    /// # Errors
    /// If it is none, which counts as a failed call.
    pub fn answer(&self, uid: &str, body: &[u8], may_patch: bool) -> Result<Answer, String> {
        let invalid = |why: String| format!("received invalid webhook response: {why}");
        let review: ReceivedReview =
            serde_json::from_slice(body).map_err(|e| invalid(e.to_string()))?;
        let response = self.verify(uid, review, may_patch).map_err(invalid)?;
        let annotations = response.audit_annotations.into_iter().flatten().take(MAX_ANNOTATIONS);
        let audit = annotations
            .map(|(key, text)| (format!("{}/{key}", self.name), annotation_value(&text).to_owned()))
            .filter(|(key, _)| name::qualified_name(key).is_empty());
        let notes =
            Notes { warnings: response.warnings.unwrap_or_default(), audit: audit.collect() };
        if response.allowed != Some(true) {
            return Ok(Answer {
                notes,
                result: Err(self.denial(response.status.unwrap_or_default())),
            });
        }
        let Some(patch) = response.patch.filter(|patch| may_patch && !patch.0.is_empty()) else {
            return Ok(Answer { notes, result: Ok(None) });
        };
        let operations: Option<Vec<Value>> = serde_json::from_slice(&patch.0)
            .map_err(|error| format!("received undecodable patch in webhook response: {error}"))?;
        let patch = operations.filter(|operations| !operations.is_empty()).map(Value::Array);
        Ok(Answer { notes, result: Ok(patch) })
    }

    fn verify(
        &self,
        uid: &str,
        review: ReceivedReview,
        may_patch: bool,
    ) -> Result<Response, String> {
        let response = review.response.ok_or("webhook response was absent")?;
        if self.review_version == ReviewVersion::V1Beta1 {
            return Ok(response);
        }
        let answered = response.uid.as_deref().unwrap_or_default();
        if answered != uid {
            return Err(format!("expected response.uid={uid:?}, got {answered:?}"));
        }
        let expected = format!("{}, Kind=AdmissionReview", self.review_version.api_version());
        let api_version = review.api_version.as_deref().unwrap_or("/");
        let found = format!("{api_version}, Kind={}", review.kind.unwrap_or_default());
        if found != expected {
            return Err(format!("expected webhook response of {expected}, got {found}"));
        }
        let has_patch = response.patch.as_ref().is_some_and(|patch| !patch.0.is_empty());
        let fault = match (may_patch, has_patch, response.patch_type.as_deref()) {
            (_, false, None) | (true, true, Some("JSONPatch")) => None,
            (false, true, _) => Some("validating webhook may not return response.patch".to_owned()),
            (false, ..) => Some("validating webhook may not return response.patchType".to_owned()),
            (_, _, None) => {
                Some("webhook returned response.patch but not response.patchType".into())
            }
            (_, false, _) => {
                Some("webhook returned response.patchType but not response.patch".into())
            }
            (_, _, Some(other)) => Some(format!("unsupported patch type {other:?}")),
        };
        fault.map_or(Ok(response), Err)
    }

    fn denial(&self, given: ResponseStatus) -> Status {
        let denied = format!("admission webhook {:?} denied the request", self.name);
        let reason = given.reason.unwrap_or_default();
        let message = match given.message.filter(|message| !message.is_empty()) {
            Some(message) => format!("{denied}: {message}"),
            None if !reason.is_empty() => format!("{denied}: {reason}"),
            None => format!("{denied} without explanation"),
        };
        let code = match given.code.unwrap_or_default() {
            ..400 => 400,
            code => u16::try_from(code).ok().filter(|code| *code < 600).unwrap_or(500),
        };
        let details = given.details.map(|given| Box::new(details(given)));
        let inner_reason = Some(InnerReason::Denied);
        Status { reason, code, details, inner_reason, ..Status::bad_request(message) }
    }

    /// The error of a request if the call fails for this reason, and failures are not ignored.
    pub fn failure(&self, why: &str) -> Status {
        let message = format!("failed calling webhook {:?}: {why}", self.name);
        let causes = vec![StatusCause {
            reason: String::new(),
            message: message.clone(),
            field: String::new(),
        }];
        let details = StatusDetails { causes, ..StatusDetails::default() };
        Status { details: Some(Box::new(details)), ..Status::internal(message) }
    }

    /// The value of the audit annotation about a call of a mutating webhook.
    pub fn mutation_annotation(&self, mutated: bool) -> String {
        json!({"configuration": self.configuration, "webhook": self.name, "mutated": mutated})
            .to_string()
    }
}

fn details(given: meta::StatusDetails) -> StatusDetails {
    let cause = |cause: meta::StatusCause| StatusCause {
        reason: cause.reason.unwrap_or_default(),
        message: cause.message.unwrap_or_default(),
        field: cause.field.unwrap_or_default(),
    };
    StatusDetails {
        name: given.name.unwrap_or_default(),
        group: given.group.unwrap_or_default(),
        kind: given.kind.unwrap_or_default(),
        uid: given.uid.unwrap_or_default(),
        causes: given.causes.into_iter().flatten().map(cause).collect(),
        retry_after_seconds: given.retry_after_seconds.and_then(|seconds| seconds.try_into().ok()),
    }
}
