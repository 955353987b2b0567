//! What a role lets a user reach, as `pontoon user add` and the dashboard's invitation say it.

use std::collections::BTreeMap;

use k8s_openapi::api::rbac::v1::PolicyRule;
use pontoon_admin_types::services::users::{BUILT_IN_ROLES, RoleList, RoleReach};
use pontoon_apiserver::Objects;
use pontoon_cluster::rpc::RpcError;
use pontoon_model::resource::{CLUSTER_ROLES, NAMESPACES};
use pontoon_rbac::host_access::{administrator_notice, allows_any_pod, creates_pods};
use pontoon_rbac::rules_of;

/// Where a user gets a role.
pub(super) struct Scope<'s> {
    /// `None` is the whole cluster.
    namespace: Option<&'s str>,
    namespace_labels: BTreeMap<String, String>,
}

impl<'s> Scope<'s> {
    pub(super) async fn read(
        objects: &Objects,
        namespace: Option<&'s str>,
    ) -> Result<Self, RpcError> {
        let Some(name) = namespace else {
            return Ok(Self { namespace, namespace_labels: BTreeMap::new() });
        };
        let namespace_labels = match objects.get(NAMESPACES, None, name).await {
            Ok(found) => found.meta.labels.clone(),
            // Creating the binding reports this.
            Err(status) if status.is_not_found() => BTreeMap::new(),
            Err(status) => return Err(status.into()),
        };
        Ok(Self { namespace, namespace_labels })
    }

    pub(super) fn reach(&self, user: &str, role: &str, rules: &[PolicyRule]) -> RoleReach {
        let notice = administrator_notice(user, role, rules, self.namespace)
            .or_else(|| self.privileged_notice(user, rules));

        let place = match self.namespace {
            Some(namespace) => format!("the namespace {namespace}"),
            None => "the whole cluster".to_owned(),
        };
        let limit = match notice.is_none() && role != "cluster-admin" {
            true => " It gives no access to the servers or their files.",
            false => "",
        };
        let built_in = BUILT_IN_ROLES.iter().find(|(name, _)| *name == role);
        let description = built_in.map(|(_, can)| format!("In {place}, {role} can {can}.{limit}"));
        RoleReach { name: role.to_owned(), description, notice }
    }

    /// At the Pod Security level `privileged`, host access needs no grant.
    fn privileged_notice(&self, user: &str, rules: &[PolicyRule]) -> Option<String> {
        let namespace = self.namespace?;
        (allows_any_pod(&self.namespace_labels) && rules.iter().any(creates_pods)).then(|| {
            format!(
                "this makes {user} a cluster administrator: the namespace {namespace} has the Pod \
                 Security level privileged, so its pods can run as root on your nodes"
            )
        })
    }
}

/// The rules of a ClusterRole.
pub(super) async fn read_rules(objects: &Objects, role: &str) -> Result<Vec<PolicyRule>, RpcError> {
    match objects.get(CLUSTER_ROLES, None, role).await {
        Ok(found) => {
            Ok(found.value().ok().and_then(|role| rules_of(&role).ok()).unwrap_or_default())
        }
        Err(status) if status.is_not_found() => Err(RpcError::not_found(format!(
            "ClusterRole {role:?} not found; see `kubectl get clusterroles`"
        ))),
        Err(status) => Err(status.into()),
    }
}

/// Describes the built-in roles in a namespace, or in the whole cluster.
pub(super) async fn list(objects: &Objects, namespace: Option<&str>) -> Result<RoleList, RpcError> {
    let scope = Scope::read(objects, namespace).await?;
    let mut roles = Vec::new();
    for (role, _) in BUILT_IN_ROLES {
        roles.push(scope.reach("the user", role, &read_rules(objects, role).await?));
    }
    Ok(RoleList { roles })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reach(role: &str, verb: &str, namespace: Option<&str>, level: &str) -> RoleReach {
        let resource = if verb == "*" { "*" } else { "pods" };
        let rule = PolicyRule {
            verbs: vec![verb.to_owned()],
            api_groups: Some(vec!["*".to_owned()]),
            resources: Some(vec![resource.to_owned()]),
            ..PolicyRule::default()
        };
        let label = ("pod-security.kubernetes.io/enforce".to_owned(), level.to_owned());
        Scope { namespace, namespace_labels: [label].into() }.reach("eve", role, &[rule])
    }

    #[test]
    fn a_role_is_only_called_harmless_to_the_servers_if_it_is() {
        for (role, verb, namespace, level, reason) in [
            ("edit", "create", Some("shop"), "baseline", None),
            ("view", "list", Some("shop"), "privileged", None),
            ("edit", "create", Some("shop"), "privileged", Some("level privileged")),
            ("edit", "create", Some("kube-system"), "baseline", Some("pods in kube-system")),
            ("edit", "create", None, "baseline", Some("pods in kube-system")),
            ("cluster-admin", "*", Some("shop"), "baseline", Some("as root on your nodes")),
        ] {
            let RoleReach { description, notice, .. } = reach(role, verb, namespace, level);
            let description = description.unwrap();
            assert_eq!(description.contains("no access to the servers"), reason.is_none());
            assert_eq!(notice.is_some(), reason.is_some(), "{description}");
            assert!(notice.unwrap_or_default().contains(reason.unwrap_or_default()));
        }
    }

    #[test]
    fn a_description_says_where_the_role_applies() {
        let description = |namespace| reach("cluster-admin", "*", namespace, "").description;
        let everywhere = "In the whole cluster, cluster-admin can do everything.";
        assert_eq!(description(None).unwrap(), everywhere);
        assert!(description(Some("shop")).unwrap().starts_with("In the namespace shop, "));
        assert_eq!(reach("custom", "list", None, "").description, None);
    }
}
