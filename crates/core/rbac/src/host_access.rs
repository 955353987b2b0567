//! Who holds the grants for host access, and which of them a pod needs. They are the
//! [grants of stacks](pontoon_model::grant).

mod pods;
#[cfg(test)]
mod tests;

use k8s_openapi::api::rbac::v1::PolicyRule;
use pontoon_model::grant::{self, ANY, GrantKind, Grants, RESOURCE_GRANTS};
use pontoon_model::names::{NAMESPACE_SYSTEM, SERVICE_ACCOUNT_USER_PREFIX};
use pontoon_model::resource::{
    CRON_JOBS, DAEMON_SETS, DEPLOYMENTS, JOBS, PODS, REPLICA_SETS, REPLICATION_CONTROLLERS,
    Resource, STACKS, STATEFUL_SETS,
};

use crate::identity::Identity;
use crate::index::RoleIndex;
use crate::rule::{AccessRequest, allows, items};

pub use pods::{PodAccess, allows_any_pod, changes_code};

/// The store has this key once the workloads from before an upgrade have their exceptions.
pub const EXCEPTIONS_KEY: &str = "/pontoon/host-access-exceptions";

/// The kinds of grants that give access to a node.
pub const HOST_KINDS: [GrantKind; 5] = [
    GrantKind::HostPath,
    GrantKind::HostPort,
    GrantKind::Device,
    GrantKind::Capability,
    GrantKind::Privilege,
];

/// Pods, and the resources whose controllers create them.
pub const WORKLOADS: [&Resource; 8] = [
    CRON_JOBS,
    DAEMON_SETS,
    DEPLOYMENTS,
    JOBS,
    PODS,
    REPLICA_SETS,
    REPLICATION_CONTROLLERS,
    STATEFUL_SETS,
];

const WRITE_VERBS: [&str; 3] = ["create", "patch", "update"];
/// Ordinary apps and pipelines write to these API groups too: reviews, events, leases and stacks.
const ORDINARY_GROUPS: [&str; 5] = [
    "authentication.k8s.io",
    "authorization.k8s.io",
    "coordination.k8s.io",
    "events.k8s.io",
    "pontoon.io",
];

fn all_host_grants() -> Grants {
    HOST_KINDS.map(|kind| kind.of(ANY)).into()
}

/// Whether these grants allow any host access.
#[must_use]
pub fn covers_everything(grants: &Grants) -> bool {
    grant::missing(&all_host_grants(), grants).is_empty()
}

impl RoleIndex {
    /// The host access that a user may give to pods in a namespace.
    #[must_use]
    pub fn host_grants(&self, user: &Identity, namespace: &str) -> Grants {
        if user.is_master() || self.creates_pods(user, NAMESPACE_SYSTEM) || self.is_operator(user) {
            return all_host_grants();
        }
        self.rules(&user.user, &user.groups, namespace).flat_map(host_grants_of).collect()
    }

    /// The host access that a service account has in any namespace. All namespaces share the nodes,
    /// so whoever acts as the account gets all of it.
    #[must_use]
    pub fn host_grants_of_account(&self, namespace: &str, name: &str) -> Grants {
        let account = Identity::service_account(namespace, name, "");
        let namespaces = self.bound_namespaces(&account.user, &account.groups);
        namespaces.into_iter().flat_map(|bound| self.host_grants(&account, bound)).collect()
    }

    /// Whether a user may create pods in a namespace, directly or through a controller.
    #[must_use]
    pub fn creates_pods(&self, user: &Identity, namespace: &str) -> bool {
        self.rules(&user.user, &user.groups, namespace).any(creates_pods)
    }

    /// Whether a user may choose what runs in a namespace's pods.
    #[must_use]
    pub fn runs_code(&self, user: &Identity, namespace: &str) -> bool {
        self.rules(&user.user, &user.groups, namespace).any(|rule| {
            WRITE_VERBS.iter().any(|verb| allows_on_workloads(rule, verb))
                || allows(rule, &request("create", PODS, "exec"))
        })
    }

    /// Whether it's a service account that an administrator lets change the whole cluster. Charts
    /// give their operators such a role, and know nothing of grants.
    fn is_operator(&self, user: &Identity) -> bool {
        // A binding for a group of accounts says nothing about this one.
        user.user.starts_with(SERVICE_ACCOUNT_USER_PREFIX)
            && self.rules(&user.user, &[], "").any(changes_objects)
    }
}

fn request<'r>(verb: &'r str, resource: &'r Resource, subresource: &'r str) -> AccessRequest<'r> {
    let group = resource.group;
    AccessRequest::Resource { verb, group, resource: resource.plural, subresource, name: "" }
}

fn allows_on_workloads(rule: &PolicyRule, verb: &str) -> bool {
    WORKLOADS.iter().any(|resource| allows(rule, &request(verb, resource, "")))
}

/// Whether a rule allows creating pods, directly or through a controller.
#[must_use]
pub fn creates_pods(rule: &PolicyRule) -> bool {
    allows_on_workloads(rule, "create")
}

fn changes_objects(rule: &PolicyRule) -> bool {
    rule.verbs.iter().any(|verb| verb == "*" || WRITE_VERBS.contains(&verb.as_str()))
        && items(&rule.api_groups).iter().any(|group| !ORDINARY_GROUPS.contains(&group.as_str()))
        && items(&rule.resources).iter().any(|resource| resource != "events")
}

fn host_grants_of(rule: &PolicyRule) -> Grants {
    let names = items(&rule.resource_names);
    let values = names.iter().map(String::as_str).chain(names.is_empty().then_some(ANY));

    let mut grants = Grants::new();
    for name in values {
        for kind in HOST_KINDS {
            let request = AccessRequest::Resource {
                verb: "use",
                group: STACKS.group,
                resource: RESOURCE_GRANTS,
                subresource: kind.name(),
                name,
            };
            if allows(rule, &request) {
                grants.insert(kind.of(name));
            }
        }
    }
    grants
}

/// The rules that let a user hold exactly these grants.
#[must_use]
pub fn rules_for(grants: &Grants) -> Vec<PolicyRule> {
    let rule = |kind: GrantKind| {
        let of_kind = grants.iter().filter(|grant| grant.kind == kind);
        let values = Vec::from_iter(of_kind.map(|grant| grant.value.clone()));
        (!values.is_empty()).then(|| PolicyRule {
            verbs: vec!["use".to_owned()],
            api_groups: Some(vec![STACKS.group.to_owned()]),
            resources: Some(vec![format!("{RESOURCE_GRANTS}/{}", kind.name())]),
            resource_names: (!values.iter().any(|value| value == ANY)).then_some(values),
            ..PolicyRule::default()
        })
    };
    HOST_KINDS.into_iter().filter_map(rule).collect()
}

/// What to tell somebody who gives `user` a role, if that makes the user an administrator although
/// its name doesn't say so. `namespace` is `None` for the whole cluster.
#[must_use]
pub fn administrator_notice(
    user: &str,
    role: &str,
    rules: &[PolicyRule],
    namespace: Option<&str>,
) -> Option<String> {
    let includes_system = namespace.is_none_or(|name| name == NAMESPACE_SYSTEM);
    let reason = if role == "cluster-admin" && namespace.is_none() {
        return None;
    } else if includes_system && rules.iter().any(creates_pods) {
        format!("can create pods in {NAMESPACE_SYSTEM}, which has the cluster's own Secrets")
    } else if covers_everything(&rules.iter().flat_map(host_grants_of).collect()) {
        "holds all grants for host access, so it can run pods as root on your nodes".to_owned()
    } else {
        return None;
    };
    Some(format!("this makes {user} a cluster administrator: the role {role} {reason}"))
}
