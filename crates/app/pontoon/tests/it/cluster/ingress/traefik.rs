//! Traefik's kinds, which every manager serves without a definition.

use serde_json::{Value, json};

use super::client::{connect, request};
use super::hosting::wait_for_no_proxy;
use super::{INGRESSES, NAMES};
use crate::world::{World, wait_until};

const BASE: &str = "/apis/traefik.io/v1alpha1/namespaces/default";
const CHART_CONFIGS: &str = "/apis/helm.cattle.io/v1/namespaces/kube-system/helmchartconfigs";

#[track_caller]
fn create(world: &World, manager: &str, kind: &str, spec: &Value) {
    let path = format!("{BASE}/{}s", kind.to_lowercase());
    let object = json!({"apiVersion": "traefik.io/v1alpha1", "kind": kind,
        "metadata": {"name": "k3s"}, "spec": spec});
    post(world, manager, &path, &object);
}

#[track_caller]
fn delete(world: &World, path: &str) {
    wait_until(&format!("{path} is deleted"), || {
        (world.api_request("a", "DELETE", path, &Value::Null).ok()?.0 == 404).then_some(())
    });
}

#[track_caller]
fn post(world: &World, manager: &str, path: &str, object: &Value) {
    wait_until(&format!("POST {path} succeeds"), || {
        [201, 409].contains(&world.api_request(manager, "POST", path, object).ok()?.0).then_some(())
    });
}

#[track_caller]
fn wait_for_responder(world: &World, host: &str, expected: &str) {
    wait_until(&format!("{expected} answers for {host}"), || {
        let response = request(connect(world.address("c"), 80).ok()?, "GET", host).ok()?;
        (response.responder() == expected).then_some(())
    });
}

pub(super) fn an_ingress_route_opens_once_its_middleware_exists(world: &World) {
    let route = json!({"match": "Host(`k3s.test`)", "middlewares": [{"name": "k3s"}],
        "services": [{"name": "web", "port": 80}]});
    create(world, "a", "IngressRoute", &json!({"entryPoints": ["web"], "routes": [route]}));
    wait_for_responder(world, "k3s.test", "503");
    create(world, "b", "Middleware", &json!({"ipAllowList": {"sourceRange": ["0.0.0.0/0"]}}));
    wait_for_responder(world, "k3s.test", "web");

    delete(world, &format!("{BASE}/ingressroutes/k3s"));

    // Nodes must let the generated Ingress replace this one, which is closed in itself.
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
    let annotations =
        json!({"traefik.ingress.kubernetes.io/router.middlewares": "default-k3s@kubernetescrd"});
    let ingress = json!({"metadata": {"name": "k3s", "annotations": annotations},
        "spec": {"rules": [{"host": "annotated.test", "http": {"paths": paths}}]}});
    post(world, "a", INGRESSES, &ingress);
    wait_for_responder(world, "annotated.test", "web");
    delete(world, &format!("{INGRESSES}/k3s"));

    // An entry point guards even an Ingress that doesn't mention Traefik.
    let ingress = json!({"metadata": {"name": "plain"},
        "spec": {"rules": [{"host": "plain.test", "http": {"paths": paths}}]}});
    post(world, "a", INGRESSES, &ingress);
    wait_for_responder(world, "plain.test", "web");
    let config = json!({"apiVersion": "helm.cattle.io/v1", "kind": "HelmChartConfig",
        "metadata": {"name": "traefik"},
        "spec": {"valuesContent": "ports: {web: {middlewares: [sso@file]}}"}});
    post(world, "a", CHART_CONFIGS, &config);
    wait_for_responder(world, "plain.test", "503");
    delete(world, &format!("{CHART_CONFIGS}/traefik"));
    wait_for_responder(world, "plain.test", "web");
    delete(world, &format!("{INGRESSES}/plain"));
    wait_for_no_proxy(world, &NAMES);
}
