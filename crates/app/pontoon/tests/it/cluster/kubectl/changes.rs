//! kubectl commands that read, create, change and delete objects, and the errors for invalid
//! changes.

use std::os::unix::fs::PermissionsExt;

use super::{Kubectl, assert_contains, metadata, reads};
use crate::harness::scenario;
use crate::world::{CommandOutput, wait_until};

/// The namespace `shop` with three objects.
const SHOP: &str = "
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: conf, namespace: shop}
data: {a: '1', b: '2'}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: api, namespace: shop}
spec:
  replicas: 1
  selector: {matchLabels: {app: api}}
  template:
    metadata: {labels: {app: api}}
    spec:
      terminationGracePeriodSeconds: 2
      containers:
      - name: main
        image: pontoon.local/hello
        ports: [{containerPort: 8080, name: http}]
        env: [{name: A, value: '1'}, {name: B, valueFrom: {configMapKeyRef: {name: conf, key: b}}}]
---
apiVersion: v1
kind: Service
metadata: {name: api, namespace: shop}
spec: {selector: {app: api}, ports: [{port: 80, targetPort: http}]}
";

scenario!(objects: set_up => [
    reads::discovery_lists_the_kinds,
    reads::get_selects_and_formats,
    reads::a_watch_begins_with_existing_pods,
    reads::describe_knows_each_kind,
    reads::explain_shows_schemas,
    reads::auth_shows_users_and_permissions,
    reads::events_and_raw_paths_are_served,
    reads::port_forward_reaches_a_service,
    invalid_manifests_are_refused,
    apply_creates_and_updates,
    all_patch_types_work (after apply_creates_and_updates),
    edit_saves_valid_changes (after apply_creates_and_updates),
    labels_and_annotations_change (after apply_creates_and_updates),
    scale_set_and_expose_work (after apply_creates_and_updates),
    delete_removes_objects_and_namespaces (after apply_creates_and_updates),
    metadata::users_objects_gain_no_labels_or_annotations,
]);

fn set_up() -> Option<Kubectl> {
    let kubectl = Kubectl::with_cluster(&["a"])?;
    reads::create_objects(&kubectl);
    Some(kubectl)
}

fn apply_creates_and_updates(kubectl: &Kubectl) {
    // kubectl prints a line such as `namespace/shop created` for each object.
    for result in ["created", "unchanged"] {
        let output = kubectl.apply(SHOP);
        let lines = output.lines().filter(|line| line.ends_with(result));
        assert_eq!(lines.count(), 4, "the manifest has four objects: {output}");
    }
    // Without the Deployment's variable `A` and the ConfigMap's key `a`.
    let changed = SHOP.replace("{name: A, value: '1'}, ", "").replace("a: '1', ", "");
    let output = kubectl.apply(&changed);
    assert_contains(&output, "deployment.apps/api configured");
    assert_contains(&output, "configmap/conf configured");
    assert_contains(&output, "service/api unchanged");
    let env = kubectl.field("deploy api -n shop", ".spec.template.spec.containers[0].env[*].name");
    assert_eq!(env, "B", "apply removes list elements that are no longer in the manifest");
    assert_eq!(kubectl.field("cm conf -n shop", ".data"), r#"{"b":"2"}"#);
    kubectl.run("rollout status deploy/api -n shop");
    assert_contains(&kubectl.run_with_input("create -f -", SHOP).expect_error(), "AlreadyExists");
    let dry_run = kubectl.run("create deployment dry --image=x --dry-run=server -o name");
    assert_eq!(dry_run, "deployment.apps/dry\n");
    assert_contains(&kubectl.expect_error("get deploy dry"), "not found");
}

fn all_patch_types_work(kubectl: &Kubectl) {
    // `rollout status` does not wait for this, and the end of a pod changes the status.
    wait_until("the pod of the first revision has ended", || {
        let terminating = kubectl.field("deploy api -n shop", ".status.terminatingReplicas");
        matches!(terminating.as_str(), "" | "0").then_some(())
    });
    let assert_replicas = |expected: &str| {
        assert_eq!(kubectl.field("deploy api -n shop", ".spec.replicas"), expected);
    };
    // A strategic merge patch is the default. The others are a JSON merge patch and a JSON patch.
    kubectl.run(r#"patch deploy api -n shop -p '{"spec":{"replicas":2}}'"#);
    assert_replicas("2");
    // kubectl compares the whole object before and after, so the status must be at rest.
    kubectl.run("rollout status deploy/api -n shop");
    let second_patch = kubectl.run(r#"patch deploy api -n shop -p '{"spec":{"replicas":2}}'"#);
    assert_contains(&second_patch, "no change");
    kubectl.run(r#"patch deploy api -n shop --type=merge -p '{"spec":{"replicas":3}}'"#);
    assert_replicas("3");
    let replace_operation = r#"'[{"op":"replace","path":"/spec/replicas","value":1}]'"#;
    kubectl.run(&format!("patch deploy api -n shop --type=json -p {replace_operation}"));
    assert_replicas("1");
    // A strategic merge patch adds the variable `C` to the list, which has `B` already.
    let env = r#"'{"spec":{"template":{"spec":{"containers":[{"name":"main","env":[{"name":"C","value":"3"}]}]}}}}'"#;
    kubectl.run(&format!("patch deploy api -n shop -p {env}"));
    let names =
        kubectl.field("deploy api -n shop", ".spec.template.spec.containers[0].env[*].name");
    assert_eq!(names, "C B", "lists are merged by their keys");
    let test = |replicas: u32| {
        let operation = format!(r#"[{{"op":"test","path":"/spec/replicas","value":{replicas}}}]"#);
        format!("patch deploy api -n shop --type=json -p {operation}")
    };
    kubectl.run(&test(1));
    assert_contains(&kubectl.expect_error(&test(9)), "/spec/replicas");
}

/// Runs `kubectl edit` for an object with an editor that applies a sed expression.
fn edit(kubectl: &Kubectl, object: &str, expression: &str) -> CommandOutput {
    let editor = kubectl.world.machine_dir("a").join("editor");
    std::fs::write(&editor, format!("#!/bin/sh\nsed -i '{expression}' \"$1\"\n")).unwrap();
    std::fs::set_permissions(&editor, std::fs::Permissions::from_mode(0o755)).unwrap();
    let mut command = kubectl.command(&format!("edit {object} -n shop"));
    CommandOutput::from(command.env("KUBE_EDITOR", editor).output().unwrap())
}

fn edit_saves_valid_changes(kubectl: &Kubectl) {
    let result = edit(kubectl, "deploy/api", "s/replicas: 1$/replicas: 2/").expect_ok();
    assert_contains(&result.out, "edited");
    assert_eq!(kubectl.field("deploy api -n shop", ".spec.replicas"), "2");
    let result = edit(kubectl, "deploy/api", "s/nothing/else/").expect_ok();
    assert_contains(&result.err, "no changes made");
    let error = edit(kubectl, "deploy/api", "s/replicas: 2$/replicas: -2/").expect_error();
    assert_contains(&error, "is invalid");
}

fn labels_and_annotations_change(kubectl: &Kubectl) {
    kubectl.run("label deploy api tier=front -n shop");
    assert_contains(
        &kubectl.expect_error("label deploy api tier=back -n shop"),
        "already has a value",
    );
    kubectl.run("label deploy api tier=back --overwrite -n shop");
    assert_eq!(kubectl.field("deploy api -n shop", ".metadata.labels.tier"), "back");
    kubectl.run("label deploy api tier- -n shop");
    assert_contains(&kubectl.expect_error("label deploy api 'bad key=1' -n shop"), "Invalid value");
    kubectl.run("annotate deploy api note=hi -n shop");
    kubectl.run("annotate deploy api note- -n shop");
    assert_eq!(kubectl.field("deploy api -n shop", ".metadata.annotations.note"), "");
    let outdated = kubectl.expect_error("label deploy api z=1 --resource-version=1 -n shop");
    assert_contains(&outdated, "the object has been modified");
}

fn scale_set_and_expose_work(kubectl: &Kubectl) {
    kubectl.run("scale deploy api --replicas=3 -n shop");
    assert_contains(
        &kubectl.expect_error("scale deploy api --replicas=1 --current-replicas=9 -n shop"),
        "Expected replicas",
    );
    kubectl.run("wait --for=jsonpath={.status.readyReplicas}=3 deploy/api -n shop --timeout=60s");
    kubectl.run("wait --for=condition=Available deploy/api -n shop --timeout=60s");
    kubectl.run("set env deploy/api X=y -n shop");
    assert_contains(&kubectl.run("set env deploy/api --list -n shop"), "X=y");
    kubectl.run("set image deploy/api main=pontoon.local/hello:latest -n shop");
    kubectl.run("set resources deploy/api --limits=cpu=500m,memory=64Mi -n shop");
    kubectl.run("rollout status deploy/api -n shop");
    kubectl.run("expose deploy api --name=api2 --port=81 --target-port=8080 -n shop");
    kubectl.wait_for_field("endpoints api2 -n shop", ".subsets[0].ports[0].port", "8080");
}

fn invalid_manifests_are_refused(kubectl: &Kubectl) {
    let pod = |spec: &str| {
        format!("apiVersion: v1\nkind: Pod\nmetadata: {{name: x}}\nspec: {{{spec}}}\n")
    };
    let valid = pod("containers: [{name: a, image: b}]");
    kubectl.run_with_input("apply --dry-run=server -f -", &valid).expect_ok();
    for (manifest, expected_error) in [
        (pod("containers: []"), "spec.containers: Required value"),
        (
            pod("containers: [{name: a, image: b, env: [{name: PORT, value: 8080}]}]"),
            "spec.containers[0].env[0].value: invalid type: integer `8080`",
        ),
        (pod("containers: [{name: a, image: b}], bogus: 1"), r#"unknown field "spec.bogus""#),
        (pod("containers: [{name: a, image: b}, {name: a, image: b}]"), "Duplicate value"),
        (
            pod("containers: [{name: a, image: b, ports: [{containerPort: 99999}]}]"),
            "must be between 1 and 65535",
        ),
        (
            pod("containers: [{name: a, image: b, resources: {limits: {cpu: zz}}}]"),
            "quantities must match",
        ),
        (
            pod("containers: [{name: a, image: b, volumeMounts: [{name: nosuch, mountPath: /x}]}]"),
            "Not found",
        ),
        ("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: X_}\n".to_owned(), "RFC 1123"),
        (
            "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: x, namespace: nosuch}\n".to_owned(),
            "namespaces \"nosuch\" not found",
        ),
        (
            "apiVersion: v1\nkind: Service\nmetadata: {name: x}\nspec: {ports: [{port: 0}]}\n"
                .to_owned(),
            "spec.ports[0].port",
        ),
        ("apiVersion: v2\nkind: Pod\nmetadata: {name: x}\n".to_owned(), "no matches for kind"),
    ] {
        assert_contains(&kubectl.expect_apply_error(&manifest), expected_error);
    }
}

fn delete_removes_objects_and_namespaces(kubectl: &Kubectl) {
    let forced =
        kubectl.run_with_warnings("delete pods -l app=api --force --grace-period=0 -n shop");
    assert_contains(&forced, "force deleted");
    kubectl.run("rollout status deploy/api -n shop");
    for name in ["c1", "c2", "c3"] {
        kubectl.run(&format!("create configmap {name} -n shop"));
    }
    kubectl.run("label configmap c2 z=1 -n shop");
    kubectl.run("delete configmap -l z=1 -n shop");
    kubectl.run("delete configmap c1 -n shop");
    kubectl.run("delete configmap c1 --ignore-not-found -n shop");
    kubectl.run("delete configmap --all -n shop");
    // Every namespace always has this ConfigMap.
    let remaining = kubectl.run("get configmaps -n shop -o name");
    assert!(remaining.lines().all(|name| name == "configmap/kube-root-ca.crt"), "{remaining}");
    assert_contains(&kubectl.expect_error("delete configmap c1 -n shop"), "not found");
    kubectl.run("delete namespace shop");
    assert_contains(&kubectl.expect_error("get namespace shop"), "not found");
    assert_contains(&kubectl.expect_error("delete namespace default"), "may not be deleted");
    // Apply the same manifest again and again: that fails if an object has survived the deletion of
    // its namespace.
    for _ in 0..3 {
        kubectl.apply(SHOP);
        kubectl.run("delete namespace shop");
    }
    kubectl.run("wait --for=delete namespace/shop --timeout=60s");
}
