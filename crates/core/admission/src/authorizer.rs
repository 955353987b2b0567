//! CEL's `authorizer`, which asks the cluster's roles.

use std::sync::Arc;

use parking_lot::RwLock;
use pontoon_cel::{AccessCheck, AccessTarget, Authorizer, Decision};
use pontoon_rbac::{AccessRequest, Identity, RoleIndex};

/// The cluster's roles and bindings, which somebody else keeps current.
pub type SharedRoles = Arc<RwLock<RoleIndex>>;

pub(crate) struct RoleAuthorizer<'a> {
    pub(crate) user: &'a Identity,
    pub(crate) roles: &'a SharedRoles,
}

impl Authorizer for RoleAuthorizer<'_> {
    fn authorize(&self, check: &AccessCheck) -> Decision {
        let account = check.service_account.as_ref();
        let account =
            account.map(|(namespace, name)| Identity::service_account(namespace, name, ""));
        let verb = check.verb.as_str();
        let (namespace, request) = match &check.target {
            AccessTarget::Path(path) => ("", AccessRequest::Path { verb, path }),
            AccessTarget::Resource(target) => {
                let request = AccessRequest::Resource {
                    verb,
                    group: &target.group,
                    resource: &target.resource,
                    subresource: &target.subresource,
                    name: &target.name,
                };
                (target.namespace.as_str(), request)
            }
        };
        let reason = grant(self.roles, account.as_ref().unwrap_or(self.user), namespace, &request);
        Decision { allowed: reason.is_some(), reason: reason.unwrap_or_default(), error: None }
    }
}

/// Whether the user may do this in the namespace; an empty one means the whole cluster.
pub(crate) fn is_allowed(
    roles: &SharedRoles,
    user: &Identity,
    namespace: &str,
    request: &AccessRequest<'_>,
) -> bool {
    grant(roles, user, namespace, request).is_some()
}

/// Why the request is allowed, if it is.
fn grant(
    roles: &SharedRoles,
    user: &Identity,
    namespace: &str,
    request: &AccessRequest<'_>,
) -> Option<String> {
    if user.is_master() {
        return Some(String::new());
    }
    let roles = roles.read();
    let binding = roles.granting_binding(&user.user, &user.groups, namespace, request)?;
    Some(format!("RBAC: allowed by {binding}"))
}
