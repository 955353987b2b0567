//! Consul's ACLs: the policy language, tokens, policies and roles.
//!
//! [`Rules::parse`] parses a policy. [`PolicyAuthorizer::new`] combines a token's policies with the
//! default policy. `/v1/acl/` serves tokens, policies and roles; `AclResolver` finds the
//! permissions of a request's token.

mod authorizer;
mod body;
mod bootstrap;
mod builtin;
mod expiration;
mod named_rules;
pub(crate) mod policy;
mod record;
mod request;
mod resolver;
pub(crate) mod role;
mod rules;
mod secret;
mod settings;
mod state;
pub(crate) mod token;
mod token_view;

#[cfg(test)]
mod tests;

pub use self::authorizer::{DefaultAccess, EnforceError, PolicyAuthorizer};
pub(crate) use self::bootstrap::{bootstrap, replication, unsupported};
pub use self::builtin::{
    BadName, GLOBAL_MANAGEMENT_DESCRIPTION, GLOBAL_MANAGEMENT_ID, GLOBAL_MANAGEMENT_NAME,
    GLOBAL_MANAGEMENT_RULES, node_identity, service_identity,
};
pub(crate) use self::record::ANONYMOUS_ACCESSOR;
pub use self::record::DefaultPolicy;
pub(crate) use self::resolver::AclResolver;
pub use self::rules::{AccessLevel, AclResource, AclRule, RuleScope, Rules, RulesError};
pub use self::secret::Secret;
pub use self::settings::{SettingError, disable, enable, read_default_policy};
pub use crate::hcl::HclError;
