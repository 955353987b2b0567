//! Tests for the Service `kube-dns`.

use pontoon_cache::{Cache, Key};
use pontoon_model::dns_service;
use pontoon_model::object::Object;
use pontoon_model::resource::{NAMESPACES, SERVICES};
use serde_json::{Value, json};

use super::{add_object, now};
use crate::dns_service::reconcile;
use crate::plan::PlanAction;

/// What the controller plans with this setting and range, and perhaps a Service.
fn planned(setting: &str, range: &str, service: Option<Value>) -> String {
    let mut cache = Cache::default();
    cache.settings.service_cidr = range.parse().unwrap();
    let annotations = json!({"settings.pontoon.io/kube-dns": setting});
    let system = json!({"name": "kube-system", "uid": "n", "annotations": annotations});
    add_object(&mut cache, NAMESPACES, json!({"metadata": system}));
    if let Some(mut service) = service {
        service["metadata"]["uid"] = json!("s");
        let service = Object::from_value(SERVICES, service, 1).unwrap();
        let name = service.meta.name.clone();
        cache.apply(SERVICES, Some("kube-system"), &name, Some(service)).unwrap();
    }

    let key = Key::new(SERVICES, Some("kube-system"), "kube-dns");
    match &reconcile(now(), &key, &cache).actions[..] {
        [] => "nothing".to_owned(),
        [PlanAction::Create { body, .. }] => {
            body["spec"]["clusterIP"].as_str().unwrap_or("any address").to_owned()
        }
        [PlanAction::Delete { .. }] => "delete".to_owned(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_the_clusters_own_dns_service_is_created_or_deleted() {
    let of_user = |name: &str| {
        let metadata = json!({"name": name, "namespace": "kube-system"});
        Some(json!({"metadata": metadata, "spec": {"clusterIP": "10.43.0.10"}}))
    };
    let own = dns_service::new(None);
    let mut taken_over = own.clone();
    taken_over["spec"]["selector"] = json!({"k8s-app": "kube-dns"});

    for (setting, service, expected) in [
        ("true", None, "10.43.0.10"),
        ("true", of_user("coredns"), "any address"),
        ("true", of_user("kube-dns"), "nothing"),
        ("true", Some(own.clone()), "nothing"),
        ("false", None, "nothing"),
        ("false", Some(own), "delete"),
        ("false", Some(taken_over), "nothing"),
        ("false", of_user("kube-dns"), "nothing"),
    ] {
        assert_eq!(planned(setting, "10.43.0.0/16", service.clone()), expected, "{service:?}");
    }
    assert_eq!(planned("true", "10.43.0.0/29", None), "any address");
}
