//! Permissions, which every endpoint checks before it changes or returns anything.

use std::sync::Arc;

use futures::future::BoxFuture;
use uuid::Uuid;

use crate::acl::{AccessLevel, AclResource, PolicyAuthorizer};

/// An action that needs permission. Keys are the decoded bytes, as stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permission<'a> {
    /// Read a key. Lists omit keys without this permission.
    KeyRead(&'a [u8]),
    /// List the keys with a prefix.
    KeyList(&'a [u8]),
    /// Write, lock or delete a key.
    KeyWrite(&'a [u8]),
    /// Delete all keys with a prefix.
    KeyWriteTree(&'a [u8]),
    /// Read the sessions of a node.
    SessionRead(&'a str),
    /// Create, renew or destroy sessions of a node.
    SessionWrite(&'a str),
    /// Read events by name.
    EventRead(&'a str),
    /// Fire events by name.
    EventWrite(&'a str),
    /// Read a node and its checks.
    NodeRead(&'a str),
    /// Register a node and its checks.
    NodeWrite(&'a str),
    /// Read a service.
    ServiceRead(&'a str),
    /// Register a service and its checks.
    ServiceWrite(&'a str),
    /// Read and execute a prepared query.
    QueryRead(&'a str),
    /// Create, update or delete a prepared query.
    QueryWrite(&'a str),
    /// Read the state of an agent.
    AgentRead(&'a str),
    /// Control an agent.
    AgentWrite(&'a str),
    /// Read the raft configuration.
    OperatorRead,
    /// Change the cluster.
    OperatorWrite,
    /// Read tokens (without secrets), policies and roles.
    AclRead,
    /// Write tokens, policies and roles, and save and restore snapshots.
    AclWrite,
}

/// The permissions that an endpoint checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RouteAcl {
    /// None: the token is not even resolved.
    Public,
    /// Permissions for these resources, for each object that is changed or returned.
    Resources(&'static [AclResource]),
}

impl RouteAcl {
    pub(crate) const fn of(resources: &'static [AclResource]) -> RouteAcl {
        if resources.is_empty() { RouteAcl::Public } else { RouteAcl::Resources(resources) }
    }
}

/// The permissions of a token.
pub(crate) trait Authorizer: Send + Sync {
    /// Whether the token grants a permission.
    fn allows(&self, permission: Permission<'_>) -> bool;

    /// Whether a rule of the token applies to this action. Otherwise the default policy decides,
    /// and changes of the cluster are reserved for operators.
    fn has_rule(&self, _: Permission<'_>) -> bool {
        true
    }

    /// Whether the token can read all nodes and services, so that cached responses can be shared.
    fn can_read_all(&self) -> bool {
        false
    }

    /// The accessor ID of the token, if there is one.
    fn accessor(&self) -> Option<Uuid> {
        None
    }

    /// Whether the client could be any local user: it has no token, and isn't an operator.
    fn is_anonymous(&self) -> bool {
        false
    }
}

/// Why a token could not be resolved.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TokenResolveError {
    /// The token does not exist.
    #[error("ACL not found")]
    AclNotFound,
    /// The policies could not be read.
    #[error("read the token's policies: {0}")]
    Unreadable(String),
}

/// Resolves tokens.
pub(crate) trait TokenResolver: Send + Sync + 'static {
    /// Returns a token's authorizer, or none while ACLs are disabled. An empty `token` is the
    /// anonymous token.
    fn resolve<'a>(
        &'a self,
        token: &'a str,
    ) -> BoxFuture<'a, Result<Option<Arc<dyn Authorizer>>, TokenResolveError>>;
}

impl Permission<'_> {
    pub(crate) fn resource(&self) -> AclResource {
        self.required().0
    }

    /// The resource, its name and the access level that a policy must grant.
    fn required(&self) -> (AclResource, &[u8], AccessLevel) {
        match *self {
            Permission::KeyRead(key) | Permission::KeyList(key) => {
                (AclResource::Key, key, AccessLevel::Read)
            }
            Permission::KeyWrite(key) | Permission::KeyWriteTree(key) => {
                (AclResource::Key, key, AccessLevel::Write)
            }
            Permission::SessionRead(node) => {
                (AclResource::Session, node.as_bytes(), AccessLevel::Read)
            }
            Permission::SessionWrite(node) => {
                (AclResource::Session, node.as_bytes(), AccessLevel::Write)
            }
            Permission::EventRead(event) => {
                (AclResource::Event, event.as_bytes(), AccessLevel::Read)
            }
            Permission::EventWrite(event) => {
                (AclResource::Event, event.as_bytes(), AccessLevel::Write)
            }
            Permission::NodeRead(node) => (AclResource::Node, node.as_bytes(), AccessLevel::Read),
            Permission::NodeWrite(node) => (AclResource::Node, node.as_bytes(), AccessLevel::Write),
            Permission::ServiceRead(service) => {
                (AclResource::Service, service.as_bytes(), AccessLevel::Read)
            }
            Permission::ServiceWrite(service) => {
                (AclResource::Service, service.as_bytes(), AccessLevel::Write)
            }
            Permission::QueryRead(query) => {
                (AclResource::Query, query.as_bytes(), AccessLevel::Read)
            }
            Permission::QueryWrite(query) => {
                (AclResource::Query, query.as_bytes(), AccessLevel::Write)
            }
            Permission::AgentRead(node) => (AclResource::Agent, node.as_bytes(), AccessLevel::Read),
            Permission::AgentWrite(node) => {
                (AclResource::Agent, node.as_bytes(), AccessLevel::Write)
            }
            Permission::OperatorRead => (AclResource::Operator, b"".as_slice(), AccessLevel::Read),
            Permission::OperatorWrite => {
                (AclResource::Operator, b"".as_slice(), AccessLevel::Write)
            }
            Permission::AclRead => (AclResource::Acl, b"".as_slice(), AccessLevel::Read),
            Permission::AclWrite => (AclResource::Acl, b"".as_slice(), AccessLevel::Write),
        }
    }
}

/// The permissions of a token that exists.
pub(crate) struct TokenAuthorizer {
    pub(crate) accessor: Uuid,
    pub(crate) authorizer: PolicyAuthorizer,
}

impl Authorizer for TokenAuthorizer {
    fn allows(&self, permission: Permission<'_>) -> bool {
        match permission {
            Permission::KeyWriteTree(prefix) => self.authorizer.allows_key_prefix(prefix),
            // As by default in Consul: lists contain the readable keys.
            Permission::KeyList(_) => true,
            _ => {
                let (resource, name, access) = permission.required();
                self.authorizer.allows(resource, name, access)
            }
        }
    }

    fn has_rule(&self, permission: Permission<'_>) -> bool {
        let (resource, name, _) = permission.required();
        self.authorizer.rule_access(resource, name).is_some()
    }

    fn accessor(&self) -> Option<Uuid> {
        Some(self.accessor)
    }
}

/// The authorizer of all tokens while ACLs are disabled: no rule applies, and everything is
/// granted. The name is Consul's.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ManageAll;

impl Authorizer for ManageAll {
    fn allows(&self, _: Permission<'_>) -> bool {
        true
    }

    fn has_rule(&self, _: Permission<'_>) -> bool {
        false
    }

    fn can_read_all(&self) -> bool {
        true
    }
}
