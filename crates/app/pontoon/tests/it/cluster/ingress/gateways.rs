//! Gateway API, with definitions that accept any object.

use std::net::Ipv4Addr;

use serde_json::{Value, json};

use super::NAMES;
use super::client::{connect, request};
use super::hosting::wait_for_no_proxy;
use crate::world::{World, wait_until};

const GROUP: &str = "gateway.networking.k8s.io";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const KINDS: [(&str, &str); 4] = [
    ("GatewayClass", "gatewayclasses"),
    ("Gateway", "gateways"),
    ("HTTPRoute", "httproutes"),
    ("ReferenceGrant", "referencegrants"),
];

/// Repeats a request until it has one of these statuses.
#[track_caller]
fn ask(world: &World, method: &str, path: &str, body: &Value, statuses: [u16; 2]) {
    wait_until(&format!("{method} {path} succeeds"), || {
        statuses.contains(&world.api_request("a", method, path, body).ok()?.0).then_some(())
    });
}

fn path(namespace: &str, plural: &str) -> String {
    format!("/apis/{GROUP}/v1/namespaces/{namespace}/{plural}")
}

/// Creates the object `edge`.
fn create(world: &World, namespace: &str, (kind, plural): (&str, &str), spec: &Value) {
    let object = json!({"apiVersion": format!("{GROUP}/v1"), "kind": kind,
        "metadata": {"name": "edge"}, "spec": spec});
    ask(world, "POST", &path(namespace, plural), &object, [201, 409]);
}

#[track_caller]
fn wait_for_responder(addresses: &[Ipv4Addr], expected: &str) {
    for address in addresses {
        wait_until(&format!("{expected} answers at {address}"), || {
            let response = request(connect(*address, 8_081).ok()?, "GET", "edge.test").ok()?;
            (response.responder() == expected).then_some(())
        });
    }
}

pub(super) fn a_gateway_serves_a_route_by_a_grant(world: &World) {
    for (kind, plural) in KINDS {
        let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
        let version = json!({"name": "v1", "served": true, "storage": true,
            "schema": {"openAPIV3Schema": schema}, "subresources": {"status": {}}});
        let scope = if kind == "GatewayClass" { "Cluster" } else { "Namespaced" };
        let definition = json!({
            "metadata": {"name": format!("{plural}.{GROUP}"),
                "annotations": {"api-approved.kubernetes.io": "unapproved, for a test"}},
            "spec": {"group": GROUP, "scope": scope, "names": {"kind": kind, "plural": plural},
                "versions": [version]},
        });
        ask(world, "POST", DEFINITIONS, &definition, [201, 409]);
    }
    let listeners = json!([{"name": "http", "port": 8_081, "protocol": "HTTP"}]);
    let gateway = json!({"gatewayClassName": "pontoon", "listeners": listeners});
    create(world, "kube-public", KINDS[1], &gateway);
    let rules = json!([{"backendRefs": [{"namespace": "default", "name": "web", "port": 80}]}]);
    let route =
        json!({"parentRefs": [{"name": "edge"}], "hostnames": ["edge.test"], "rules": rules});
    create(world, "kube-public", KINDS[2], &route);
    let nodes = NAMES.map(|name| world.address(name));
    wait_for_responder(&nodes, "500");
    let from = json!([{"group": GROUP, "kind": "HTTPRoute", "namespace": "kube-public"}]);
    create(
        world,
        "default",
        KINDS[3],
        &json!({"from": from, "to": [{"group": "", "kind": "Service"}]}),
    );
    wait_for_responder(&nodes, "web");
    let (gateways, routes) = (path("kube-public", "gateways"), path("kube-public", "httproutes"));
    for (path, pointer, expected) in [
        (format!("/apis/{GROUP}/v1/gatewayclasses/pontoon"), "/conditions/0/status", json!("True")),
        (format!("{gateways}/edge"), "/listeners/0/attachedRoutes", json!(1)),
        (format!("{routes}/edge"), "/parents/0/conditions/1/reason", json!("ResolvedRefs")),
    ] {
        wait_until(&format!("the status of {path} has {pointer}"), || {
            (world.api_get("a", &path)?["status"].pointer(pointer)? == &expected).then_some(())
        });
    }
    for (_, plural) in KINDS {
        ask(world, "DELETE", &format!("{DEFINITIONS}/{plural}.{GROUP}"), &Value::Null, [200, 404]);
    }
    wait_until("the built-in class lets its definition go", || {
        let path = format!("{DEFINITIONS}/gatewayclasses.{GROUP}");
        (world.api_request("a", "GET", &path, &Value::Null).ok()?.0 == 404).then_some(())
    });
    wait_for_no_proxy(world, &NAMES);
}
