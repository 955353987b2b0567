//! A stored CustomResourceDefinition, as far as serving it needs.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use pontoon_model::conditions;
use pontoon_model::resource::compare_versions;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::json::{list, text};
use crate::version::{StoredVersion, Version};

/// Keeps a deleted CRD until its objects are gone.
pub const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";
pub(crate) const ESTABLISHED: &str = "Established";

/// A custom kind. Making one takes a single pass over the CRD, and copies none of its schemas.
#[derive(Debug)]
pub struct Definition {
    /// That of the CRD: `widgets.example.com`.
    pub name: String,
    pub uid: String,
    pub generation: i64,
    pub group: String,
    pub namespaced: bool,
    /// The names that the CRD asks for.
    pub names: Names,
    /// The names under which it is served, once it is established.
    pub accepted_names: Names,
    /// At least one, served or not.
    pub versions: Vec<Version>,
    /// The versions in which objects may be stored.
    pub stored_versions: Vec<String>,
    /// Without one, a conversion changes only the `apiVersion`.
    pub conversion: Option<ConversionWebhook>,
    pub is_terminating: bool,
    pub has_cleanup_finalizer: bool,
    /// The annotation that groups of Kubernetes need; empty without one.
    pub(crate) approval: String,
    pub(crate) status: Value,
}

/// The names of a custom kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Names {
    pub plural: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub singular: String,
    pub kind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub list_kind: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub short_names: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub categories: Vec<String>,
}

/// The webhook that converts objects between versions. It has either a URL or a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConversionWebhook {
    pub url: Option<String>,
    pub service: Option<WebhookService>,
    /// Certificates in PEM; empty for the system's.
    pub ca_bundle: Vec<u8>,
    /// The versions of ConversionReview that it understands, the preferred one first.
    pub review_versions: Vec<String>,
}

/// The Service behind which a webhook runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebhookService {
    pub namespace: String,
    pub name: String,
    /// May be empty.
    pub path: String,
    pub port: u16,
}

/// JSON that is not a valid CRD.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot read a CustomResourceDefinition: {0}")]
pub struct BadDefinition(String);

#[derive(Deserialize)]
struct Stored<'j> {
    metadata: StoredMetadata,
    #[serde(borrow)]
    spec: StoredSpec<'j>,
    #[serde(default)]
    status: Value,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct StoredMetadata {
    name: String,
    uid: String,
    generation: i64,
    deletion_timestamp: Option<String>,
    finalizers: Vec<String>,
    annotations: StoredAnnotations,
}

#[derive(Default, Deserialize)]
struct StoredAnnotations {
    #[serde(rename = "api-approved.kubernetes.io")]
    approval: Option<String>,
}

#[derive(Deserialize)]
struct StoredSpec<'j> {
    group: String,
    scope: String,
    names: Names,
    #[serde(borrow)]
    versions: Vec<StoredVersion<'j>>,
    #[serde(default)]
    conversion: Value,
}

impl Definition {
    /// Reads the JSON of a stored CRD. The definition shares these bytes.
    ///
    /// # Errors
    /// When it is malformed, or has no version to store objects in.
    pub fn parse(json: &Bytes) -> Result<Self, BadDefinition> {
        let Stored { metadata, spec, status } =
            serde_json::from_slice(json).map_err(|error| BadDefinition(error.to_string()))?;
        let versions: Vec<Version> =
            spec.versions.into_iter().map(|version| Version::new(version, json)).collect();
        if !versions.iter().any(|version| version.storage) {
            return Err(BadDefinition(format!("{} has no storage version", metadata.name)));
        }
        Ok(Self {
            name: metadata.name,
            uid: metadata.uid,
            generation: metadata.generation,
            group: spec.group,
            namespaced: spec.scope == "Namespaced",
            names: spec.names,
            accepted_names: Names::deserialize(&status["acceptedNames"]).unwrap_or_default(),
            versions,
            stored_versions: Vec::deserialize(&status["storedVersions"]).unwrap_or_default(),
            conversion: ConversionWebhook::read(&spec.conversion),
            is_terminating: metadata.deletion_timestamp.is_some(),
            has_cleanup_finalizer: metadata.finalizers.iter().any(|f| f == CLEANUP_FINALIZER),
            approval: metadata.annotations.approval.unwrap_or_default(),
            status,
        })
    }

    pub fn version(&self, name: &str) -> Option<&Version> {
        self.versions.iter().find(|version| version.name == name)
    }

    /// The version in which objects are written.
    pub fn storage_version(&self) -> &Version {
        self.versions.iter().find(|version| version.storage).expect("`parse` has found one")
    }

    /// Whether all its names were accepted once. Only then is it served, and has objects.
    pub fn is_established(&self) -> bool {
        is_established(&self.status)
    }

    /// Whether the two differ in nothing that changes how objects are served.
    pub fn serves_like(&self, other: &Self) -> bool {
        (&self.uid, self.generation, &self.accepted_names, self.is_established())
            == (&other.uid, other.generation, &other.accepted_names, other.is_established())
    }

    /// The warning for each request to a version, if that is deprecated.
    pub fn deprecation_warning(&self, version: &Version) -> Option<String> {
        if !version.deprecated || version.deprecation_warning.is_some() {
            return version.deprecation_warning.clone();
        }
        let label = |name: &str| format!("{}/{name} {}", self.group, self.names.kind);
        let current = self.versions.iter().filter(|other| other.served && !other.deprecated);
        let best = current.map(|other| other.name.as_str()).min_by(|a, b| compare_versions(a, b));
        let better = best.filter(|best| compare_versions(best, &version.name).is_lt());
        let advice = better.map(|name| format!("; use {}", label(name))).unwrap_or_default();
        Some(format!("{} is deprecated{advice}", label(&version.name)))
    }
}

pub(crate) fn is_established(status: &Value) -> bool {
    conditions::is_true(list(&status["conditions"]), ESTABLISHED)
}

impl ConversionWebhook {
    pub(crate) fn read(conversion: &Value) -> Option<Self> {
        if conversion["strategy"] != "Webhook" {
            return None;
        }
        let client = &conversion["webhook"]["clientConfig"];
        let service = client.get("service").map(|service| WebhookService {
            namespace: text(&service["namespace"]).to_owned(),
            name: text(&service["name"]).to_owned(),
            path: text(&service["path"]).to_owned(),
            port: u16::deserialize(&service["port"]).unwrap_or(443),
        });
        let versions = &conversion["webhook"]["conversionReviewVersions"];
        // Go skips line breaks in base64.
        let bundle = text(&client["caBundle"]).replace(['\r', '\n'], "");
        Some(Self {
            url: client["url"].as_str().map(str::to_owned),
            service,
            // Invalid base64 stays as it is: an empty bundle would mean the system's roots.
            ca_bundle: BASE64_STANDARD.decode(&bundle).unwrap_or_else(|_| bundle.into_bytes()),
            review_versions: Vec::deserialize(versions).unwrap_or_default(),
        })
    }
}
