//! Authorizes requests to an endpoint: by the token's ACL rules, and by the policy for the caller
//! where no rule applies.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use uuid::Uuid;

use crate::acl::ANONYMOUS_ACCESSOR;
use crate::caller::CallerPolicy;
use crate::permission::{Authorizer, Permission, RouteAcl};

/// The permissions of a token and its caller at an endpoint.
#[derive(Clone)]
pub(crate) struct EndpointAuthorizer {
    /// The permissions of the token.
    token_authz: Arc<dyn Authorizer>,
    /// The permissions that the endpoint checks. Others are denied.
    pub(crate) acl: RouteAcl,
    /// `token_authz` reflects the ACLs at this revision or later.
    pub(crate) acl_version: u64,
    /// What the caller is permitted where no ACL rule applies.
    caller_policy: Arc<CallerPolicy>,
}

impl EndpointAuthorizer {
    pub(crate) fn new(
        token_authz: Arc<dyn Authorizer>,
        acl: RouteAcl,
        acl_version: u64,
        caller_policy: &Arc<CallerPolicy>,
    ) -> EndpointAuthorizer {
        let caller_policy = Arc::clone(caller_policy);
        EndpointAuthorizer { token_authz, acl, acl_version, caller_policy }
    }

    /// Whether the token's permissions are the same. The resolver caches authorizers until any ACL
    /// changes, so it suffices to compare pointers.
    pub(crate) fn is_same(&self, other: &EndpointAuthorizer) -> bool {
        std::ptr::addr_eq(Arc::as_ptr(&self.token_authz), Arc::as_ptr(&other.token_authz))
    }

    pub(crate) fn allows(&self, permission: Permission<'_>) -> bool {
        let is_declared = match self.acl {
            RouteAcl::Public => false,
            RouteAcl::Resources(resources) => resources.contains(&permission.resource()),
        };
        debug_assert!(is_declared, "the route does not declare {permission:?}");
        is_declared && self.token_allows(permission) && !self.lacks_operator(permission)
    }

    /// Whether the token alone allows it.
    pub(crate) fn token_allows(&self, permission: Permission<'_>) -> bool {
        self.token_authz.allows(permission)
    }

    /// Whether the caller would have to be an operator: no ACL rule applies, and the action is
    /// reserved for operators.
    fn lacks_operator(&self, permission: Permission<'_>) -> bool {
        !self.token_authz.has_rule(permission) && !self.caller_policy.allows(permission)
    }
}

/// Compares the token's permissions, for keys of the response cache.
impl PartialEq for EndpointAuthorizer {
    fn eq(&self, other: &EndpointAuthorizer) -> bool {
        self.is_same(other)
    }
}

impl Eq for EndpointAuthorizer {}

impl Hash for EndpointAuthorizer {
    fn hash<H: Hasher>(&self, state: &mut H) {
        Arc::as_ptr(&self.token_authz).cast::<()>().hash(state);
    }
}

impl Authorizer for EndpointAuthorizer {
    fn allows(&self, permission: Permission<'_>) -> bool {
        EndpointAuthorizer::allows(self, permission)
    }

    fn can_read_all(&self) -> bool {
        self.token_authz.can_read_all()
    }

    fn accessor(&self) -> Option<Uuid> {
        self.token_authz.accessor()
    }

    fn is_anonymous(&self) -> bool {
        let caller = &self.caller_policy.caller;
        self.accessor().is_none_or(|accessor| accessor == ANONYMOUS_ACCESSOR)
            && caller.user_name().is_none()
            && !caller.is_operator()
    }
}
