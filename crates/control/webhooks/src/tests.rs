//! Tests on a real store with one member, and with a webhook on loopback.

mod calling;
mod converting;
mod mutating;
mod policies;
mod server;

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use pontoon_apiserver::{ClientRequest, Objects, WriteOptions};
use pontoon_http::{BoxedStream, NodeProxy};
use pontoon_model::status::Status;
use pontoon_rbac::Identity;
use pontoon_store::{Store, StoreConfig, StoreMember, Transport};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

const DEADLINE: Duration = Duration::from_secs(30);

/// A cluster of one node, whose pods have the addresses 127.0.0.1 and 127.0.0.2.
struct Alone;

impl Transport for Alone {
    fn connect<'a>(
        &'a self,
        _: &'a StoreMember,
    ) -> BoxFuture<'a, io::Result<pontoon_store::BoxedStream>> {
        Box::pin(async { Err(io::ErrorKind::NotFound.into()) })
    }
}

impl NodeProxy for Alone {
    fn connect<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<BoxedStream>> {
        Box::pin(async { Err(io::ErrorKind::NotFound.into()) })
    }

    fn is_pod_address(&self, _: &str, _: bool, address: IpAddr) -> bool {
        [1, 2].iter().any(|last| address == Ipv4Addr::new(127, 0, 0, *last))
    }
}

struct Fixture {
    /// Its writes pass no webhook.
    plain: Objects,
    shutdown: CancellationToken,
    _dir: TempDir,
}

impl Fixture {
    async fn with(given: &[Value]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(StoreConfig::new(dir.path(), 1), Arc::new(Alone)).await.unwrap();
        let address = "127.0.0.1:2377".parse().unwrap();
        store.bootstrap(StoreMember { id: 1, name: "one".to_owned(), address }).await.unwrap();
        let plain = Objects::new(store);
        plain.bootstrap().await.unwrap();
        for object in given {
            create(&plain, object).await.unwrap();
        }
        Self { plain, shutdown: CancellationToken::new(), _dir: dir }
    }

    /// Starts admission, as a manager does. It has not read the configurations when this returns.
    fn start(&self) -> Objects {
        crate::start(&self.plain, Arc::new(Alone), &self.shutdown)
            .as_user(Arc::new(Identity::admin()))
    }
}

/// Creates an object of any kind, in `default` unless it names a namespace.
async fn create(objects: &Objects, object: &Value) -> Result<Value, Status> {
    let [api_version, kind] = ["apiVersion", "kind"].map(|name| object[name].as_str().unwrap());
    let resource = objects.kinds().registry().of_kind(api_version, kind).unwrap();
    let namespace = object["metadata"]["namespace"].as_str().unwrap_or("default");
    let namespace = resource.namespaced.then_some(namespace);
    let created =
        objects.create(resource, namespace, object.clone(), &WriteOptions::default()).await?;
    Ok(created.value().unwrap())
}

/// The same objects, and what takes the notes about their writes.
fn with_notes(objects: &Objects) -> (Objects, Arc<ClientRequest>) {
    let client = Arc::<ClientRequest>::default();
    (objects.for_client(Arc::clone(&client)), client)
}

fn config_map(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"log": ""}})
}

fn pod(name: &str) -> Value {
    let spec = json!({"containers": [{"name": "c", "image": "i"}]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
}

/// An object of admission with one more field, such as `spec`.
fn configuration(kind: &str, name: &str, field: &str, value: &Value) -> Value {
    json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": name}, field: value})
}

fn validating(webhooks: &[Value]) -> Value {
    configuration("ValidatingWebhookConfiguration", "checks", "webhooks", &json!(webhooks))
}

fn mutating(name: &str, webhooks: &[Value]) -> Value {
    configuration("MutatingWebhookConfiguration", name, "webhooks", &json!(webhooks))
}

/// The rules for all operations on a resource.
fn rules(group: &str, version: &str, resource: &str) -> Value {
    json!([{"operations": ["*"], "apiGroups": [group], "apiVersions": [version], "resources": [resource]}])
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Status>, code: u16, words: &str) {
    let status = result.expect_err("the request must fail");
    assert!(status.code == code && status.message.contains(words), "{status:?}");
}

async fn eventually(what: &str, condition: impl AsyncFn() -> bool) {
    let polling = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(DEADLINE, polling).await.expect(what);
}
