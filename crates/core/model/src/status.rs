//! Kubernetes' `Status`: errors with code, reason, message and causes.

use serde::{Deserialize, Serialize};

use crate::resource::Resource;

/// The reason of the cause that a create in a terminating namespace is rejected with.
const NAMESPACE_TERMINATING: &str = "NamespaceTerminating";

/// The cause of an error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusCause {
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    pub message: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub field: String,
}

/// The object that the error is about.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StatusDetails {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub group: String,
    /// The resource's plural, or the kind for validation errors.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub kind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub uid: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub causes: Vec<StatusCause>,
    /// When to retry, in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_after_seconds: Option<u32>,
}

/// Tells errors apart for callers in this process, where the API has one reason for several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InnerReason {
    /// The subnet of a network overlaps with a range that is in use. The only cause says which.
    SubnetOverlaps,
    /// A webhook has denied the request. It chooses code and reason, so they say nothing about the
    /// object.
    Denied,
    /// This manager does not have the key that encrypts a Secret. Another one may have it.
    MissingSecretsKey,
}

/// A response without an object: an error, or with code 200 a success.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "camelCase", tag = "kind", rename = "Status")]
#[error("{message}")]
pub struct Status {
    pub api_version: String,
    pub metadata: Box<StatusMeta>,
    /// `Failure` or `Success`.
    pub status: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<Box<StatusDetails>>,
    /// The HTTP status code.
    pub code: u16,
    /// Not sent to clients.
    #[serde(skip)]
    pub inner_reason: Option<InnerReason>,
}

/// The metadata of a Status, which is usually empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusMeta {
    /// With which a client can continue a list whose own token has expired.
    #[serde(rename = "continue", default, skip_serializing_if = "String::is_empty")]
    pub continue_token: String,
}

impl Status {
    fn failure(code: u16, reason: &str, message: String) -> Self {
        Self {
            api_version: "v1".to_owned(),
            metadata: Box::default(),
            status: "Failure".to_owned(),
            message,
            reason: reason.to_owned(),
            details: None,
            code,
            inner_reason: None,
        }
    }

    fn with_details(mut self, details: StatusDetails) -> Self {
        self.details = Some(Box::new(details));
        self
    }

    fn with_object(self, resource: &Resource, name: &str) -> Self {
        self.with_details(StatusDetails {
            name: name.to_owned(),
            group: resource.group.to_owned(),
            kind: resource.plural.to_owned(),
            ..StatusDetails::default()
        })
    }

    /// 200: the object was deleted. The response names it instead of containing it.
    pub fn success(resource: &Resource, name: &str, uid: &str) -> Self {
        let details = StatusDetails {
            name: name.to_owned(),
            group: resource.group.to_owned(),
            kind: resource.plural.to_owned(),
            uid: uid.to_owned(),
            ..StatusDetails::default()
        };
        let status = "Success".to_owned();
        Self { status, ..Self::failure(200, "", String::new()) }.with_details(details)
    }

    /// 404 for an object.
    pub fn not_found(resource: &Resource, name: &str) -> Self {
        let message = format!("{} \"{name}\" not found", resource.qualified());
        Self::failure(404, "NotFound", message).with_object(resource, name)
    }

    /// 404 for an unknown path.
    pub fn no_such_path() -> Self {
        let message = "the server could not find the requested resource".to_owned();
        // Clients read the details of a 404 without checking that they exist.
        Self { details: Some(Box::default()), ..Self::failure(404, "NotFound", message) }
    }

    /// 409: the name is taken.
    pub fn already_exists(resource: &Resource, name: &str) -> Self {
        let message = format!("{} \"{name}\" already exists", resource.qualified());
        Self::failure(409, "AlreadyExists", message).with_object(resource, name)
    }

    /// 409: a concurrent change, or a failed precondition.
    pub fn conflict(resource: &Resource, name: &str, why: &str) -> Self {
        let message =
            format!("Operation cannot be fulfilled on {} \"{name}\": {why}", resource.qualified());
        Self::failure(409, "Conflict", message).with_object(resource, name)
    }

    /// 409: an apply would change fields that belong to others.
    pub fn apply_conflict(message: impl Into<String>, causes: Vec<StatusCause>) -> Self {
        let details = StatusDetails { causes, ..StatusDetails::default() };
        Self::failure(409, "Conflict", message.into()).with_details(details)
    }

    /// 409 for an outdated resourceVersion.
    pub fn stale(resource: &Resource, name: &str) -> Self {
        Self::conflict(
            resource,
            name,
            "the object has been modified; please apply your changes to the latest version and try again",
        )
    }

    /// 422: validation failed, with a cause for each field.
    pub fn invalid(resource: &Resource, name: &str, causes: Vec<StatusCause>) -> Self {
        Self::invalid_kind(resource.group, resource.kind, name, causes)
    }

    /// [`Status::invalid`] for a kind that is not stored, such as the options of a request.
    pub fn invalid_kind(group: &str, kind: &str, name: &str, causes: Vec<StatusCause>) -> Self {
        let qualified_kind =
            if group.is_empty() { kind.to_owned() } else { format!("{kind}.{group}") };
        let messages: Vec<String> =
            causes.iter().map(|c| format!("{}: {}", c.field, c.message)).collect();
        let summary = match messages.as_slice() {
            [one] => one.clone(),
            many => format!("[{}]", many.join(", ")),
        };
        let message = format!("{qualified_kind} \"{name}\" is invalid: {summary}");
        Self::failure(422, "Invalid", message).with_details(StatusDetails {
            name: name.to_owned(),
            group: group.to_owned(),
            kind: kind.to_owned(),
            causes,
            ..StatusDetails::default()
        })
    }

    /// 422 for a well-formed request that does not fit the object.
    pub fn unprocessable(message: impl Into<String>) -> Self {
        Self::failure(422, "Invalid", message.into())
    }

    /// 400: the request is invalid.
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::failure(400, "BadRequest", message.into())
    }

    /// 403 for an object.
    pub fn forbidden(resource: &Resource, name: &str, why: &str) -> Self {
        let message = format!("{} \"{name}\" is forbidden: {why}", resource.qualified());
        Self::failure(403, "Forbidden", message).with_object(resource, name)
    }

    /// 403 for a create in a terminating namespace.
    pub fn namespace_terminating(resource: &Resource, name: &str, namespace: &str) -> Self {
        let why = format!(
            "unable to create new content in namespace {namespace} because it is being terminated"
        );
        let mut status = Self::forbidden(resource, name, &why);
        if let Some(details) = &mut status.details {
            details.causes.push(StatusCause {
                reason: NAMESPACE_TERMINATING.to_owned(),
                message: format!("namespace {namespace} is being terminated"),
                field: "metadata.namespace".to_owned(),
            });
        }
        status
    }

    /// 401.
    pub fn unauthorized() -> Self {
        Self::failure(401, "Unauthorized", "Unauthorized".to_owned())
    }

    /// 410: the revision was compacted; the client must list again.
    pub fn gone(message: impl Into<String>) -> Self {
        Self::failure(410, "Expired", message.into())
    }

    /// 413.
    pub fn too_large(message: impl Into<String>) -> Self {
        Self::failure(413, "RequestEntityTooLarge", message.into())
    }

    /// 415: the encoding of the body is not supported.
    pub fn unsupported_media_type(message: impl Into<String>) -> Self {
        Self::failure(415, "UnsupportedMediaType", message.into())
    }

    /// 406: no accepted encoding is supported.
    pub fn not_acceptable(message: impl Into<String>) -> Self {
        Self::failure(406, "NotAcceptable", message.into())
    }

    /// 405.
    pub fn method_not_allowed(resource: &Resource, verb: &str) -> Self {
        let message =
            format!("{verb} is not supported on resources of kind \"{}\"", resource.qualified());
        Self::failure(405, "MethodNotAllowed", message).with_object(resource, "")
    }

    /// 500.
    pub fn internal(message: impl Into<String>) -> Self {
        let message = format!("Internal error occurred: {}", message.into());
        Self::failure(500, "InternalError", message)
    }

    /// 504: the write may or may not have been applied.
    pub fn timeout(message: impl Into<String>) -> Self {
        let message = format!("Timeout: {}", message.into());
        let details = StatusDetails { retry_after_seconds: Some(1), ..StatusDetails::default() };
        Self::failure(504, "Timeout", message).with_details(details)
    }

    /// 504 for a `resourceVersion` that is newer than the server's state. Informers look for the
    /// cause.
    pub fn too_large_resource_version(requested: u64, current: u64) -> Self {
        let reason = "Too large resource version";
        let mut status = Self::timeout(format!("{reason}: {requested}, current: {current}"));
        if let Some(details) = &mut status.details {
            details.causes.push(StatusCause {
                reason: "ResourceVersionTooLarge".to_owned(),
                message: reason.to_owned(),
                field: String::new(),
            });
        }
        status
    }

    /// 503: temporarily unavailable, such as without a leader or disk space.
    pub fn service_unavailable(message: impl Into<String>) -> Self {
        let details = StatusDetails { retry_after_seconds: Some(1), ..StatusDetails::default() };
        Self::failure(503, "ServiceUnavailable", message.into()).with_details(details)
    }

    /// 429: rate limited, or refused by a disruption budget.
    pub fn too_many_requests(message: impl Into<String>, retry_after_seconds: u32) -> Self {
        let retry_after_seconds = Some(retry_after_seconds);
        let details = StatusDetails { retry_after_seconds, ..StatusDetails::default() };
        Self::failure(429, "TooManyRequests", message.into()).with_details(details)
    }

    /// 429 for an eviction that a disruption budget does not allow now, with the cause that clients
    /// such as `kubectl drain` look for. They choose when to retry unless the server does.
    pub fn disruption_refused(why: String, retry_after_seconds: Option<u32>) -> Self {
        let message = "Cannot evict pod as it would violate the pod's disruption budget.";
        let reason = "DisruptionBudget".to_owned();
        let causes = vec![StatusCause { reason, message: why, field: String::new() }];
        let details = StatusDetails { causes, retry_after_seconds, ..StatusDetails::default() };
        Self::failure(429, "TooManyRequests", message.to_owned()).with_details(details)
    }

    /// 500 for an eviction of a pod that several disruption budgets select.
    pub fn several_disruption_budgets() -> Self {
        let message = "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";
        Self::failure(500, "", message.to_owned())
    }

    /// Whether the object or path does not exist.
    pub fn is_not_found(&self) -> bool {
        self.code == 404 && !self.is_denial()
    }

    /// Whether the name was taken.
    pub fn is_already_exists(&self) -> bool {
        self.reason == "AlreadyExists" && !self.is_denial()
    }

    /// Whether the object's namespace is terminating.
    pub fn is_namespace_terminating(&self) -> bool {
        let causes = self.details.iter().flat_map(|details| &details.causes);
        causes.into_iter().any(|cause| cause.reason == NAMESPACE_TERMINATING)
    }

    /// Whether it is a conflict.
    pub fn is_conflict(&self) -> bool {
        self.reason == "Conflict" && !self.is_denial()
    }

    fn is_denial(&self) -> bool {
        self.inner_reason == Some(InnerReason::Denied)
    }

    /// Whether the requested revision was compacted.
    pub fn is_gone(&self) -> bool {
        self.code == 410
    }

    /// Encodes the Status.
    pub fn json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a Status has only strings and numbers")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resource::{DEPLOYMENTS, PODS};

    #[test]
    fn the_json_is_that_of_kubernetes() {
        let text = r#"{"kind":"Status","apiVersion":"v1","metadata":{},"status":"Failure","message":"pods \"x\" not found","reason":"NotFound","details":{"name":"x","kind":"pods"},"code":404}"#;
        assert_eq!(String::from_utf8(Status::not_found(PODS, "x").json()).unwrap(), text);
        assert_eq!(serde_json::from_str::<Status>(text).unwrap(), Status::not_found(PODS, "x"));
    }

    #[test]
    fn the_message_lists_all_causes() {
        let cause = |field: &str| StatusCause {
            reason: "FieldValueRequired".to_owned(),
            message: "Required value".to_owned(),
            field: field.to_owned(),
        };
        let one = Status::invalid(DEPLOYMENTS, "d", vec![cause("spec.selector")]);
        assert_eq!(one.message, r#"Deployment.apps "d" is invalid: spec.selector: Required value"#);
        let two = Status::invalid(PODS, "p", vec![cause("a"), cause("b")]);
        assert_eq!(two.message, r#"Pod "p" is invalid: [a: Required value, b: Required value]"#);
        assert_eq!(two.code, 422);
    }
}
