//! Authorization: Kubernetes' roles, and for nodes also the node authorizer. Members of
//! `system:masters` may do everything.

use pontoon_model::resource::{NAMESPACES, Resource};
use pontoon_model::status::Status;
use pontoon_rbac::{AccessRequest, Identity, allows};

use crate::aggregated_target::AggregatedTarget;
use crate::deprecated_kinds::{BINDINGS, COMPONENT_STATUSES};
use crate::path::{PathForm, RequestInfo};
use crate::server::ServerContext;
use crate::{node_authorizer, node_restriction};

/// The attributes of a request that authorization uses, as in Kubernetes. An empty `group` is the
/// core group; an empty `subresource`, `namespace` or `name` is none.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Attributes<'r> {
    pub verb: &'r str,
    pub group: &'r str,
    pub resource: &'r str,
    pub subresource: &'r str,
    pub namespace: &'r str,
    pub name: &'r str,
    /// The path of a non-resource request.
    pub path: Option<&'r str>,
    /// The field selector of a list or watch.
    pub field_selector: Option<&'r str>,
}

impl<'r> Attributes<'r> {
    pub(crate) fn of_verb(verb: &'r str) -> Attributes<'r> {
        Attributes { verb, ..Attributes::default() }
    }

    /// The attributes of a request for an object or collection.
    pub(crate) fn of_target(verb: &'r str, target: &'r RequestInfo) -> Attributes<'r> {
        let RequestInfo { resource, .. } = target;
        // A Namespace is in itself, so that a role there can allow to read it.
        let is_namespace = *resource == NAMESPACES;
        let namespace = if is_namespace { target.name.as_deref() } else { target.namespace() };
        let (plural, subresource) = match target.form {
            PathForm::Bindings => (BINDINGS, ""),
            PathForm::Current | PathForm::Watch => (resource.plural, target.subresource()),
        };
        Attributes {
            verb,
            group: resource.group,
            resource: plural,
            subresource,
            namespace: namespace.unwrap_or_default(),
            name: target.name(),
            path: None,
            field_selector: None,
        }
    }

    /// The attributes of a request for `componentstatuses`, or for one of them.
    pub(crate) fn of_components(name: Option<&'r str>) -> Attributes<'r> {
        Attributes {
            resource: COMPONENT_STATUSES,
            name: name.unwrap_or_default(),
            ..Attributes::of_verb(if name.is_some() { "get" } else { "list" })
        }
    }

    /// The attributes of a request for objects of an aggregated API.
    pub(crate) fn of_aggregated(verb: &'r str, target: &'r AggregatedTarget) -> Attributes<'r> {
        let AggregatedTarget { group, resource, subresource, namespace, name, .. } = target;
        Attributes { group, resource, subresource, namespace, name, ..Attributes::of_verb(verb) }
    }

    /// `pods/log`, as rules write it.
    pub(crate) fn full_resource(&self) -> String {
        match self.subresource {
            "" => self.resource.to_owned(),
            part => format!("{}/{part}", self.resource),
        }
    }

    fn access_request(&self) -> AccessRequest<'r> {
        let Attributes { verb, group, resource, subresource, name, path, .. } = *self;
        match path {
            Some(path) => AccessRequest::Path { verb, path },
            None => AccessRequest::Resource { verb, group, resource, subresource, name },
        }
    }
}

/// The decision. A reason may be empty.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AccessDecision {
    Allowed,
    /// For nodes: allowed only if the object is a pod that is bound to the node, or is referenced
    /// by such a pod.
    IfOwnPod,
    Denied(String),
}

impl AccessDecision {
    /// Why the request is denied.
    pub(crate) fn reason(&self) -> &str {
        if let AccessDecision::Denied(reason) = self { reason } else { "" }
    }
}

/// Decides from the roles in memory, for which `dispatch` has waited. Nodes have further rules.
pub(crate) async fn authorize(
    shared: &ServerContext,
    identity: &Identity,
    attributes: &Attributes<'_>,
) -> AccessDecision {
    let request = attributes.access_request();
    if identity.is_master() || has_role_for(shared, identity, attributes.namespace, &request) {
        return AccessDecision::Allowed;
    }
    match identity.node_name() {
        Some(node) => node_authorizer::decide(node, attributes),
        None => AccessDecision::Denied(String::new()),
    }
}

/// Decides like [`authorize`], but reads the objects on which a node's right depends. The decision
/// is never [`AccessDecision::IfOwnPod`].
pub(crate) async fn authorize_object(
    shared: &ServerContext,
    identity: &Identity,
    attributes: &Attributes<'_>,
) -> Result<AccessDecision, Status> {
    match (authorize(shared, identity, attributes).await, identity.node_name()) {
        (AccessDecision::IfOwnPod, Some(node)) => {
            node_restriction::decide(&shared.objects, node, attributes).await
        }
        (decision, _) => Ok(decision),
    }
}

/// Whether a rule of the user's roles allows the request.
pub(crate) fn has_role_for(
    shared: &ServerContext,
    identity: &Identity,
    namespace: &str,
    request: &AccessRequest<'_>,
) -> bool {
    let roles = shared.roles.read();
    roles.rules(&identity.user, &identity.groups, namespace).any(|rule| allows(rule, request))
}

/// The binding that allows the request, as a review names it. Administrators need none.
pub(crate) fn granting_binding(
    shared: &ServerContext,
    identity: &Identity,
    attributes: &Attributes<'_>,
) -> Option<String> {
    if identity.is_master() {
        return None;
    }
    let (request, roles) = (attributes.access_request(), shared.roles.read());
    roles.granting_binding(&identity.user, &identity.groups, attributes.namespace, &request)
}

/// The value that a field selector requires for a field. `None` also if the selector has an escape,
/// which no name needs.
pub(crate) fn required_value<'s>(selector: &'s str, field: &str) -> Option<&'s str> {
    if selector.contains('\\') {
        return None;
    }
    selector.split(',').find_map(|term| {
        let (left, value) = term.split_once('=')?;
        (left.trim() == field).then(|| value.strip_prefix('=').unwrap_or(value))
    })
}

/// The 403 for a denied request, with Kubernetes' message. `resource` is `None` for kinds that are
/// not stored, such as reviews, and for non-resource requests. `reason` may be empty.
pub(crate) fn denial(
    identity: &Identity,
    attributes: &Attributes<'_>,
    resource: Option<&Resource>,
    reason: &str,
) -> Status {
    let user = &identity.user;
    let why = if reason.is_empty() { String::new() } else { format!(": {reason}") };
    if let Some(path) = attributes.path {
        return forbidden(format!(
            "forbidden: User \"{user}\" cannot {} path \"{path}\"{why}",
            attributes.verb
        ));
    }
    let scope = match attributes.namespace {
        "" => "at the cluster scope".to_owned(),
        namespace => format!("in the namespace \"{namespace}\""),
    };
    let description = format!(
        "User \"{user}\" cannot {} resource \"{}\" in API group \"{}\" {scope}{why}",
        attributes.verb,
        attributes.full_resource(),
        attributes.group,
    );
    match resource {
        Some(resource) if !attributes.name.is_empty() => {
            Status::forbidden(resource, attributes.name, &description)
        }
        Some(resource) => {
            let mut status = Status::forbidden(resource, "", &description);
            status.message = format!("{} is forbidden: {description}", resource.qualified());
            status
        }
        None => {
            let Attributes { resource, group, name, .. } = attributes;
            let dot = if group.is_empty() { "" } else { "." };
            let name = if name.is_empty() { String::new() } else { format!(" \"{name}\"") };
            forbidden(format!("{resource}{dot}{group}{name} is forbidden: {description}"))
        }
    }
}

fn forbidden(message: String) -> Status {
    let mut status = Status::bad_request(message);
    status.code = 403;
    "Forbidden".clone_into(&mut status.reason);
    status
}

#[cfg(test)]
mod tests {
    use pontoon_model::resource::PODS;

    use super::*;

    #[test]
    fn denials_have_the_message_of_kubernetes() {
        let list = Attributes {
            resource: "pods",
            namespace: "a",
            name: "p",
            ..Attributes::of_verb("list")
        };
        let status = denial(&Identity::new("eve", []), &list, Some(PODS), "");
        assert_eq!(status.code, 403);
        assert_eq!(
            status.message,
            "pods \"p\" is forbidden: User \"eve\" cannot list resource \"pods\" in API group \"\" in the namespace \"a\""
        );
    }

    #[test]
    fn a_field_selector_requires_a_value_only_if_it_says_so() {
        for (selector, expected) in [
            ("metadata.name=a", Some("a")),
            ("x=y, metadata.name ==a", Some("a")),
            ("metadata.name=", Some("")),
            ("metadata.name!=a", None),
            ("metadata.namespace=a", None),
            (r"x!=y\,metadata.name=a", None),
            ("", None),
        ] {
            assert_eq!(required_value(selector, "metadata.name"), expected, "{selector}");
        }
    }
}
