//! Tests of the rules for host access.

use pontoon_model::names::ANNOTATION_CONTAINER;
use pontoon_model::object::Object;
use pontoon_model::resource::{self, CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS};
use serde_json::{Value, json};

use super::*;

fn rule(verb: &str, group: &str, resource: &str) -> PolicyRule {
    let rule = json!({"verbs": [verb], "apiGroups": [group], "resources": [resource]});
    serde_json::from_value(rule).unwrap()
}

/// An index in which the subject has these rules, in a namespace or in the whole cluster.
fn index(subject: [&str; 2], rules: &[PolicyRule], namespace: Option<&str>) -> RoleIndex {
    let role = json!({"metadata": {"name": "own"}, "rules": rules});
    let binding = json!({
        "metadata": {"name": "own", "namespace": namespace},
        "roleRef": {"kind": "ClusterRole", "name": "own"},
        "subjects": [{"kind": subject[0], "name": subject[1]}],
    });
    let bindings = if namespace.is_some() { ROLE_BINDINGS } else { CLUSTER_ROLE_BINDINGS };

    let mut index = RoleIndex::default();
    for (resource, value) in [(CLUSTER_ROLES, role), (bindings, binding)] {
        let object = Object::from_value(resource, value, 1).unwrap();
        index.apply(resource, object.meta.namespace.as_deref(), "own", Some(&object)).unwrap();
    }
    index
}

#[test]
fn only_administrators_and_operators_need_no_grant() {
    let ann = Identity::new("ann", []);
    let bot = Identity::service_account("shop", "bot", "");
    for (user, rule, namespace, holds) in [
        (&ann, rule("create", "", "pods"), Some("shop"), false),
        (&ann, rule("create", "batch", "jobs"), Some("kube-system"), true),
        (&ann, rule("create", "", "pods"), None, true),
        (&ann, rule("create", "", "pods/exec"), None, false),
        (&bot, rule("*", "apps", "daemonsets"), Some("shop"), false),
        (&bot, rule("create", "", "persistentvolumes"), None, true),
        (&bot, rule("patch", "apps", "deployments"), None, true),
        (&bot, rule("list", "", "nodes"), None, false),
        (&bot, rule("create", "", "events"), None, false),
        (&bot, rule("create", "authentication.k8s.io", "tokenreviews"), None, false),
        (&bot, rule("create", "pontoon.io", "stacks"), None, false),
    ] {
        let index = index(["User", &user.user], std::slice::from_ref(&rule), namespace);
        let held = index.host_grants(user, "shop");
        assert_eq!(covers_everything(&held), holds, "{}: {rule:?} in {namespace:?}", user.user);
    }

    let rules = [rule("create", "", "persistentvolumes")];
    let of_group = index(["Group", "system:serviceaccounts"], &rules, None);
    assert_eq!(of_group.host_grants(&bot, "shop"), Grants::new());
}

#[test]
fn a_role_gives_exactly_its_grants_and_an_account_carries_them_everywhere() {
    let grants = Grants::from([GrantKind::HostPath.of("/srv:ro"), GrantKind::Capability.of(ANY)]);
    let bot = Identity::service_account("shop", "bot", "");
    let index = index(["User", &bot.user], &rules_for(&grants), Some("logs"));

    assert_eq!(index.host_grants(&bot, "logs"), grants);
    assert_eq!(index.host_grants(&bot, "shop"), Grants::new());
    assert_eq!(index.host_grants_of_account("shop", "bot"), grants);
    assert_eq!(index.host_grants_of_account("shop", "other"), Grants::new());
}

#[test]
fn a_role_that_makes_an_administrator_says_so() {
    let pods = [rule("create", "", "pods")];
    let everything = [rule("*", "*", "*")];
    let notice = |role, rules: &[PolicyRule], namespace| {
        administrator_notice("ann", role, rules, namespace).unwrap_or_default()
    };
    assert!(notice("edit", &pods, None).contains("pods in kube-system"));
    assert!(notice("edit", &pods, Some("kube-system")).contains("pods in kube-system"));
    assert!(notice("cluster-admin", &everything, Some("shop")).contains("as root"));
    assert_eq!(notice("edit", &pods, Some("shop")), "");
    assert_eq!(notice("view", &[rule("get", "", "pods")], None), "");
    assert_eq!(notice("cluster-admin", &everything, None), "");
}

#[test]
fn every_kind_that_runs_pods_is_a_workload() {
    let with_spec = resource::ALL.iter().filter(|resource| resource.pod_spec.is_some());
    let others = with_spec.filter(|resource| !WORKLOADS.contains(resource));
    assert_eq!(Vec::from_iter(others.map(|resource| resource.kind)), ["PodTemplate"]);
}

#[test]
fn restarts_and_scaling_change_no_code() {
    let template = json!({"metadata": {}, "spec": {"containers": [{"image": "a"}]}});
    let old = json!({"spec": {"replicas": 1, "template": template}});
    let restarted = json!({"annotations": {"kubectl.kubernetes.io/restartedAt": "now"}});
    for (pointer, value, is_code) in [
        ("/spec/replicas", json!(2), false),
        ("/spec/template/metadata", restarted, false),
        ("/spec/template/metadata", json!({"annotations": {"inject": "true"}}), true),
        ("/spec/template/metadata", json!({"labels": {"inject": "true"}}), true),
        ("/spec/template/spec/containers/0/image", json!("b"), true),
    ] {
        let mut new = old.clone();
        *new.pointer_mut(pointer).unwrap() = value;
        assert_eq!(changes_code(DEPLOYMENTS, &new, &old), is_code, "{new}");
    }

    let pod = |name: &str| json!({"metadata": {"annotations": {name: "id"}}});
    for (name, is_code) in
        [("role", false), ("pontoon.io/backup-hook", true), (ANNOTATION_CONTAINER, true)]
    {
        assert_eq!(changes_code(PODS, &pod(name), &pod("other")), is_code, "{name}");
    }
}

#[test]
fn a_pod_acts_as_its_account_unless_it_has_no_token() {
    let token = json!([{"projected": {"sources": [{"serviceAccountToken": {}}]}}]);
    for (spec, account) in [
        (json!({}), Some("default")),
        (json!({"serviceAccountName": "", "serviceAccount": "bot"}), Some("bot")),
        (json!({"serviceAccountName": "bot", "automountServiceAccountToken": false}), None),
        (json!({"automountServiceAccountToken": false, "volumes": token}), Some("default")),
    ] {
        let pod: Value = json!({"spec": spec});
        assert_eq!(PodAccess::of(PODS, &pod).unwrap().account(), account, "{pod}");
    }
}
