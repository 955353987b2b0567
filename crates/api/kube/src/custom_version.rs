//! [`CustomVersion`]: what the definition of a custom resource says about one of its versions.

use std::sync::Arc;

use pontoon_apiserver::Objects;
use pontoon_crd::{Definition, Version};
use pontoon_model::resource::Resource;

/// A served version of a custom resource, with its definition at one moment.
#[derive(Clone)]
pub(crate) struct CustomVersion {
    pub resource: &'static Resource,
    pub definition: Arc<Definition>,
    /// The position of the version in the definition.
    index: usize,
}

impl CustomVersion {
    /// `None` for a built-in resource, and for one whose definition has just been deleted.
    pub(crate) fn of(objects: &Objects, resource: &'static Resource) -> Option<CustomVersion> {
        let definition = objects.kinds().definition(resource)?;
        let index = definition.versions.iter().position(|one| one.name == resource.version)?;
        Some(CustomVersion { resource, definition, index })
    }

    pub(crate) fn version(&self) -> &Version {
        &self.definition.versions[self.index]
    }

    /// The warning for each request, if the version is deprecated.
    pub(crate) fn deprecation_warning(&self) -> Option<String> {
        self.definition.deprecation_warning(self.version())
    }
}
