//! Finds the [`Kind`] of a resource.

mod built_in;
mod custom;
mod definitions;
mod unversioned;

use std::sync::Arc;

use pontoon_model::resource::{CUSTOM_RESOURCE_DEFINITIONS, Resource};
use pontoon_model::status::Status;

use crate::kind::Kind;
use crate::storage::Storage;

use built_in::BuiltIn;
use custom::Custom;
use definitions::Definitions;
use unversioned::Unversioned;

/// The kind of a resource; 404 if its definition is gone.
pub(crate) fn kind_of(
    storage: &Storage,
    resource: &'static Resource,
) -> Result<Arc<dyn Kind>, Status> {
    if resource.is_unversioned() {
        return Ok(Arc::new(Unversioned(resource)));
    }
    if resource.is_custom {
        let custom =
            storage.kinds().definition(resource).and_then(|found| Custom::new(resource, found));
        return Ok(Arc::new(custom.ok_or_else(Status::no_such_path)?));
    }
    let built_in = BuiltIn { resource };
    if resource == CUSTOM_RESOURCE_DEFINITIONS {
        return Ok(Arc::new(Definitions(built_in)));
    }
    Ok(Arc::new(built_in))
}
