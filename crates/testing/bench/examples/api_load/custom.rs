//! A custom kind with defaults, a list with keys, and six CEL rules, one of which reads `oldSelf`.

use std::time::Duration;

use hyper::Method;
use serde_json::{Value, json};

use crate::client::{JSON, LoadClient, LoadedServer, Res};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const OBJECTS: &str = "/apis/load.example.com/v1/namespaces/prepared/databases";

fn definition() -> Value {
    let rules = |all: &[&str]| Vec::from_iter(all.iter().map(|rule| json!({"rule": rule})));
    let user = json!({
        "type": "object", "required": ["name"],
        "properties": {
            "name": {"type": "string", "maxLength": 63, "pattern": "^[a-z][a-z0-9-]*$"},
            "role": {"type": "string", "enum": ["owner", "reader"], "default": "reader"},
        },
    });
    let spec = json!({
        "type": "object", "required": ["engine", "replicas"],
        "x-kubernetes-validations": rules(&[
            "self.minReplicas <= self.replicas",
            "!has(self.backup) || self.replicas > 1",
            "self.users.exists_one(user, user.role == 'owner')",
            "self.users.all(user, !user.name.startsWith('system-'))",
        ]),
        "properties": {
            "engine": {"type": "string", "maxLength": 20, "x-kubernetes-validations": rules(&["self == oldSelf"])},
            "replicas": {"type": "integer", "format": "int32", "minimum": 1},
            "minReplicas": {"type": "integer", "format": "int32", "default": 1},
            "serial": {"type": "integer", "format": "int64"},
            "backup": {"type": "string", "maxLength": 20, "x-kubernetes-validations": rules(&["duration(self) >= duration('1h')"])},
            "users": {
                "type": "array", "maxItems": 32, "items": user,
                "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
            },
        },
    });
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "databases.load.example.com"},
        "spec": {
            "group": "load.example.com", "scope": "Namespaced",
            "names": {"plural": "databases", "kind": "Database"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        },
    })
}

fn database(name: &str, serial: u64) -> Value {
    let users = json!([{"name": "app", "role": "owner"}, {"name": "reports"}, {"name": "audit"}]);
    json!({
        "apiVersion": "load.example.com/v1", "kind": "Database", "metadata": {"name": name},
        "spec": {"engine": "postgres", "replicas": 3, "backup": "24h", "serial": serial, "users": users},
    })
}

/// Creates the definition, and waits until its objects can be created.
pub(crate) async fn define(server: &LoadedServer) -> Res<()> {
    let mut client = server.connect().await?;
    client.change(Method::POST, DEFINITIONS, JSON, &definition()).await?;
    for _ in 0..100 {
        if create(&mut client, "first").await? {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Err("the definition was not established".into())
}

pub(crate) async fn create(client: &mut LoadClient, name: &str) -> Res<bool> {
    Ok(client.send(Method::POST, OBJECTS, JSON, &database(name, 0)).await?.0.is_success())
}

/// Replaces the object that this client has `written` last, as an operator does. The first call
/// creates it, with this name.
pub(crate) async fn update(client: &mut LoadClient, written: &mut Value, name: &str) -> Res<bool> {
    let (status, response) = match written["metadata"]["name"].as_str() {
        None => client.send(Method::POST, OBJECTS, JSON, &database(name, 0)).await?,
        Some(name) => {
            let serial = written["spec"]["serial"].as_u64().unwrap_or_default() + 1;
            let mut object = database(name, serial);
            object["metadata"]["resourceVersion"] = written["metadata"]["resourceVersion"].clone();
            client.send(Method::PUT, &format!("{OBJECTS}/{name}"), JSON, &object).await?
        }
    };
    if status.is_success() {
        *written = serde_json::from_slice(&response)?;
    }
    Ok(status.is_success())
}
