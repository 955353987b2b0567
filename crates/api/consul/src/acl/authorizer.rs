//! Authorizes actions by the policies of a token and the default policy.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};

use super::named_rules::{NamedRules, stronger};
use super::rules::{AccessLevel, AclResource, AclRule, RuleScope, Rules};

/// The decision if no rule matches. The names are Consul's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefaultAccess {
    DenyAll,
    /// Allow everything except ACLs, and snapshots, which contain ACLs in Consul.
    AllowAll,
    /// Allow everything, as without ACLs or by the policy `global-management`.
    ManageAll,
}

/// An invalid argument of [`PolicyAuthorizer::enforce`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EnforceError {
    #[error("Invalid ACL resource requested: {0:?}")]
    Resource(String),
    #[error("Invalid access level for {resource} resource: {access}")]
    Access { resource: String, access: String },
}

/// The permissions of a token.
#[derive(Clone, Debug)]
pub struct PolicyAuthorizer {
    rules: HashMap<AclResource, NamedRules>,
    default_access: DefaultAccess,
}

impl PolicyAuthorizer {
    /// Combines policies. Among rules for the same name, deny takes precedence, and then the higher
    /// access level.
    pub fn new<'a>(
        policies: impl IntoIterator<Item = &'a Rules>,
        default_access: DefaultAccess,
    ) -> PolicyAuthorizer {
        let mut authorizer = PolicyAuthorizer { rules: HashMap::new(), default_access };
        let mut service_access: BTreeMap<&RuleScope, ServiceAccess> = BTreeMap::new();
        for rule in policies.into_iter().flat_map(|policy| &policy.0) {
            authorizer.add(rule.resource, &rule.scope, rule.access);
            if rule.resource == AclResource::Service {
                let new = ServiceAccess { service: rule.access, intentions: None };
                service_access.entry(&rule.scope).or_insert(new).merge(rule);
            }
        }
        for (scope, ServiceAccess { service, intentions }) in service_access {
            // Access to a service implies read access to its intentions. Write access needs a rule.
            let implied =
                if service == AccessLevel::Deny { AccessLevel::Deny } else { AccessLevel::Read };
            authorizer.add(AclResource::Intention, scope, intentions.unwrap_or(implied));
        }
        authorizer
    }

    fn add(&mut self, resource: AclResource, scope: &RuleScope, access: AccessLevel) {
        let rules = self.rules.entry(resource).or_default();
        match scope {
            RuleScope::Whole => rules.add_prefix(b"", access),
            RuleScope::Exact(name) => {
                rules.add_exact(&normalize(resource, name.as_bytes()), access)
            }
            RuleScope::Prefix(prefix) => {
                rules.add_prefix(&normalize(resource, prefix.as_bytes()), access);
            }
        }
    }

    /// Whether access to a resource with a name is allowed. Resources without names ignore it.
    pub fn allows(
        &self,
        resource: AclResource,
        name: impl AsRef<[u8]>,
        wanted: AccessLevel,
    ) -> bool {
        let name = name.as_ref();
        match (resource, name) {
            // The intention `*` is about all services. Writing it needs access to all of them, and
            // reading it to any.
            (AclResource::Intention, b"*") if wanted == AccessLevel::Write => {
                self.allows_all(resource, wanted)
            }
            (AclResource::Intention, b"*") => self.allows_any(resource, wanted),
            _ => self.decide(resource, wanted, self.rule_access(resource, name)),
        }
    }

    /// Whether all keys with a prefix are writable, which a recursive delete requires: the rule for
    /// the prefix must allow it, and so must all rules for names and prefixes below it.
    pub fn allows_key_prefix(&self, prefix: impl AsRef<[u8]>) -> bool {
        let prefix = prefix.as_ref();
        let Some(keys) = self.rules.get(&AclResource::Key) else {
            return self.allows_by_default(AclResource::Key);
        };
        let allowed =
            self.decide(AclResource::Key, AccessLevel::Write, keys.longest_prefix(prefix));
        allowed && keys.below(prefix).all(|access| access == AccessLevel::Write)
    }

    /// Whether access to all names of a resource is allowed.
    pub fn allows_all(&self, resource: AclResource, wanted: AccessLevel) -> bool {
        let Some(rules) = self.rules.get(&resource) else {
            return self.allows_by_default(resource);
        };
        let allowed = self.decide(resource, wanted, rules.longest_prefix(b""));
        allowed && rules.below(b"").all(|access| grants(access, wanted))
    }

    /// Whether access to any name of a resource is allowed.
    pub fn allows_any(&self, resource: AclResource, wanted: AccessLevel) -> bool {
        let Some(rules) = self.rules.get(&resource) else {
            return self.allows_by_default(resource);
        };
        self.decide(resource, wanted, rules.longest_prefix(b""))
            || rules.below(b"").any(|access| grants(access, wanted))
    }

    /// Checks access by the names that Consul uses for resources and access levels, such as `key`
    /// and `write`. `segment` is the name of the object, such as a key.
    pub fn enforce(
        &self,
        resource_name: &str,
        segment: &str,
        access: &str,
    ) -> Result<bool, EnforceError> {
        let found = RESOURCES.iter().find(|(name, _)| *name == resource_name);
        let (_, resource) =
            found.ok_or_else(|| EnforceError::Resource(resource_name.to_owned()))?;
        let wanted = match (resource, access.to_ascii_lowercase().as_str()) {
            (_, "read") => AccessLevel::Read,
            (_, "write") => AccessLevel::Write,
            (AclResource::Key, "list") => AccessLevel::List,
            (AclResource::Key, "write-prefix") => return Ok(self.allows_key_prefix(segment)),
            _ => {
                let (resource, access) = (resource_name.to_owned(), access.to_owned());
                return Err(EnforceError::Access { resource, access });
            }
        };
        Ok(self.allows(*resource, segment, wanted))
    }

    /// The access level of the rule that applies to a name; `None` if the default policy applies.
    pub fn rule_access(&self, resource: AclResource, name: &[u8]) -> Option<AccessLevel> {
        let name = &*normalize(resource, name);
        let find = |resource| self.rules.get(&resource).and_then(|rules| rules.find(name));
        match resource {
            // Earlier versions of Consul had no rules for these resources, only for `operator`.
            AclResource::Mesh | AclResource::Peering => {
                find(resource).or_else(|| find(AclResource::Operator))
            }
            _ => find(resource),
        }
    }

    /// The decision by the access level of the rule that applies, or by default if there is none.
    fn decide(
        &self,
        resource: AclResource,
        wanted: AccessLevel,
        rule: Option<AccessLevel>,
    ) -> bool {
        rule.map_or_else(|| self.allows_by_default(resource), |access| grants(access, wanted))
    }

    /// Whether access to a resource is allowed where no rule matches.
    fn allows_by_default(&self, resource: AclResource) -> bool {
        match self.default_access {
            DefaultAccess::DenyAll => false,
            DefaultAccess::AllowAll => resource != AclResource::Acl,
            DefaultAccess::ManageAll => true,
        }
    }
}

/// Converts a name to lower case, if the resource ignores case: rules must match the same names as
/// the catalog.
fn normalize(resource: AclResource, name: &[u8]) -> Cow<'_, [u8]> {
    let ignores_case = match resource {
        AclResource::Agent
        | AclResource::Intention
        | AclResource::Node
        | AclResource::Query
        | AclResource::Service
        | AclResource::Session => true,
        AclResource::Acl
        | AclResource::Event
        | AclResource::Key
        | AclResource::Keyring
        | AclResource::Mesh
        | AclResource::Operator
        | AclResource::Peering => false,
    };
    match ignores_case && name.iter().any(u8::is_ascii_uppercase) {
        true => Cow::Owned(name.to_ascii_lowercase()),
        false => Cow::Borrowed(name),
    }
}

/// The names of the resources in Consul.
const RESOURCES: [(&str, AclResource); 13] = [
    ("acl", AclResource::Acl),
    ("agent", AclResource::Agent),
    ("event", AclResource::Event),
    ("intention", AclResource::Intention),
    ("key", AclResource::Key),
    ("keyring", AclResource::Keyring),
    ("mesh", AclResource::Mesh),
    ("node", AclResource::Node),
    ("operator", AclResource::Operator),
    ("peering", AclResource::Peering),
    ("query", AclResource::Query),
    ("service", AclResource::Service),
    ("session", AclResource::Session),
];

/// Whether a rule with the level `access` grants the level `wanted`.
fn grants(access: AccessLevel, wanted: AccessLevel) -> bool {
    access != AccessLevel::Deny && access >= wanted
}

/// The combined access levels of the rules for one service or prefix.
#[derive(Clone, Copy)]
struct ServiceAccess {
    /// The access to the service itself.
    service: AccessLevel,
    /// The access to the service's intentions, if a rule sets it.
    intentions: Option<AccessLevel>,
}

impl ServiceAccess {
    fn merge(&mut self, rule: &AclRule) {
        self.service = stronger(self.service, rule.access);
        self.intentions = match (self.intentions, rule.intentions) {
            (Some(a), Some(b)) => Some(stronger(a, b)),
            (a, b) => a.or(b),
        };
    }
}
