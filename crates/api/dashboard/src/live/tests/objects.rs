//! Objects for the tests. A name without a namespace is in `shop`, and an object's uid follows from
//! its kind and name.

use jiff::Timestamp;
use serde_json::{Value, json};

use super::resource_of;

pub(super) const NOW: i64 = 1_800_000_000;

pub(super) fn ago(seconds: i64) -> String {
    Timestamp::from_second(NOW - seconds).unwrap().to_string()
}

/// The object with a JSON merge patch.
pub(super) fn with(mut object: Value, patch: Value) -> Value {
    pontoon_model::patch::merge(&mut object, &patch).unwrap();
    object
}

pub(super) fn object(kind: &str, name: &str, rest: Value) -> Value {
    let resource = resource_of(kind);
    let (namespace, name) = name.split_once('/').unwrap_or(("shop", name));
    let metadata = json!({
        "name": name,
        "namespace": resource.namespaced.then_some(namespace),
        "uid": format!("{kind}-{namespace}-{name}"),
        "creationTimestamp": ago(10_000),
    });
    let head = json!({"apiVersion": resource.api_version(), "kind": kind});
    with(with(head, json!({"metadata": metadata})), rest)
}

pub(super) fn created(object: Value, seconds_ago: i64) -> Value {
    with(object, json!({"metadata": {"creationTimestamp": ago(seconds_ago)}}))
}

pub(super) fn owned(object: Value, owner: &Value) -> Value {
    let meta = &owner["metadata"];
    let reference = json!({"apiVersion": owner["apiVersion"], "kind": owner["kind"],
        "name": meta["name"], "uid": meta["uid"], "controller": true});
    with(object, json!({"metadata": {"ownerReferences": [reference]}}))
}

pub(super) fn namespace(name: &str) -> Value {
    object("Namespace", name, json!({}))
}

pub(super) fn condition(kind: &str, status: &str, reason: &str, message: &str, age: i64) -> Value {
    json!({"type": kind, "status": status, "reason": reason, "message": message,
        "lastTransitionTime": ago(age)})
}

pub(super) fn with_conditions(object: Value, conditions: Value) -> Value {
    with(object, json!({"status": {"conditions": conditions}}))
}

pub(super) fn node(name: &str) -> Value {
    let status = json!({"allocatable": {"cpu": "4", "memory": "8Gi", "pods": "110"},
        "conditions": [condition("Ready", "True", "", "", 9_000)]});
    object("Node", name, json!({"status": status}))
}

pub(super) fn lost_node(name: &str, age: i64) -> Value {
    let outages = json!({"count": 1, "last": ago(age)}).to_string();
    let node =
        with(node(name), json!({"metadata": {"annotations": {"pontoon.io/outages": outages}}}));
    with_conditions(node, json!([condition("Ready", "Unknown", "NodeStatusUnknown", "", age)]))
}

/// The label `app` of a name is its first word.
fn labels(name: &str) -> Value {
    json!({"app": name.rsplit('/').next().unwrap().split('-').next()})
}

pub(super) fn template(name: &str, image: &str) -> Value {
    let resources = json!({"requests": {"cpu": "500m"}, "limits": {"memory": "64Mi"}});
    let container = json!({"name": "web", "image": image, "resources": resources});
    json!({"metadata": {"labels": labels(name)}, "spec": {"containers": [container]}})
}

pub(super) fn workload(kind: &str, name: &str, ready: i64, desired: i64) -> Value {
    let spec = json!({"replicas": desired, "selector": {"matchLabels": labels(name)},
        "template": template(name, "cart:7")});
    let status = json!({"replicas": ready, "readyReplicas": ready, "updatedReplicas": desired});
    object(kind, name, json!({"spec": spec, "status": status}))
}

pub(super) fn replica_set(deployment: &Value, revision: i64, image: &str) -> Value {
    let meta = &deployment["metadata"];
    let [namespace, name] = ["namespace", "name"].map(|field| meta[field].as_str().unwrap());
    let set = workload("ReplicaSet", &format!("{namespace}/{name}-{revision}"), 0, 0);
    let annotations = json!({"deployment.kubernetes.io/revision": revision.to_string()});
    let patch = json!({"metadata": {"annotations": annotations}, "spec": {"template": template(name, image)}});
    owned(with(set, patch), deployment)
}

/// A pod on node `a` whose container has this status, and is not ready unless that says so.
pub(super) fn pod_with(name: &str, container: Value) -> Value {
    let plain =
        json!({"name": "web", "image": "", "imageID": "", "ready": false, "restartCount": 0});
    let container = with(plain, container);
    let ready = if container["ready"] == true { "True" } else { "False" };
    let status = json!({"phase": "Running", "containerStatuses": [container],
        "conditions": [condition("Ready", ready, "", "", 100)]});
    let pod = object("Pod", name, template(name, "cart:7"));
    with(pod, json!({"spec": {"nodeName": "a"}, "status": status}))
}

pub(super) fn pod(name: &str) -> Value {
    pod_with(name, json!({"ready": true, "state": {"running": {"startedAt": ago(100)}}}))
}

pub(super) fn unready(name: &str) -> Value {
    pod_with(name, json!({"state": {"running": {"startedAt": ago(100)}}}))
}

pub(super) fn waiting(name: &str, reason: &str, message: &str) -> Value {
    let pod = pod_with(name, json!({"state": {"waiting": {"reason": reason, "message": message}}}));
    with(pod, json!({"status": {"phase": "Pending"}}))
}

pub(super) fn without_image(name: &str) -> Value {
    let message = "Back-off pulling image \"cart:7\": r.example has no image `cart:7`; check it";
    waiting(name, "ImagePullBackOff", message)
}

pub(super) fn crashing(name: &str, reason: &str, code: i64) -> Value {
    let end = json!({"exitCode": code, "reason": reason, "finishedAt": ago(10)});
    let state = json!({"waiting": {"reason": "CrashLoopBackOff"}});
    pod_with(name, json!({"restartCount": 4, "state": state, "lastState": {"terminated": end}}))
}

pub(super) fn ended(name: &str, code: i64) -> Value {
    let (phase, reason) = if code == 0 { ("Succeeded", "Completed") } else { ("Failed", "Error") };
    let end = json!({"exitCode": code, "reason": reason, "finishedAt": ago(50)});
    with(pod_with(name, json!({"state": {"terminated": end}})), json!({"status": {"phase": phase}}))
}

pub(super) fn stranded(name: &str, age: i64) -> Value {
    with_conditions(pod(name), json!([condition("Ready", "False", "NodeNotReady", "", age)]))
}

/// A pod that asks for 8 CPU.
pub(super) fn unschedulable(name: &str, message: &str) -> Value {
    let container = json!({"name": "web", "resources": {"requests": {"cpu": "8"}}});
    let refused = condition("PodScheduled", "False", "Unschedulable", message, 100);
    let pod =
        with(object("Pod", name, template(name, "")), json!({"spec": {"containers": [container]}}));
    with(pod, json!({"status": {"phase": "Pending", "conditions": [refused]}}))
}

/// The same, for which the scheduler has recorded that nodes lack CPU.
pub(super) fn without_room(name: &str, message: &str) -> Value {
    let mut pod = unschedulable(name, message);
    let no_room = condition("pontoon.io/NoRoom", "True", "InsufficientCPU", "", 100);
    pod["status"]["conditions"].as_array_mut().unwrap().push(no_room);
    pod
}

pub(super) fn of_swarm(object: Value) -> Value {
    let labels = json!({"pontoon.io/docker-service": "cart", "com.docker.stack.namespace": "shop"});
    with(object, json!({"metadata": {"labels": labels}}))
}

pub(super) fn warning(about: &Value, reason: &str, message: &str) -> Value {
    let meta = &about["metadata"];
    let path = (reason == "Unhealthy").then_some("spec.containers{web}");
    json!({"kind": "Event", "metadata": {"namespace": meta["namespace"]},
        "involvedObject": {"kind": about["kind"], "name": meta["name"], "uid": meta["uid"], "fieldPath": path},
        "reason": reason, "message": message, "firstTimestamp": ago(90), "lastTimestamp": ago(20)})
}

pub(super) fn service(name: &str, app: &str) -> Value {
    let spec = json!({"selector": {"app": app}, "clusterIP": "10.96.0.5", "ports": [{"port": 80}]});
    object("Service", name, json!({"spec": spec}))
}

pub(super) fn endpoints(name: &str) -> Value {
    let subset = json!({"addresses": [{"ip": "10.244.0.2"}], "ports": [{"port": 8080}]});
    object("Endpoints", name, json!({"subsets": [subset]}))
}

pub(super) fn ingress(name: &str, host: &str, service: &str) -> Value {
    let backend = json!({"service": {"name": service, "port": {"number": 80}}});
    let path = json!({"path": "/", "pathType": "Prefix", "backend": backend});
    object("Ingress", name, json!({"spec": {"rules": [{"host": host, "http": {"paths": [path]}}]}}))
}

pub(super) fn with_tls(ingress: Value) -> Value {
    let tls = json!({"hosts": [ingress["spec"]["rules"][0]["host"]], "secretName": "tls"});
    with(ingress, json!({"spec": {"tls": [tls]}}))
}

/// The Secret `tls`, with a certificate that is valid for a year until so many days from now.
pub(super) fn certificate(days: i64) -> Value {
    use base64::Engine;
    let day = |days: i64| {
        let date =
            Timestamp::from_second(NOW + days * 86_400).unwrap().to_zoned(jiff::tz::TimeZone::UTC);
        rcgen::date_time_ymd(
            date.year().into(),
            date.month().unsigned_abs(),
            date.day().unsigned_abs(),
        )
    };
    let mut params = rcgen::CertificateParams::new(["cart.example".to_owned()]).unwrap();
    (params.not_before, params.not_after) = (day(days - 365), day(days));
    let key = rcgen::KeyPair::generate().unwrap();
    let [crt, key] = [params.self_signed(&key).unwrap().pem(), key.serialize_pem()]
        .map(|pem| base64::engine::general_purpose::STANDARD.encode(pem));
    object(
        "Secret",
        "tls",
        json!({"type": "kubernetes.io/tls", "data": {"tls.crt": crt, "tls.key": key}}),
    )
}

pub(super) fn waiting_claim(name: &str, reason: &str, message: &str) -> Value {
    let status = json!({"phase": "Pending", "conditions": [condition("Bound", "False", reason, message, 100)]});
    object("PersistentVolumeClaim", name, json!({"spec": {}, "status": status}))
}

/// The claim `data`, and its volume on a node.
pub(super) fn bound_claim(node: &str) -> [Value; 2] {
    let claim = json!({"spec": {"volumeName": "v"}, "status": {"phase": "Bound"}});
    let host = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
    let volume = json!({
        "metadata": {"annotations": {"pv.kubernetes.io/provisioned-by": "pontoon.io/local"}},
        "spec": {"claimRef": {"namespace": "shop", "name": "data"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}}},
    });
    [object("PersistentVolumeClaim", "data", claim), object("PersistentVolume", "v", volume)]
}

pub(super) fn using_claim(pod: Value) -> Value {
    let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": "data"}});
    with(pod, json!({"spec": {"volumes": [volume]}}))
}

pub(super) fn job(name: &str, end: &str) -> Value {
    let job = object("Job", name, json!({"spec": {"template": template(name, "cart:7")}}));
    with_conditions(
        job,
        json!([condition(end, "True", "", "Job has reached the backoff limit", 40)]),
    )
}

/// The Deployment `cart`, its ReplicaSet, and the pods as its own.
pub(super) fn cart(ready: i64, desired: i64, pods: impl IntoIterator<Item = Value>) -> Vec<Value> {
    let deployment = workload("Deployment", "cart", ready, desired);
    let set = replica_set(&deployment, 1, "cart:7");
    let pods = Vec::from_iter(pods.into_iter().map(|pod| owned(pod, &set)));
    [vec![deployment, set], pods].concat()
}
