//! [`Resource`] describes a kind of the API in one value, from which routing, discovery, storage,
//! validation and tables follow. The built-in kinds are in `kinds`, one per file. Those of
//! CustomResourceDefinitions are made at run time, by [`CustomResources`].

mod custom;
mod defaults;
mod linked;
mod registry;
mod role_access;
mod storage_version;
mod strategy;
mod subresource;

use std::fmt;
use std::hash::{Hash, Hasher};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_codec::Codec;
use serde_json::Value;

use crate::limit_range::LimitRanger;
use crate::patch::MergeType;
use crate::printer::Printer;
use crate::quota::QuotaUsage;
use crate::selector::ParsedLabelSelector;
use crate::unsupported::{IgnoredField, UnsupportedField};
use crate::validate::ErrorList;

pub use crate::kinds::*;
pub use custom::{CustomKind, CustomNames, CustomResources, CustomVersion, UnservedKind};
pub(crate) use defaults::resource;
pub(crate) use linked::LinkedStrategy;
pub use linked::LinkedType;
pub use registry::{ResourceRegistry, compare_versions};
pub use role_access::RoleAccess;
pub use storage_version::StorageVersion;
pub(crate) use strategy::typed;
pub use strategy::{Strategy, Untyped};
pub(crate) use subresource::{CONNECT, CREATE, GET_WRITE};
pub use subresource::{SCALE, Subresource, status};

/// The kinds that the keys of Secrets encrypt in the store, in the order of their prefixes.
pub const ENCRYPTED: [&Resource; 3] = [SECRETS, STACK_DEPLOYMENTS, STACKS];

/// Admission that reads other objects or the state of the cluster, which this crate cannot:
/// `objects` carries it out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// The pod's service account must exist, and gives the pod its `imagePullSecrets`.
    ServiceAccount,
    /// The service gets a cluster IP and node ports.
    ServiceAllocation,
    /// The claim gets the default StorageClass. It can only grow if its class allows that.
    StorageClass,
    /// The time zone in `spec.timeZone` must exist.
    TimeZone,
    /// The Ingress gets the default IngressClass.
    IngressClass,
    /// The pod's RuntimeClass must exist, and gives it its handler, overhead and nodes.
    RuntimeClass,
    /// The pod gets the priority of its class.
    Priority,
    /// Only one class can be the default.
    DefaultPriorityClass,
    /// The network gets a subnet and a VXLAN network identifier, and stays while it has members.
    NetworkAllocation,
    /// The pod or Service gets an address in each `Network` that it asks for.
    Networks,
    /// No two nodes can have the same `spec.podCIDR`.
    PodRange,
    /// The request gets its creator, and its status changes only by its rules.
    CertificateRequest,
}

/// A resource: a kind with its names, and everything that the API server has to know about its
/// objects. There is one `&'static` value of each; resources are equal if group, version and
/// plural are.
///
/// The macro `resource!` sets every field but the names to a default, so that a kind states only
/// what differs.
pub struct Resource {
    /// Empty for the core group.
    pub group: &'static str,
    pub version: &'static str,
    pub kind: &'static str,
    pub singular: &'static str,
    pub plural: &'static str,
    pub short_names: &'static [&'static str],
    pub categories: &'static [&'static str],
    pub namespaced: bool,
    pub verbs: &'static [&'static str],
    pub subresources: &'static [Subresource],
    /// The beginning of the stored JSON, up to and including the brace that opens metadata:
    /// `{"apiVersion":"v1","kind":"Pod","metadata":{`. That of an unversioned resource has an empty
    /// `apiVersion`, since each object has its own.
    pub head: &'static str,
    /// The resource as which the objects are stored, if that is another one.
    pub storage_version: Option<StorageVersion>,
    /// Whether a CustomResourceDefinition defines it. That has its schema, columns and merge rules.
    pub is_custom: bool,
    /// For a version of a custom kind, the kind's [unversioned](Resource::is_unversioned) resource.
    pub stored_as: Option<&'static Resource>,
    /// The kind of a list, if a definition names it.
    pub custom_list_kind: Option<&'static str>,
    /// Whether objects have a `metadata.generation`.
    pub has_generation: bool,
    /// The parts of an object whose changes the generation counts, as JSON pointers.
    pub counted_changes: &'static [&'static str],
    /// Whether the older of two objects wins a conflict. Their UIDs then rise with the time, since
    /// `creationTimestamp` has only seconds.
    pub ranked_by_age: bool,
    /// Whether an update creates an object that does not exist, as with some of Kubernetes' kinds.
    pub created_by_update: bool,
    /// Whether objects can contain secrets. The audit log omits them.
    pub sensitive: bool,
    /// Whether objects expire an hour after they were written.
    pub expires: bool,
    /// Whether dependents stay when an object is deleted without a propagation policy. Kubernetes'
    /// oldest kinds do that.
    pub orphans_by_default: bool,
    /// Whether the response to a deletion is the object, as Kubernetes' schema says, even if it is
    /// gone. That of other kinds is a Status then.
    pub returns_deleted: bool,
    /// Objects with these names cannot be deleted.
    pub protected_names: &'static [&'static str],
    /// The fields of metadata that clients can change by a write to `/status`.
    pub status_metadata: &'static [&'static str],
    /// The fields that field selectors support, in addition to `metadata.name` and
    /// `metadata.namespace`.
    pub selectable_fields: &'static [&'static str],
    /// The selectable field by which watches are indexed, if any: a watch that selects one of its
    /// values is woken only for changes of matching objects.
    pub watch_index: Option<&'static str>,
    /// How strategic merge patches merge the object's lists.
    pub merge: &'static MergeType,
    /// The path of the pod specification in the object, such as `spec.template.spec`, if the kind
    /// has one. Its quantities and unsupported fields need not be listed below.
    pub pod_spec: Option<&'static str>,
    /// Other fields with quantities; `*` means all items of a list or members of a map.
    pub quantities: &'static [&'static [&'static str]],
    /// Fields below `spec` that are rejected.
    pub unsupported_fields: &'static [UnsupportedField],
    /// Fields below `spec` that are accepted with a warning.
    pub ignored_fields: &'static [IgnoredField],
    pub admission: &'static [Admission],
    /// How LimitRanges apply to the objects, if they do.
    pub limit_ranger: Option<&'static LimitRanger>,
    /// What ResourceQuotas count of the objects.
    pub quota: QuotaUsage,
    /// Which default roles give permissions on the objects.
    pub role_access: RoleAccess,
    /// Decodes the `spec.selector` of a workload with the subresource `scale`.
    pub pod_selector: fn(&Value) -> Option<ParsedLabelSelector>,
    pub printer: Printer,
    /// Validates a name, and returns the errors.
    pub validate_name: fn(&str) -> Vec<String>,
    pub strategy: &'static dyn Strategy,
}

impl Resource {
    /// `v1` or `apps/v1`.
    pub fn api_version(&self) -> String {
        if self.group.is_empty() {
            self.version.to_owned()
        } else {
            format!("{}/{}", self.group, self.version)
        }
    }

    /// The kind of a list: `PodList`.
    pub fn list_kind(&self) -> String {
        self.custom_list_kind.map_or_else(|| format!("{}List", self.kind), str::to_owned)
    }

    /// Whether this is a custom kind without a version: its objects are as they are stored, each in
    /// the version in which it was written. It serves those who need only metadata, such as the
    /// garbage collector, and who must go on while a conversion webhook is down. Clients never get
    /// it.
    pub fn is_unversioned(&self) -> bool {
        self.is_custom && self.stored_as.is_none()
    }

    /// `pods` or `deployments.apps`, as in Kubernetes' messages.
    pub fn qualified(&self) -> String {
        if self.group.is_empty() {
            self.plural.to_owned()
        } else {
            format!("{}.{}", self.plural, self.group)
        }
    }

    /// Whether a reference with this `apiVersion` and `kind` means this kind, and not one of the
    /// same name in another group. The groups of custom kinds have a dot; others may be former
    /// groups of a built-in kind, such as `extensions`.
    pub fn is_meant_by(&self, api_version: &str, kind: &str) -> bool {
        let group = api_version.split_once('/').map_or("", |(group, _)| group);
        kind == self.kind && (group == self.group || !(self.is_custom || group.contains('.')))
    }

    /// The store key of an object. The namespace of a cluster-scoped resource is ignored.
    pub fn key(&self, namespace: Option<&str>, name: &str) -> String {
        let mut key = self.prefix(namespace);
        key.push_str(name);
        key
    }

    /// The key prefix of all objects, or of those in a namespace; ends in `/`.
    pub fn prefix(&self, namespace: Option<&str>) -> String {
        if let Some(version) = &self.storage_version {
            return version.resource.prefix(namespace);
        }
        let group = if self.group.is_empty() { "core" } else { self.group };
        match namespace.filter(|n| self.namespaced && !n.is_empty()) {
            Some(namespace) => format!("/registry/{group}/{}/{namespace}/", self.plural),
            None => format!("/registry/{group}/{}/", self.plural),
        }
    }

    /// The namespace and name in a key below [`Resource::prefix`].
    pub fn parse_key<'k>(&self, key: &'k str) -> Option<(Option<&'k str>, &'k str)> {
        let rest = key.strip_prefix(self.prefix(None).as_str())?;
        if !self.namespaced {
            return Some((None, rest));
        }
        let (namespace, name) = rest.split_once('/')?;
        Some((Some(namespace), name))
    }

    /// A subresource by name.
    pub fn subresource(&self, name: &str) -> Option<&'static Subresource> {
        self.subresources.iter().find(|s| s.name == name)
    }

    /// Whether the resource has the subresource `status`.
    pub fn has_status(&self) -> bool {
        self.subresource("status").is_some()
    }

    /// Whether `spec.finalizers`, which `/finalize` changes, also keep an object from deletion.
    pub fn has_finalize(&self) -> bool {
        self.subresource("finalize").is_some()
    }

    /// Whether running objects, not new ones, can have ephemeral containers.
    pub fn has_ephemeral_containers(&self) -> bool {
        self.subresource("ephemeralcontainers").is_some()
    }

    /// Whether the resource has this admission.
    pub fn admits(&self, admission: Admission) -> bool {
        self.admission.contains(&admission)
    }
}

impl PartialEq for Resource {
    fn eq(&self, other: &Self) -> bool {
        // The plural first: most resources have the same group.
        std::ptr::eq(self, other)
            || (self.plural == other.plural
                && self.group == other.group
                && self.version == other.version)
    }
}

impl Eq for Resource {}

impl Hash for Resource {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.group, self.plural).hash(state);
    }
}

impl PartialOrd for Resource {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Resource {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        if std::ptr::eq(self, other) {
            return std::cmp::Ordering::Equal;
        }
        // Not by `memcmp`, which is slow for the dangling pointer of the empty core group.
        let by_group = self.group.bytes().cmp(other.group.bytes());
        by_group.then_with(|| (self.plural, self.version).cmp(&(other.plural, other.version)))
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.qualified())
    }
}

impl fmt::Debug for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The Rust type of a resource, and the strategy for its objects. [`Strategy`], the same without
/// the type, documents the functions.
pub trait Typed: k8s_openapi::Metadata<Ty = ObjectMeta> + Codec + Send + Sync + 'static {
    const RESOURCE: &'static Resource;

    fn set_defaults(_object: &mut Value) {}

    fn prepare_for_create(_object: &mut Value) {}

    fn prepare_for_update(_new: &mut Value, _old: &Value) {}

    fn prepare_for_status_update(_new: &mut Value, _old: &Value) {}

    fn has_ended(_object: &Value) -> bool {
        false
    }

    fn grace_period(_object: &Value, _requested: Option<i64>) -> i64 {
        0
    }

    /// Validates everything but metadata.
    fn validate(&self, _errors: &mut ErrorList) {}

    /// Validates what only a new object must fulfil.
    fn validate_new(&self, _errors: &mut ErrorList) {}

    /// Validates the changes of an update.
    fn validate_update(&self, _old: &Self, _errors: &mut ErrorList) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_to_a_custom_kind_does_not_mean_the_built_in_one() {
        for (api_version, kind, is_meant) in [
            ("apps/v1", "ReplicaSet", true),
            ("extensions/v1beta1", "ReplicaSet", true),
            ("apps.example.com/v1", "ReplicaSet", false),
            ("apps/v1", "Deployment", false),
        ] {
            assert_eq!(REPLICA_SETS.is_meant_by(api_version, kind), is_meant, "{api_version}");
        }
        assert!(INGRESSES.is_meant_by("networking.k8s.io/v1", "Ingress"));
    }

    #[test]
    fn store_keys() {
        assert_eq!(PODS.key(Some("a"), "b"), "/registry/core/pods/a/b");
        assert_eq!(DEPLOYMENTS.prefix(None), "/registry/apps/deployments/");
        assert_eq!(NODES.key(Some("ignored"), "n"), "/registry/core/nodes/n");
        assert_eq!(PODS.parse_key("/registry/core/pods/a/b"), Some((Some("a"), "b")));
        assert_eq!(NODES.parse_key("/registry/core/nodes/n"), Some((None, "n")));
        assert_eq!(NODES.parse_key("/registry/core/pods/n"), None);
        assert_eq!(EVENTS_V1.key(Some("a"), "b"), EVENTS.key(Some("a"), "b"));
    }
}
