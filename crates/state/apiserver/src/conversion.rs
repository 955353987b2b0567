//! Converts custom objects between the version in which they are stored and that of a request.
//!
//! As in Kubernetes, an object that is read is pruned and defaulted by the schema of the version in
//! which it is stored, then converted, and then pruned by the schema of the requested version.

mod webhook;

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use pontoon_crd::Definition;
use pontoon_model::object::Object;
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use serde_json::Value;

use crate::definitions::{DefinedKind, Definitions};
use crate::error::object_error;
use crate::held::may_hold;

pub use webhook::ConversionWebhooks;

/// Converts the objects of all custom kinds. Clones are cheap.
#[derive(Clone)]
pub(crate) struct Converter {
    pub(crate) definitions: Arc<Definitions>,
    pub(crate) webhooks: Arc<OnceLock<Arc<dyn ConversionWebhooks>>>,
}

/// A stored object on its way to a client.
struct Served {
    stored: Object,
    is_outdated: bool,
    /// The object without its `managedFields`, and these. `None` if it is served as it is stored.
    changed: Option<(Value, Option<String>)>,
}

impl Served {
    /// Prunes and defaults the object, unless that was done when it was written.
    fn new(kind: &DefinedKind, stored: Object, to: &Resource) -> Result<Self, Status> {
        let own = version_in(stored.api_version());
        let mut is_outdated = own != kind.definition.storage_version().name;
        let is_prepared = stored.meta.resource_version > kind.since;
        if is_prepared && own == to.version {
            return Ok(Self { stored, is_outdated, changed: None });
        }
        let (mut value, owners) =
            stored.value_and_managed_fields().map_err(|e| object_error(&e))?;
        let version = kind.definition.version(own).filter(|_| !is_prepared);
        let has_changed = version.is_some_and(|version| version.prepare_stored(&mut value));
        is_outdated |= has_changed;
        let changed = (has_changed || own != to.version).then_some((value, owners));
        Ok(Self { stored, is_outdated, changed })
    }

    fn finish(self, to: &'static Resource) -> Result<Object, Status> {
        let (json, meta) = (self.stored.stored(), &self.stored.meta);
        let revision = meta.resource_version;
        let object = match &self.changed {
            Some((value, owners)) => {
                Object::with_managed_fields(to, value, owners.as_deref(), revision)
            }
            None => Object::with_meta(to, json.clone(), Arc::clone(meta))
                .map_or_else(|| Object::from_stored(to, json, revision), Ok),
        };
        let object = object.map_err(|e| object_error(&e))?;
        Ok(if self.is_outdated { object.outdated() } else { object })
    }
}

impl Converter {
    /// What serves a version of a custom kind now; 404 if its definition is gone.
    pub(crate) async fn kind(&self, resource: &Resource) -> Result<Arc<DefinedKind>, Status> {
        self.definitions.current(resource).await?.kind.ok_or_else(Status::no_such_path)
    }

    /// Stored objects as clients of a version get them.
    pub(crate) async fn serve(
        &self,
        kind: &DefinedKind,
        to: &'static Resource,
        stored: Vec<Object>,
    ) -> Result<Vec<Object>, Status> {
        // A webhook gets all in one review. Otherwise one object at a time is decoded, since a
        // value takes ten times the memory of its text.
        let at_once = if kind.definition.conversion.is_some() { usize::MAX } else { 1 };
        let mut objects = Vec::with_capacity(stored.len());
        let mut stored = stored.into_iter();
        while stored.len() > 0 {
            let mut batch = Vec::new();
            for object in stored.by_ref().take(at_once) {
                batch.push(Served::new(kind, object, to)?);
            }
            let mut values = Vec::new();
            for served in &mut batch {
                values.extend(served.changed.as_mut().map(|(value, _)| value));
            }
            self.convert(&kind.definition, to, to.version, values).await?;
            for served in batch {
                objects.push(served.finish(to)?);
            }
        }
        Ok(objects)
    }

    /// The JSON of an object for the store: in the storage version, or in its own if its resource
    /// is unversioned. It is pruned and defaulted, so that reads need not do that.
    pub(crate) async fn store(&self, kind: &DefinedKind, object: &Object) -> Result<Bytes, Status> {
        let (resource, definition) = (object.resource, &kind.definition);
        let own = version_in(object.api_version());
        let to = if resource.is_unversioned() { own } else { &definition.storage_version().name };
        let (mut value, owners) =
            object.value_and_managed_fields().map_err(|e| object_error(&e))?;
        self.convert(definition, resource, to, vec![&mut value]).await?;
        let has_changed = definition.version(to).is_some_and(|to| to.prepare_stored(&mut value));
        if own == to && !has_changed {
            return Ok(object.stored());
        }
        let unversioned = resource.stored_as.unwrap_or(resource);
        let stored = Object::with_managed_fields(unversioned, &value, owners.as_deref(), 0);
        Ok(stored.map_err(|e| object_error(&e))?.stored())
    }

    /// Converts those objects of a resource's kind that are not in this version, and prunes them.
    pub(crate) async fn convert(
        &self,
        definition: &Definition,
        resource: &Resource,
        version: &str,
        mut values: Vec<&mut Value>,
    ) -> Result<(), Status> {
        // Of a deleted object, a watch may know only the name.
        values.retain(|value| ![version, ""].contains(&version_in(api_version(value))));
        let Some(first) = values.first() else { return Ok(()) };
        let (from, to) = (api_version(first).to_owned(), format!("{}/{version}", resource.group));
        if let Some(config) = &definition.conversion {
            let converted = match self.webhooks.get() {
                Some(webhooks) => {
                    let call =
                        webhook::convert(webhooks.as_ref(), config, resource, &to, &mut values);
                    may_hold(call).await
                }
                None => Err("this server calls no webhooks".to_owned()),
            };
            converted.map_err(|why| {
                let kind = resource.kind;
                Status::internal(format!(
                    "conversion webhook for {from}, Kind={kind} failed: {why}"
                ))
            })?;
        }
        for value in values {
            value["apiVersion"] = Value::from(to.as_str());
            // It fails only over the metadata of an embedded object, which then stays as it is.
            drop(definition.version(version).map(|version| version.prune(value)));
        }
        Ok(())
    }
}

fn api_version(value: &Value) -> &str {
    value["apiVersion"].as_str().unwrap_or_default()
}

/// `v1` of `example.com/v1`.
fn version_in(api_version: &str) -> &str {
    api_version.rsplit('/').next().unwrap_or_default()
}
