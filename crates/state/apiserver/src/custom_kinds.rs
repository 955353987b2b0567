//! The served resources, and the definitions of the custom ones.

use std::sync::Arc;

use pontoon_crd::Definition;
use pontoon_model::object::Object;
use pontoon_model::resource::{CUSTOM_RESOURCE_DEFINITIONS, Resource, ResourceRegistry};
use pontoon_model::status::Status;
use pontoon_store::Read;
use serde_json::Value;
use tokio::sync::watch;

use crate::clock;
use crate::conversion::ConversionWebhooks;
use crate::error::object_error;
use crate::objects::Objects;
use crate::options::{WriteOptions, WrittenPart};
use crate::record::check_creation;

impl Objects {
    /// The served resources as they were last read. Just after the start, that is the built-in
    /// ones.
    pub fn registry(&self) -> ResourceRegistry {
        self.converter().definitions.registry.borrow().clone()
    }

    /// [`Objects::registry`], and its changes.
    pub fn watch_registry(&self) -> watch::Receiver<ResourceRegistry> {
        self.converter().definitions.registry.subscribe()
    }

    /// The served resources by this manager's copy of the store. Needs no quorum.
    pub async fn loaded_registry(&self) -> Result<ResourceRegistry, Status> {
        self.converter().definitions.refresh(Read::Local).await
    }

    /// The served resources after a linearizable read. Ask this before answering 404: the
    /// definition may just have been established through another manager.
    pub async fn newest_registry(&self) -> Result<ResourceRegistry, Status> {
        self.converter().definitions.refresh(Read::Linearizable).await
    }

    /// The definition of a version of a custom kind; `None` for other resources, and once it is
    /// deleted. It is kept while only metadata and conditions change, so don't read those from it.
    pub fn definition(&self, resource: &Resource) -> Option<Arc<Definition>> {
        let kind = self.converter().definitions.known(resource.stored_as?).kind?;
        Some(Arc::clone(&kind.definition))
    }

    /// Refuses a new object if the definition of its kind is gone, or is being deleted.
    pub(crate) async fn check_definition(
        &self,
        resource: &Resource,
        name: &str,
    ) -> Result<(), Status> {
        if !resource.is_custom {
            return Ok(());
        }
        check_creation(resource, name, &self.converter().definitions.current(resource).await?)
    }

    /// Sets what calls conversion webhooks, for all clones. Only the first call counts.
    pub fn set_conversion_webhooks(&self, webhooks: Arc<dyn ConversionWebhooks>) {
        self.converter().webhooks.get_or_init(|| webhooks);
    }

    /// Converts objects from any version of a kind to this one.
    pub async fn convert_values(
        &self,
        to: &'static Resource,
        mut values: Vec<Value>,
    ) -> Result<Vec<Value>, Status> {
        if !values.iter().all(Value::is_object) {
            return Err(Status::internal(format!("convert to {to}: a value is no JSON object")));
        }
        if !to.is_custom {
            let registry = self.registry();
            return Ok(values.into_iter().map(|value| built_in(&registry, to, value)).collect());
        }
        let kind = self.converter().kind(to).await?;
        self.converter()
            .convert(&kind.definition, to, to.version, values.iter_mut().collect())
            .await?;
        Ok(values)
    }

    /// Writes the status of a definition as the leader's controller does, and serves its kind if
    /// its names are free. For servers without controllers, as in tests.
    pub async fn establish(&self, name: &str) -> Result<(), Status> {
        let resource = CUSTOM_RESOURCE_DEFINITIONS;
        let parse = |object: &Object| {
            Definition::parse(&object.stored()).map_err(|e| Status::internal(e.to_string()))
        };
        let all = self.load_all(resource, None, Read::Linearizable).await?.objects;
        let all = all.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        let object = self.load(resource, None, name, Read::Local).await?;
        if let Some(status) = pontoon_crd::next_status(&parse(&object)?, &all, &clock::now()) {
            let mut value = object.value().map_err(|e| object_error(&e))?;
            value["status"] = status;
            let options = WriteOptions::default();
            self.update(resource, None, name, value, WrittenPart::Status, &options).await?;
        }
        self.newest_registry().await.map(drop)
    }
}

/// Converts an object of a built-in kind, by way of the resource as which it is stored.
fn built_in(registry: &ResourceRegistry, to: &Resource, mut value: Value) -> Value {
    let from = registry.of_kind(value["apiVersion"].as_str().unwrap_or_default(), to.kind);
    if from == Some(to) {
        return value;
    }
    if let Some(version) = from.and_then(|from| from.storage_version.as_ref()) {
        value = (version.encode)(value);
    }
    if let Some(version) = &to.storage_version {
        value = (version.decode)(value);
    }
    value["apiVersion"] = to.api_version().into();
    value
}
