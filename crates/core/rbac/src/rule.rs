//! Whether a rule allows a request.

use k8s_openapi::api::rbac::v1::PolicyRule;

/// What a request does, in the terms of rules.
#[derive(Clone, Copy, Debug)]
pub enum AccessRequest<'r> {
    /// An empty `group` is the core group; an empty `subresource` or `name` is none.
    Resource {
        verb: &'r str,
        group: &'r str,
        resource: &'r str,
        subresource: &'r str,
        name: &'r str,
    },
    /// A path that belongs to no resource, such as `/version`.
    Path { verb: &'r str, path: &'r str },
}

/// Whether the rule allows the request.
#[must_use]
pub fn allows(rule: &PolicyRule, request: &AccessRequest<'_>) -> bool {
    match *request {
        AccessRequest::Resource { verb, group, resource, subresource, name } => {
            let resources = items(&rule.resources);
            let names = items(&rule.resource_names);
            has(&rule.verbs, verb)
                && has(items(&rule.api_groups), group)
                && resources.iter().any(|pattern| is_resource(pattern, resource, subresource))
                && (names.is_empty() || names.iter().any(|allowed| allowed == name))
        }
        AccessRequest::Path { verb, path } => {
            let paths = items(&rule.non_resource_urls);
            has(&rule.verbs, verb) && paths.iter().any(|pattern| is_path(pattern, path))
        }
    }
}

/// An absent list is empty.
pub(crate) fn items(list: &Option<Vec<String>>) -> &[String] {
    list.as_deref().unwrap_or_default()
}

/// Whether the list has the word, or `*`.
fn has(list: &[String], word: &str) -> bool {
    list.iter().any(|item| item == "*" || item == word)
}

/// Whether a rule for `pattern` is for this resource: `pods`, `pods/log`, `*/scale` or `*`, which
/// includes all subresources.
fn is_resource(pattern: &str, resource: &str, subresource: &str) -> bool {
    if pattern == "*" {
        return true;
    }

    // An access review may have all of `pods/log` as its resource.
    if subresource.is_empty() {
        return pattern == resource;
    }
    let parts = pattern.split_once('/');
    parts.is_some_and(|(of, part)| part == subresource && (of == "*" || of == resource))
}

/// Whether the path is the pattern, or begins with it if that ends with `*`.
fn is_path(pattern: &str, path: &str) -> bool {
    pattern == path || (pattern.ends_with('*') && path.starts_with(pattern.trim_end_matches('*')))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn check(rule: Value, request: &AccessRequest<'_>, expected: bool) {
        let parsed: PolicyRule = serde_json::from_value(rule.clone()).unwrap();
        assert_eq!(allows(&parsed, request), expected, "{rule} {request:?}");
    }

    fn on(resource: &'static str, subresource: &'static str) -> AccessRequest<'static> {
        AccessRequest::Resource { verb: "get", group: "", resource, subresource, name: "a" }
    }

    #[test]
    fn a_subresource_needs_a_rule_of_its_own() {
        let rule =
            |resource: &str| json!({"verbs": ["get"], "apiGroups": [""], "resources": [resource]});
        check(rule("pods"), &on("pods", ""), true);
        check(rule("pods"), &on("pods", "log"), false);
        check(rule("pods/log"), &on("pods", "log"), true);
        check(rule("pods/log"), &on("pods", ""), false);
        check(rule("*/log"), &on("pods", "log"), true);
        check(rule("*/log"), &on("pods", "exec"), false);
        check(rule("pods/log"), &on("pods/log", ""), true);
        check(rule("pods"), &on("pods/log", ""), false);
        check(rule("*/log"), &on("pods/log", ""), false);
        check(rule("*"), &on("pods", "exec"), true);
        check(rule("pods/"), &on("pods", ""), false);
        check(rule("pods/*"), &on("pods", "log"), false);
        check(rule("userextras/a/b"), &on("userextras", "a/b"), true);
    }

    #[test]
    fn verbs_groups_and_names_must_match() {
        let pod = on("pods", "");
        check(json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}), &pod, true);
        check(json!({"verbs": ["list"], "apiGroups": [""], "resources": ["pods"]}), &pod, false);
        check(json!({"verbs": ["get"], "apiGroups": ["apps"], "resources": ["pods"]}), &pod, false);
        for (name, expected) in [("a", true), ("b", false), ("*", false)] {
            let rule = json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods"],
                "resourceNames": [name]});
            check(rule, &pod, expected);
        }
        check(json!({"verbs": ["get"]}), &pod, false);
    }

    #[test]
    fn paths_match_by_their_beginning() {
        let rule = json!({"verbs": ["get"], "nonResourceURLs": ["/apis/*", "/version"]});
        for (path, expected) in
            [("/apis/apps", true), ("/apis", false), ("/version", true), ("/version/x", false)]
        {
            check(rule.clone(), &AccessRequest::Path { verb: "get", path }, expected);
        }
        check(rule.clone(), &AccessRequest::Path { verb: "post", path: "/version" }, false);
        check(rule, &on("pods", ""), false);
        let everything = json!({"verbs": ["*"], "nonResourceURLs": ["*"]});
        check(everything, &AccessRequest::Path { verb: "get", path: "/x" }, true);
    }
}
