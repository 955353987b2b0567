//! Users and their roles.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The roles to choose from, each with what it can do. The first one suits most users.
pub const BUILT_IN_ROLES: [(&str, &str); 5] = [
    (
        "pontoon:deployer",
        "deploy and remove stacks, read their logs and environment variables, manage their \
         databases and open a console",
    ),
    ("view", "see apps and read logs, but not Secrets or stack settings"),
    (
        "edit",
        "change Kubernetes objects and stacks, read Secrets and run commands in pods, but not \
         build images or deploy from Git",
    ),
    ("admin", "do what edit can, and give other users access"),
    ("cluster-admin", "do everything"),
];

/// The response to `GET /users/roles?namespace=NAME`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RoleList {
    pub roles: Vec<RoleReach>,
}

/// What a role lets a user reach in one namespace, or in the whole cluster.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RoleReach {
    pub name: String,
    /// Only built-in roles have one.
    pub description: Option<String>,
    /// Says so if the role makes the user an administrator.
    pub notice: Option<String>,
}

/// The body of `POST /users`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewUser {
    pub name: String,
    pub group: Option<String>,
    /// A ClusterRole.
    pub role: Option<String>,
    /// Where the user has the role; `None` is the whole cluster.
    pub namespace: Option<String>,
    /// The server of the kubeconfig's current context.
    pub server: Option<String>,
}

/// The response to `POST /users`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AddedUser {
    pub user: String,
    pub kubeconfig: String,
    /// The groups that only the user's other certificates have.
    pub other_groups: Vec<String>,
    /// What a built-in role lets the user reach.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role_description: Option<String>,
    /// Says so if the role makes the user an administrator.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub notice: Option<String>,
}

/// The response to `GET /users/host-access`, and to `POST`, which confirms them.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostAccessList {
    pub exceptions: Vec<HostAccessException>,
}

/// A workload that had host access without a grant when the cluster was upgraded, or a service
/// account that was given the grants to keep managing such workloads.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostAccessException {
    /// Where it has the access.
    pub namespace: String,
    pub kind: String,
    /// For a service account, `NAMESPACE:NAME`.
    pub name: String,
    pub grants: Vec<String>,
    pub is_confirmed: bool,
}

impl HostAccessException {
    #[must_use]
    pub fn is_about_the_same(&self, other: &Self) -> bool {
        self.namespace == other.namespace && self.kind == other.kind && self.name == other.name
    }
}

/// The response to `DELETE /users/NAME`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RemovedUser {
    pub user: String,
    /// The role bindings that remain, because `pontoon user add` didn't create them.
    pub other_bindings: Vec<String>,
}

/// The response to `GET /users`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UserList {
    pub users: Vec<ListedUser>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ListedUser {
    pub name: String,
    pub groups: Vec<String>,
    pub roles: Vec<UserRole>,
    /// When the user's last certificate expires. `None` if there is no valid certificate.
    pub expires: Option<Timestamp>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UserRole {
    pub name: String,
    /// `None` is the whole cluster.
    pub namespace: Option<String>,
}

/// `view`, or `view in shop` for a namespace.
impl std::fmt::Display for UserRole {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.namespace {
            Some(namespace) => write!(f, "{} in {namespace}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::services::assert_round_trip;

    #[test]
    fn released_fields_keep_their_names() {
        assert_round_trip::<NewUser>(json!({
            "name": "eve", "group": null, "role": "view", "namespace": null, "server": null,
        }));
        assert_round_trip::<AddedUser>(json!({
            "user": "eve", "kubeconfig": "a", "otherGroups": [],
        }));
        assert_round_trip::<RemovedUser>(json!({"user": "eve", "otherBindings": []}));
        assert_round_trip::<UserList>(json!({
            "users": [{
                "name": "eve", "groups": [], "expires": null,
                "roles": [{"name": "view", "namespace": null}],
            }],
        }));
    }
}
