//! Records when an update has added a host to an Ingress, a Gateway or a route. A host belongs to
//! whoever has named it first, and an old object must not take it from a younger one.

use std::collections::BTreeSet;

use pontoon_model::names::ANNOTATION_ADDED_HOSTS;
use pontoon_model::resource::{Admission, Resource};
use serde_json::Value;

/// Whether the objects of a resource claim hosts of the proxy.
pub(crate) fn claims_hosts(resource: &Resource) -> bool {
    resource.admits(Admission::IngressClass)
        || (resource.group == "gateway.networking.k8s.io"
            && ["gateways", "httproutes", "grpcroutes"].contains(&resource.plural))
}

/// Writes the annotation, whatever the client has sent in it.
pub(crate) fn record(new: &mut Value, old: &Value, now: &str) {
    let before = hosts(old);
    let recorded = old["metadata"]["annotations"][ANNOTATION_ADDED_HOSTS].as_str().unwrap_or("");
    let recorded = recorded.split(',').filter_map(|entry| entry.split_once('='));
    let entry = |host: &String| match before.contains(host) {
        true => recorded
            .clone()
            .find(|(other, _)| *other == host.as_str())
            .map(|(_, at)| format!("{host}={at}")),
        false => Some(format!("{host}={now}")),
    };
    let text = hosts(new).iter().filter_map(entry).collect::<Vec<_>>().join(",");
    if !text.is_empty() {
        new["metadata"]["annotations"][ANNOTATION_ADDED_HOSTS] = text.into();
    } else if let Some(Value::Object(annotations)) = new["metadata"].get_mut("annotations") {
        annotations.remove(ANNOTATION_ADDED_HOSTS);
    }
}

/// Those of an Ingress's rules and certificates, of a Gateway's listeners, or of a route. A class
/// and a parent count, too, after `@`: a host is claimed only once it is served through them.
fn hosts(object: &Value) -> BTreeSet<String> {
    fn items(list: &Value) -> impl Iterator<Item = &Value> {
        list.as_array().into_iter().flatten()
    }
    let of_rules = items(&object["spec"]["rules"]).map(|rule| &rule["host"]);
    let of_tls = items(&object["spec"]["tls"]).flat_map(|tls| items(&tls["hosts"]));
    let of_listeners = items(&object["spec"]["listeners"]).map(|listener| &listener["hostname"]);
    let all = of_rules.chain(of_tls).chain(of_listeners).chain(items(&object["spec"]["hostnames"]));
    let hosts = all.filter_map(Value::as_str).filter(|host| !host.is_empty()).map(str::to_owned);
    let class = object["spec"]["gatewayClassName"].as_str().map(|class| format!("@{class}"));
    let parents = items(&object["spec"]["parentRefs"]).filter_map(|parent| {
        let namespace = parent["namespace"].as_str().or(object["metadata"]["namespace"].as_str())?;
        Some(format!("@{namespace}/{}", parent["name"].as_str()?))
    });
    hosts.chain(class).chain(parents).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_route_gets_a_time_for_a_new_host_and_for_a_new_parent() {
        let route = |spec| json!({"metadata": {"namespace": "n"}, "spec": spec});
        let old = route(json!({"hostnames": ["a"], "parentRefs": [{"name": "g"}]}));
        let parents = json!([{"namespace": "n", "name": "g"}, {"name": "h"}]);
        let mut new = route(json!({"hostnames": ["a", "b"], "parentRefs": parents}));
        record(&mut new, &old, "1");
        assert_eq!(new["metadata"]["annotations"][ANNOTATION_ADDED_HOSTS], "@n/h=1,b=1");
    }

    #[test]
    fn a_client_can_neither_remove_nor_backdate_an_entry() {
        let mut stored = json!({"metadata": {}, "spec": {"rules": [{"host": "a"}]}});
        let mut update = |hosts: &[&str], now: &str| {
            let meta = json!({"annotations": {ANNOTATION_ADDED_HOSTS: "b=0"}});
            let mut new = json!({"metadata": meta, "spec": {"tls": [{"hosts": hosts}]}});
            record(&mut new, &stored, now);
            stored = new;
            stored["metadata"]["annotations"][ANNOTATION_ADDED_HOSTS].clone()
        };
        assert_eq!(update(&["a", "b"], "1"), "b=1");
        assert_eq!(update(&["a", "b", "c"], "2"), "b=1,c=2");
        assert_eq!(update(&["a"], "3"), Value::Null);
    }
}
