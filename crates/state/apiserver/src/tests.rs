//! Tests on a real store with one member.

mod admitting;
mod applying;
mod bookkeeping;
mod cached;
mod custom_patches;
mod custom_writes;
mod defaults;
mod defining;
mod deleting;
mod dual_stack;
mod events;
mod full_store;
mod history;
mod hook;
mod jobs;
mod listing;
mod networks;
mod policy;
mod services;
mod watching;
mod widening;
mod writing;

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_model::object::Object;
use pontoon_model::resource::{PODS, Resource};
use pontoon_model::status::Status;
use pontoon_store::{BoxedStream, Store, StoreConfig, StoreMember, Transport};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::objects::Objects;
use crate::options::{DeleteOptions, WriteOptions, WrittenPart};

/// The transport of a store without peers.
struct NoPeers;

impl Transport for NoPeers {
    fn connect<'a>(&'a self, to: &'a StoreMember) -> BoxFuture<'a, io::Result<BoxedStream>> {
        Box::pin(async move { Err(io::Error::new(io::ErrorKind::NotFound, to.name.clone())) })
    }
}

/// Objects in a new store with the built-in namespaces.
pub(crate) struct ObjectsFixture {
    objects: Objects,
    _dir: TempDir,
}

impl std::ops::Deref for ObjectsFixture {
    type Target = Objects;

    fn deref(&self) -> &Objects {
        &self.objects
    }
}

pub(crate) async fn fixture() -> ObjectsFixture {
    let dir = tempfile::tempdir().unwrap();
    let config = StoreConfig::new(dir.path(), 1);
    let store = Store::open(config, Arc::new(NoPeers)).await.unwrap();
    let address = "127.0.0.1:2377".parse().unwrap();
    store.bootstrap(StoreMember { id: 1, name: "one".to_owned(), address }).await.unwrap();
    let objects = Objects::new(store);
    objects.bootstrap().await.unwrap();
    ObjectsFixture { objects, _dir: dir }
}

/// Shorter forms of requests; namespaced objects are in `default`.
impl ObjectsFixture {
    async fn make(&self, resource: &'static Resource, body: Value) -> Result<Object, Status> {
        let namespace = resource.namespaced.then_some("default");
        self.create(resource, namespace, body, &WriteOptions::default()).await
    }

    async fn put(
        &self,
        resource: &'static Resource,
        name: &str,
        body: Value,
        sub: WrittenPart,
    ) -> Result<Object, Status> {
        let namespace = resource.namespaced.then_some("default");
        self.update(resource, namespace, name, body, sub, &WriteOptions::default()).await
    }

    async fn remove(
        &self,
        resource: &'static Resource,
        name: &str,
        options: &DeleteOptions,
    ) -> Result<Object, Status> {
        let namespace = resource.namespaced.then_some("default");
        self.delete(resource, namespace, name, options).await
    }

    /// Binds a pod to a node.
    async fn bind_pod(&self, pod: &str, node: &str) -> Result<Object, Status> {
        let uid = None;
        self.bind("default", pod, uid, node).await
    }

    async fn value(&self, resource: &'static Resource, name: &str) -> Value {
        let namespace = resource.namespaced.then_some("default");
        self.get(resource, namespace, name).await.unwrap().value().unwrap()
    }

    async fn exists(&self, resource: &'static Resource, name: &str) -> bool {
        let namespace = resource.namespaced.then_some("default");
        match self.get(resource, namespace, name).await {
            Ok(_) => true,
            Err(status) => {
                assert!(status.is_not_found(), "{status:?}");
                false
            }
        }
    }
}

fn pod(name: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": "i"}]}})
}

fn deployment(name: &str) -> Value {
    json!({
        "metadata": {"name": name},
        "spec": {
            "selector": {"matchLabels": {"a": "b"}},
            "template": {
                "metadata": {"labels": {"a": "b"}},
                "spec": {"containers": [{"name": "c", "image": "i"}]},
            },
        },
    })
}

fn service(name: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"ports": [{"port": 80}]}})
}

/// Checks that a request failed with this code, and with these words in the message.
#[track_caller]
fn assert_refused(result: Result<Object, Status>, code: u16, words: &str) {
    let status = result.map(|o| o.value().unwrap()).expect_err("the request must fail");
    assert_eq!(status.code, code, "{status:?}");
    assert!(status.message.contains(words), "{}", status.message);
}

#[tokio::test(flavor = "multi_thread")]
async fn bootstrap_creates_the_namespaces_and_is_idempotent() {
    let fixture = fixture().await;
    fixture.bootstrap().await.unwrap();
    let namespaces = fixture
        .list(pontoon_model::resource::NAMESPACES, None, &crate::ListOptions::default())
        .await
        .unwrap();
    let names: Vec<&str> = namespaces.items.iter().map(|n| n.meta.name.as_str()).collect();
    assert_eq!(names, ["default", "kube-node-lease", "kube-public", "kube-system"]);
    let value = namespaces.items[0].value().unwrap();
    assert_eq!(value["status"]["phase"], "Active");
    assert_eq!(value["spec"]["finalizers"], json!(["kubernetes"]));
    assert!(!fixture.exists(PODS, "x").await);
}
