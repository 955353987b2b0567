//! A store for the before-and-after test of a migration.

use pontoon_apiserver::Objects;
use pontoon_model::object::Object;
use pontoon_model::resource::Resource;
use pontoon_stacks::ImageNames;
use pontoon_store::{PROTOCOL, Put, StoreConfig, Txn};
use serde_json::Value;
use tempfile::TempDir;

use crate::{Context, Failure, Migration};

pub(crate) struct TestStore {
    pub(crate) objects: Objects,
    _directory: TempDir,
}

impl TestStore {
    /// An empty store, without even the built-in namespaces.
    pub(crate) async fn new() -> Self {
        Self::with_protocol(PROTOCOL).await
    }

    pub(crate) async fn with_protocol(protocol: u32) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let config = StoreConfig { protocol, ..StoreConfig::new(directory.path(), 1) };
        let store = pontoon_cluster::testing::store(config).await;
        Self { objects: Objects::new(store), _directory: directory }
    }

    /// Stores an object as an older release did: without today's defaults and validation.
    pub(crate) async fn put(&self, resource: &'static Resource, value: Value) {
        let object = Object::from_value(resource, value, 0).unwrap();
        let txn = Txn::new().then(Put::new(object.key(), object.stored()));
        self.objects.store().txn(txn).await.unwrap();
    }

    /// Reads an object. `namespace` is ignored for cluster-scoped resources.
    pub(crate) async fn get(
        &self,
        resource: &'static Resource,
        namespace: &str,
        name: &str,
    ) -> Value {
        let namespace = resource.namespaced.then_some(namespace);
        self.objects.get(resource, namespace, name).await.unwrap().value().unwrap()
    }

    /// Runs a migration, and checks that a second run writes nothing. Returns what it reported.
    pub(crate) async fn migrate(&self, migration: &Migration) -> Vec<Failure> {
        let context = Context::new(&self.objects, ImageNames::default());
        (migration.run)(&context).await.unwrap();

        let revision = self.objects.store().revision();
        (migration.run)(&Context::new(&self.objects, ImageNames::default())).await.unwrap();
        assert_eq!(
            self.objects.store().revision(),
            revision,
            "{} is not idempotent",
            migration.name
        );
        context.into_failures()
    }
}
