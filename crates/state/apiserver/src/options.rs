//! The options of API requests, as in their query parameters and bodies.

use std::time::Duration;

use pontoon_admission::Operation;
use pontoon_model::selector::{FieldSelector, ParsedLabelSelector};
use serde_json::{Value, json};

/// `resourceVersionMatch` of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionMatch {
    NotOlderThan,
    Exact,
}

/// Options of a list. Without selectors it has all objects.
#[derive(Clone, Debug, Default)]
pub struct ListOptions {
    pub labels: Option<ParsedLabelSelector>,
    pub fields: Option<FieldSelector>,
    /// The maximum number of objects; 0 means no limit.
    pub limit: u64,
    /// The token of the last chunk; the list continues at its revision.
    pub continue_token: Option<String>,
    /// `None` is the newest state (a linearizable read); `Some(0)` is any state that this member
    /// has.
    pub resource_version: Option<u64>,
    /// `None` is the same as `NotOlderThan`.
    pub resource_version_match: Option<VersionMatch>,
}

/// `fieldValidation`: how unknown fields are treated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FieldValidation {
    Ignore,
    /// The write succeeds. The client's request gets warnings about a custom object; for others,
    /// the API server gets them from `pontoon_model::validate::unknown_fields`.
    #[default]
    Warn,
    /// The write is rejected.
    Strict,
}

/// Options of a write.
#[derive(Clone, Debug, Default)]
pub struct WriteOptions {
    /// Do everything but the write itself.
    pub dry_run: bool,
    /// Who writes, for `managedFields`. Without a manager they are not kept for a new object: for
    /// the many that only the cluster itself writes, they would cost more than they are worth.
    pub field_manager: Option<String>,
    pub field_validation: FieldValidation,
    /// What field validation has found in the request's text, such as duplicate fields. They are
    /// reported together with the unknown fields.
    pub decoding_errors: Vec<String>,
}

impl WriteOptions {
    /// The default options for writes by this manager.
    pub fn by(manager: &str) -> Self {
        Self { field_manager: Some(manager.to_owned()), ..Self::default() }
    }

    /// The manager of the changed fields.
    pub(crate) fn manager(&self) -> &str {
        self.field_manager.as_deref().unwrap_or("unknown")
    }

    /// The options as plugins see them.
    pub(crate) fn to_value(&self, operation: Operation) -> Value {
        let kind = if operation == Operation::Create { "CreateOptions" } else { "UpdateOptions" };
        let mut options = options_of_kind(kind, self.dry_run);
        if let Some(manager) = &self.field_manager {
            options["fieldManager"] = json!(manager);
        }
        if self.field_validation == FieldValidation::Strict {
            options["fieldValidation"] = json!("Strict");
        }
        options
    }
}

fn options_of_kind(kind: &str, dry_run: bool) -> Value {
    let mut options = json!({"apiVersion": "meta.k8s.io/v1", "kind": kind});
    if dry_run {
        options["dryRun"] = json!(["All"]);
    }
    options
}

/// The part of an object that a write changes: the object itself or a subresource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WrittenPart {
    /// Everything but the status.
    #[default]
    None,
    /// The status alone, as nodes and controllers write it. Nodes must not change labels, which
    /// scheduling and selectors trust. Only the types of the fields are validated.
    Status,
    /// The status and the metadata that Kubernetes lets clients change with it, such as labels,
    /// annotations and finalizers: a client's write to `/status`. The metadata is validated, too.
    StatusAndMetadata,
    /// The conditions that approve or deny a CertificateSigningRequest.
    Approval,
    /// The replicas, as an autoscaling/v1 Scale.
    Scale,
    /// A namespace's `spec.finalizers`. The namespace is removed once they are empty.
    Finalize,
    /// A pod's `spec.ephemeralContainers`.
    EphemeralContainers,
    /// The resources of a pod's containers, and their `resizePolicy`.
    Resize,
}

impl WrittenPart {
    /// The name of the subresource; empty for the object itself.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::None => "",
            Self::Status | Self::StatusAndMetadata => "status",
            Self::Scale => "scale",
            Self::Finalize => "finalize",
            Self::EphemeralContainers => "ephemeralcontainers",
            Self::Resize => "resize",
            Self::Approval => "approval",
        }
    }

    pub(crate) fn is_status(self) -> bool {
        matches!(self, Self::Status | Self::StatusAndMetadata)
    }

    pub(crate) fn changes_annotations(self) -> bool {
        matches!(self, Self::None | Self::StatusAndMetadata | Self::Approval)
    }

    /// `Finalize` does not: it changes only the finalizers in `spec`, which an update cannot.
    pub(crate) fn changes_desired_state(self) -> bool {
        matches!(self, Self::None | Self::Scale | Self::EphemeralContainers | Self::Resize)
    }
}

/// A patch.
#[derive(Clone, Debug)]
pub enum Patch {
    /// JSON patch (RFC 6902).
    Json(Value),
    /// JSON merge patch (RFC 7386).
    Merge(Value),
    /// Kubernetes' strategic merge patch.
    Strategic(Value),
    /// The configuration of a server-side apply.
    Apply(Configuration),
}

/// What a client wants to be in an object, by server-side apply.
#[derive(Clone, Debug)]
pub struct Configuration {
    /// The object, or its Scale, with the fields that the client cares about.
    pub value: Value,
    /// Whether it takes fields that belong to others.
    pub force: bool,
}

/// The deletion propagation policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Propagation {
    /// The garbage collector deletes dependents afterwards.
    Background,
    /// Dependents are deleted first.
    Foreground,
    /// Dependents stay without the owner.
    Orphan,
}

impl Propagation {
    fn name(self) -> &'static str {
        match self {
            Self::Background => "Background",
            Self::Foreground => "Foreground",
            Self::Orphan => "Orphan",
        }
    }
}

/// Options of a delete.
#[derive(Clone, Debug, Default)]
pub struct DeleteOptions {
    /// The grace period of a pod in seconds. `None` is the pod's own; 0 removes the pod at once.
    pub grace_seconds: Option<i64>,
    /// Precondition: the object has this uid.
    pub uid: Option<String>,
    /// Precondition: the object has this resourceVersion.
    pub resource_version: Option<u64>,
    /// `None` is Background, unless the object has a finalizer for another policy or its kind
    /// orphans dependents by default.
    pub propagation: Option<Propagation>,
    pub dry_run: bool,
}

impl DeleteOptions {
    /// The options as plugins see them.
    pub(crate) fn to_value(&self) -> Value {
        let mut options = options_of_kind("DeleteOptions", self.dry_run);
        if let Some(seconds) = self.grace_seconds {
            options["gracePeriodSeconds"] = json!(seconds);
        }
        if let Some(uid) = &self.uid {
            options["preconditions"]["uid"] = json!(uid);
        }
        if let Some(version) = self.resource_version {
            options["preconditions"]["resourceVersion"] = json!(version.to_string());
        }
        if let Some(policy) = self.propagation {
            options["propagationPolicy"] = json!(policy.name());
        }
        options
    }

    /// Takes what plugins have made of [`DeleteOptions::to_value`]. A dry run stays one, and the
    /// preconditions are those of the client.
    pub(crate) fn take_mutation(&mut self, options: &Value) {
        // As in Kubernetes, a negative period is 1 s.
        let seconds = options["gracePeriodSeconds"].as_i64();
        self.grace_seconds = seconds.map(|seconds| if seconds < 0 { 1 } else { seconds });
        self.dry_run |= options["dryRun"].as_array().is_some_and(|modes| !modes.is_empty());
        let policies = [Propagation::Background, Propagation::Foreground, Propagation::Orphan];
        self.propagation =
            policies.into_iter().find(|one| options["propagationPolicy"] == one.name());
    }
}

/// Options of an eviction.
#[derive(Clone, Debug)]
pub struct EvictOptions {
    pub delete: DeleteOptions,
    /// The reason of the pod's condition `DisruptionTarget`.
    pub reason: &'static str,
    /// The message of that condition.
    pub message: String,
    /// Evict the pod even if its disruption budget does not allow it.
    pub overrides_budget: bool,
}

/// An eviction as clients request it: the budget decides.
impl Default for EvictOptions {
    fn default() -> Self {
        Self {
            delete: DeleteOptions::default(),
            reason: "EvictionByEvictionAPI",
            message: "Eviction API: evicting".to_owned(),
            overrides_budget: false,
        }
    }
}

/// Options of a watch.
#[derive(Clone, Debug, Default)]
pub struct WatchOptions {
    /// Changes after this revision; with `None` and `Some(0)` those from now on.
    pub resource_version: Option<u64>,
    pub labels: Option<ParsedLabelSelector>,
    pub fields: Option<FieldSelector>,
    /// Send bookmarks at intervals, from which a client can resume.
    pub bookmarks: bool,
    /// End the watch after this time.
    pub timeout: Option<Duration>,
    /// Whether to start with the current state as Added events, and if `bookmarks` is set, a
    /// bookmark with `k8s.io/initial-events-end`. `None` starts with the state alone, if there is
    /// no revision.
    pub send_initial: Option<bool>,
}
