//! Tokens, policies, roles and the default policy, as they are stored.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use jiff::Timestamp;
use pontoon_store::KeyValue;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use uuid::Uuid;

use super::authorizer::DefaultAccess;
use super::builtin::{
    GLOBAL_MANAGEMENT_DESCRIPTION, GLOBAL_MANAGEMENT_ID, GLOBAL_MANAGEMENT_NAME,
    GLOBAL_MANAGEMENT_RULES,
};
use super::secret::Secret;
use crate::error::ApiError;
use crate::keyspace::{ACL_POLICIES, ACL_ROLES, ACL_TOKENS};

/// The accessor ID and the secret of the anonymous token, which requests without a token have.
pub(crate) const ANONYMOUS_ACCESSOR: Uuid = Uuid::from_u128(2);
pub(super) const ANONYMOUS_SECRET: &str = "anonymous";
/// The id of the policy `global-management`.
pub(super) const MANAGEMENT_POLICY: Uuid = Uuid::from_u128(1);

/// The revisions at which an object was created and last modified.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Indexes {
    pub(super) create: u64,
    pub(super) modify: u64,
}

/// A token, policy or role, which is stored as JSON by its id.
pub(super) trait AclObject: Serialize + DeserializeOwned {
    /// The key prefix of this type.
    const PREFIX: &'static str;

    fn id(&self) -> Uuid;

    /// The indexes, which are not part of the stored value.
    fn indexes(&mut self) -> &mut Indexes;

    /// The key of an object.
    fn key(id: Uuid) -> Bytes {
        Bytes::from(format!("{}{id}", Self::PREFIX))
    }

    fn decode(kv: &KeyValue) -> Result<Self, ApiError> {
        let damaged = "the stored ACL is damaged or from a newer version";
        let mut object: Self =
            serde_json::from_slice(&kv.value).map_err(|_| ApiError::failed(damaged))?;
        *object.indexes() = Indexes { create: kv.create_revision, modify: kv.mod_revision };
        Ok(object)
    }

    fn encode(&self) -> Result<Bytes, ApiError> {
        let bytes = serde_json::to_vec(self);
        bytes.map(Bytes::from).map_err(|error| ApiError::Failed(format!("encode an ACL: {error}")))
    }
}

/// The default policy: the decision on actions without a matching rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DefaultPolicy {
    /// Allow everything except access to ACLs, which always needs a rule.
    Allow,
    /// Deny everything.
    #[default]
    Deny,
}

impl DefaultPolicy {
    /// Parses `allow` or `deny`.
    #[must_use]
    pub fn parse(word: &str) -> Option<DefaultPolicy> {
        match word {
            "allow" => Some(DefaultPolicy::Allow),
            "deny" => Some(DefaultPolicy::Deny),
            _ => None,
        }
    }
}

impl From<DefaultPolicy> for DefaultAccess {
    fn from(policy: DefaultPolicy) -> DefaultAccess {
        match policy {
            DefaultPolicy::Allow => DefaultAccess::AllowAll,
            DefaultPolicy::Deny => DefaultAccess::DenyAll,
        }
    }
}

/// What is stored while ACLs are enabled, and missing while they are disabled.
#[derive(Serialize, Deserialize)]
pub(super) struct AclSetting {
    pub(super) default_policy: DefaultPolicy,
}

/// A policy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Policy {
    pub(super) id: Uuid,
    pub(super) name: String,
    pub(super) description: String,
    /// The rules as the client wrote them, in HCL or JSON.
    pub(super) rules: String,
    /// The datacenters where the policy is valid; all if empty.
    pub(super) datacenters: Vec<String>,
    #[serde(skip)]
    pub(super) indexes: Indexes,
}

/// What a token or role grants. A token also has the grants of its roles.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Grants {
    /// The ids of policies. Deleted policies are ignored.
    pub(super) policies: Vec<Uuid>,
    #[serde(rename = "services")]
    pub(super) service_identities: Vec<ServiceIdentity>,
    #[serde(rename = "nodes")]
    pub(super) node_identities: Vec<NodeIdentity>,
}

/// A service identity: what a service needs to register itself and to find others.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ServiceIdentity {
    pub(super) service_name: String,
    /// The datacenters where the identity is valid; all if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) datacenters: Vec<String>,
}

/// A node identity: what a node needs to register itself, in one datacenter.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct NodeIdentity {
    pub(super) node_name: String,
    pub(super) datacenter: String,
}

/// A role: grants that several tokens share.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct AclRole {
    pub(super) id: Uuid,
    pub(super) name: String,
    pub(super) description: String,
    pub(super) grants: Grants,
    #[serde(skip)]
    pub(super) indexes: Indexes,
}

/// A token.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct AclToken {
    /// The public id of the token. It grants nothing.
    pub(super) accessor: Uuid,
    /// The accessor ID as the client wrote it, if that differs in case.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) spelling: Option<String>,
    pub(super) secret: Secret,
    pub(super) description: String,
    pub(super) grants: Grants,
    /// The ids of the token's roles. Deleted roles are ignored.
    pub(super) roles: Vec<Uuid>,
    /// Whether the token is valid in one datacenter only. As there is only one, this affects no
    /// permission.
    pub(super) is_local: bool,
    pub(super) created: Timestamp,
    /// `None` if the token never expires.
    pub(super) expires: Option<Timestamp>,
    #[serde(skip)]
    pub(super) indexes: Indexes,
}

impl AclToken {
    /// A new token without permissions.
    pub(super) fn new(description: &str) -> AclToken {
        AclToken {
            accessor: Uuid::new_v4(),
            spelling: None,
            secret: Secret::from(Uuid::new_v4().to_string()),
            description: description.to_owned(),
            grants: Grants::default(),
            roles: Vec::new(),
            is_local: false,
            created: Timestamp::now(),
            expires: None,
            indexes: Indexes::default(),
        }
    }

    /// A token with the policy `global-management`.
    pub(super) fn for_management(description: &str) -> AclToken {
        let grants = Grants { policies: vec![MANAGEMENT_POLICY], ..Grants::default() };
        AclToken { grants, ..AclToken::new(description) }
    }

    /// The anonymous token before anybody has changed it: it grants nothing.
    pub(super) fn anonymous() -> AclToken {
        AclToken {
            accessor: ANONYMOUS_ACCESSOR,
            secret: Secret::from(ANONYMOUS_SECRET.to_owned()),
            ..AclToken::new("Anonymous Token")
        }
    }

    /// Whether the token has expired.
    pub(super) fn has_expired(&self) -> bool {
        self.expires.is_some_and(|expires| expires <= Timestamp::now())
    }

    /// A hash of the permissions and the description.
    pub(super) fn hash(&self) -> String {
        hash(&(&self.description, &self.grants, &self.roles))
    }
}

impl AclRole {
    pub(super) fn hash(&self) -> String {
        hash(&(&self.name, &self.description, &self.grants))
    }
}

impl Policy {
    /// The policy `global-management`.
    pub(super) fn for_management() -> Policy {
        debug_assert_eq!(MANAGEMENT_POLICY.to_string(), GLOBAL_MANAGEMENT_ID);
        Policy {
            id: MANAGEMENT_POLICY,
            name: GLOBAL_MANAGEMENT_NAME.to_owned(),
            description: GLOBAL_MANAGEMENT_DESCRIPTION.to_owned(),
            rules: GLOBAL_MANAGEMENT_RULES.to_owned(),
            datacenters: Vec::new(),
            indexes: Indexes::default(),
        }
    }

    pub(super) fn hash(&self) -> String {
        hash(&(&self.name, &self.description, &self.rules, &self.datacenters))
    }
}

/// A hash of an object's content in base64, by which clients detect changes.
fn hash(content: &impl Serialize) -> String {
    let bytes =
        serde_json::to_vec(content).expect("strings and lists of strings can always be encoded");
    STANDARD.encode(Sha256::digest(bytes))
}

impl AclObject for AclToken {
    const PREFIX: &'static str = ACL_TOKENS;

    fn id(&self) -> Uuid {
        self.accessor
    }

    fn indexes(&mut self) -> &mut Indexes {
        &mut self.indexes
    }
}

impl AclObject for Policy {
    const PREFIX: &'static str = ACL_POLICIES;

    fn id(&self) -> Uuid {
        self.id
    }

    fn indexes(&mut self) -> &mut Indexes {
        &mut self.indexes
    }
}

impl AclObject for AclRole {
    const PREFIX: &'static str = ACL_ROLES;

    fn id(&self) -> Uuid {
        self.id
    }

    fn indexes(&mut self) -> &mut Indexes {
        &mut self.indexes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tokens and roles keep the fields under which version 0.1.0, stored them.
    #[test]
    fn grants_keep_their_stored_names() {
        let stored = r#"{"policies":["00000000-0000-0000-0000-000000000001"],"services":[{"ServiceName":"web","Datacenters":["dc1"]}],"nodes":[{"NodeName":"n1","Datacenter":"dc1"}]}"#;
        let grants: Grants = serde_json::from_str(stored).unwrap();
        assert_eq!(grants.service_identities[0].service_name, "web");
        assert_eq!(grants.node_identities[0].node_name, "n1");
        assert_eq!(serde_json::to_string(&grants).unwrap(), stored);
    }
}
