//! Validation against the recorded answers of kube-apiserver 1.34, matching, and reviews.

use std::sync::Arc;

use pontoon_model::resource::{
    DEPLOYMENTS, EVENTS, EVENTS_V1, MUTATING_WEBHOOK_CONFIGURATIONS, NAMESPACES, PODS, Resource,
    ResourceRegistry, VALIDATING_ADMISSION_POLICIES,
};
use pontoon_model::validate::ErrorList;
use pontoon_rbac::Identity;
use proptest::prelude::*;
use proptest::test_runner::{RngSeed, TestRunner};
use serde_json::{Value, json};

use crate::Operation::{Connect, Create, Delete};
use crate::{
    Attributes, Configuration, Operation, RESOURCES, Request, Webhook, apply_webhook_patch,
    set_defaults, validate,
};

/// Each with its resource. The object is in `sent`, and the answer in `errors` or `stored`.
fn recorded() -> Vec<(&'static Resource, Value)> {
    let case = |line| {
        let case: Value = serde_json::from_str(line).unwrap();
        (*RESOURCES.iter().find(|resource| case["sent"]["kind"] == resource.kind).unwrap(), case)
    };
    include_str!("../testdata/validation.jsonl").lines().map(case).collect()
}

#[test]
fn defaults_and_errors_are_those_of_kubernetes() {
    // The parsers of CEL explain in other words.
    let shorten = |error: &str| error.split("compilation failed").next().unwrap().to_owned();
    let mut differences = Vec::new();
    for (resource, case) in recorded() {
        let mut object = case["sent"].clone();
        set_defaults(resource, &mut object);
        let errors = validate(resource, &object, None).unwrap();
        let errors =
            errors.iter().map(|error| shorten(&format!("{}: {}", error.field, error.detail)));
        let expected = case["errors"].as_array().into_iter().flatten();
        let expected = Vec::from_iter(expected.map(|error| shorten(error.as_str().unwrap())));
        let (errors, stored) =
            (Vec::from_iter(errors), object.get("spec").unwrap_or(&object["webhooks"]));
        if errors != expected {
            differences.push(format!("{errors:#?} instead of {expected:#?}"));
        } else if errors.is_empty() && *stored != case["stored"] {
            differences.push(format!("{stored} instead of {}", case["stored"]));
        }
        assert_eq!(validate(resource, &object, Some(&object)), Ok(Vec::new()));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn the_patterns_of_an_object_are_limited_together() {
    let errors = |count: usize| {
        let validations = vec![json!({"expression": r"request.name.matches(r'\pL{100}')"}); count];
        let constraints = json!({"resourceRules": [rule(&json!({}))]});
        let policy = json!({"spec": {"matchConstraints": constraints, "validations": validations}});
        validate(VALIDATING_ADMISSION_POLICIES, &policy, None).unwrap()
    };
    assert_eq!(errors(2), []);
    assert!(errors(10_000)[0].detail.ends_with("states in all"));
}

fn pointers(value: &Value, at: &str, all: &mut Vec<String>) {
    all.push(at.to_owned());
    for (name, member) in value.as_object().into_iter().flatten() {
        pointers(member, &format!("{at}/{name}"), all);
    }
    for (i, item) in value.as_array().into_iter().flatten().enumerate() {
        pointers(item, &format!("{at}/{i}"), all);
    }
}

#[test]
fn any_value_in_any_field_is_answered_and_defaults_are_stable() {
    let cases = recorded();
    let value = prop_oneof![
        prop::sample::select(vec![json!(null), json!({}), json!([]), json!([{}]), json!([""])]),
        any::<i32>().prop_map(Value::from),
        "(https://)?[a/*:@.é\\[\\]?# ]{0,8}".prop_map(Value::from),
    ];
    let config = ProptestConfig {
        cases: 1000,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    let strategy = (0..cases.len(), any::<prop::sample::Index>(), value);
    let result = TestRunner::new(config).run(&strategy, |(case, field, value)| {
        let (resource, mut object, mut all) =
            (cases[case].0, cases[case].1["sent"].clone(), Vec::new());
        pointers(&object, "", &mut all);
        if let Some(field) = object.pointer_mut(field.get::<String>(&all)) {
            *field = value;
        }
        set_defaults(resource, &mut object);
        let mut again = object.clone();
        set_defaults(resource, &mut again);
        prop_assert_eq!(&again, &object);
        drop(validate(resource, &object, None));
        Ok(())
    });
    result.unwrap();
}

/// A valid webhook for everything, but for these fields.
fn webhook(fields: &Value) -> Arc<Webhook> {
    let mut webhook = json!({
        "name": "a.example.com", "clientConfig": {"url": "https://h"}, "sideEffects": "None",
        "admissionReviewVersions": ["v1"], "rules": [rule(&json!({}))],
    });
    pontoon_model::patch::merge(&mut webhook, fields).unwrap();
    let (object, mut errors) = (json!({"webhooks": [webhook]}), ErrorList::default());
    let read = Configuration::read(MUTATING_WEBHOOK_CONFIGURATIONS, &object, &mut errors);
    assert_eq!(errors.into_errors(), []);
    let Ok(Configuration::MutatingWebhooks(webhooks)) = read else { panic!("{read:?}") };
    Arc::clone(&webhooks[0])
}

fn rule(fields: &Value) -> Value {
    let mut rule = json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"]});
    pontoon_model::patch::merge(&mut rule, fields).unwrap();
    rule
}

fn request(resource: &'static Resource, subresource: &str, operation: Operation) -> Request {
    let attributes = Attributes {
        resource,
        subresource: subresource.to_owned(),
        namespace: resource.namespaced.then(|| "shop".to_owned()),
        name: "web".to_owned(),
        operation,
        user: Identity::new("ann", []),
        dry_run: false,
        options: Value::Null,
    };
    Request { attributes: Arc::new(attributes), resource, object: None, old: None }
}

#[test]
fn rules_match_by_operation_resource_and_scope() {
    let cases = [
        (json!({"resources": ["*"]}), PODS, "", Create, true),
        (json!({"resources": ["*"]}), PODS, "exec", Connect, false),
        (json!({"resources": ["*/*"]}), PODS, "", Create, true),
        (json!({"resources": ["*/exec"]}), PODS, "exec", Connect, true),
        (json!({"resources": ["*/exec"]}), PODS, "attach", Connect, false),
        (json!({"resources": ["pods/*"]}), DEPLOYMENTS, "scale", Create, false),
        (json!({"operations": ["CREATE"]}), PODS, "", Delete, false),
        (json!({"apiGroups": ["apps"]}), PODS, "", Create, false),
        (json!({"apiVersions": ["v2"]}), PODS, "", Create, false),
        (json!({"scope": "Cluster"}), NAMESPACES, "", Create, true),
        (json!({"scope": "Cluster"}), PODS, "", Create, false),
        (json!({"scope": "Namespaced"}), NAMESPACES, "", Create, false),
    ];
    for (fields, resource, subresource, operation, matches) in cases {
        let matcher = &webhook(&json!({"rules": [rule(&fields)]})).matcher;
        let request = request(resource, subresource, operation);
        let version = matcher.version(&request.attributes, &ResourceRegistry::default());
        assert_eq!(version.is_some(), matches, "{fields} {resource}/{subresource}");
        assert!(!matches || matcher.may_match(resource, subresource, operation), "{fields}");
    }
    assert!(!webhook(&json!({"rules": null})).matcher.may_match(PODS, "", Create));
}

#[test]
fn a_rule_matches_other_versions_unless_it_is_exact() {
    for (named, requested) in [(EVENTS, EVENTS_V1), (EVENTS_V1, EVENTS)] {
        for (policy, expected) in [("Equivalent", Some(named)), ("Exact", None)] {
            let rules = [rule(&json!({"apiGroups": [named.group]}))];
            let matcher = &webhook(&json!({"matchPolicy": policy, "rules": rules})).matcher;
            let request = request(requested, "", Create);
            assert!(matcher.may_match(requested, "", Create));
            assert!(!matcher.may_match(DEPLOYMENTS, "", Create));
            assert_eq!(
                matcher.version(&request.attributes, &ResourceRegistry::default()),
                expected
            );
        }
    }
}

#[test]
fn selectors_see_both_objects_and_a_namespace_itself() {
    let labelled = |value: &str| Some(Arc::new(json!({"metadata": {"labels": {"a": value}}})));
    let selects = |field: &str, resource, object, old| {
        let selector =
            json!({"matchExpressions": [{"key": "a", "operator": "NotIn", "values": ["no"]}]});
        let request = Request { object, old, ..request(resource, "", Operation::Update) };
        webhook(&json!({field: selector})).matcher.selects_objects(&request)
    };
    assert!(selects("objectSelector", PODS, labelled("no"), labelled("yes")));
    assert!(selects("objectSelector", PODS, labelled("yes"), None));
    assert!(!selects("objectSelector", PODS, labelled("no"), None));
    assert!(!selects("objectSelector", PODS, Some(Arc::new(json!({"stdin": true}))), None));
    assert!(!selects("namespaceSelector", NAMESPACES, labelled("no"), labelled("yes")));
    assert!(selects("namespaceSelector", NAMESPACES, None, labelled("yes")));
    assert!(selects("namespaceSelector", PODS, labelled("no"), None));
}

#[test]
fn a_review_has_the_kind_of_the_subresource() {
    let review = webhook(&json!({})).review("u", &request(DEPLOYMENTS, "scale", Operation::Update));
    let kind = json!({"group": "autoscaling", "version": "v1", "kind": "Scale"});
    let resource = json!({"group": "apps", "version": "v1", "resource": "deployments"});
    let expected = json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "request": {
        "uid": "u", "kind": kind, "resource": resource, "subResource": "scale",
        "requestKind": kind, "requestResource": resource, "requestSubResource": "scale",
        "name": "web", "namespace": "shop", "operation": "UPDATE", "dryRun": false,
        "userInfo": {"username": "ann", "groups": ["system:authenticated"]},
        "object": null, "oldObject": null, "options": null,
    }});
    assert_eq!(serde_json::from_slice::<Value>(&review).unwrap(), expected);
}

fn answer(version: &str, response: &Value, may_patch: bool) -> Result<crate::Answer, String> {
    let body = json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response});
    let webhook = webhook(&json!({"admissionReviewVersions": [version]}));
    webhook.answer("u", body.to_string().as_bytes(), may_patch)
}

#[test]
fn answers_are_checked() {
    // `[{}]` and `{}`.
    let (list, map) = ("W3t9XQ==", "e30=");
    let cases = [
        (json!(null), true, "response was absent"),
        (json!({"uid": "v"}), true, "expected response.uid=\"u\", got \"v\""),
        (json!({"uid": "u", "patch": list}), true, "but not response.patchType"),
        (json!({"uid": "u", "patchType": "JSONPatch"}), true, "but not response.patch"),
        (json!({"uid": "u", "patch": list, "patchType": "Merge"}), true, "unsupported patch type"),
        (json!({"uid": "u", "patch": list, "patchType": "JSONPatch"}), false, "may not return"),
        (
            json!({"uid": "u", "allowed": true, "patch": map, "patchType": "JSONPatch"}),
            true,
            "undecodable",
        ),
    ];
    for (response, may_patch, words) in cases {
        let error = answer("v1", &response, may_patch).unwrap_err();
        assert!(error.contains(words), "{error}");
    }
    let error =
        webhook(&json!({})).answer("u", br#"{"response": {"uid": "u"}}"#, true).unwrap_err();
    assert!(error.ends_with("Kind=AdmissionReview, got /, Kind="), "{error}");
    let old = json!({"allowed": true, "patch": list});
    assert_eq!(answer("v1beta1", &old, true).unwrap().result, Ok(Some(json!([{}]))));
    assert_eq!(answer("v1beta1", &old, false).unwrap().result, Ok(None));
}

#[test]
fn a_denial_has_the_code_of_an_error() {
    let cases = [
        (json!(null), 400, " without explanation"),
        (json!({"code": 200, "reason": "why"}), 400, ": why"),
        (json!({"code": 403, "reason": "Forbidden", "message": "no"}), 403, ": no"),
        (json!({"code": 100_000, "message": "no"}), 500, ": no"),
    ];
    for (status, code, end) in cases {
        let denial = answer("v1", &json!({"uid": "u", "status": status}), false).unwrap().result;
        let message = format!("admission webhook \"a.example.com\" denied the request{end}");
        assert_eq!(denial.map_err(|status| (status.code, status.message)), Err((code, message)));
    }
}

#[test]
fn a_denial_says_nothing_about_the_object() {
    for (code, reason) in [(404, "NotFound"), (409, "Conflict"), (409, "AlreadyExists")] {
        let response = json!({"uid": "u", "status": {"code": code, "reason": reason}});
        let denial = answer("v1", &response, false).unwrap().result.unwrap_err();
        assert!(!denial.is_not_found() && !denial.is_conflict() && !denial.is_already_exists());
    }
}

#[test]
fn patches_find_the_empty_parts_that_go_writes() {
    let object = json!({"kind": "Deployment", "spec": {"template": {"spec": {}}}});
    let request = Request { object: Some(Arc::new(object)), ..request(DEPLOYMENTS, "", Create) };
    let apply = |path: &str| {
        let patch = json!([{"op": "add", "path": path, "value": {"a": "b"}}]);
        apply_webhook_patch(&webhook(&json!({})), &request, &patch)
    };
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {}});
    let expected = json!({"kind": "Deployment", "spec": {"template": template}});
    assert_eq!(apply("/spec/template/metadata/labels"), Ok(expected));
    assert_eq!(apply("/status/x").unwrap()["status"], json!({"x": {"a": "b"}}));
    for path in ["/spec/nosuch/x", "/kind", ""] {
        assert_eq!(apply(path).unwrap_err().code, 500, "{path}");
    }
}
