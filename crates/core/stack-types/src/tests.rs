//! Tests the kinds through the model, as the API server and the controllers use them.

use pontoon_model::resource::{STACK_DEPLOYMENTS, STACKS};
use pontoon_model::stack::{DeploymentPhase, StackSummary};
use pontoon_model::validate;
use serde_json::{Value, json};

use crate::{ProjectOrigin, ServiceImage, Stack};

fn errors(metadata: &Value, spec: &Value) -> Vec<String> {
    let found = validate::create(STACKS, &json!({"metadata": metadata, "spec": spec})).unwrap();
    found.iter().map(|error| format!("{}: {}", error.field, error.detail)).collect()
}

#[test]
fn a_stack_is_validated() {
    let metadata = json!({"name": "shop", "namespace": "team"});
    let url = "https://git.test/shop";
    for valid in [url, "git@git.test:me/shop.git"] {
        assert_eq!(errors(&metadata, &json!({"git": {"url": valid}})), Vec::<String>::new());
    }

    for (spec, expected) in [
        (json!({}), "spec.version.files: Required value"),
        (
            json!({"git": {"url": url}, "grants": ["port=80", "domain=*", "root"]}),
            "spec.grants: Invalid value: \"root\": must be KIND=VALUE",
        ),
        (
            json!({"git": {"url": "ssh://a:b@git.test/shop"}}),
            "spec.git.url: Forbidden: must have no password",
        ),
        (
            json!({"git": {"url": "file:///etc"}}),
            "spec.git.url: Forbidden: must begin with https://",
        ),
        (
            json!({"git": {"url": "https://a:b@git.test/shop"}}),
            "spec.git.url: Forbidden: must have no credentials",
        ),
        (json!({"git": {"url": url, "directory": "a/../.."}}), "spec.git.directory: Invalid value"),
    ] {
        let found = errors(&metadata, &spec);
        assert!(found.len() == 1 && found[0].starts_with(expected), "{spec}: {found:?}");
    }
}

#[test]
fn the_namespace_and_the_name_must_fit_in_a_label() {
    let metadata = json!({"namespace": "n".repeat(33), "name": "s".repeat(35)});
    let found = errors(&metadata, &json!({"git": {"url": "https://git.test/shop"}}));
    assert!(found.len() == 1 && found[0].starts_with("metadata.name: Invalid value"), "{found:?}");
}

#[test]
fn a_deployment_is_immutable() {
    let by = |user: &str| json!({"metadata": {"name": "shop-1", "namespace": "team"}, "spec": {"user": user}});
    assert!(validate::update(STACK_DEPLOYMENTS, &by("ann"), &by("ann")).unwrap().is_empty());

    let found = validate::update(STACK_DEPLOYMENTS, &by("bob"), &by("ann")).unwrap();
    assert_eq!(Vec::from_iter(found.iter().map(|error| error.field.as_str())), ["spec"]);
}

#[test]
fn the_summary_reads_what_a_stack_stores() {
    let summary_of =
        |stack: &Stack| -> StackSummary { serde_json::from_value(json!(stack)).unwrap() };
    let mut stack = Stack::default();
    assert!(!summary_of(&stack).has_origin());

    let build =
        ServiceImage { image: "web:1".into(), recipe: "node 24".into(), ..ServiceImage::default() };
    stack.spec.version.builds.insert("web".to_owned(), build);
    stack.spec.version.origin = Some(ProjectOrigin::default());
    stack.status.phase = Some(DeploymentPhase::Succeeded);

    let summary = summary_of(&stack);
    assert!(summary.has_origin());
    assert_eq!(summary.phase(), stack.status.phase);
    assert_eq!(summary.builds()["web"].image, "web:1");
    assert_eq!(summary.builds()["web"].recipe, "node 24");
}
