//! Finds the objects that a removed option affects. Pure.

use std::collections::BTreeMap;

use pontoon_model::names::{
    ANNOTATION_CONTAINER, ANNOTATION_DOCKER_NAME, CLUSTER_DOMAIN, LABEL_DOCKER_CONTAINER,
};
use pontoon_model::pod_security::{CheckedPod, Policy};
use pontoon_model::pod_state::PodPhase;
use pontoon_model::resource::Resource;
use pontoon_routes::ingress::own::names::FORWARD_AUTH;
use pontoon_routes::ingress::own::service_in;
use serde::Deserialize;
use serde_json::Value;

/// Such as `Ingress shop/web`.
pub(super) fn describe(object: &Value) -> String {
    format!("{} {}/{}", text(&object["kind"]), namespace(object), name(object))
}

/// The objects whose pods break the level that their namespace enforces.
pub(super) fn pod_security_violations(
    resource: &Resource,
    objects: &[Value],
    namespaces: &[Value],
) -> Vec<String> {
    let mut levels = BTreeMap::new();
    for namespace in namespaces {
        let labels = BTreeMap::deserialize(&namespace["metadata"]["labels"]).unwrap_or_default();
        levels.insert(name(namespace), Policy::of(&labels).enforce);
    }

    let violates = |object: &&Value| {
        let has_ended = PodPhase::of_json(object).is_finished();
        let both = levels.get(namespace(object)).zip(CheckedPod::in_object(resource, object));
        // Pod Security doesn't apply to `docker run`.
        !has_ended
            && !is_docker_container(object)
            && both.is_some_and(|(level, pod)| level.violated_by(&pod).is_some())
    };
    objects.iter().filter(violates).map(describe).collect()
}

/// The containers of `docker run` that use the pod network, or cluster DNS on the host's network.
pub(super) fn containers_in_pod_network(pods: &[Value]) -> Vec<String> {
    let mut names = Vec::new();
    for pod in pods.iter().filter(|pod| is_docker_container(pod)) {
        let annotations = &pod["metadata"]["annotations"];
        let settings: Value =
            serde_json::from_str(text(&annotations[ANNOTATION_CONTAINER])).unwrap_or_default();
        if settings["noNetwork"] != true {
            names.push(format!("container {}", text(&annotations[ANNOTATION_DOCKER_NAME])));
        }
    }
    names
}

/// The pods that mount files from API objects without `readOnly`.
pub(super) fn pods_with_writable_config(pods: &[Value]) -> Vec<String> {
    let was_writable = |volume: &&Value| {
        let mut sources = items(&volume["projected"]["sources"]);
        ["configMap", "secret", "downwardAPI", "projected"]
            .iter()
            .any(|kind| !volume[kind].is_null())
            && sources.all(|source| source["serviceAccountToken"].is_null())
    };

    let mut names = Vec::new();
    for pod in pods {
        let spec = &pod["spec"];
        let volumes = Vec::from_iter(items(&spec["volumes"]).filter(was_writable));
        let containers = items(&spec["containers"]).chain(items(&spec["initContainers"]));
        let mut mounts = containers.flat_map(|container| items(&container["volumeMounts"]));
        if mounts.any(|mount| {
            mount["readOnly"] != true
                && volumes.iter().any(|volume| volume["name"] == mount["name"])
        }) {
            names.push(format!("Pod {}/{}", namespace(pod), name(pod)));
        }
    }
    names
}

/// The routes whose ExternalName backend or auth server may be in another namespace or on a node.
/// Only the proxy finds out where a name leads, so this includes names outside the cluster.
pub(super) fn routes_across_namespaces(routes: &[Value], services: &[Value]) -> Vec<String> {
    let may_lead_elsewhere = |service: &&Value| {
        let own_suffix = format!(".{}.svc.{CLUSTER_DOMAIN}", namespace(service));
        let target = service["spec"]["externalName"].as_str();
        target.is_some_and(|target| !target.trim_end_matches('.').ends_with(&own_suffix))
    };
    let aliases = Vec::from_iter(services.iter().filter(may_lead_elsewhere));

    let crosses = |route: &&Value| {
        let is_alias = |reference: &Value| {
            let target = reference["namespace"].as_str().unwrap_or(namespace(route));
            aliases
                .iter()
                .any(|alias| namespace(alias) == target && reference["name"] == name(alias))
        };
        let auth_url = route["metadata"]["annotations"][FORWARD_AUTH].as_str();
        has_part(&route["spec"], &is_alias) || auth_url.is_some_and(|url| service_in(url).is_none())
    };
    routes.iter().filter(crosses).map(describe).collect()
}

/// Traefik's objects that refer to an object in another namespace.
pub(super) fn traefik_objects_across_namespaces(objects: &[Value]) -> Vec<String> {
    let crosses = |object: &&Value| {
        let own = namespace(object);
        let is_foreign = |part: &Value| match part.as_str() {
            // A qualified name is `NAMESPACE-NAME@kubernetescrd`.
            Some(name) => name.ends_with("@kubernetescrd") && !name.starts_with(&format!("{own}-")),
            None => !["", own].contains(&text(&part["namespace"])),
        };
        has_part(&object["spec"], &is_foreign)
    };
    objects.iter().filter(crosses).map(describe).collect()
}

/// Whether a value, or any value inside it, matches.
fn has_part(value: &Value, matches: &dyn Fn(&Value) -> bool) -> bool {
    let members = value.as_object().into_iter().flat_map(serde_json::Map::values);
    matches(value) || members.chain(items(value)).any(|part| has_part(part, matches))
}

fn is_docker_container(pod: &Value) -> bool {
    !pod["metadata"]["labels"][LABEL_DOCKER_CONTAINER].is_null()
}

fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

fn namespace(object: &Value) -> &str {
    text(&object["metadata"]["namespace"])
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use pontoon_model::resource::PODS;
    use serde_json::json;

    use super::*;

    /// An object in the namespace `shop`.
    fn object(kind: &str, name: &str, spec: &Value) -> Value {
        json!({"kind": kind, "metadata": {"namespace": "shop", "name": name}, "spec": spec})
    }

    #[test]
    fn only_an_enforced_level_is_violated() {
        let on_host = json!({"hostPID": true, "containers": []});
        let mut ended = object("Pod", "ended", &on_host);
        ended["status"] = json!({"phase": "Succeeded"});
        let plain = object("Pod", "plain", &json!({"containers": []}));
        let pods = [object("Pod", "agent", &on_host), ended, plain];

        let with_label = |mode: &str| {
            let labels = json!({format!("pod-security.kubernetes.io/{mode}"): "baseline"});
            let namespace = json!({"metadata": {"name": "shop", "labels": labels}});
            pod_security_violations(PODS, &pods, &[namespace])
        };
        assert_eq!(with_label("enforce"), ["Pod shop/agent"]);
        assert!(with_label("warn").is_empty());
    }

    #[test]
    fn a_container_on_a_bridge_does_not_need_the_pod_network() {
        let container = |name: &str, settings: &str| {
            json!({"metadata": {
                "labels": {LABEL_DOCKER_CONTAINER: "true"},
                "annotations": {ANNOTATION_DOCKER_NAME: name, ANNOTATION_CONTAINER: settings},
            }})
        };
        let pod = object("Pod", "web", &json!({}));
        let pods = [container("a", "{}"), container("b", r#"{"noNetwork":true}"#), pod];
        assert_eq!(containers_in_pod_network(&pods), ["container a"]);
    }

    #[test]
    fn tokens_and_read_only_mounts_were_never_writable() {
        let pod = |name: &str, mut volume: Value, read_only: bool| {
            volume["name"] = json!("v");
            let container = json!({"volumeMounts": [{"name": "v", "readOnly": read_only}]});
            object("Pod", name, &json!({"volumes": [volume], "containers": [container]}))
        };
        let pods = [
            pod("writer", json!({"configMap": {}}), false),
            pod("reader", json!({"secret": {}}), true),
            pod("token", json!({"projected": {"sources": [{"serviceAccountToken": {}}]}}), false),
            pod("scratch", json!({"emptyDir": {}}), false),
        ];
        assert_eq!(pods_with_writable_config(&pods), ["Pod shop/writer"]);
    }

    #[test]
    fn routes_that_stay_in_their_namespace_are_not_named() {
        let services = [
            object("Service", "far", &json!({"externalName": "web.blog.svc.cluster.local"})),
            object("Service", "near", &json!({"externalName": "web.shop.svc.cluster.local."})),
            object("Service", "plain", &json!({})),
        ];
        let to = |name: &str| {
            let paths = json!([{"backend": {"service": {"name": name}}}]);
            object("Ingress", name, &json!({"rules": [{"http": {"paths": paths}}]}))
        };
        let with_auth = |name: &str, url: &str| {
            let mut ingress = to(name);
            ingress["metadata"]["annotations"] = json!({FORWARD_AUTH: url});
            ingress
        };
        let routes = [
            to("far"),
            to("near"),
            with_auth("plain", "http://login/"),
            with_auth("sso", "http://login.sso.svc/"),
        ];
        let found = routes_across_namespaces(&routes, &services);
        assert_eq!(found, ["Ingress shop/far", "Ingress shop/sso"]);
    }

    #[test]
    fn a_middleware_can_be_foreign_by_namespace_or_qualified_name() {
        let route = |name: &str, reference: Value| {
            object("IngressRoute", name, &json!({"routes": [{"middlewares": [reference]}]}))
        };
        let routes = [
            route("a", json!({"name": "auth", "namespace": "sso"})),
            route("b", json!({"name": "sso-auth@kubernetescrd"})),
            route("c", json!({"name": "auth", "namespace": "shop"})),
            route("d", json!({"name": "shop-auth@kubernetescrd"})),
        ];
        let found = traefik_objects_across_namespaces(&routes);
        assert_eq!(found, ["IngressRoute shop/a", "IngressRoute shop/b"]);
    }
}
