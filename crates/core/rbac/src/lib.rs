//! Kubernetes' role-based access control: which rules a user has, what they allow, whether they
//! include others, and the default roles. Pure.

mod aggregation;
mod default_objects;
mod default_roles;
pub mod host_access;
mod identity;
mod index;
mod missing_permissions;
mod rule;

pub use aggregation::aggregated_rules;
pub use default_objects::{default_objects, reconcile};
pub use identity::{
    ANONYMOUS, AUTHENTICATED, Identity, MASTERS, UNAUTHENTICATED, service_account_groups,
};
pub use index::RoleIndex;
pub use k8s_openapi::api::rbac::v1::PolicyRule;
pub use missing_permissions::{TooManyPermissions, all_permissions, missing_permissions, rules_of};
pub use rule::{AccessRequest, allows};
