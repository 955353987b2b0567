//! The demo's application: a Deployment of the built-in image, with a Service and an Ingress.

use anyhow::Context;
use pontoon_model::names::INGRESS_CLASS;
use serde_json::{Value, json};

use super::{REPLICAS, site};
use crate::client::DaemonClient;

/// Every node has this image.
pub(super) const IMAGE: &str = "pontoon.local/hello";

pub(super) async fn create(client: &DaemonClient) -> anyhow::Result<()> {
    for (api, resource, object) in [
        ("apis/apps/v1", "deployments", deployment()),
        ("api/v1", "services", service()),
        ("apis/networking.k8s.io/v1", "ingresses", ingress()),
    ] {
        let path = format!("/{api}/namespaces/default/{resource}");
        client.post(&path, &object).await.with_context(|| format!("create {resource}/hello"))?;
    }
    Ok(())
}

fn deployment() -> Value {
    let labels = json!({ "app": "hello" });
    // The app puts these into its responses.
    let env = [
        ("POD_NAME", "metadata.name"),
        ("POD_IP", "status.podIP"),
        ("NODE_NAME", "spec.nodeName"),
    ]
    .map(|(name, path)| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}}));
    let container = json!({
        "name": "hello",
        "image": IMAGE,
        "env": env,
        "ports": [{ "containerPort": 8080 }],
        "readinessProbe": { "tcpSocket": { "port": 8080 }, "periodSeconds": 1 },
    });
    json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": { "name": "hello", "labels": labels },
        "spec": {
            "replicas": REPLICAS,
            "selector": { "matchLabels": labels },
            "template": { "metadata": { "labels": labels }, "spec": { "containers": [container] } },
        },
    })
}

fn service() -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": { "name": "hello" },
        "spec": { "selector": { "app": "hello" }, "ports": [{ "port": 80, "targetPort": 8080 }] },
    })
}

fn ingress() -> Value {
    let backend = json!({ "service": { "name": "hello", "port": { "number": 80 } } });
    let paths = json!([{ "path": "/", "pathType": "Prefix", "backend": backend }]);
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "Ingress",
        "metadata": { "name": "hello" },
        "spec": {
            "ingressClassName": INGRESS_CLASS,
            "rules": [{ "host": site::HOST, "http": { "paths": paths } }],
            "tls": [{ "hosts": [site::HOST] }],
        },
    })
}
