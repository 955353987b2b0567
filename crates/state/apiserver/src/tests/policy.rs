//! Tests for disruption budgets, quotas, limit ranges, classes and changes of resources.

use futures::future::join_all;
use pontoon_model::resource::{
    CONFIG_MAPS, INGRESS_CLASSES, INGRESSES, LIMIT_RANGES, POD_DISRUPTION_BUDGETS, PODS,
    PRIORITY_CLASSES, RESOURCE_QUOTAS, RUNTIME_CLASSES, SERVICES,
};
use pontoon_store::{DeleteRange, Read, Txn};
use serde_json::{Value, json};

use super::{ObjectsFixture, assert_refused, fixture, pod, service};
use crate::object_ref::ObjectRef;
use crate::options::{DeleteOptions, EvictOptions, Patch, WriteOptions, WrittenPart};

/// Creates a pod that runs on a node and is ready.
async fn run_pod(fixture: &ObjectsFixture, name: &str) {
    let mut body = pod(name);
    body["metadata"]["labels"] = json!({"app": "web"});
    fixture.make(PODS, body).await.unwrap();
    fixture.bind_pod(name, "n1").await.unwrap();
    let ready = json!([{"type": "Ready", "status": "True"}]);
    let status = json!({"status": {"phase": "Running", "conditions": ready}});
    fixture.put(PODS, name, status, WrittenPart::Status).await.unwrap();
}

/// Creates a budget that allows this many disruptions.
async fn create_budget(fixture: &ObjectsFixture, disruptions_allowed: i32) {
    let spec = json!({"minAvailable": 1, "selector": {"matchLabels": {"app": "web"}}});
    let body = json!({"metadata": {"name": "web"}, "spec": spec});
    fixture.make(POD_DISRUPTION_BUDGETS, body).await.unwrap();
    let status = json!({"status": {
        "observedGeneration": 1, "disruptionsAllowed": disruptions_allowed,
        "currentHealthy": 2, "desiredHealthy": 1, "expectedPods": 2,
    }});
    fixture.put(POD_DISRUPTION_BUDGETS, "web", status, WrittenPart::Status).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn two_evictions_cannot_take_the_same_disruption() {
    let fixture = fixture().await;
    run_pod(&fixture, "a").await;
    run_pod(&fixture, "b").await;
    create_budget(&fixture, 1).await;
    let options = EvictOptions::default();
    let evictions = ["a", "b"].map(|name| fixture.evict("default", name, &options));
    let (evicted, refused): (Vec<_>, Vec<_>) =
        join_all(evictions).await.into_iter().partition(Result::is_ok);
    assert_eq!((evicted.len(), refused.len()), (1, 1));
    let status = refused.into_iter().next().unwrap().unwrap_err();
    assert_eq!(status.code, 429);
    let mut causes = status.details.iter().flat_map(|details| &details.causes);
    assert!(causes.any(|cause| cause.reason == "DisruptionBudget"));
    let pod = evicted.into_iter().next().unwrap().unwrap().value().unwrap();
    assert!(pod["metadata"]["deletionTimestamp"].is_string());
    let conditions = pod["status"]["conditions"].as_array().unwrap();
    assert!(conditions.iter().any(|c| c["reason"] == "EvictionByEvictionAPI"));
    let budget = fixture.value(POD_DISRUPTION_BUDGETS, "web").await;
    assert_eq!(budget["status"]["disruptionsAllowed"], 0);
    assert_eq!(budget["status"]["disruptedPods"].as_object().unwrap().len(), 1);
    // The scheduler needs the room, whatever the budget says.
    let overriding = EvictOptions { overrides_budget: true, ..EvictOptions::default() };
    for name in ["a", "b"] {
        fixture.evict("default", name, &overriding).await.unwrap();
        assert!(fixture.value(PODS, name).await["metadata"]["deletionTimestamp"].is_string());
    }
}

async fn create_quota(fixture: &ObjectsFixture, hard: Value) {
    let body = json!({"metadata": {"name": "q"}, "spec": {"hard": hard}});
    fixture.make(RESOURCE_QUOTAS, body).await.unwrap();
}

async fn used(fixture: &ObjectsFixture) -> Value {
    fixture.value(RESOURCE_QUOTAS, "q").await["status"]["used"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_creations_stay_within_the_quota() {
    let fixture = fixture().await;
    fixture.make(PODS, pod("before")).await.unwrap();
    create_quota(&fixture, json!({"pods": "5"})).await;
    let names: Vec<String> = (0..12).map(|i| format!("p{i}")).collect();
    let created = join_all(names.iter().map(|name| fixture.make(PODS, pod(name)))).await;
    assert_eq!(created.iter().filter(|result| result.is_ok()).count(), 4);
    assert_eq!(used(&fixture).await, json!({"pods": "5"}));
    assert_refused(
        fixture.make(PODS, pod("late")).await,
        403,
        "pods \"late\" is forbidden: exceeded quota: q, requested: pods=1, used: pods=5, limited: pods=5",
    );
    fixture.remove(PODS, "before", &DeleteOptions::default()).await.unwrap();
    fixture.make(PODS, pod("late")).await.unwrap();
    // A pod that has ended is not counted.
    fixture
        .put(PODS, "late", json!({"status": {"phase": "Failed"}}), WrittenPart::Status)
        .await
        .unwrap();
    assert_eq!(used(&fixture).await, json!({"pods": "4"}));
    fixture.quotas().count("default", "q").await.unwrap();
    assert_eq!(used(&fixture).await, json!({"pods": "4"}), "an exact count finds the same");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_that_was_deleted_meanwhile_does_not_return() {
    let fixture = fixture().await;
    create_quota(&fixture, json!({"pods": "5"})).await;
    let target = ObjectRef { resource: PODS, namespace: Some("default"), name: "a" };
    let charged =
        fixture.quotas().charge(target, None, Some(&pod("a")), Read::Local).await.unwrap();
    let key = RESOURCE_QUOTAS.key(Some("default"), "q");
    fixture.storage.commit(Txn::new().then(DeleteRange::key(key))).await.unwrap();
    let (mut txn, dry_run) = (Txn::new(), false);
    charged.add_to(&mut txn, dry_run);
    assert!(!txn.success.is_empty(), "the quota counts the pod");
    assert!(!fixture.storage.commit(txn).await.unwrap().succeeded);
}

#[tokio::test(flavor = "multi_thread")]
async fn quotas_count_other_objects_and_their_changes() {
    let fixture = fixture().await;
    create_quota(&fixture, json!({"count/configmaps": "1", "services.nodeports": "1"})).await;
    fixture.make(CONFIG_MAPS, json!({"metadata": {"name": "a"}})).await.unwrap();
    let second = fixture.make(CONFIG_MAPS, json!({"metadata": {"name": "b"}})).await;
    assert_refused(second, 403, "exceeded quota: q, requested: count/configmaps=1");
    let mut body = service("s");
    body["spec"]["ports"] = json!([{"name": "a", "port": 1}, {"name": "b", "port": 2}]);
    fixture.make(SERVICES, body).await.unwrap();
    let patch = Patch::Merge(json!({"spec": {"type": "NodePort"}}));
    let options = WriteOptions::default();
    let opened =
        fixture.patch(SERVICES, Some("default"), "s", &patch, WrittenPart::None, &options).await;
    assert_refused(opened, 403, "requested: services.nodeports=2, used: services.nodeports=0");
    // A quota also limits what it did not limit at first.
    let patch = Patch::Merge(json!({"spec": {"hard": {"requests.cpu": "1"}}}));
    fixture
        .patch(RESOURCE_QUOTAS, Some("default"), "q", &patch, WrittenPart::None, &options)
        .await
        .unwrap();
    assert_refused(
        fixture.make(PODS, pod("p")).await,
        403,
        "failed quota: q: must specify requests.cpu for: c",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn limit_ranges_complete_and_reject_pods() {
    let fixture = fixture().await;
    let item = json!({"type": "Container", "max": {"cpu": "1"}, "defaultRequest": {"cpu": "100m"}});
    let body = json!({"metadata": {"name": "r"}, "spec": {"limits": [item]}});
    fixture.make(LIMIT_RANGES, body).await.unwrap();
    fixture.make(PODS, pod("a")).await.unwrap();
    let created = fixture.value(PODS, "a").await;
    assert_eq!(
        created["spec"]["containers"][0]["resources"],
        json!({"limits": {"cpu": "1"}, "requests": {"cpu": "100m"}})
    );
    assert_eq!(created["status"]["qosClass"], "Burstable");
    let resources = json!({"limits": {"cpu": "2"}});
    let mut large = pod("b");
    large["spec"]["containers"][0]["resources"] = resources.clone();
    let why = "maximum cpu usage per Container is 1, but limit is 2";
    assert_refused(fixture.make(PODS, large).await, 403, why);
    let patch = json!({"spec": {"containers": [{"name": "c", "resources": resources}]}});
    let (patch, options) = (Patch::Strategic(patch), WriteOptions::default());
    let resized =
        fixture.patch(PODS, Some("default"), "a", &patch, WrittenPart::Resize, &options).await;
    assert_refused(resized, 403, why);
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_get_the_priority_of_their_class() {
    let fixture = fixture().await;
    let class = |name: &str, value: i32, is_default: bool| json!({"metadata": {"name": name}, "value": value, "globalDefault": is_default});
    fixture.make(PRIORITY_CLASSES, class("high", 1000, false)).await.unwrap();
    fixture.make(PODS, pod("none")).await.unwrap();
    assert_eq!(fixture.value(PODS, "none").await["spec"]["priority"], 0);
    fixture.make(PRIORITY_CLASSES, class("usual", 5, true)).await.unwrap();
    let second = fixture.make(PRIORITY_CLASSES, class("second", 6, true)).await;
    assert_refused(second, 403, "PriorityClass usual is already marked as default");
    for (name, class, priority) in
        [("a", "high", 1000), ("b", "", 5), ("c", "system-node-critical", 2_000_001_000)]
    {
        let mut body = pod(name);
        body["spec"]["priorityClassName"] = json!(class);
        fixture.make(PODS, body).await.unwrap();
        assert_eq!(fixture.value(PODS, name).await["spec"]["priority"], priority, "{name}");
    }
    let mut unknown = pod("d");
    unknown["spec"]["priorityClassName"] = json!("nosuch");
    let refused = fixture.make(PODS, unknown).await;
    assert_refused(refused, 403, "no PriorityClass with name nosuch was found");
    // An update need not mention the priority.
    let mut update = fixture.value(PODS, "a").await;
    update["spec"].as_object_mut().unwrap().remove("priority");
    fixture.put(PODS, "a", update, WrittenPart::None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_needs_its_runtime_class_and_gets_its_handler() {
    let fixture = fixture().await;
    let mut body = pod("a");
    body["spec"]["runtimeClassName"] = json!("sandboxed");
    let why = "RuntimeClass \"sandboxed\" not found";
    assert_refused(fixture.make(PODS, body.clone()).await, 403, why);
    let class = json!({"metadata": {"name": "sandboxed"}, "handler": "gvisor"});
    fixture.make(RUNTIME_CLASSES, class).await.unwrap();
    let pod = fixture.make(PODS, body).await.unwrap();
    let handler = pontoon_model::names::ANNOTATION_RUNTIME_HANDLER;
    assert_eq!(pod.meta.annotations[handler], "gvisor");
    for part in [WrittenPart::None, WrittenPart::StatusAndMetadata] {
        let mut update = fixture.value(PODS, "a").await;
        update["metadata"]["annotations"][handler] = json!("runc");
        let updated = fixture.put(PODS, "a", update, part).await.unwrap();
        assert_eq!(updated.meta.annotations[handler], "gvisor", "{part:?}");
    }
    let metadata = &json!({"annotations": {handler: "runc"}});
    let binding = crate::PodBinding { node: "n1", uid: None, metadata };
    let namespace = pod.meta.namespace.as_deref().unwrap();
    let bound = fixture.objects.create_binding(namespace, "a", &binding, false).await;
    assert_refused(bound, 403, "a binding cannot set the annotation");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ingress_gets_the_default_class() {
    let fixture = fixture().await;
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let ingress = |name: &str, annotations: Value, class: Value| {
        let spec = json!({"defaultBackend": backend, "ingressClassName": class});
        json!({"metadata": {"name": name, "annotations": annotations}, "spec": spec})
    };
    let class_of = async |name: &str, annotations: Value, class: Value| {
        fixture.make(INGRESSES, ingress(name, annotations, class)).await.unwrap();
        fixture.value(INGRESSES, name).await["spec"]["ingressClassName"].clone()
    };
    assert_eq!(class_of("before", json!({}), Value::Null).await, Value::Null);
    let mark = json!({"ingressclass.kubernetes.io/is-default-class": "true"});
    let class = json!({"metadata": {"name": "traefik", "annotations": mark}, "spec": {}});
    fixture.make(INGRESS_CLASSES, class).await.unwrap();
    assert_eq!(class_of("unset", json!({}), Value::Null).await, "traefik");
    assert_eq!(class_of("set", json!({}), json!("nginx")).await, "nginx");
    let former = json!({"kubernetes.io/ingress.class": "nginx"});
    assert_eq!(class_of("former", former, Value::Null).await, Value::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resize_changes_nothing_but_resources() {
    let fixture = fixture().await;
    let mut body = pod("a");
    body["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "1"}});
    fixture.make(PODS, body).await.unwrap();
    let mut new = fixture.value(PODS, "a").await;
    new["spec"]["containers"][0]["resources"]["requests"]["cpu"] = json!("2");
    new["spec"]["containers"][0]["image"] = json!("other");
    new["metadata"]["labels"] = json!({"a": "b"});
    assert_refused(
        fixture.put(PODS, "a", new.clone(), WrittenPart::None).await,
        422,
        "may not change",
    );
    let resized = fixture.put(PODS, "a", new, WrittenPart::Resize).await.unwrap().value().unwrap();
    let container = &resized["spec"]["containers"][0];
    assert_eq!(container["resources"], json!({"requests": {"cpu": "2"}}));
    assert_eq!((&container["image"], &resized["metadata"]["labels"]), (&json!("i"), &Value::Null));
    assert_eq!(resized["metadata"]["generation"], 2);
}
