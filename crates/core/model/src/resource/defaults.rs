//! The default fields of a [`Resource`].

use super::{Resource, RoleAccess, Untyped};
use crate::patch;
use crate::printer;
use crate::quota::QuotaUsage;
use crate::selector::ParsedLabelSelector;
use crate::validate::name::dns_subdomain;

const CRUD: &[&str] =
    &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];

/// A built-in [`Resource`] with these names and the defaults:
/// `resource!("apps", "v1", "Deployment", "deployment", "deployments")`.
///
/// The first two rules add the parts of the apiVersion, `v1` or `apps/v1`, for the third one.
macro_rules! resource {
    ("", $version:literal, $($names:literal),*) => {
        $crate::resource::resource!(@ "", $version, [$version], $($names),*)
    };
    ($group:literal, $version:literal, $($names:literal),*) => {
        $crate::resource::resource!(@ $group, $version, [$group, "/", $version], $($names),*)
    };
    (@ $group:literal, $version:literal, [$($api_version:tt)*],
        $kind:literal, $singular:literal, $plural:literal) => {
        $crate::resource::Resource {
            group: $group,
            version: $version,
            kind: $kind,
            singular: $singular,
            plural: $plural,
            head: concat!(
                r#"{"apiVersion":""#, $($api_version)*, r#"","kind":""#, $kind, r#"","metadata":{"#
            ),
            ..$crate::resource::Resource::DEFAULTS
        }
    };
}
pub(crate) use resource;

impl Resource {
    /// A namespaced resource without names or behaviour of its own.
    pub(crate) const DEFAULTS: Self = Self {
        group: "",
        version: "",
        kind: "",
        singular: "",
        plural: "",
        short_names: &[],
        categories: &[],
        namespaced: true,
        verbs: CRUD,
        subresources: &[],
        head: "",
        storage_version: None,
        is_custom: false,
        stored_as: None,
        custom_list_kind: None,
        has_generation: false,
        counted_changes: &["/spec"],
        ranked_by_age: false,
        created_by_update: false,
        sensitive: false,
        expires: false,
        orphans_by_default: false,
        returns_deleted: false,
        protected_names: &[],
        status_metadata: &["annotations", "finalizers", "labels", "ownerReferences"],
        selectable_fields: &[],
        watch_index: None,
        merge: &patch::OBJECT,
        pod_spec: None,
        quantities: &[],
        unsupported_fields: &[],
        ignored_fields: &[],
        admission: &[],
        limit_ranger: None,
        quota: QuotaUsage::Number,
        role_access: RoleAccess::ClusterAdmin,
        pod_selector: ParsedLabelSelector::decode,
        printer: printer::PLAIN,
        validate_name: dns_subdomain,
        strategy: &Untyped,
    };
}
