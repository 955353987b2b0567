//! Policies, against the recorded answers of kube-apiserver 1.34, and what those do not show.

use std::sync::Arc;

use pontoon_rbac::Identity;
use serde_json::{Value, json};

use super::{Fixture, assert_refused, config_map, configuration, create, rules, with_notes};

fn role(verb: &str, resource: &str, user: &str) -> [Value; 2] {
    let (api_version, metadata) = ("rbac.authorization.k8s.io/v1", json!({"name": user}));
    let rules = json!([{"verbs": [verb], "apiGroups": [""], "resources": [resource]}]);
    let role =
        json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": user});
    let subjects = json!([{"kind": "User", "name": user}]);
    [
        json!({"apiVersion": api_version, "kind": "ClusterRole", "metadata": metadata, "rules": rules}),
        json!({"apiVersion": api_version, "kind": "ClusterRoleBinding", "metadata": metadata, "roleRef": role, "subjects": subjects}),
    ]
}

/// A policy for ConfigMaps with these fields, and its binding.
fn policy(mut spec: Value, actions: &[&str]) -> [Value; 2] {
    spec["matchConstraints"] = json!({"resourceRules": rules("", "v1", "configmaps")});
    let binding = json!({"policyName": "p", "validationActions": actions});
    [
        configuration("ValidatingAdmissionPolicy", "p", "spec", &spec),
        configuration("ValidatingAdmissionPolicyBinding", "b", "spec", &binding),
    ]
}

#[tokio::test]
async fn answers_are_those_of_kubernetes() {
    let lines = include_str!("../../testdata/policies.jsonl").lines();
    let cases = Vec::from_iter(lines.map(|line| serde_json::from_str::<Value>(line).unwrap()));
    let given = cases.iter().flat_map(|case| case["given"].as_array().unwrap().clone());
    let fixture = Fixture::with(&Vec::from_iter(given)).await;
    let (objects, mut differences) = (fixture.start(), Vec::new());
    for case in &cases {
        let (objects, client) = with_notes(&objects);
        let answer = match create(&objects, &case["create"]).await {
            Ok(created) => json!({"stored": created.pointer(case["show"].as_str().unwrap())}),
            Err(status) => {
                json!({"code": status.code, "reason": status.reason, "message": status.message})
            }
        };
        let (found, expected) =
            (json!([answer, client.notes().warnings]), json!([case["answer"], case["warnings"]]));
        if found != expected {
            differences.push(format!("{}: {found}\n  instead of {expected}", case["name"]));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[tokio::test]
async fn audits_go_to_the_log_and_only_with_a_binding() {
    let spec = json!({
        "validations": [{"expression": "true"}, {"expression": "false"}],
        "auditAnnotations": [{"key": "name", "valueExpression": "request.name"}, {"key": "none", "valueExpression": "null"}],
    });
    let [policy, binding] = policy(spec, &["Audit"]);
    let fixture = Fixture::with(&[policy]).await;
    let (objects, client) = with_notes(&fixture.start());
    create(&objects, &config_map("unbound")).await.unwrap();
    assert!(client.notes().audit.is_empty());
    create(&fixture.plain, &binding).await.unwrap();
    let (objects, client) = with_notes(&fixture.start());
    create(&objects, &config_map("a")).await.unwrap();
    let failures = json!([{
        "message": "failed expression: false", "policy": "p", "binding": "b", "expressionIndex": 1,
        "validationActions": ["Audit"],
    }]);
    let key = "validation.policy.admission.k8s.io/validation_failure";
    assert_eq!(json!(client.notes().audit), json!({"p/name": "a", key: failures.to_string()}));
}

#[tokio::test]
async fn the_authorizer_asks_the_roles() {
    let expression = "authorizer.group('').resource('secrets').check('get').allowed()";
    let policy = policy(json!({"validations": [{"expression": expression}]}), &["Deny"]);
    let fixture = Fixture::with(
        &[policy, role("get", "secrets", "ann"), role("list", "secrets", "bob")].concat(),
    )
    .await;
    let objects = fixture.start();
    let as_user = |name: &str| objects.as_user(Arc::new(Identity::new(name, [])));
    create(&as_user("ann"), &config_map("a")).await.unwrap();
    assert_refused(create(&as_user("bob"), &config_map("b")).await, 422, "failed expression");
}

#[tokio::test]
async fn authors_must_be_able_to_read_the_parameters() {
    let kind = json!({"apiVersion": "v1", "kind": "Secret"});
    let [policy, mut binding] =
        policy(json!({"paramKind": kind, "validations": [{"expression": "true"}]}), &["Deny"]);
    binding["spec"]["paramRef"] =
        json!({"name": "s", "namespace": "default", "parameterNotFoundAction": "Allow"});
    let fixture =
        Fixture::with(&[role("get", "secrets", "ann"), role("get", "pods", "bob")].concat()).await;
    let objects = fixture.start();
    let as_user = |name: &str| objects.as_user(Arc::new(Identity::new(name, [])));
    // Without its policy, the binding could name an object of any kind.
    assert_refused(create(&as_user("ann"), &binding).await, 422, "spec.paramRef: Forbidden");
    for (object, words) in
        [(&policy, "spec.paramKind: Forbidden"), (&binding, "spec.paramRef: Forbidden")]
    {
        assert_refused(create(&as_user("bob"), object).await, 422, words);
        create(&as_user("ann"), object).await.unwrap();
    }
}

#[tokio::test]
async fn only_long_evaluations_leave_the_runtime() {
    use pontoon_admission::{Attributes, Configuration, Input, Operation, Request, SharedRoles};
    use pontoon_model::resource::{CONFIG_MAPS, VALIDATING_ADMISSION_POLICIES};

    let [policy, _] =
        policy(json!({"validations": [{"expression": "object.all(x, x == 0)"}]}), &[]);
    let read = Configuration::read(VALIDATING_ADMISSION_POLICIES, &policy, &mut Default::default());
    let Ok(Configuration::ValidatingPolicy(policy)) = read else { panic!("{read:?}") };
    let attributes = Arc::new(Attributes {
        resource: CONFIG_MAPS,
        subresource: String::new(),
        namespace: None,
        name: String::new(),
        operation: Operation::Create,
        user: Identity::admin(),
        dry_run: false,
        options: Value::Null,
    });
    for (items, is_long) in [(10, false), (20_000, true)] {
        let (attributes, object) = (Arc::clone(&attributes), Some(Arc::new(json!(vec![0; items]))));
        let request = Request { attributes, resource: CONFIG_MAPS, object, old: None };
        let input = Input { request, params: None, namespace: None, roles: SharedRoles::default() };
        let (policy, computer) = (Arc::clone(&policy), crate::compute::Computer::default());
        let thread = computer.run(move |meter| {
            policy.evaluate(&input, meter);
            std::thread::current().id()
        });
        assert_eq!(thread.await.unwrap() != std::thread::current().id(), is_long);
    }
}
