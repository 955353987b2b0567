//! [`GroupVersion`]: the kinds that a document describes.

use std::hash::{Hash, Hasher};

use pontoon_apiserver::Objects;
use pontoon_model::resource::{Resource, ResourceRegistry};

use crate::custom_version::CustomVersion;
use crate::discovery;

/// The kinds of a group version at one moment, so that a document fits its hash.
pub(crate) struct GroupVersion {
    pub(super) group: String,
    pub(super) version: String,
    pub(super) built_in: Vec<&'static Resource>,
    pub(super) custom: Vec<CustomVersion>,
}

impl GroupVersion {
    pub(crate) fn of(
        objects: &Objects,
        registry: &ResourceRegistry,
        group: &str,
        version: &str,
    ) -> GroupVersion {
        let resources = || registry.in_version(group, version);
        GroupVersion {
            group: group.to_owned(),
            version: version.to_owned(),
            built_in: resources().filter(|resource| !resource.is_custom).collect(),
            custom: resources()
                .filter_map(|resource| CustomVersion::of(objects, resource))
                .collect(),
        }
    }

    pub(crate) fn all(objects: &Objects, registry: &ResourceRegistry) -> Vec<GroupVersion> {
        let of_group = |group| {
            let versions = discovery::versions_of(registry, group).into_iter();
            versions.map(move |version| GroupVersion::of(objects, registry, group, version))
        };
        discovery::group_names(registry).into_iter().flat_map(of_group).collect()
    }

    pub(super) fn resources(&self) -> impl Iterator<Item = &'static Resource> {
        self.built_in.iter().copied().chain(self.custom.iter().map(|kind| kind.resource))
    }

    /// `api/v1` or `apis/apps/v1`.
    pub(super) fn path(&self) -> String {
        match self.group.as_str() {
            "" => format!("api/{}", self.version),
            group => format!("apis/{group}/{}", self.version),
        }
    }
}

impl Hash for GroupVersion {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.group, &self.version, &self.built_in).hash(state);
        for CustomVersion { definition, .. } in &self.custom {
            // The generation counts each change of the specification.
            (&definition.uid, definition.generation, &definition.accepted_names).hash(state);
        }
    }
}
