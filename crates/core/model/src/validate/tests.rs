//! The cases of `testdata/validation.yaml` and of `testdata/selectors.yaml`, and tests of field
//! selectors and names.
//!
//! A validation case merges `with` into a valid object of the kind, and `then` into the result if
//! it is about an update. `faults` are the expected errors, which may be truncated:
//!
//! ```text
//! - name: no namespace
//!   kind: Pod
//!   with: {metadata: {namespace: null}}
//!   faults: ["metadata.namespace: Required value"]
//! ```
//!
//! A selector case says which of the `labels` match, by index:
//!
//! ```text
//! - {selector: "a!=b", labels: [{a: b}, {a: c}, {}], matches: [1, 2]}
//! ```

use std::collections::BTreeMap;

use proptest::prelude::*;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::object::Object;
use crate::resource::{self, ALL, STACK_DEPLOYMENTS, STACKS};
use crate::selector::{FieldSelector, ParsedLabelSelector};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ValidationCase {
    name: String,
    kind: String,
    #[serde(default)]
    with: Value,
    #[serde(default)]
    then: Option<Value>,
    #[serde(default)]
    faults: Vec<String>,
}

/// The fields that objects of the storage API must have.
fn valid_storage(kind: &str) -> Value {
    let size = json!({"storage": "1Gi"});
    let modes = ["ReadWriteOnce"];
    match kind {
        "PersistentVolume" => {
            json!({"spec": {"capacity": size, "accessModes": modes, "hostPath": {"path": "/x"}}})
        }
        "PersistentVolumeClaim" => {
            json!({"spec": {"accessModes": modes, "resources": {"requests": size}}})
        }
        "StorageClass" => json!({"provisioner": "example.com/disks"}),
        "VolumeAttachment" => {
            let source = json!({"persistentVolumeName": "v"});
            json!({"spec": {"attacher": "a", "nodeName": "n", "source": source}})
        }
        "CSIDriver" => json!({"spec": {}}),
        "CSINode" => json!({"spec": {"drivers": []}}),
        "CSIStorageCapacity" => json!({"storageClassName": "c"}),
        "VolumeAttributesClass" => json!({"driverName": "d", "parameters": {"a": "b"}}),
        _ => valid_other(kind),
    }
}

/// The fields that objects of the remaining kinds must have.
fn valid_other(kind: &str) -> Value {
    let spec = match kind {
        "CertificateSigningRequest" => {
            json!({"request": "AA==", "signerName": "example.com/a", "usages": ["client auth"]})
        }
        "APIService" => {
            json!({"group": "a.test", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1})
        }
        "FlowSchema" => json!({"priorityLevelConfiguration": {"name": "l"}}),
        "PriorityLevelConfiguration" => {
            json!({"type": "Limited", "limited": {"limitResponse": {"type": "Reject"}}})
        }
        "IPAddress" => json!({"parentRef": {"resource": "services", "name": "s"}}),
        "ServiceCIDR" => json!({"cidrs": ["10.96.0.0/16"]}),
        "ResourceSlice" => {
            json!({"driver": "d", "allNodes": true, "pool": {"name": "p", "resourceSliceCount": 1}})
        }
        _ => return json!({}),
    };
    json!({"spec": spec})
}

/// A valid object of each kind.
fn valid_object(kind: &str) -> Value {
    let containers = json!([{"name": "c", "image": "i", "ports": [{"containerPort": 80}]}]);
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": containers}});
    let workload = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template});
    let mut job = workload.clone();
    job["template"]["spec"]["restartPolicy"] = json!("Never");
    let mut object = match kind {
        "Pod" => json!({"spec": {"containers": containers}}),
        "Deployment" | "ReplicaSet" | "DaemonSet" | "StatefulSet" => json!({"spec": workload}),
        "ReplicationController" => json!({"spec": {"template": template}}),
        "PodTemplate" => json!({"template": template}),
        "Job" => {
            job["manualSelector"] = json!(true);
            json!({"spec": job})
        }
        "CronJob" => {
            let job = json!({"spec": {"template": job["template"]}});
            json!({"spec": {"schedule": "0 3 * * *", "jobTemplate": job}})
        }
        "Service" => json!({"spec": {"ports": [{"port": 80}], "selector": {"a": "b"}}}),
        "ControllerRevision" => json!({"data": {"spec": {}}, "revision": 1}),
        "EndpointSlice" => json!({"addressType": "IPv4", "endpoints": []}),
        "Event" => json!({"involvedObject": {"namespace": "n"}}),
        "Ingress" => {
            let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
            json!({"spec": {"defaultBackend": backend}})
        }
        "HorizontalPodAutoscaler" => {
            let target = json!({"kind": "Deployment", "name": "web"});
            json!({"spec": {"scaleTargetRef": target, "maxReplicas": 3}})
        }
        "PostgresPair" => json!({"spec": {"home": {"node": "a"}, "peer": {"node": "b"}}}),
        "RuntimeClass" => json!({"handler": "runc"}),
        "RoleBinding" | "ClusterRoleBinding" => {
            json!({"roleRef": {"kind": "ClusterRole", "name": "r"}})
        }
        _ => valid_storage(kind),
    };
    let resource = ALL.iter().find(|r| r.kind == kind).expect("a known kind");
    let name = match kind {
        "APIService" => "v1.a.test",
        "IPAddress" => "192.0.2.1",
        "ServiceCIDR" => "kubernetes",
        _ => "x",
    };
    object["metadata"] = json!({"name": name});
    if resource.namespaced {
        object["metadata"]["namespace"] = json!("n");
    }
    object
}

/// Runs a case. Returns a message if the errors are not the expected ones.
fn check(case: &ValidationCase) -> Option<String> {
    let resource = ALL.iter().find(|r| r.kind == case.kind).expect("a known kind");
    let mut object = valid_object(&case.kind);
    if case.with.is_object() {
        json_patch::merge(&mut object, &case.with);
    }
    resource.strategy.set_defaults(&mut object);
    let found = match &case.then {
        None => super::create(resource, &object),
        Some(change) => {
            let mut new = object.clone();
            json_patch::merge(&mut new, change);
            resource.strategy.set_defaults(&mut new);
            super::update(resource, &new, &object)
        }
    };
    let found: Vec<String> = match found {
        Ok(errors) => errors.iter().map(|e| format!("{}: {}", e.field, e.detail)).collect(),
        Err(error) => vec![error.to_string()],
    };
    let as_expected = found.len() == case.faults.len()
        && found.iter().zip(&case.faults).all(|(f, want)| f.starts_with(want.as_str()));
    (!as_expected).then(|| format!("{}: expected {:#?}, found {found:#?}", case.name, case.faults))
}

#[test]
fn cases() {
    let cases: Vec<ValidationCase> =
        serde_saphyr::from_str(include_str!("../../testdata/validation.yaml")).unwrap();
    assert!(cases.len() > 50);
    let wrong: Vec<String> = cases.iter().filter_map(check).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_valid_objects_have_no_errors() {
    // `pontoon-stack-types` validates these.
    let linked = [STACKS, STACK_DEPLOYMENTS];
    for resource in ALL.iter().filter(|resource| !linked.contains(resource)) {
        let case = ValidationCase {
            name: resource.kind.to_owned(),
            kind: resource.kind.to_owned(),
            with: Value::Null,
            then: None,
            faults: Vec::new(),
        };
        assert_eq!(check(&case), None);
        let then = Some(json!({"metadata": {"labels": {"x": "y"}}}));
        assert_eq!(check(&ValidationCase { then, ..case }), None);
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SelectorCase {
    selector: String,
    #[serde(default)]
    labels: Option<Vec<BTreeMap<String, String>>>,
    #[serde(default)]
    matches: Vec<usize>,
    /// A part of the error, instead of `labels` and `matches`.
    #[serde(default)]
    error: Option<String>,
}

#[test]
fn label_selectors() {
    let cases: Vec<SelectorCase> =
        serde_saphyr::from_str(include_str!("../../testdata/selectors.yaml")).unwrap();
    assert!(cases.len() > 10);
    for case in cases {
        match (ParsedLabelSelector::parse(&case.selector), &case.error) {
            (Err(error), Some(words)) => {
                assert!(error.to_string().contains(words), "{}: {error}", case.selector);
            }
            (Ok(selector), None) => {
                let labels = case.labels.unwrap_or_default();
                let matching = labels.iter().enumerate().filter(|(_, l)| selector.matches(l));
                let matching: Vec<usize> = matching.map(|(i, _)| i).collect();
                assert_eq!(matching, case.matches, "{}", case.selector);
                let again = ParsedLabelSelector::parse(&selector.to_string());
                assert_eq!(again.as_ref(), Ok(&selector), "{}", case.selector);
            }
            (result, _) => panic!("{}: {result:?}", case.selector),
        }
    }
}

#[test]
fn field_selectors() {
    let pod = json!({
        "metadata": {"name": "a,b", "namespace": "n", "uid": "u"},
        "spec": {"nodeName": "one"},
        "status": {"phase": "Running"},
    });
    let pod = Object::from_value(resource::PODS, pod, 1).unwrap();
    // Also checks that the selector is the same after it was formatted and parsed.
    let selects_pod = |text: &str| {
        let selector = FieldSelector::parse(text).unwrap();
        assert_eq!(selector.check(resource::PODS), Ok(()), "{text}");
        assert_eq!(FieldSelector::parse(&selector.to_string()).as_ref(), Ok(&selector), "{text}");
        selector.matches(&pod)
    };
    for text in [
        "",
        "spec.nodeName=one",
        "status.phase!=Failed,status.phase!=Succeeded",
        "metadata.name=a\\,b",
        "spec.hostNetwork=false,metadata.namespace=n",
        "status.podIP=",
    ] {
        assert!(selects_pod(text), "{text}");
    }
    assert!(!selects_pod("spec.nodeName==one,status.phase!=Running"));
    for text in ["spec.nodeName", "=x", "a=b=c", "a=b\\", "! =", "a!!=b"] {
        assert!(FieldSelector::parse(text).is_err(), "{text}");
    }
    let job = json!({"metadata": {"name": "j"}, "status": {"succeeded": 2}});
    let job = Object::from_value(resource::JOBS, job, 1).unwrap();
    let successful = FieldSelector::equal("status.successful", "2");
    assert_eq!(successful.check(resource::JOBS), Ok(()));
    assert!(successful.matches(&job));
    let unsupported = FieldSelector::parse("spec.containers=x").unwrap();
    assert!(unsupported.check(resource::PODS).is_err());
}

proptest! {
    #[test]
    fn selectors_survive_formatting_and_parsing(text in "[a-z!=<>(), /.]{0,20}") {
        if let Ok(selector) = ParsedLabelSelector::parse(&text) {
            prop_assert_eq!(ParsedLabelSelector::parse(&selector.to_string()), Ok(selector));
        }
        if let Ok(selector) = FieldSelector::parse(&text) {
            prop_assert_eq!(FieldSelector::parse(&selector.to_string()), Ok(selector));
        }
    }

    #[test]
    fn dns_labels_are_valid_names_and_label_values(text in "[a-z]([-a-z0-9]{0,61}[a-z0-9])?") {
        use super::name::{dns_label, dns_label_1035, dns_subdomain, label_value, qualified_name};
        for rule in [dns_label, dns_label_1035, dns_subdomain, label_value, qualified_name] {
            prop_assert_eq!(rule(&text), Vec::<String>::new());
        }
    }
}
