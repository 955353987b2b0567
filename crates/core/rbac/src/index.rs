//! [`RoleIndex`]: the rules of a user, without a scan over all bindings.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use k8s_openapi::api::rbac::v1::{
    ClusterRole, ClusterRoleBinding, PolicyRule, Role, RoleBinding, RoleRef, Subject,
};
use pontoon_model::names::service_account_user;
use pontoon_model::object::{BadObject, Object};
use pontoon_model::resource::{
    CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES, Resource,
};

use crate::rule::{AccessRequest, allows};

/// The namespace and name of an object; the namespace is empty if it is cluster-scoped.
type NamespacedName = (String, String);

/// The roles that a subject has: by the namespace and the name of the binding.
type BoundRoles = HashMap<String, BTreeMap<String, NamespacedName>>;

/// A subject of a binding. A service account is the user with its name.
#[derive(Debug)]
enum BoundSubject {
    User(String),
    Group(String),
}

/// The roles and bindings of a cluster, by subject. It is updated with each change of an object.
#[derive(Debug, Default)]
pub struct RoleIndex {
    /// The rules of Roles and ClusterRoles.
    rules: HashMap<NamespacedName, Vec<PolicyRule>>,
    users: HashMap<String, BoundRoles>,
    groups: HashMap<String, BoundRoles>,
    /// The subjects of each binding, from which it is removed when it changes.
    bindings: HashMap<NamespacedName, Vec<BoundSubject>>,
}

impl RoleIndex {
    /// Applies a change of a Role, ClusterRole, RoleBinding or ClusterRoleBinding. `object` is
    /// `None` if it was deleted. Changes of other resources are ignored.
    ///
    /// # Errors
    /// When the object cannot be decoded. It then grants nothing.
    pub fn apply(
        &mut self,
        resource: &Resource,
        namespace: Option<&str>,
        name: &str,
        object: Option<&Object>,
    ) -> Result<(), BadObject> {
        let id = (namespace.unwrap_or_default().to_owned(), name.to_owned());
        if resource == ROLES || resource == CLUSTER_ROLES {
            self.rules.remove(&id);
            if let Some(object) = object {
                let rules = match resource == ROLES {
                    true => object.typed::<Role>()?.rules,
                    false => object.typed::<ClusterRole>()?.rules,
                };
                self.rules.insert(id, rules.unwrap_or_default());
            }
        } else if resource == ROLE_BINDINGS || resource == CLUSTER_ROLE_BINDINGS {
            self.remove_binding(&id);
            if let Some(object) = object {
                let (role, subjects) = match resource == ROLE_BINDINGS {
                    true => {
                        let binding: RoleBinding = object.typed()?;
                        (binding.role_ref, binding.subjects)
                    }
                    false => {
                        let binding: ClusterRoleBinding = object.typed()?;
                        (binding.role_ref, binding.subjects)
                    }
                };
                self.add_binding(id, &role, subjects.unwrap_or_default());
            }
        }
        Ok(())
    }

    /// The rules that a user in these groups has in a namespace, those for the whole cluster
    /// included. An empty namespace means the whole cluster.
    pub fn rules<'i>(
        &'i self,
        user: &'i str,
        groups: &'i [String],
        namespace: &'i str,
    ) -> impl Iterator<Item = &'i PolicyRule> {
        let of_groups = groups.iter().filter_map(move |group| self.groups.get(group));
        let in_namespace = Some(namespace).filter(|namespace| !namespace.is_empty());
        let scopes = [Some(""), in_namespace];
        self.users
            .get(user)
            .into_iter()
            .chain(of_groups)
            .flat_map(move |roles| {
                scopes.into_iter().flatten().filter_map(move |scope| roles.get(scope))
            })
            .flat_map(|bindings| bindings.values())
            .filter_map(move |role| self.rules.get(role))
            .flatten()
    }

    /// The namespaces in which a user in these groups has bindings. The empty one is the cluster.
    pub(crate) fn bound_namespaces(&self, user: &str, groups: &[String]) -> BTreeSet<&str> {
        let of_groups = groups.iter().filter_map(|group| self.groups.get(group));
        let bound = self.users.get(user).into_iter().chain(of_groups);
        bound.flat_map(HashMap::keys).map(String::as_str).collect()
    }

    /// A binding that allows the request, with its role and subject in Kubernetes' words:
    /// `RoleBinding "devs/shop" of ClusterRole "edit" to Group "devs"`.
    #[must_use]
    pub fn granting_binding(
        &self,
        user: &str,
        groups: &[String],
        namespace: &str,
        request: &AccessRequest<'_>,
    ) -> Option<String> {
        let of_groups = groups.iter().map(|group| ("Group", group.as_str(), &self.groups));
        for (kind, subject, bound) in [("User", user, &self.users)].into_iter().chain(of_groups) {
            for scope in ["", namespace] {
                let bindings = bound.get(subject).and_then(|roles| roles.get(scope));
                let found = bindings.into_iter().flatten().find(|(_, role)| {
                    self.rules.get(*role).into_iter().flatten().any(|rule| allows(rule, request))
                });
                let Some((name, (role_namespace, role))) = found else { continue };
                let binding = match scope {
                    "" => format!("ClusterRoleBinding \"{name}\""),
                    _ => format!("RoleBinding \"{name}/{scope}\""),
                };
                let role_kind = if role_namespace.is_empty() { "ClusterRole" } else { "Role" };
                return Some(format!("{binding} of {role_kind} {role:?} to {kind} {subject:?}"));
            }
        }
        None
    }

    fn add_binding(&mut self, id: NamespacedName, role: &RoleRef, subjects: Vec<Subject>) {
        let (namespace, name) = &id;
        let role_namespace = if role.kind == "Role" { namespace.clone() } else { String::new() };
        let role = (role_namespace, role.name.clone());
        let subjects: Vec<BoundSubject> =
            subjects.into_iter().filter_map(|s| BoundSubject::new(s, namespace)).collect();
        for subject in &subjects {
            let roles = match subject {
                BoundSubject::User(user) => self.users.entry(user.clone()),
                BoundSubject::Group(group) => self.groups.entry(group.clone()),
            };
            let bindings = roles.or_default().entry(namespace.clone()).or_default();
            bindings.insert(name.clone(), role.clone());
        }
        self.bindings.insert(id, subjects);
    }

    fn remove_binding(&mut self, id: &NamespacedName) {
        let (namespace, name) = id;
        for subject in self.bindings.remove(id).unwrap_or_default() {
            let (subjects, subject) = match &subject {
                BoundSubject::User(user) => (&mut self.users, user),
                BoundSubject::Group(group) => (&mut self.groups, group),
            };
            let Some(roles) = subjects.get_mut(subject) else { continue };
            if let Some(bindings) = roles.get_mut(namespace) {
                bindings.remove(name);
                if bindings.is_empty() {
                    roles.remove(namespace);
                }
            }
            if roles.is_empty() {
                subjects.remove(subject);
            }
        }
    }
}

impl BoundSubject {
    /// `None` for a kind that does not exist, or a service account without a namespace. One in a
    /// RoleBinding has by default the binding's `namespace`.
    fn new(subject: Subject, namespace: &str) -> Option<BoundSubject> {
        match subject.kind.as_str() {
            "User" => Some(BoundSubject::User(subject.name)),
            "Group" => Some(BoundSubject::Group(subject.name)),
            "ServiceAccount" => {
                let given = subject.namespace.as_deref().filter(|given| !given.is_empty());
                let namespace = given.unwrap_or(namespace);
                (!namespace.is_empty())
                    .then(|| BoundSubject::User(service_account_user(namespace, &subject.name)))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn put(index: &mut RoleIndex, resource: &'static Resource, object: Value) {
        let object = Object::from_value(resource, object, 1).unwrap();
        let namespace = object.meta.namespace.as_deref();
        index.apply(resource, namespace, &object.meta.name, Some(&object)).unwrap();
    }

    /// A role with a rule for its own name as verb.
    fn role(name: &str, namespace: Option<&str>) -> Value {
        let rule = json!({"verbs": [name], "apiGroups": [""], "resources": ["pods"]});
        json!({"metadata": {"name": name, "namespace": namespace}, "rules": [rule]})
    }

    fn binding(name: &str, namespace: Option<&str>, role: [&str; 2], subjects: Value) -> Value {
        let [kind, role] = role;
        json!({
            "metadata": {"name": name, "namespace": namespace},
            "roleRef": {"kind": kind, "name": role},
            "subjects": subjects,
        })
    }

    /// The verbs of the user's rules.
    fn verbs(index: &RoleIndex, user: &str, groups: &[&str], namespace: &str) -> Vec<String> {
        let groups: Vec<String> = groups.iter().map(|group| (*group).to_owned()).collect();
        let rules = index.rules(user, &groups, namespace);
        let mut verbs: Vec<String> = rules.flat_map(|rule| rule.verbs.clone()).collect();
        verbs.sort();
        verbs
    }

    fn index() -> RoleIndex {
        let mut index = RoleIndex::default();
        put(&mut index, CLUSTER_ROLES, role("everywhere", None));
        put(&mut index, CLUSTER_ROLES, role("shared", None));
        put(&mut index, ROLES, role("own", Some("a")));
        let devs = json!([{"kind": "Group", "name": "devs"}]);
        let everywhere = ["ClusterRole", "everywhere"];
        put(&mut index, CLUSTER_ROLE_BINDINGS, binding("e", None, everywhere, devs));
        let eve =
            json!([{"kind": "User", "name": "eve"}, {"kind": "ServiceAccount", "name": "bot"}]);
        let shared = ["ClusterRole", "shared"];
        put(&mut index, ROLE_BINDINGS, binding("s", Some("a"), shared, eve.clone()));
        put(&mut index, ROLE_BINDINGS, binding("o", Some("a"), ["Role", "own"], eve));
        index
    }

    #[test]
    fn users_have_the_rules_of_their_bindings() {
        let index = index();
        assert_eq!(verbs(&index, "eve", &["devs"], "a"), ["everywhere", "own", "shared"]);
        assert_eq!(verbs(&index, "eve", &["devs"], "b"), ["everywhere"]);
        assert_eq!(verbs(&index, "eve", &["devs"], ""), ["everywhere"]);
        assert_eq!(verbs(&index, "eve", &[], "a"), ["own", "shared"]);
        assert_eq!(verbs(&index, "devs", &["eve"], "a"), Vec::<String>::new());
        let bot = "system:serviceaccount:a:bot";
        assert_eq!(verbs(&index, bot, &[], "a"), ["own", "shared"]);
        assert!(verbs(&index, "system:serviceaccount:b:bot", &[], "a").is_empty());
    }

    #[test]
    fn the_binding_that_allows_a_request_is_named() {
        let binding = |verb, namespace| {
            let (group, resource, subresource, name) = ("", "pods", "", "");
            let request = AccessRequest::Resource { verb, group, resource, subresource, name };
            index().granting_binding("eve", &["devs".to_owned()], namespace, &request)
        };
        let own = r#"RoleBinding "o/a" of Role "own" to User "eve""#;
        assert_eq!(binding("own", "a").as_deref(), Some(own));
        let of_group = r#"ClusterRoleBinding "e" of ClusterRole "everywhere" to Group "devs""#;
        assert_eq!(binding("everywhere", "a").as_deref(), Some(of_group));
        assert_eq!(binding("own", "b"), None);
    }

    #[test]
    fn changes_replace_what_was_granted() {
        let mut index = index();
        let mallory = json!([{"kind": "User", "name": "mallory"}]);
        put(&mut index, ROLE_BINDINGS, binding("o", Some("a"), ["Role", "own"], mallory));
        assert_eq!(verbs(&index, "eve", &[], "a"), ["shared"]);
        assert_eq!(verbs(&index, "mallory", &[], "a"), ["own"]);
        index.apply(ROLES, Some("a"), "own", None).unwrap();
        assert!(verbs(&index, "mallory", &[], "a").is_empty(), "the role is gone");
        put(&mut index, ROLES, role("own", Some("a")));
        assert_eq!(verbs(&index, "mallory", &[], "a"), ["own"], "it is back");
        for (namespace, name) in [("a", "s"), ("a", "o")] {
            index.apply(ROLE_BINDINGS, Some(namespace), name, None).unwrap();
        }
        index.apply(CLUSTER_ROLE_BINDINGS, None, "e", None).unwrap();
        assert!(index.users.is_empty() && index.groups.is_empty() && index.bindings.is_empty());
    }

    #[test]
    fn a_role_of_another_namespace_is_not_used() {
        let mut index = index();
        let eve = json!([{"kind": "User", "name": "eve"}]);
        put(&mut index, ROLE_BINDINGS, binding("o", Some("b"), ["Role", "own"], eve));
        assert!(verbs(&index, "eve", &[], "b").is_empty());
    }
}
