//! The parameters of policies: their kind, which of them a binding picks, and who may name them.

use k8s_openapi::api::admissionregistration::v1 as api;
use pontoon_model::resource::{Resource, ResourceRegistry};
use pontoon_model::selector::ParsedLabelSelector;
use pontoon_model::validate::{ErrorList, FieldPath, name};
use pontoon_rbac::{AccessRequest, Identity};
use serde_json::Value;

use crate::authorizer::{SharedRoles, is_allowed};
use crate::matcher::selector;

/// The `paramKind` of a policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParamKind {
    pub api_version: String,
    pub kind: String,
}

impl ParamKind {
    pub(crate) fn read(at: &FieldPath<'_>, given: api::ParamKind, errors: &mut ErrorList) -> Self {
        let (api_version, kind) =
            (given.api_version.unwrap_or_default(), given.kind.unwrap_or_default());
        check_api_version(&at.child("apiVersion"), &api_version, errors);
        let faults = name::dns_label_1035(&kind.to_lowercase());
        if kind.is_empty() {
            errors.required(&at.child("kind"), "");
        } else if !faults.is_empty() {
            let why =
                format!("may have mixed case, but should otherwise match: {}", faults.join(","));
            errors.invalid(&at.child("kind"), &kind, &why);
        }
        Self { api_version, kind }
    }

    /// The resource of the parameters.
    ///
    /// # Errors
    /// If it is not served.
    pub fn resource(&self, registry: &ResourceRegistry) -> Result<&'static Resource, String> {
        let Self { api_version, kind } = self;
        let unknown = || {
            format!("failed to find resource referenced by paramKind: '{api_version}, Kind={kind}'")
        };
        registry.of_kind(api_version, kind).ok_or_else(unknown)
    }
}

fn check_api_version(at: &FieldPath<'_>, text: &str, errors: &mut ErrorList) {
    let (group, version) = text.split_once('/').unwrap_or(("", text));
    if text.is_empty() {
        return errors.required(at, "");
    } else if version.contains('/') {
        return errors.invalid(at, text, &format!("unexpected GroupVersion string: {text}"));
    }
    let parts = [(group, name::dns_subdomain(group)), (version, name::dns_label_1035(version))];
    for (part, faults) in parts {
        if !part.is_empty() && !faults.is_empty() {
            errors.invalid(at, part, &faults.join(","));
        }
    }
    if version.is_empty() {
        errors.invalid(at, text, "version must be specified");
    }
}

/// The `paramRef` of a binding.
#[derive(Clone, Debug)]
pub struct ParamQuery {
    /// `None` for all objects that the selector matches.
    pub name: Option<String>,
    pub selector: ParsedLabelSelector,
    namespace: Option<String>,
    /// `parameterNotFoundAction: Deny`.
    is_required: bool,
}

impl ParamQuery {
    pub(crate) fn read(at: &FieldPath<'_>, given: api::ParamRef, errors: &mut ErrorList) -> Self {
        const BOTH: &str = "name and selector are mutually exclusive";
        let name = given.name.filter(|name| !name.is_empty());
        let (has_name, has_selector) = (name.is_some(), given.selector.is_some());
        if let Some(text) = &name {
            errors.all_invalid(&at.child("name"), text, name::path_segment(text));
        }
        if has_name && has_selector {
            errors.forbidden(&at.child("name"), BOTH);
        }
        let selector = selector(&at.child("selector"), given.selector, errors);
        match (has_name, has_selector) {
            (true, true) => errors.forbidden(&at.child("selector"), BOTH),
            (false, false) => errors.required(at, "one of name or selector must be specified"),
            _ => {}
        }
        let action = given.parameter_not_found_action.unwrap_or_default();
        match action.as_str() {
            "" => errors.required(&at.child("parameterNotFoundAction"), ""),
            _ => errors.one_of(&at.child("parameterNotFoundAction"), &action, &["Deny", "Allow"]),
        }
        let namespace = given.namespace.filter(|namespace| !namespace.is_empty());
        Self { name, selector, namespace, is_required: action != "Allow" }
    }

    /// Where to look for parameters of this resource, for a request in this namespace.
    ///
    /// # Errors
    /// If the scopes do not fit.
    pub fn namespace<'a>(
        &'a self,
        resource: &Resource,
        of_request: Option<&'a str>,
    ) -> Result<Option<&'a str>, &'static str> {
        match (resource.namespaced, self.namespace.as_deref()) {
            (false, None) => Ok(None),
            (false, Some(_)) => {
                Err("paramRef.namespace must not be provided for a cluster-scoped `paramKind`")
            }
            (true, own) => own.or(of_request).map(Some).ok_or(
                "cannot use namespaced paramRef in policy binding that matches cluster-scoped resources",
            ),
        }
    }

    /// Checks the number of parameters that were found.
    ///
    /// # Errors
    /// If there is none, and the binding needs one.
    pub fn check_found(&self, count: usize) -> Result<(), &'static str> {
        if count == 0 && self.is_required {
            return Err("no params found for policy binding with `Deny` parameterNotFoundAction");
        }
        Ok(())
    }
}

/// Checks that the author of a policy or a binding can read its parameters: a message could
/// otherwise show them. `policy` is the `spec` of the policy, or null if a binding has none yet;
/// `binding` is the `spec` of the binding, if that is what is written.
pub fn check_access_to_parameters(
    user: &Identity,
    roles: &SharedRoles,
    registry: &ResourceRegistry,
    policy: &Value,
    binding: Option<&Value>,
    errors: &mut ErrorList,
) {
    let text = |object: &Value, name: &str| object[name].as_str().unwrap_or_default().to_owned();
    let (api_version, kind) =
        (text(&policy["paramKind"], "apiVersion"), text(&policy["paramKind"], "kind"));
    let reference = binding.map_or(&Value::Null, |binding| &binding["paramRef"]);
    let names_none = if binding.is_some() { reference.is_null() } else { kind.is_empty() };
    if names_none {
        return;
    }
    // What is not known yet could become anything.
    let (group, resource) = match registry.of_kind(&api_version, &kind) {
        Some(resource) => (resource.group, resource.plural),
        None if kind.is_empty() => ("*", "*"),
        None => (api_version.split_once('/').map_or("", |(group, _)| group), "*"),
    };
    let name = text(reference, "name");
    let verb = if binding.is_some() && name.is_empty() { "list" } else { "get" };
    let request = AccessRequest::Resource { verb, group, resource, subresource: "", name: &name };
    if is_allowed(roles, user, &text(reference, "namespace"), &request) {
        return;
    }
    let (spec, user) = (FieldPath::root("spec"), &user.user);
    if binding.is_some() {
        let why = format!(
            "user {user} does not have \"{verb}\" permission on the object referenced by paramRef"
        );
        errors.forbidden(&spec.child("paramRef"), &why);
    } else {
        let why = format!(
            "user {user} must have \"get\" permission on all objects of the referenced paramKind (kind={kind}, apiVersion={api_version})"
        );
        errors.forbidden(&spec.child("paramKind"), &why);
    }
}
