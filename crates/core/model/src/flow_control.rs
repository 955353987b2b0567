//! Flow control: which requests a FlowSchema matches, and the schemas and priority levels that
//! every cluster has. The queues are in the Kubernetes API.

mod default_objects;

pub use k8s_openapi::api::flowcontrol::v1::{
    FlowSchema, FlowSchemaSpec, PriorityLevelConfiguration, PriorityLevelConfigurationSpec,
};
use k8s_openapi::api::flowcontrol::v1::{NonResourcePolicyRule, ResourcePolicyRule, Subject};

pub use default_objects::{default_objects, mandatory_level, mandatory_schema, reconcile};

/// The mandatory schema and level of administrators, whose requests never wait.
pub const EXEMPT: &str = "exempt";
/// The mandatory schema and level of the requests that no other schema matches.
pub const CATCH_ALL: &str = "catch-all";
/// The condition of a schema whose level does not exist. Such a schema matches nothing.
pub const DANGLING: &str = "Dangling";
/// The highest `matchingPrecedence`.
pub(crate) const LAST_PRECEDENCE: i32 = 10_000;

/// A request, as schemas see it. An empty `subresource` or `namespace` is none.
#[derive(Clone, Copy, Debug, Default)]
pub struct FlowRequest<'r> {
    pub user: &'r str,
    pub groups: &'r [String],
    pub verb: &'r str,
    pub api_group: &'r str,
    pub resource: &'r str,
    pub subresource: &'r str,
    pub namespace: &'r str,
    /// The path of a request that is for no resource.
    pub path: Option<&'r str>,
}

impl<'r> FlowRequest<'r> {
    /// Whether one of the schema's rules matches the request.
    pub fn matches(&self, schema: &FlowSchemaSpec) -> bool {
        let mut rules = schema.rules.iter().flatten();
        rules.any(|rule| {
            let (of_paths, of_resources) = (&rule.non_resource_rules, &rule.resource_rules);
            rule.subjects.iter().any(|subject| self.is_of(subject))
                && match self.path {
                    Some(path) => of_paths.iter().flatten().any(|rule| self.has_path(rule, path)),
                    None => of_resources.iter().flatten().any(|rule| self.has_resource(rule)),
                }
        })
    }

    /// What tells the request's flow from the schema's other flows.
    pub fn distinguisher(&self, schema: &FlowSchemaSpec) -> &'r str {
        match schema.distinguisher_method.as_ref().map(|method| method.type_.as_str()) {
            Some("ByUser") => self.user,
            Some("ByNamespace") => self.namespace,
            _ => "",
        }
    }

    fn is_of(&self, subject: &Subject) -> bool {
        let is = |pattern: &str, name: &str| pattern == "*" || pattern == name;
        if let Some(user) = &subject.user {
            return is(&user.name, self.user);
        }
        if let Some(group) = &subject.group {
            return group.name == "*" || self.groups.contains(&group.name);
        }
        let own = self.user.strip_prefix("system:serviceaccount:").and_then(|s| s.split_once(':'));
        own.zip(subject.service_account.as_ref()).is_some_and(|((namespace, name), account)| {
            account.namespace == namespace && is(&account.name, name)
        })
    }

    fn has_resource(&self, rule: &ResourcePolicyRule) -> bool {
        let is_resource = |name: &String| {
            let parts = name.split_once('/').unwrap_or((name, ""));
            name == "*" || parts == (self.resource, self.subresource)
        };
        includes(&rule.verbs, self.verb)
            && includes(&rule.api_groups, self.api_group)
            && rule.resources.iter().any(is_resource)
            && match self.namespace {
                "" => rule.cluster_scope == Some(true),
                namespace => includes(rule.namespaces.as_deref().unwrap_or_default(), namespace),
            }
    }

    /// As in Kubernetes, a pattern also matches the paths below it, with or without `/*`.
    fn has_path(&self, rule: &NonResourcePolicyRule, path: &str) -> bool {
        let is_match = |pattern: &String| {
            let below = path.strip_prefix(pattern.trim_end_matches(['*', '/']));
            pattern == path || below.is_some_and(|rest| rest.starts_with('/'))
        };
        includes(&rule.verbs, self.verb) && rule.non_resource_urls.iter().any(is_match)
    }
}

fn includes(list: &[String], wanted: &str) -> bool {
    list.iter().any(|item| item == "*" || item == wanted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resource::FLOW_SCHEMAS;
    use crate::validate::{self, read};

    /// The default schema of a request.
    fn schema(user: &str, group: &str, request: FlowRequest<'_>) -> String {
        let groups = [group.to_owned(), "system:authenticated".to_owned()];
        let request = FlowRequest { user, groups: &groups, ..request };
        let all = default_objects().into_iter().filter(|(resource, _)| *resource == FLOW_SCHEMAS);
        let all = all.map(|(_, schema)| read::<FlowSchema>(&schema).unwrap());
        let matching = all.filter(|schema| request.matches(&schema.spec));
        matching
            .min_by_key(|schema| schema.spec.matching_precedence)
            .unwrap()
            .metadata
            .name
            .unwrap()
    }

    #[test]
    fn requests_find_their_default_schema() {
        let get = FlowRequest { verb: "get", ..FlowRequest::default() };
        let lease = FlowRequest {
            api_group: "coordination.k8s.io",
            resource: "leases",
            namespace: "n",
            ..get
        };
        let node = FlowRequest { resource: "nodes", subresource: "status", ..get };
        let path = |path| FlowRequest { path: Some(path), ..get };
        let (of_system, other) =
            ("system:serviceaccount:kube-system:a", "system:serviceaccount:n:a");
        for (user, group, request, name) in [
            ("admin", "system:masters", lease, EXEMPT),
            ("ann", "dev", lease, "global-default"),
            ("ann", "dev", path("/livez/ping"), "probes"),
            ("ann", "dev", path("/livezz"), "global-default"),
            (of_system, "", lease, "system-leader-election"),
            (of_system, "", FlowRequest { verb: "list", ..lease }, "kube-system-service-accounts"),
            (of_system, "", FlowRequest { namespace: "", ..lease }, "kube-system-service-accounts"),
            (other, "system:serviceaccounts", lease, "service-accounts"),
            ("n", "system:nodes", node, "system-node-high"),
            ("n", "system:nodes", FlowRequest { subresource: "proxy", ..node }, "system-nodes"),
        ] {
            assert_eq!(schema(user, group, request), name, "{user}: {request:?}");
        }
    }

    #[test]
    fn the_default_objects_are_valid_and_restored_unless_they_say_otherwise() {
        for (resource, wanted) in default_objects() {
            let mut stored = wanted.clone();
            resource.strategy.set_defaults(&mut stored);
            assert_eq!(validate::create(resource, &stored), Ok(Vec::new()), "{wanted}");
            assert_eq!(reconcile(&stored, &wanted), None);
            stored["spec"].take();
            assert_eq!(reconcile(&stored, &wanted).as_ref(), Some(&wanted));
            stored["metadata"]["annotations"][default_objects::AUTO_UPDATE] = "false".into();
            assert_eq!(reconcile(&stored, &wanted), None);
        }
    }
}
