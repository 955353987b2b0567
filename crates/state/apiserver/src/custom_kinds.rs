//! The served resources, and the definitions of the custom ones.

use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_crd::Definition;
use pontoon_model::resource::{Resource, ResourceRegistry};
use pontoon_model::status::Status;
use pontoon_store::{Read, Store};
use serde_json::Value;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::conversion::{ConversionWebhooks, Converter};
use crate::definitions::{Definitions, check_creation};
use crate::provided::ProvidedDefinitions;

/// The kinds that are served: the built-in ones, and those of established definitions.
pub struct Kinds {
    converter: Converter,
    /// Stops the task that follows the definitions.
    _stop: DropGuard,
}

impl Kinds {
    /// Follows the definitions in the store. Requires a tokio runtime.
    pub(crate) fn start(store: Store) -> Self {
        let (definitions, stop) = (Definitions::new(store), CancellationToken::new());
        tokio::spawn(stop.clone().run_until_cancelled_owned(Arc::clone(&definitions).follow()));
        let converter = Converter { definitions, webhooks: Arc::default() };
        Self { converter, _stop: stop.drop_guard() }
    }

    pub(crate) fn converter(&self) -> &Converter {
        &self.converter
    }

    /// The served resources as they were last read. Just after the start, that is the built-in
    /// ones.
    pub fn registry(&self) -> ResourceRegistry {
        self.converter.definitions.registry.borrow().clone()
    }

    /// [`Kinds::registry`], and its changes.
    pub fn watch_registry(&self) -> watch::Receiver<ResourceRegistry> {
        self.converter.definitions.registry.subscribe()
    }

    /// The served resources by this manager's copy of the store. Needs no quorum.
    pub fn loaded_registry(&self) -> BoxFuture<'_, Result<ResourceRegistry, Status>> {
        Box::pin(self.converter.definitions.refresh(Read::Local))
    }

    /// The served resources after a linearizable read. Ask this before answering 404: the
    /// definition may just have been established through another manager.
    pub fn newest_registry(&self) -> BoxFuture<'_, Result<ResourceRegistry, Status>> {
        Box::pin(self.converter.definitions.refresh(Read::Linearizable))
    }

    /// The definition of a version of a custom kind; `None` for other resources, and once it is
    /// deleted. It is kept while only metadata and conditions change, so don't read those from it.
    pub fn definition(&self, resource: &Resource) -> Option<Arc<Definition>> {
        let kind = self.converter.definitions.known(resource.stored_as?).kind?;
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
        check_creation(resource, name, &self.converter.definitions.current(resource).await?)
    }

    /// Sets what calls conversion webhooks, for all clones. Only the first call counts.
    pub fn set_conversion_webhooks(&self, webhooks: Arc<dyn ConversionWebhooks>) {
        self.converter.webhooks.get_or_init(|| webhooks);
    }

    /// Serves the kinds of these established definitions, each while no stored definition with its
    /// name is established. Only the first call counts.
    pub fn provide(&self, definitions: impl Iterator<Item = Value>) {
        let provided = &self.converter.definitions.provided;
        provided.get_or_init(|| ProvidedDefinitions::new(definitions));
    }

    /// Converts objects from any version of a kind to this one.
    pub fn convert_values<'a>(
        &'a self,
        to: &'static Resource,
        mut values: Vec<Value>,
    ) -> BoxFuture<'a, Result<Vec<Value>, Status>> {
        Box::pin(async move {
            if !values.iter().all(Value::is_object) {
                return Err(Status::internal(format!(
                    "convert to {to}: a value is no JSON object"
                )));
            }
            if !to.is_custom {
                let registry = self.registry();
                return Ok(values
                    .into_iter()
                    .map(|value| built_in(&registry, to, value))
                    .collect());
            }
            let kind = self.converter.kind(to).await?;
            self.converter
                .convert(&kind.definition, to, to.version, values.iter_mut().collect())
                .await?;
            Ok(values)
        })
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
