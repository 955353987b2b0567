//! What a migration works with: the stored objects, and a list of those that it couldn't migrate.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use pontoon_apiserver::{ListOptions, Objects};
use pontoon_manager::view::View;
use pontoon_model::object::Object;
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use pontoon_stacks::ImageNames;
use serde_json::Value;

/// Something that a migration had to leave in its old format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The object's key in the store.
    pub key: String,
    pub error: String,
}

/// Access to the store for one run of one migration.
pub struct Context {
    objects: Objects,
    pub(crate) image_names: ImageNames,
    /// The keys of the objects that an earlier migration couldn't convert.
    skipped: BTreeSet<String>,
    failures: Mutex<Vec<Failure>>,
}

impl Context {
    pub(crate) fn new(objects: &Objects, image_names: ImageNames) -> Self {
        // Webhooks may not be running yet, and must not change the result.
        Self {
            objects: objects.without_plugins(),
            image_names,
            skipped: BTreeSet::new(),
            failures: Mutex::default(),
        }
    }

    pub(crate) fn skipping(self, skipped: BTreeSet<String>) -> Self {
        Self { skipped, ..self }
    }

    /// The API objects. Their verbs validate, and raise an object's generation.
    pub fn objects(&self) -> &Objects {
        &self.objects
    }

    /// Lists a resource in all namespaces. Objects that can't be decoded are reported and skipped.
    /// Those that an earlier migration has reported are skipped, too.
    pub async fn list(&self, resource: &'static Resource) -> Result<Vec<Object>, Status> {
        let (mut list, damaged) =
            self.objects.list_intact(resource, None, &ListOptions::default()).await?;
        for (key, status) in damaged {
            self.report(&String::from_utf8_lossy(&key), &status.message);
        }
        list.items.retain(|object| !self.skipped.contains(&object.key()));
        Ok(list.items)
    }

    /// A snapshot of all built-in objects. It lists everything, so only ask for it once you have
    /// found something to migrate.
    pub async fn view(&self) -> Result<Arc<View>, Status> {
        let view = View::new(Default::default());
        let registry = self.objects.kinds().registry();
        let resources = Vec::from_iter(registry.cached().filter(|resource| !resource.is_custom));
        for resource in resources {
            let (list, _damaged) =
                self.objects.list_intact(resource, None, &ListOptions::default()).await?;
            list.items.into_iter().for_each(|object| view.apply_written(object));
        }
        Ok(view)
    }

    /// Calls [`Context::rewrite`] for each object of a resource.
    pub async fn rewrite_all(
        &self,
        resource: &'static Resource,
        convert: impl Fn(&mut Value) -> Result<(), Status> + Send + Sync,
    ) -> Result<(), Status> {
        for object in self.list(resource).await? {
            self.rewrite(&object, &convert).await?;
        }
        Ok(())
    }

    /// Stores what `convert` makes of an object's JSON, unless that changes nothing. The write
    /// skips validation and keeps the generation, so it can change immutable fields and starts no
    /// rollout. If `convert` fails, the object is reported and left as it is.
    pub async fn rewrite(
        &self,
        object: &Object,
        convert: impl Fn(&mut Value) -> Result<(), Status> + Send + Sync,
    ) -> Result<(), Status> {
        if self.skipped.contains(&object.key()) {
            return Ok(());
        }
        // Most objects need no change, and this finds that out without a request.
        match needs_change(object, &convert) {
            Ok(true) => {}
            Ok(false) => return Ok(()),
            Err(status) => {
                self.report(&object.key(), &status.message);
                return Ok(());
            }
        }
        match self.objects.rewrite(object, &convert).await {
            Ok(_) => Ok(()),
            Err(status) if status.is_not_found() => Ok(()),
            Err(status) if status.is_conflict() || status.code >= 500 => Err(status),
            Err(status) => {
                self.report(&object.key(), &status.message);
                Ok(())
            }
        }
    }

    /// Records that the object with this key stays in its old format.
    pub fn report(&self, key: &str, error: &str) {
        if self.skipped.contains(key) {
            return;
        }
        tracing::warn!(key, error, "cannot migrate an object");
        self.failures.lock().push(Failure { key: key.to_owned(), error: error.to_owned() });
    }

    pub(crate) fn into_failures(self) -> Vec<Failure> {
        self.failures.into_inner()
    }
}

fn needs_change(
    object: &Object,
    convert: impl Fn(&mut Value) -> Result<(), Status>,
) -> Result<bool, Status> {
    let (before, _) =
        object.value_and_managed_fields().map_err(|error| Status::internal(error.to_string()))?;
    let mut after = before.clone();
    convert(&mut after)?;
    Ok(after != before)
}
