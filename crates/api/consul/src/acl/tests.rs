//! Tests how policies are parsed, and what they allow. Many are from Consul's documentation.
//! [`model`] compares random policies with a simpler evaluator.

mod model;

use super::*;

fn rules(text: &str) -> Rules {
    Rules::parse(text).expect("a policy")
}

fn authorizer(text: &str) -> PolicyAuthorizer {
    PolicyAuthorizer::new([&rules(text)], DefaultAccess::DenyAll)
}

fn rule(resource: AclResource, scope: RuleScope, access: AccessLevel) -> AclRule {
    AclRule { resource, scope, access, intentions: None }
}

fn exact(name: &str) -> RuleScope {
    RuleScope::Exact(name.to_owned())
}

fn prefix(name: &str) -> RuleScope {
    RuleScope::Prefix(name.to_owned())
}

#[test]
fn every_kind_of_rule_is_parsed() {
    let text = r#"
        acl = "write"
        agent "a" { policy = "write" }          agent_prefix "" { policy = "read" }
        event "deploy" { policy = "write" }     event_prefix "" { policy = "deny" }
        key "foo" { policy = "list" }           key_prefix "bar/" { policy = "write" }
        keyring = "read"                        mesh = "read"
        node "n" { policy = "write" }           node_prefix "" { policy = "read" }
        operator = "read"                       peering = "deny"
        query "q" { policy = "write" }          query_prefix "" { policy = "read" }
        service "web" { policy = "write" intentions = "deny" }
        service_prefix "" { policy = "read" }
        session "n" { policy = "write" }        session_prefix "" { policy = "read" }
    "#;
    let (read, write, deny) = (AccessLevel::Read, AccessLevel::Write, AccessLevel::Deny);
    let web = AclRule { intentions: Some(deny), ..rule(AclResource::Service, exact("web"), write) };
    let expected = vec![
        rule(AclResource::Acl, RuleScope::Whole, write),
        rule(AclResource::Agent, exact("a"), write),
        rule(AclResource::Agent, prefix(""), read),
        rule(AclResource::Event, exact("deploy"), write),
        rule(AclResource::Event, prefix(""), deny),
        rule(AclResource::Key, exact("foo"), AccessLevel::List),
        rule(AclResource::Key, prefix("bar/"), write),
        rule(AclResource::Keyring, RuleScope::Whole, read),
        rule(AclResource::Mesh, RuleScope::Whole, read),
        rule(AclResource::Node, exact("n"), write),
        rule(AclResource::Node, prefix(""), read),
        rule(AclResource::Operator, RuleScope::Whole, read),
        rule(AclResource::Peering, RuleScope::Whole, deny),
        rule(AclResource::Query, exact("q"), write),
        rule(AclResource::Query, prefix(""), read),
        web,
        rule(AclResource::Service, prefix(""), read),
        rule(AclResource::Session, exact("n"), write),
        rule(AclResource::Session, prefix(""), read),
    ];
    assert_eq!(rules(text), Rules(expected));
}

#[test]
fn json_and_hcl_policies_are_equivalent() {
    let hcl = r#"key_prefix "" { policy = "read" } key "a" { policy = "deny" } operator = "read""#;
    // The same rules as JSON objects, as JSON lists, with labels as objects, with names in another
    // case, and with duplicate and unknown fields.
    let equivalents = [
        r#"{"key_prefix": {"": {"policy": "read"}}, "key": {"a": {"policy": "deny"}}, "operator": "read"}"#,
        r#"{"key_prefix": [{"": [{"policy": "read"}]}], "key": [{"a": {"policy": "deny"}}], "operator": "read"}"#,
        r#"key_prefix = { "" = { policy = "read" } } key { a { policy = "deny" } } operator = "read""#,
        r#"KEY_PREFIX "" { Policy = "read" } Key "a" { POLICY = "deny" } Operator = "read""#,
        r#"key_prefix "" { policy = "deny" policy = "read" sentinel { code = "x" } } key "a" { policy = "deny" }
           operator = "deny" operator = "read" namespace "x" { acl = "no" } unknown = 1"#,
    ];
    for equivalent in equivalents {
        assert_eq!(rules(equivalent), rules(hcl), "{equivalent}");
    }
    assert_eq!(rules(""), Rules::default());
    assert_eq!(rules(r#"acl = """#), Rules::default());
}

#[test]
fn errors_name_the_problem() {
    let cases = [
        (r#"acl = "list""#, r#"Invalid acl policy: "list"; it must be read, write or deny"#),
        (
            r#"key "a" { policy = "Read" }"#,
            r#"Invalid key policy: "a" has "Read", which must be read, list, write or deny"#,
        ),
        (
            r#"node_prefix "a" { policy = "list" }"#,
            r#"Invalid node_prefix policy: "a" has "list", which must be read, write or deny"#,
        ),
        (
            r#"key "a" {}"#,
            r#"Invalid key policy: "a" has "", which must be read, list, write or deny"#,
        ),
        (
            r#"service "a" { policy = "read" intentions = "x" }"#,
            r#"Invalid service intentions policy: "a" has "x", which must be read, write or deny"#,
        ),
        ("acl = 1", r#"Failed to parse ACL rules: acl takes a string: write it as name = "read""#),
        (
            r#"acl "a" { policy = "read" }"#,
            r#"Failed to parse ACL rules: acl takes a string: write it as name = "read""#,
        ),
        (
            r#"key = "read""#,
            r#"Failed to parse ACL rules: key takes an object: write it as name "label" { … }"#,
        ),
        (
            r#"key { policy = "read" }"#,
            r#"Failed to parse ACL rules: key takes an object: write it as name "label" { … }"#,
        ),
        (r#"key "a" "b" {}"#, "Failed to parse ACL rules: key takes one label"),
        (
            r#"key "a" { policy = 1 }"#,
            "Failed to parse ACL rules: key has a policy that is not a string",
        ),
        (r#"{"key": {"a": ["b"]}}"#, "Failed to parse ACL rules: key takes a list of objects only"),
        ("key \"a\" {", "Failed to parse ACL rules: at 1:10: expected a name or }"),
    ];
    for (text, expected) in cases {
        let error = Rules::parse(text).expect_err(text);
        assert_eq!(error.to_string(), expected, "{text}");
    }
}

#[test]
fn exact_rules_precede_longer_prefixes_precede_shorter_ones() {
    let keys = authorizer(
        r#"key_prefix "" { policy = "read" } key_prefix "foo/" { policy = "write" }
           key_prefix "foo/private/" { policy = "deny" } key "foo/bar/secret" { policy = "deny" }
           key_prefix "list/" { policy = "list" }"#,
    );
    // Whether a key can be read, listed and written.
    let can = |name: &str| {
        [AccessLevel::Read, AccessLevel::List, AccessLevel::Write]
            .map(|access| keys.allows(AclResource::Key, name, access))
    };
    assert_eq!(can("bar"), [true, false, false]);
    assert_eq!(can("foo"), [true, false, false]);
    assert_eq!(can("foo/"), [true, true, true]);
    assert_eq!(can("foo/bar/secret"), [false, false, false]);
    assert_eq!(can("foo/bar/secret2"), [true, true, true]);
    assert_eq!(can("foo/private/a"), [false, false, false]);
    assert_eq!(can("list/a"), [true, true, false]);
    assert_eq!(can("../foo/private/a"), [true, false, false], "names are not interpreted as paths");
}

#[test]
fn recursive_deletes_need_write_access_to_the_whole_prefix() {
    let keys = authorizer(
        r#"key_prefix "a/" { policy = "write" } key "a/x" { policy = "write" }
           key_prefix "b/" { policy = "write" } key "b/x" { policy = "read" }
           key_prefix "c/" { policy = "write" } key_prefix "c/d/" { policy = "deny" }
           key_prefix "e" { policy = "list" }"#,
    );
    let cases = [
        ("a/", true),
        ("a/x", true),
        // It also includes keys such as `ab`, which have no rule.
        ("a", false),
        ("b/", false),
        ("b/w", true),
        ("b/x", false),
        ("c/", false),
        ("c/d", false),
        ("c/e", true),
        ("e", false),
        ("", false),
        ("z", false),
    ];
    for (prefix, is_allowed) in cases {
        assert_eq!(keys.allows_key_prefix(prefix), is_allowed, "{prefix}");
    }
    // The default policy allows deletions, but not if a key below the prefix is read-only.
    let one_read_only_key = PolicyAuthorizer::new(
        [&rules(r#"key "a/b" { policy = "read" }"#)],
        DefaultAccess::AllowAll,
    );
    assert!(!one_read_only_key.allows_key_prefix("a/"));
    assert!(one_read_only_key.allows_key_prefix("b/"));
    let without_rules = PolicyAuthorizer::new([&Rules::default()], DefaultAccess::AllowAll);
    assert!(without_rules.allows_key_prefix(""));
}

#[test]
fn deny_takes_precedence_then_the_higher_level() {
    let policies = [
        rules(r#"node "a" { policy = "read" } key "k" { policy = "read" } acl = "read""#),
        rules(r#"node "a" { policy = "write" } key "k" { policy = "list" } acl = "deny""#),
        rules(r#"node "a" { policy = "read" } acl = "write""#),
    ];
    let combined = PolicyAuthorizer::new(&policies, DefaultAccess::AllowAll);
    assert!(combined.allows(AclResource::Node, "a", AccessLevel::Write));
    assert!(combined.allows(AclResource::Key, "k", AccessLevel::List));
    assert!(!combined.allows(AclResource::Key, "k", AccessLevel::Write));
    assert!(!combined.allows(AclResource::Acl, "", AccessLevel::Read));
    assert!(!combined.allows(AclResource::Acl, "", AccessLevel::Write));
}

#[test]
fn the_default_policy_applies_without_a_rule() {
    // Whether a token without policies can write keys, change the cluster and save snapshots.
    let decisions = |default_access| {
        let no_policies = PolicyAuthorizer::new([], default_access);
        let writes_keys = no_policies.allows(AclResource::Key, "a", AccessLevel::Write);
        let changes_cluster = no_policies.allows(AclResource::Operator, "", AccessLevel::Write);
        [writes_keys, changes_cluster, no_policies.allows(AclResource::Acl, "", AccessLevel::Write)]
    };
    assert_eq!(decisions(DefaultAccess::DenyAll), [false, false, false]);
    assert_eq!(decisions(DefaultAccess::AllowAll), [true, true, false]);
    assert_eq!(decisions(DefaultAccess::ManageAll), [true, true, true]);
}

#[test]
fn service_access_implies_intention_access() {
    let services = authorizer(
        r#"service "readable" { policy = "read" } service "writable" { policy = "write" }
           service "with-intentions" { policy = "write" intentions = "write" }
           service "without-intentions" { policy = "write" intentions = "deny" }
           service "denied" { policy = "deny" }"#,
    );
    // Whether the intentions of a service can be read and written.
    let can = |name: &str| {
        [AccessLevel::Read, AccessLevel::Write]
            .map(|access| services.allows(AclResource::Intention, name, access))
    };
    assert_eq!(can("readable"), [true, false]);
    assert_eq!(can("writable"), [true, false]);
    assert_eq!(can("with-intentions"), [true, true]);
    assert_eq!(can("without-intentions"), [false, false]);
    assert_eq!(can("denied"), [false, false]);
    assert_eq!(can("no-rule"), [false, false]);
    assert_eq!(can("*"), [true, false], "all services");
    let combined = [
        rules(r#"service "a" { policy = "write" }"#),
        rules(r#"service "a" { policy = "read" intentions = "write" }"#),
    ];
    let combined = PolicyAuthorizer::new(&combined, DefaultAccess::DenyAll);
    assert!(combined.allows(AclResource::Intention, "a", AccessLevel::Write));
}

#[test]
fn operator_rules_apply_to_mesh_and_peering() {
    let operator = authorizer(r#"operator = "write" peering = "read""#);
    assert!(operator.allows(AclResource::Mesh, "", AccessLevel::Write));
    assert!(operator.allows(AclResource::Peering, "", AccessLevel::Read));
    assert!(!operator.allows(AclResource::Peering, "", AccessLevel::Write));
}

#[test]
fn access_to_all_and_any_names() {
    let nodes = authorizer(r#"node_prefix "" { policy = "read" } node "a" { policy = "write" }"#);
    // All nodes can be read, and one can be written.
    assert!(nodes.allows_all(AclResource::Node, AccessLevel::Read));
    assert!(!nodes.allows_all(AclResource::Node, AccessLevel::Write));
    assert!(nodes.allows_any(AclResource::Node, AccessLevel::Write));
    assert!(!nodes.allows_any(AclResource::Service, AccessLevel::Read));
    let one_denied =
        authorizer(r#"node_prefix "" { policy = "read" } node "a" { policy = "deny" }"#);
    assert!(!one_denied.allows_all(AclResource::Node, AccessLevel::Read));
}

#[test]
fn enforce_uses_consuls_names() {
    let keys = authorizer(r#"key_prefix "a/" { policy = "write" } operator = "read""#);
    assert_eq!(keys.enforce("key", "a/b", "WRITE"), Ok(true));
    assert_eq!(keys.enforce("key", "a/", "write-prefix"), Ok(true));
    assert_eq!(keys.enforce("key", "", "write-prefix"), Ok(false));
    assert_eq!(keys.enforce("key", "a", "list"), Ok(false));
    assert_eq!(keys.enforce("operator", "", "read"), Ok(true));
    let error =
        |resource, access| keys.enforce(resource, "", access).expect_err("an error").to_string();
    assert_eq!(error("keys", "read"), r#"Invalid ACL resource requested: "keys""#);
    assert_eq!(error("node", "list"), "Invalid access level for node resource: list");
}

#[test]
fn global_management_allows_everything() {
    let management = authorizer(GLOBAL_MANAGEMENT_RULES);
    for resource in model::RESOURCES {
        assert!(management.allows(resource, "any", AccessLevel::Write), "{resource:?}");
    }
    assert!(
        management.allows(AclResource::Acl, "", AccessLevel::Write)
            && management.allows_key_prefix("")
    );
    assert!(management.allows(AclResource::Intention, "*", AccessLevel::Write));
}

#[test]
fn identities_expand_to_rules() {
    let web = service_identity("web").expect("an identity");
    let expected = r#"service "web" { policy = "write" } service "web-sidecar-proxy" { policy = "write" }
        service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }"#;
    assert_eq!(web, rules(expected));
    let node = node_identity("n-1").expect("an identity");
    let expected = r#"node "n-1" { policy = "write" } service_prefix "" { policy = "read" }"#;
    assert_eq!(node, rules(expected));
    for invalid in ["", "-", "a-", "_a", "Web", "a b", "a\"{}", "é", &"a".repeat(257)] {
        assert_eq!(service_identity(invalid), Err(BadName(invalid.to_owned())));
        assert_eq!(node_identity(invalid), Err(BadName(invalid.to_owned())));
    }
    assert!(service_identity(&"a".repeat(256)).is_ok() && service_identity("a_0-b").is_ok());
}
