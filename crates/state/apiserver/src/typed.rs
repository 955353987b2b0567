//! The verbs for objects in their Rust types.

use pontoon_model::object::Object;
use pontoon_model::resource::Typed;
use pontoon_model::status::Status;

use crate::objects::Objects;
use crate::options::{ListOptions, WriteOptions, WrittenPart};

impl Objects {
    /// [`Objects::get`], typed.
    pub async fn get_as<K: Typed>(&self, namespace: Option<&str>, name: &str) -> Result<K, Status> {
        typed(&self.get(K::RESOURCE, namespace, name).await?)
    }

    /// [`Objects::list`], typed.
    pub async fn list_as<K: Typed>(
        &self,
        namespace: Option<&str>,
        options: &ListOptions,
    ) -> Result<Vec<K>, Status> {
        let list = self.list(K::RESOURCE, namespace, options).await?;
        list.items.iter().map(typed).collect()
    }

    /// [`Objects::create`], typed, in the object's namespace.
    pub async fn create_as<K: Typed>(&self, object: &K) -> Result<K, Status> {
        let namespace = object.metadata().namespace.clone();
        let body = object.to_json_value();
        let options = WriteOptions::default();
        typed(&self.create(K::RESOURCE, namespace.as_deref(), body, &options).await?)
    }

    /// [`Objects::update`], typed.
    pub async fn update_as<K: Typed>(&self, object: &K) -> Result<K, Status> {
        self.write_as(object, WrittenPart::None).await
    }

    /// [`Objects::update`] of the status, typed.
    pub async fn update_status_as<K: Typed>(&self, object: &K) -> Result<K, Status> {
        self.write_as(object, WrittenPart::Status).await
    }

    /// [`Objects::update`] of one part, typed.
    async fn write_as<K: Typed>(&self, object: &K, sub: WrittenPart) -> Result<K, Status> {
        let meta = object.metadata();
        let namespace = meta.namespace.as_deref();
        let name = meta.name.as_deref().unwrap_or_default();
        let options = WriteOptions::default();
        typed(
            &self
                .update(K::RESOURCE, namespace, name, object.to_json_value(), sub, &options)
                .await?,
        )
    }
}

fn typed<K: Typed>(object: &Object) -> Result<K, Status> {
    object.typed().map_err(|e| Status::internal(e.to_string()))
}
