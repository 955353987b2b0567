//! Creates the objects that every cluster has.

use futures::future::{BoxFuture, try_join_all};
use pontoon_crd::Definition;
use pontoon_model::names::{MANAGER_API_SERVER, NAMESPACES_BUILT_IN};
use pontoon_model::object::Object;
use pontoon_model::resource::{CUSTOM_RESOURCE_DEFINITIONS, NAMESPACES, Resource};
use pontoon_model::status::Status;
use pontoon_store::Read;
use serde_json::{Value, json};

use crate::clock;
use crate::error::object_error;
use crate::objects::Objects;
use crate::options::{WriteOptions, WrittenPart};

/// What an existing object becomes, given the default one; `None` if it stays as it is.
type Reconcile = fn(&Value, &Value) -> Option<Value>;

impl Objects {
    /// Creates the built-in namespaces. Idempotent.
    pub fn bootstrap(&self) -> BoxFuture<'_, Result<(), Status>> {
        Box::pin(async move {
            for name in NAMESPACES_BUILT_IN {
                let body = json!({"metadata": {"name": name}});
                match self.create(NAMESPACES, None, body, &WriteOptions::default()).await {
                    Err(status) if !status.is_already_exists() => return Err(status),
                    _ => {}
                }
            }
            Ok(())
        })
    }

    /// Creates these objects, and reconciles those that exist already. Idempotent.
    pub fn ensure<'a>(
        &'a self,
        wanted: &'a [(&'static Resource, Value)],
        reconcile: Reconcile,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let each = wanted
                .iter()
                .map(|&(resource, ref object)| self.ensure_one(resource, object, reconcile));
            try_join_all(each).await.map(drop)
        })
    }

    /// Writes the status of a definition as the leader's controller does, and serves its kind if
    /// its names are free. For servers without controllers, as in tests.
    pub fn establish<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let resource = CUSTOM_RESOURCE_DEFINITIONS;
            let parse = |object: &Object| {
                Definition::parse(&object.stored()).map_err(|e| Status::internal(e.to_string()))
            };
            let all = self.storage.load_all(resource, None, Read::Linearizable).await?.objects;
            let all = all.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
            let object = self.storage.load(resource, None, name, Read::Local).await?;
            if let Some(status) = pontoon_crd::next_status(&parse(&object)?, &all, &clock::now()) {
                let mut value = object.value().map_err(|e| object_error(&e))?;
                value["status"] = status;
                let options = WriteOptions::default();
                self.update(resource, None, name, value, WrittenPart::Status, &options).await?;
            }
            self.kinds().newest_registry().await.map(drop)
        })
    }

    async fn ensure_one(
        &self,
        resource: &'static Resource,
        wanted: &Value,
        reconcile: Reconcile,
    ) -> Result<(), Status> {
        let text = |field: &str| wanted["metadata"][field].as_str();
        let (namespace, name) = (text("namespace"), text("name").unwrap_or_default());
        let options = WriteOptions::by(MANAGER_API_SERVER);
        let written = match self.get(resource, namespace, name).await {
            Ok(existing) => {
                let existing = existing.value().map_err(|e| object_error(&e))?;
                let Some(new) = reconcile(&existing, wanted) else { return Ok(()) };
                self.update(resource, namespace, name, new, WrittenPart::None, &options).await
            }
            Err(status) if status.is_not_found() => {
                self.create(resource, namespace, wanted.clone(), &options).await
            }
            Err(status) => Err(status),
        };
        match written {
            // Another manager was faster.
            Err(status) if status.is_already_exists() => Ok(()),
            written => written.map(drop),
        }
    }
}
