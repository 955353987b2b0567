//! The resources of CustomResourceDefinitions. Objects and keys refer to their resource by
//! `&'static`, so these are never freed. They have only what is small and seldom changes, and equal
//! ones are made once: rewriting a definition, or deleting and creating it, takes no memory.

use std::collections::BTreeMap;

use super::{ALL, Resource, SCALE, status};

/// The most memory that the resources of all definitions take, including those that were deleted.
/// One version of a definition takes about a kilobyte.
const MAX_BYTES: usize = 64 << 20;

/// What the resources of a definition are made from.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CustomNames {
    pub group: String,
    pub kind: String,
    pub list_kind: String,
    pub singular: String,
    pub plural: String,
    pub short_names: Vec<String>,
    pub categories: Vec<String>,
    pub namespaced: bool,
    /// The served versions.
    pub versions: Vec<CustomVersion>,
}

/// A served version of a definition.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CustomVersion {
    pub name: String,
    pub has_status: bool,
    pub has_scale: bool,
    /// Paths such as `spec.color`.
    pub selectable_fields: Vec<String>,
}

impl CustomNames {
    /// A namespaced kind with the default names, and these versions without subresources.
    pub fn new(group: &str, kind: &str, plural: &str, versions: &[&str]) -> Self {
        let version = |name: &&str| CustomVersion { name: (*name).into(), ..Default::default() };
        Self {
            group: group.to_owned(),
            kind: kind.to_owned(),
            list_kind: format!("{kind}List"),
            singular: kind.to_lowercase(),
            plural: plural.to_owned(),
            namespaced: true,
            versions: versions.iter().map(version).collect(),
            ..Self::default()
        }
    }

    /// The names that stay the same for as long as a definition is established.
    fn unversioned(&self) -> Self {
        Self {
            namespaced: self.namespaced,
            ..Self::new(&self.group, &self.kind, &self.plural, &[])
        }
    }

    /// The names of one version.
    fn of(&self, version: &CustomVersion) -> Self {
        Self { versions: vec![version.clone()], ..self.clone() }
    }

    /// About how much memory a resource with these names takes, together with its entry.
    fn bytes(&self) -> usize {
        let own = [&self.group, &self.kind, &self.list_kind, &self.singular, &self.plural];
        let versions =
            self.versions.iter().flat_map(|v| v.selectable_fields.iter().chain([&v.name]));
        let texts =
            own.into_iter().chain(&self.short_names).chain(&self.categories).chain(versions);
        let texts: usize = texts.map(|text| 2 * (size_of::<String>() + text.len())).sum();
        size_of::<Resource>() + size_of::<Self>() + texts
    }

    /// Validation refuses all of this, but clients of etcd's API can store anything.
    fn check(&self) -> Result<(), UnservedKind> {
        let is_plain = |name: &String| {
            !name.is_empty()
                && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-.".contains(&b))
        };
        let own = [&self.group, &self.kind, &self.list_kind, &self.plural];
        let mut names = own.into_iter().chain(self.versions.iter().map(|version| &version.name));
        // The keys of the core group, and those that are not objects, have no dot in this place.
        if !self.group.contains('.') || !names.all(is_plain) {
            return Err(UnservedKind::InvalidName);
        }
        let mut in_group = ALL.iter().copied().filter(|built_in| built_in.group == self.group);
        match in_group.find(|built_in| built_in.plural == self.plural || built_in.kind == self.kind)
        {
            Some(built_in) => Err(UnservedKind::BuiltIn(built_in)),
            None => Ok(()),
        }
    }
}

/// The resources of a definition.
#[derive(Clone, Debug)]
pub struct CustomKind {
    /// The [unversioned](Resource::is_unversioned) resource.
    pub stored: &'static Resource,
    pub served: Vec<&'static Resource>,
}

/// Why a definition gets no resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnservedKind {
    #[error("its group, names or versions are invalid")]
    InvalidName,
    #[error("it has the plural name or the kind of the built-in resource {0}")]
    BuiltIn(&'static Resource),
    #[error(
        "the names of all definitions since this manager started take more than {} MiB; restart it",
        MAX_BYTES >> 20
    )]
    TooManyNames,
}

/// The custom resources that were made so far.
#[derive(Debug, Default)]
pub struct CustomResources {
    /// By names with one version, or with none for an unversioned resource.
    made: BTreeMap<CustomNames, &'static Resource>,
    bytes: usize,
}

impl CustomResources {
    /// The resources with these names: the same ones as the last time.
    pub fn intern(&mut self, names: &CustomNames) -> Result<CustomKind, UnservedKind> {
        names.check()?;
        let stored = self.resource(names.unversioned(), None)?;
        let served = names.versions.iter().map(|one| self.resource(names.of(one), Some(stored)));
        Ok(CustomKind { stored, served: served.collect::<Result<_, _>>()? })
    }

    fn resource(
        &mut self,
        names: CustomNames,
        stored_as: Option<&'static Resource>,
    ) -> Result<&'static Resource, UnservedKind> {
        if let Some(made) = self.made.get(&names) {
            return Ok(made);
        }
        if self.bytes + names.bytes() > MAX_BYTES {
            return Err(UnservedKind::TooManyNames);
        }
        self.bytes += names.bytes();
        let resource: &'static Resource = Box::leak(Box::new(make(&names, stored_as)));
        self.made.insert(names, resource);
        Ok(resource)
    }
}

fn make(names: &CustomNames, stored_as: Option<&'static Resource>) -> Resource {
    let none = CustomVersion::default();
    let served = names.versions.first().unwrap_or(&none);
    let (group, version, kind) = (leak(&names.group), leak(&served.name), leak(&names.kind));
    let api_version =
        if stored_as.is_some() { format!("{group}/{version}") } else { String::new() };
    let status = served.has_status.then(|| status(group, version, kind));
    let subresources = status.into_iter().chain(served.has_scale.then_some(SCALE));
    Resource {
        group,
        version,
        kind,
        singular: leak(&names.singular),
        plural: leak(&names.plural),
        short_names: leak_all(&names.short_names),
        categories: leak_all(&names.categories),
        namespaced: names.namespaced,
        subresources: Vec::from_iter(subresources).leak(),
        head: leak(&format!(r#"{{"apiVersion":"{api_version}","kind":"{kind}","metadata":{{"#)),
        is_custom: true,
        stored_as,
        custom_list_kind: Some(leak(&names.list_kind)),
        has_generation: true,
        status_metadata: &[],
        selectable_fields: leak_all(&served.selectable_fields),
        ..Resource::DEFAULTS
    }
}

fn leak(text: &str) -> &'static str {
    text.to_owned().leak()
}

fn leak_all(texts: &[String]) -> &'static [&'static str] {
    Vec::from_iter(texts.iter().map(|text| leak(text))).leak()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resource::INGRESSES;

    fn widgets(versions: &[&str]) -> CustomNames {
        CustomNames::new("example.com", "Widget", "widgets", versions)
    }

    #[test]
    fn a_rewritten_definition_takes_no_memory() {
        let mut resources = CustomResources::default();
        let first = resources.intern(&widgets(&["v1"])).unwrap();
        let other = CustomNames { short_names: vec!["w".into()], ..widgets(&["v1", "v2"]) };
        let second = resources.intern(&other).unwrap();
        assert!(std::ptr::eq(first.stored, second.stored), "informers go on");
        assert_eq!(second.served[0].short_names, ["w"]);
        assert_eq!(second.served[1].key(Some("n"), "a"), first.stored.key(Some("n"), "a"));
        let bytes = resources.bytes;
        let again = resources.intern(&widgets(&["v1"])).unwrap();
        resources.intern(&other).unwrap();
        assert!(std::ptr::eq(first.served[0], again.served[0]));
        assert_eq!(resources.bytes, bytes);
    }

    #[test]
    fn known_names_are_still_served_at_the_limit() {
        let mut resources = CustomResources::default();
        resources.intern(&widgets(&["v1"])).unwrap();
        resources.bytes = MAX_BYTES;
        assert_eq!(resources.intern(&widgets(&["v2"])).unwrap_err(), UnservedKind::TooManyNames);
        assert!(resources.intern(&widgets(&["v1"])).is_ok());
    }

    #[test]
    fn no_definition_gets_the_names_or_keys_of_a_built_in_kind() {
        let intern = |group: &str, kind: &str, plural: &str| {
            CustomResources::default().intern(&CustomNames::new(group, kind, plural, &["v9"])).err()
        };
        let built_in = Some(UnservedKind::BuiltIn(INGRESSES));
        assert_eq!(intern("networking.k8s.io", "Other", "ingresses"), built_in);
        assert_eq!(intern("networking.k8s.io", "Ingress", "others"), built_in);
        assert_eq!(intern("networking.k8s.io", "Other", "others"), None);
        for (group, kind, plural) in [
            ("core", "Other", "secrets"),
            ("networking.k8s.io", "Other", "ingresses/default"),
            ("example.com", "\"", "others"),
        ] {
            assert_eq!(intern(group, kind, plural), Some(UnservedKind::InvalidName), "{plural}");
        }
    }
}
