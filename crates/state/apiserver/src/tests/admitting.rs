//! Tests of the admission chain, with a plugin that stands for a webhook.

use std::sync::Arc;

use pontoon_model::resource::{
    CONFIG_MAPS, DEPLOYMENTS, LIMIT_RANGES, NAMESPACES, NETWORKS, NODES, PODS, RESOURCE_QUOTAS,
    RUNTIME_CLASSES, SERVICE_ACCOUNTS, SERVICES, VALIDATING_ADMISSION_POLICIES,
};
use pontoon_rbac::Identity;
use serde_json::{Value, json};

use super::hook::Hook;
use super::{assert_refused, deployment, fixture, pod, service};
use crate::{
    ClientRequest, DeleteOptions, EvictOptions, ListOptions, ObjectRef, Operation, Patch,
    WriteOptions, WrittenPart, unless_held,
};

const DEFAULT: Option<&str> = Some("default");

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

#[tokio::test]
async fn a_plugin_refuses_a_new_object_before_its_resource_version_does() {
    let (fixture, options) = (fixture().await, WriteOptions::default());
    let body = json!({"metadata": {"name": "c", "resourceVersion": "5"}});
    let (hook, reason) = (Hook::denying(), "resourceVersion should not be set");

    let denied = hook.on(&fixture).create(CONFIG_MAPS, DEFAULT, body.clone(), &options).await;
    assert!(!denied.unwrap_err().message.contains(reason));
    assert!(!hook.calls().is_empty());
    assert_refused(fixture.make(CONFIG_MAPS, body).await, 400, reason);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_injected_container_gets_defaults_limits_and_a_token_but_no_owner() {
    let fixture = fixture().await;
    let limits = json!({"limits": [{"type": "Container", "default": {"cpu": "1"}}]});
    fixture.make(LIMIT_RANGES, json!({"metadata": {"name": "l"}, "spec": limits})).await.unwrap();
    let hook = Hook::mutating(|pod| {
        let sidecar = json!({"name": "sidecar", "image": "i"});
        pod["spec"]["containers"].as_array_mut().unwrap().push(sidecar);
        pod["metadata"]["uid"] = json!("chosen");
    });
    let client = Arc::new(ClientRequest::default());
    let objects = hook.on(&fixture).as_user(Identity::new("ann", []).into());
    let mut body = pod("");
    body["metadata"] = json!({"generateName": "p-", "uid": "sent"});
    let (objects, options) = (objects.for_client(client.clone()), WriteOptions::by("client"));
    let created = objects.create(PODS, DEFAULT, body, &options).await.unwrap();
    let (value, owners) = created.value_and_managed_fields().unwrap();
    let sidecar = &value["spec"]["containers"][1];
    assert_eq!(sidecar["terminationMessagePolicy"], "File");
    assert_eq!(sidecar["resources"]["limits"]["cpu"], "1");
    assert_eq!(sidecar["volumeMounts"][0]["name"], value["spec"]["volumes"][0]["name"]);
    assert_eq!(value["spec"]["volumes"].as_array().unwrap().len(), 1);
    assert!(!owners.unwrap().contains("sidecar"));
    assert_eq!(created.meta.uid.len(), 36);

    let [mutated, validated]: [Value; 2] = hook.calls().try_into().unwrap();
    let unset = ["name", "uid", "creationTimestamp"];
    assert_eq!(unset.map(|field| mutated["object"]["metadata"].get(field)), [None; 3]);
    assert_eq!([&mutated["user"], &mutated["operation"], &mutated["name"]], ["ann", "Create", ""]);
    assert_eq!(mutated["options"]["fieldManager"], "client");
    assert_eq!(validated["name"], created.meta.name);
    assert_eq!(validated["object"]["metadata"]["uid"], created.meta.uid);
    let notes = client.notes();
    assert_eq!(notes.warnings, ["seen by the hook"]);
    assert_eq!(notes.audit["hook/name"], created.meta.name);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_hook_adds_is_validated_and_checked_before_others_approve_it() {
    let fixture = fixture().await;
    let options = WriteOptions::default();
    let level = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "baseline"}}});
    fixture.put(NAMESPACES, "default", level, WrittenPart::None).await.unwrap();
    let deep = (0..100).fold(json!(1), |inner, _| json!([inner]));
    for (pointer, member, code, words) in [
        ("/spec", json!({"hostPID": true}), 403, "violates PodSecurity"),
        ("/spec", json!({"restartPolicy": "Sometimes"}), 422, "spec.restartPolicy"),
        ("/spec", json!({"containers": 1}), 500, "after mutating admission"),
        ("/spec", json!({"unknown": deep}), 500, "nested more than 100"),
        ("", json!({"kind": "Secret"}), 500, "does not match"),
        ("", json!({"metadata": []}), 500, "metadata must be"),
        ("/metadata", json!({"namespace": "kube-system"}), 400, "namespace"),
    ] {
        let hook = Hook::mutating(move |pod| {
            let members = pod.pointer_mut(pointer).unwrap().as_object_mut().unwrap();
            members.extend(member.as_object().unwrap().clone());
        });
        let created = hook.on(&fixture).create(PODS, DEFAULT, pod("p"), &options).await;
        assert_refused(created, code, words);
        assert_eq!(hook.calls().len(), 1, "{words}");
    }
    let hook = Hook::denying();
    let created = hook.on(&fixture).create(PODS, Some("missing"), pod("p"), &options).await;
    assert_refused(created, 404, "missing");
    assert!(hook.calls().is_empty());
    hook.on(&fixture).without_plugins().create(PODS, DEFAULT, pod("p"), &options).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn hooks_run_under_no_lock_and_not_again_after_a_conflict() {
    let fixture = fixture().await;
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"configmaps": "9"}}});
    fixture.make(RESOURCE_QUOTAS, quota).await.unwrap();
    for resource in [CONFIG_MAPS, NETWORKS] {
        let objects = fixture.without_plugins();
        // It takes the locks, and changes the namespace, on which the creation depends.
        let hook = Hook::validating(move || {
            let objects = objects.clone();
            async move {
                let (options, sub) = (WriteOptions::default(), WrittenPart::None);
                objects.create(resource, DEFAULT, named("inner"), &options).await?;
                let patch = Patch::Merge(json!({"metadata": {"labels": {"a": resource.plural}}}));
                objects.patch(NAMESPACES, None, "default", &patch, sub, &options).await.map(drop)
            }
        });
        let options = WriteOptions::default();
        hook.on(&fixture).create(resource, DEFAULT, named("outer"), &options).await.unwrap();
        assert_eq!(hook.calls().len(), 2);
    }
    assert_eq!(fixture.value(RESOURCE_QUOTAS, "q").await["status"]["used"]["configmaps"], "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_is_admitted_and_validating_hooks_see_the_address() {
    let fixture = fixture().await;
    let (hook, options) =
        (Hook::mutating(|_| ()), WriteOptions { dry_run: true, ..Default::default() });
    hook.on(&fixture).create(SERVICES, DEFAULT, service("s"), &options).await.unwrap();
    let [mutated, validated]: [Value; 2] = hook.calls().try_into().unwrap();
    assert!(mutated["dryRun"] == true && validated["options"]["dryRun"] == json!(["All"]));
    assert!(mutated["object"]["spec"]["clusterIP"].is_null());
    assert!(validated["object"]["spec"]["clusterIP"].is_string());
    assert!(!fixture.exists(SERVICES, "s").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hook_changes_no_more_of_an_object_than_the_client_could() {
    let fixture = fixture().await;
    let options = WriteOptions::by("client");
    fixture.create(DEPLOYMENTS, DEFAULT, deployment("d"), &options).await.unwrap();
    let hook = Hook::mutating(|object| {
        object["spec"]["minReadySeconds"] = json!(7);
        object["status"]["replicas"] = json!(7);
        object["metadata"]["generation"] = json!(7);
    });
    let objects = hook.on(&fixture);
    let status = json!({"status": {"readyReplicas": 1}});
    let updated = objects.update(DEPLOYMENTS, DEFAULT, "d", status, WrittenPart::Status, &options);
    let value = updated.await.unwrap().value().unwrap();
    assert_eq!(value["status"], json!({"readyReplicas": 1, "replicas": 7}));
    assert!(value["spec"]["minReadySeconds"].is_null() && value["metadata"]["generation"] == 1);

    let patch = Patch::Merge(json!({"spec": {"minReadySeconds": 3}}));
    let patch = || objects.patch(DEPLOYMENTS, DEFAULT, "d", &patch, WrittenPart::None, &options);
    let patched = patch().await.unwrap();
    let value = patched.value().unwrap();
    assert!(value["spec"]["minReadySeconds"] == 7 && value["metadata"]["generation"] == 2);
    // The hook undoes the change, so not even the old time of the owner is renewed.
    let mut aged = value;
    for entry in aged["metadata"]["managedFields"].as_array_mut().unwrap() {
        entry["time"] = json!("2020-01-01T00:00:00Z");
    }
    let aged = fixture.put(DEPLOYMENTS, "d", aged, WrittenPart::None).await.unwrap();
    assert_eq!(patch().await.unwrap(), aged);

    let renaming = Hook::mutating(|object| object["metadata"]["name"] = json!("other"));
    let (objects, body) = (renaming.on(&fixture), deployment("d"));
    let updated = objects.update(DEPLOYMENTS, DEFAULT, "d", body, WrittenPart::None, &options);
    assert_refused(updated.await, 400, "does not match the name");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_denial_is_asked_for_once_also_when_the_last_finalizer_goes() {
    let fixture = fixture().await;
    let body = json!({"metadata": {"name": "m", "finalizers": ["example.com/f"]}});
    fixture.make(CONFIG_MAPS, body).await.unwrap();
    fixture.remove(CONFIG_MAPS, "m", &DeleteOptions::default()).await.unwrap();
    let (hook, options) = (Hook::denying(), WriteOptions::default());
    let (objects, patch) =
        (hook.on(&fixture), Patch::Merge(json!({"metadata": {"finalizers": null}})));
    let patched = objects.patch(CONFIG_MAPS, DEFAULT, "m", &patch, WrittenPart::None, &options);
    assert_refused(patched.await, 400, "denied by the hook");
    let [_, validated]: [Value; 2] = hook.calls().try_into().unwrap();
    assert_eq!(validated["old"]["metadata"]["finalizers"], json!(["example.com/f"]));
    assert!(fixture.exists(CONFIG_MAPS, "m").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn hooks_see_and_change_the_objects_of_subresources() {
    let fixture = fixture().await;
    fixture.make(DEPLOYMENTS, deployment("d")).await.unwrap();
    fixture.make(PODS, pod("p")).await.unwrap();
    let hook = Hook::mutating(|object| match object["kind"].as_str().unwrap() {
        "Scale" => object["spec"]["replicas"] = json!(5),
        "Binding" => object["target"]["name"] = json!("other"),
        "Eviction" => object["deleteOptions"]["gracePeriodSeconds"] = json!(5),
        _ => {}
    });
    let (objects, options) = (hook.on(&fixture), WriteOptions::default());
    let scale = json!({"spec": {"replicas": 9}});
    let scaled = objects.update(DEPLOYMENTS, DEFAULT, "d", scale, WrittenPart::Scale, &options);
    assert_eq!(scaled.await.unwrap().value().unwrap()["spec"]["replicas"], 5);
    let bound = objects.bind("default", "p", None, "n").await.unwrap();
    assert_eq!(bound.value().unwrap()["spec"]["nodeName"], "other");
    let evicted = objects.evict("default", "p", &EvictOptions::default()).await.unwrap();
    assert_eq!(evicted.meta.deletion_grace_period_seconds, Some(5));
    for (resource, subresource, operation) in
        [(PODS, "exec", Operation::Connect), (SERVICE_ACCOUNTS, "token", Operation::Create)]
    {
        let target = ObjectRef { resource, namespace: DEFAULT, name: "p" };
        objects.admit_subresource(target, subresource, operation, json!({}), false).await.unwrap();
    }
    let describe = |call: &Value| {
        let object = &call["object"];
        let parts =
            [&call["operation"], &call["subresource"], &object["apiVersion"], &object["kind"]];
        parts.map(|part| part.as_str().unwrap()).join(" ")
    };
    let calls = hook.calls();
    assert_eq!(calls[1]["old"]["spec"], json!({"replicas": 1}));
    assert_eq!(
        calls.iter().skip(1).step_by(2).map(describe).collect::<Vec<_>>(),
        [
            "Update scale autoscaling/v1 Scale",
            "Create binding v1 Binding",
            "Create eviction policy/v1 Eviction",
            "Connect exec v1 PodExecOptions",
            "Create token authentication.k8s.io/v1 TokenRequest",
        ]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn each_deletion_is_admitted_but_that_of_a_fenced_pod() {
    let fixture = fixture().await;
    for name in ["a", "b"] {
        fixture.make(PODS, pod(name)).await.unwrap();
    }
    let (hook, options) = (Hook::denying(), DeleteOptions::default());
    let objects = hook.on(&fixture);
    assert_refused(objects.delete(PODS, DEFAULT, "a", &options).await, 400, "denied");
    let preemption = EvictOptions { overrides_budget: true, ..EvictOptions::default() };
    assert_refused(objects.evict("default", "a", &preemption).await, 400, "denied");
    let calls = hook.calls();
    assert_eq!(calls.len(), 4);
    for call in calls {
        assert!(call["operation"] == "Delete" && call["object"].is_null(), "{call}");
        assert!(
            call["old"]["metadata"]["name"] == "a" && call["options"]["kind"] == "DeleteOptions"
        );
    }
    let node = fixture.make(NODES, named("n")).await.unwrap();
    let (fenced, version) =
        (ObjectRef { resource: PODS, namespace: DEFAULT, name: "a" }, node.meta.resource_version);
    objects.delete_if_unchanged(fenced, &options, ObjectRef::of(&node), version).await.unwrap();

    fixture.make(PODS, pod("c")).await.unwrap();
    let hook = Hook::mutating(|_| ());
    hook.on(&fixture)
        .delete_collection(PODS, DEFAULT, &ListOptions::default(), &options)
        .await
        .unwrap();
    let mut names: Vec<_> = hook.calls().iter().map(|call| call["name"].to_string()).collect();
    names.sort();
    assert_eq!(names.concat(), r#""b""b""c""c""#);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_writer_learns_that_a_hook_holds_it_up() {
    let fixture = fixture().await;
    let (options, answer) = (WriteOptions::default(), Arc::new(tokio::sync::Notify::new()));
    let answered = Arc::clone(&answer);
    let hook = Hook::validating(move || {
        let answered = Arc::clone(&answered);
        async move {
            answered.notified().await;
            Ok(())
        }
    });
    let objects = hook.on(&fixture);
    let mut held = objects.create(CONFIG_MAPS, DEFAULT, named("held"), &options);
    assert!(unless_held(&mut held).await.is_none());
    let mut free = fixture.create(CONFIG_MAPS, DEFAULT, named("free"), &options);
    unless_held(&mut free).await.unwrap().unwrap();
    answer.notify_one();
    held.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_runtime_class_that_a_hook_names_gives_its_overhead() {
    let fixture = fixture().await;
    let mut class = json!({"metadata": {"name": "small"}, "handler": "runc"});
    class["overhead"] = json!({"podFixed": {"cpu": "10m"}});
    fixture.make(RUNTIME_CLASSES, class).await.unwrap();
    let hook = Hook::mutating(|pod| pod["spec"]["runtimeClassName"] = json!("small"));
    let created = hook.on(&fixture).create(PODS, DEFAULT, pod("p"), &WriteOptions::default()).await;
    assert_eq!(created.unwrap().value().unwrap()["spec"]["overhead"], json!({"cpu": "10m"}));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_is_defaulted_and_its_expressions_must_compile() {
    let fixture = fixture().await;
    let policy = |expression: &str| {
        let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]});
        let spec = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": expression}]});
        json!({"metadata": {"name": "p"}, "spec": spec})
    };
    let policies = VALIDATING_ADMISSION_POLICIES;
    assert_refused(fixture.make(policies, policy("1 +")).await, 422, "compilation failed");
    let created = fixture.make(policies, policy("true")).await.unwrap();
    assert_eq!(created.value().unwrap()["spec"]["failurePolicy"], "Fail");
    let updated = fixture.put(policies, "p", policy("1 +"), WrittenPart::None).await;
    assert_refused(updated, 422, "compilation failed");
}
