//! Tests for creating, updating and patching objects.

use pontoon_model::names::LABEL_DOCKER_CONTAINER;
use pontoon_model::object::Object;
use pontoon_model::resource::{
    CLUSTER_ROLES, CONFIG_MAPS, DEPLOYMENTS, NODES, POD_TEMPLATES, PODS, SERVICE_ACCOUNTS,
};
use serde_json::{Value, json};

use super::{assert_refused, deployment, fixture, pod};
use crate::PodBinding;
use crate::options::{FieldValidation, Patch, WriteOptions, WrittenPart};

#[tokio::test(flavor = "multi_thread")]
async fn a_created_object_gets_defaults_and_metadata() {
    let fixture = fixture().await;
    let mut body = pod("a");
    body["status"] = json!({"phase": "Running"});
    body["spec"]["futureField"] = json!({"kept": true});
    let created = fixture.make(PODS, body).await.unwrap();
    let value = fixture.value(PODS, "a").await;
    assert_eq!(value, created.value().unwrap());
    assert_eq!(value["metadata"]["namespace"], "default");
    assert_eq!(value["metadata"]["generation"], 1);
    assert_eq!(value["metadata"]["uid"].as_str().unwrap().len(), 36);
    assert_eq!(value["status"]["phase"], "Pending");
    assert_eq!(value["spec"]["restartPolicy"], "Always");
    assert_eq!(value["spec"]["futureField"], json!({"kept": true}));
    assert_refused(fixture.make(PODS, pod("a")).await, 409, "pods \"a\" already exists");
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_scoped_objects_have_no_namespace_whatever_the_manifest_says() {
    let fixture = fixture().await;
    let manifest = json!({"metadata": {"name": "r", "namespace": "default"}, "rules": []});
    fixture.make(CLUSTER_ROLES, manifest.clone()).await.unwrap();
    let updated = fixture.put(CLUSTER_ROLES, "r", manifest, WrittenPart::None).await.unwrap();
    assert!(updated.value().unwrap()["metadata"].get("namespace").is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_creations_are_rejected_with_a_reason() {
    let fixture = fixture().await;
    let options = WriteOptions::default();
    assert_refused(
        fixture.make(PODS, json!({"metadata": {"name": "a"}})).await,
        422,
        "Pod \"a\" is invalid: spec: Required value",
    );
    assert_refused(fixture.make(PODS, json!([1])).await, 400, "not a JSON object");
    assert_refused(fixture.make(PODS, json!({"metadata": 5})).await, 400, "metadata must be");
    assert_refused(
        fixture.make(PODS, json!({"kind": "Service"})).await,
        400,
        "kind in the object (Service)",
    );
    let mut elsewhere = pod("a");
    elsewhere["metadata"]["namespace"] = json!("other");
    assert_refused(fixture.make(PODS, elsewhere).await, 400, "does not match the namespace");
    let mut with_version = pod("a");
    with_version["metadata"]["resourceVersion"] = json!("5");
    assert_refused(
        fixture.make(PODS, with_version).await,
        400,
        "resourceVersion should not be set",
    );
    let nowhere = fixture.create(PODS, Some("nowhere"), pod("a"), &options).await;
    assert_refused(nowhere, 404, "namespaces \"nowhere\" not found");
    let mut typo = pod("a");
    typo["spec"]["containrs"] = json!([]);
    let strict = WriteOptions { field_validation: FieldValidation::Strict, ..options };
    let result = fixture.create(PODS, Some("default"), typo, &strict).await;
    assert_refused(result, 400, "strict decoding error: unknown field \"spec.containrs\"");
    let large = json!({"metadata": {"name": "l", "annotations": {"a": "x".repeat(200_000)}}, "x": "y".repeat(1_500_000)});
    assert_refused(fixture.make(CONFIG_MAPS, large).await, 413, "limit is 1572864");
    assert!(!fixture.exists(PODS, "a").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn generate_name_adds_a_random_suffix() {
    let fixture = fixture().await;
    let mut body = pod("");
    body["metadata"] = json!({"generateName": "web-"});
    let one = fixture.make(PODS, body.clone()).await.unwrap();
    let two = fixture.make(PODS, body).await.unwrap();
    assert!(one.meta.name.starts_with("web-") && one.meta.name.len() == 9);
    assert_ne!(one.meta.name, two.meta.name);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_writes_nothing() {
    let fixture = fixture().await;
    let dry_run = WriteOptions { dry_run: true, ..WriteOptions::default() };
    let before = fixture.store().revision();
    fixture.create(PODS, Some("default"), pod("a"), &dry_run).await.unwrap();
    assert!(!fixture.exists(PODS, "a").await);
    assert_eq!(fixture.store().revision(), before);
    fixture.make(PODS, pod("a")).await.unwrap();
    assert_refused(
        fixture.create(PODS, Some("default"), pod("a"), &dry_run).await,
        409,
        "already exists",
    );
    let patch = Patch::Merge(json!({"metadata": {"labels": {"x": "y"}}}));
    let result = fixture
        .patch(PODS, Some("default"), "a", &patch, WrittenPart::None, &dry_run)
        .await
        .unwrap();
    assert_eq!(result.meta.labels["x"], "y");
    assert!(fixture.value(PODS, "a").await["metadata"].get("labels").is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_with_an_old_resource_version_is_rejected() {
    let fixture = fixture().await;
    fixture
        .make(CONFIG_MAPS, json!({"metadata": {"name": "a"}, "data": {"k": "1"}}))
        .await
        .unwrap();
    let first = fixture.value(CONFIG_MAPS, "a").await;
    let mut second = first.clone();
    second["data"]["k"] = json!("2");
    fixture.put(CONFIG_MAPS, "a", second, WrittenPart::None).await.unwrap();
    assert_refused(
        fixture.put(CONFIG_MAPS, "a", first.clone(), WrittenPart::None).await,
        409,
        "the object has been modified",
    );
    // Without a version the update replaces whatever is stored.
    let mut without_version = first.clone();
    without_version["metadata"].as_object_mut().unwrap().remove("resourceVersion");
    fixture.put(CONFIG_MAPS, "a", without_version.clone(), WrittenPart::None).await.unwrap();
    assert_eq!(fixture.value(CONFIG_MAPS, "a").await["data"]["k"], "1");
    without_version["metadata"]["uid"] = json!("another");
    assert_refused(
        fixture.put(CONFIG_MAPS, "a", without_version, WrittenPart::None).await,
        409,
        "UID in precondition",
    );
    assert_refused(
        fixture.put(CONFIG_MAPS, "b", first.clone(), WrittenPart::None).await,
        404,
        "not found",
    );
    let mut renamed = first;
    renamed["metadata"]["name"] = json!("c");
    assert_refused(
        fixture.put(CONFIG_MAPS, "a", renamed, WrittenPart::None).await,
        400,
        "does not match the name",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_that_changes_nothing_writes_nothing() {
    let fixture = fixture().await;
    let created = fixture.make(DEPLOYMENTS, deployment("d")).await.unwrap();
    let again = fixture.put(DEPLOYMENTS, "d", deployment("d"), WrittenPart::None).await.unwrap();
    assert_eq!(again.meta.resource_version, created.meta.resource_version);
}

#[tokio::test(flavor = "multi_thread")]
async fn updates_change_either_the_spec_or_the_status() {
    let fixture = fixture().await;
    fixture.make(DEPLOYMENTS, deployment("d")).await.unwrap();
    let mut value = fixture.value(DEPLOYMENTS, "d").await;
    value["spec"]["replicas"] = json!(5);
    value["status"] = json!({"replicas": 3});
    let mut status_update = value.clone();
    fixture.put(DEPLOYMENTS, "d", value, WrittenPart::None).await.unwrap();
    let updated = fixture.value(DEPLOYMENTS, "d").await;
    assert_eq!((&updated["spec"]["replicas"], &updated["status"]), (&json!(5), &json!({})));
    assert_eq!(updated["metadata"]["generation"], 2);
    status_update["spec"]["replicas"] = json!(9);
    // 0 stands for any version.
    status_update["metadata"]["resourceVersion"] = json!("0");
    fixture.put(DEPLOYMENTS, "d", status_update, WrittenPart::Status).await.unwrap();
    let updated = fixture.value(DEPLOYMENTS, "d").await;
    assert_eq!(updated["spec"]["replicas"], 5);
    assert_eq!(updated["status"], json!({"replicas": 3}));
    assert_eq!(updated["metadata"]["generation"], 2, "it counts the changes of `spec`");
    // ConfigMaps have no status.
    assert_refused(
        fixture.put(CONFIG_MAPS, "x", json!({}), WrittenPart::Status).await,
        404,
        "could not find",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_status_update_can_change_metadata() {
    let fixture = fixture().await;
    fixture.make(PODS, pod("p")).await.unwrap();
    fixture.make(DEPLOYMENTS, deployment("d")).await.unwrap();
    let options = WriteOptions::default();
    // As in Kubernetes, it does not change the labels of Deployments.
    for (resource, name, expected_labels) in
        [(PODS, "p", json!({"l": "1"})), (DEPLOYMENTS, "d", Value::Null)]
    {
        let change = |key: &str| {
            Patch::Merge(json!({
                "metadata": {"labels": {key: "1"}, "annotations": {key: "1"}},
                "spec": {"minReadySeconds": 5, "nodeName": "n"},
                "status": {"message": "m"},
            }))
        };
        let patch = async |key: &str| {
            let sub = WrittenPart::StatusAndMetadata;
            fixture.patch(resource, Some("default"), name, &change(key), sub, &options).await
        };
        let patched = patch("l").await.unwrap().value().unwrap();
        assert_eq!(patched["metadata"]["annotations"], json!({"l": "1"}), "{name}");
        assert_eq!(patched["metadata"]["labels"], expected_labels, "{name}");
        assert_eq!(patched["status"]["message"], "m");
        for unchanged_field in ["minReadySeconds", "nodeName"] {
            assert!(patched["spec"].get(unchanged_field).is_none(), "{unchanged_field}");
        }
        assert_refused(patch("a b").await, 422, "metadata.annotations: Invalid value");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn quantities_are_stored_in_canonical_form() {
    let fixture = fixture().await;
    let mut body = pod("p");
    // Without the volume that the cluster adds, which a client would have to repeat.
    body["spec"]["automountServiceAccountToken"] = json!(false);
    body["spec"]["containers"][0]["resources"] =
        json!({"limits": {"cpu": 0.1, "memory": "1024Ki"}});
    fixture.make(PODS, body.clone()).await.unwrap();
    let resources = fixture.value(PODS, "p").await["spec"]["containers"][0]["resources"].clone();
    let stored = json!({"cpu": "100m", "memory": "1Mi"});
    assert_eq!(resources, json!({"limits": stored, "requests": stored}));
    // The same quantities in another notation are not a change, which a pod would reject.
    fixture.put(PODS, "p", body, WrittenPart::None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn strict_validation_ignores_unknown_fields_of_the_stored_object() {
    let fixture = fixture().await;
    let mut body = pod("p");
    body["spec"]["futureField"] = json!(1);
    fixture.make(PODS, body).await.unwrap();
    let strict =
        WriteOptions { field_validation: FieldValidation::Strict, ..WriteOptions::default() };
    let patch = async |patch| {
        fixture
            .patch(PODS, Some("default"), "p", &Patch::Merge(patch), WrittenPart::None, &strict)
            .await
    };
    patch(json!({"metadata": {"labels": {"a": "b"}}})).await.unwrap();
    let typo = patch(json!({"metadata": {"lables": {"a": "b"}}})).await;
    assert_refused(typo, 400, "strict decoding error: unknown field \"metadata.lables\"");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_generation_of_a_pod_template_counts_its_changes() {
    let fixture = fixture().await;
    let template = deployment("t")["spec"]["template"].clone();
    let created = json!({"metadata": {"name": "t"}, "template": template});
    let mut changed = fixture.make(POD_TEMPLATES, created).await.unwrap().value().unwrap();
    for (field, value, generation) in
        [("/metadata/labels", json!({"x": "y"}), 1), ("/template/spec/hostname", json!("h"), 2)]
    {
        let (parent, name) = field.rsplit_once('/').unwrap();
        changed.pointer_mut(parent).unwrap()[name] = value;
        changed = fixture
            .put(POD_TEMPLATES, "t", changed, WrittenPart::None)
            .await
            .unwrap()
            .value()
            .unwrap();
        assert_eq!(changed["metadata"]["generation"], generation, "{field}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_generation_of_a_deployment_counts_changes_of_its_annotations() {
    let fixture = fixture().await;
    fixture.make(DEPLOYMENTS, deployment("d")).await.unwrap();
    for (metadata, generation) in [
        (json!({"labels": {"x": "y"}, "annotations": {}}), 1),
        (json!({"annotations": {"x": "y"}}), 2),
    ] {
        let patch = Patch::Merge(json!({"metadata": metadata}));
        let (namespace, options) = (Some("default"), WriteOptions::default());
        let patched =
            fixture.patch(DEPLOYMENTS, namespace, "d", &patch, WrittenPart::None, &options);
        assert_eq!(patched.await.unwrap().meta.generation, generation, "{metadata}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deployment_is_scaled_by_its_scale_subresource() {
    let fixture = fixture().await;
    fixture.make(DEPLOYMENTS, deployment("d")).await.unwrap();
    let mut scale = fixture.scale(DEPLOYMENTS, "default", "d").await.unwrap();
    assert_eq!(scale["spec"]["replicas"], 1);
    assert_eq!(scale["status"]["selector"], "a=b");
    scale["spec"]["replicas"] = json!(4);
    let scaled = fixture.put(DEPLOYMENTS, "d", scale.clone(), WrittenPart::Scale).await.unwrap();
    assert_eq!(fixture.scale_of(&scaled).unwrap()["spec"]["replicas"], 4);
    assert_eq!(scaled.meta.generation, 2);
    assert_refused(
        fixture.put(DEPLOYMENTS, "d", scale, WrittenPart::Scale).await,
        409,
        "has been modified",
    );
    let negative = json!({"spec": {"replicas": -1}});
    assert_refused(
        fixture.put(DEPLOYMENTS, "d", negative, WrittenPart::Scale).await,
        422,
        "greater than or equal to 0",
    );
    let patch = Patch::Merge(json!({"spec": {"replicas": 2}}));
    let options = WriteOptions::default();
    fixture
        .patch(DEPLOYMENTS, Some("default"), "d", &patch, WrittenPart::Scale, &options)
        .await
        .unwrap();
    assert_eq!(fixture.value(DEPLOYMENTS, "d").await["spec"]["replicas"], 2);

    // Only a strategic patch may name the workload's kind.
    let body = json!({"kind": "Deployment", "metadata": {"name": "d"}, "spec": {"replicas": 3}});
    let (merge, strategic) = (Patch::Merge(body.clone()), Patch::Strategic(body));
    let (namespace, part) = (Some("default"), WrittenPart::Scale);
    let refused = fixture.patch(DEPLOYMENTS, namespace, "d", &merge, part, &options).await;
    assert_refused(refused, 400, "kind must be Scale");
    fixture.patch(DEPLOYMENTS, namespace, "d", &strategic, part, &options).await.unwrap();
    assert_eq!(fixture.value(DEPLOYMENTS, "d").await["spec"]["replicas"], 3);
    assert_eq!(fixture.scale(PODS, "default", "d").await.unwrap_err().code, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_gets_ephemeral_containers_by_their_subresource() {
    let fixture = fixture().await;
    fixture.make(PODS, pod("a")).await.unwrap();
    let debugger = json!([{"name": "debugger", "image": "i"}]);
    // Only this field is taken.
    let change = json!({"metadata": {"labels": {"x": "y"}},
        "spec": {"nodeName": "n", "ephemeralContainers": debugger}});
    let changed = fixture.put(PODS, "a", change, WrittenPart::EphemeralContainers).await.unwrap();
    let changed = changed.value().unwrap();
    assert_eq!(changed["spec"]["ephemeralContainers"][0]["name"], "debugger");
    assert_eq!(changed["spec"]["ephemeralContainers"][0]["terminationMessagePolicy"], "File");
    assert!(changed["spec"].get("nodeName").is_none());
    assert!(changed["metadata"]["labels"].get("x").is_none());
    let none = json!({"spec": {"ephemeralContainers": []}});
    assert_refused(
        fixture.put(PODS, "a", none, WrittenPart::EphemeralContainers).await,
        422,
        "existing ephemeral containers \"debugger\" may not be removed",
    );
    let elsewhere =
        fixture.put(CONFIG_MAPS, "x", json!({}), WrittenPart::EphemeralContainers).await;
    assert_eq!(elsewhere.unwrap_err().code, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn all_patch_types_are_applied() {
    let fixture = fixture().await;
    fixture.make(DEPLOYMENTS, deployment("d")).await.unwrap();
    let image =
        json!({"spec": {"template": {"spec": {"containers": [{"name": "c", "image": "j"}]}}}});
    let patches = [
        Patch::Strategic(image),
        Patch::Json(json!([{"op": "replace", "path": "/spec/replicas", "value": 7}])),
        Patch::Merge(json!({"metadata": {"annotations": {"x": "y"}}})),
    ];
    let options = WriteOptions::default();
    for patch in &patches {
        fixture
            .patch(DEPLOYMENTS, Some("default"), "d", patch, WrittenPart::None, &options)
            .await
            .unwrap();
    }
    let value = fixture.value(DEPLOYMENTS, "d").await;
    assert_eq!(value["spec"]["template"]["spec"]["containers"][0]["image"], "j");
    assert_eq!(value["spec"]["replicas"], 7);
    assert_eq!(value["metadata"]["annotations"]["x"], "y");
    // Each of the three patches counts: a Deployment's generation includes its annotations.
    assert_eq!(value["metadata"]["generation"], 4);
    let failing_test = Patch::Json(json!([{"op": "test", "path": "/spec/replicas", "value": 1}]));
    let result = fixture
        .patch(DEPLOYMENTS, Some("default"), "d", &failing_test, WrittenPart::None, &options)
        .await;
    assert_refused(result, 422, "the server rejected our request");
    let stale = Patch::Merge(json!({"metadata": {"resourceVersion": "1"}}));
    let result =
        fixture.patch(DEPLOYMENTS, Some("default"), "d", &stale, WrittenPart::None, &options).await;
    assert_refused(result, 409, "has been modified");
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_patches_are_all_applied() {
    let fixture = fixture().await;
    fixture.make(CONFIG_MAPS, json!({"metadata": {"name": "a"}})).await.unwrap();
    let writers = (0..8).map(|i| {
        let objects = fixture.objects.clone();
        async move {
            let patch = Patch::Merge(json!({"data": {format!("k{i}"): "v"}}));
            let options = WriteOptions::default();
            objects
                .patch(CONFIG_MAPS, Some("default"), "a", &patch, WrittenPart::None, &options)
                .await
        }
    });
    for result in futures::future::join_all(writers).await {
        result.unwrap();
    }
    assert_eq!(fixture.value(CONFIG_MAPS, "a").await["data"].as_object().unwrap().len(), 8);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_is_bound_once() {
    let fixture = fixture().await;
    fixture.make(PODS, pod("a")).await.unwrap();
    assert_refused(
        fixture.bind("default", "a", Some("another"), "n1").await,
        409,
        "UID in precondition",
    );
    let bound = fixture.bind_pod("a", "n1").await.unwrap();
    assert_eq!(bound.field("spec.nodeName"), "n1");
    assert_eq!(bound.value().unwrap()["status"]["conditions"][0]["type"], "PodScheduled");
    let (value, revision) = (bound.value().unwrap(), bound.meta.resource_version);
    let encoded_again = Object::from_value(PODS, value, revision).unwrap();
    assert_eq!(bound, encoded_again, "a write that changes nothing must find the same text");
    assert_refused(fixture.bind_pod("a", "n2").await, 409, "is already assigned to node \"n1\"");
    assert_refused(fixture.bind_pod("b", "n1").await, 404, "not found");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_gets_the_labels_and_annotations_of_its_binding() {
    let fixture = fixture().await;
    let mut body = pod("a");
    body["metadata"]["labels"] = json!({"zone": "x", "app": "web"});
    fixture.make(PODS, body).await.unwrap();
    let bind = async |metadata: Value| {
        let binding = PodBinding { node: "n1", uid: None, metadata: &metadata };
        let dry_run = false;
        fixture.create_binding("default", "a", &binding, dry_run).await
    };
    assert_refused(bind(json!({"labels": {"a b": "c"}})).await, 422, "metadata.labels");
    let metadata = json!({"labels": {"zone": "y"}, "annotations": {"chosen-by": "me"}});
    let bound = bind(metadata).await.unwrap().value().unwrap();
    assert_eq!(bound["metadata"]["labels"], json!({"zone": "y", "app": "web"}));
    assert_eq!(bound["metadata"]["annotations"], json!({"chosen-by": "me"}));
    assert_eq!(bound["spec"]["nodeName"], "n1");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_names_are_not_found() {
    let fixture = fixture().await;
    for name in ["", "a/b", "../x"] {
        let result = fixture.get(PODS, Some("default"), name).await;
        assert!(result.is_err_and(|s| s.is_not_found()), "{name}");
    }
    assert!(fixture.get(PODS, Some("default/x"), "a").await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_can_set_the_status_of_new_nodes() {
    let fixture = fixture().await;
    let body = json!({"metadata": {"name": "n1"}, "status": {"phase": "x"}});
    let created = fixture.make(NODES, body).await.unwrap();
    assert_eq!(created.value().unwrap()["status"]["phase"], "x");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_gets_the_pull_secrets_of_its_service_account() {
    let fixture = fixture().await;
    let secrets = |name: &str| json!([{"name": name}]);
    // The account `default` does not exist yet.
    let early = fixture.make(PODS, pod("early")).await.unwrap().value().unwrap();
    assert!(early["spec"].get("imagePullSecrets").is_none());
    let account = |name: &str, secret: &str| json!({"metadata": {"name": name}, "imagePullSecrets": secrets(secret)});
    fixture.make(SERVICE_ACCOUNTS, account("default", "of-default")).await.unwrap();
    fixture.make(SERVICE_ACCOUNTS, account("other", "of-other")).await.unwrap();
    let create = async |name: &str, spec: Value| {
        let mut body = pod(name);
        body["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
        fixture.make(PODS, body).await
    };
    for (name, spec, want) in [
        ("a", json!({}), "of-default"),
        ("b", json!({"serviceAccountName": "other"}), "of-other"),
        ("c", json!({"imagePullSecrets": secrets("own")}), "own"),
    ] {
        let created = create(name, spec).await.unwrap().value().unwrap();
        assert_eq!(created["spec"]["imagePullSecrets"], secrets(want), "{name}");
    }
    let mut container = pod("container");
    container["metadata"]["labels"] = json!({LABEL_DOCKER_CONTAINER: "true"});
    let created = fixture.make(PODS, container).await.unwrap().value().unwrap();
    assert!(created["spec"].get("imagePullSecrets").is_none(), "any node can create it");
    assert_refused(
        create("d", json!({"serviceAccountName": "none"})).await,
        403,
        "error looking up service account default/none: serviceaccounts \"none\" not found",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_gets_a_token_unless_it_or_its_service_account_refuses() {
    let fixture = fixture().await;
    let account = json!({"metadata": {"name": "quiet"}, "automountServiceAccountToken": false});
    fixture.make(SERVICE_ACCOUNTS, account).await.unwrap();
    for (name, spec, has_token) in [
        ("a", json!({}), true),
        ("b", json!({"automountServiceAccountToken": false}), false),
        ("c", json!({"serviceAccountName": "quiet"}), false),
        ("d", json!({"serviceAccountName": "quiet", "automountServiceAccountToken": true}), true),
    ] {
        let mut body = pod(name);
        body["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
        let created = fixture.make(PODS, body).await.unwrap().value().unwrap();
        let mounts = &created["spec"]["containers"][0]["volumeMounts"];
        let volumes = &created["spec"]["volumes"];
        assert_eq!(volumes[0]["name"], mounts[0]["name"], "{name}");
        assert_eq!(volumes[0]["name"].is_string(), has_token, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_patch_cannot_remove_the_name() {
    let (fixture, options) = (fixture().await, WriteOptions::default());
    fixture.make(PODS, pod("a")).await.unwrap();
    let patch = Patch::Merge(json!({"metadata": null}));
    let patched = fixture.patch(PODS, Some("default"), "a", &patch, WrittenPart::None, &options);
    assert_refused(patched.await, 400, "name must be provided");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_status_has_only_valid_quantities() {
    let fixture = fixture().await;
    fixture.make(NODES, json!({"metadata": {"name": "n"}})).await.unwrap();
    let node = |cpu: &str| json!({"metadata": {"name": "n"}, "status": {"capacity": {"cpu": cpu}}});
    let part = WrittenPart::StatusAndMetadata;
    fixture.put(NODES, "n", node("2"), part).await.unwrap();
    assert_refused(fixture.put(NODES, "n", node("two"), part).await, 422, "status.capacity[cpu]");
}
