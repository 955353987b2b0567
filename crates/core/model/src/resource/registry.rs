//! The resources that a cluster serves.

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeMap;
use std::sync::Arc;

use super::{ALL, CustomKind, Resource};

/// The resources of a cluster: the built-in ones, and those of its CustomResourceDefinitions. It is
/// immutable, and clones are cheap.
#[derive(Clone, Debug)]
pub struct ResourceRegistry {
    inner: Arc<Indexed>,
}

#[derive(Debug, Default)]
struct Indexed {
    served: Vec<&'static Resource>,
    stored: Vec<&'static Resource>,
    groups: BTreeMap<&'static str, Group>,
}

#[derive(Debug, Default)]
struct Group {
    /// The served versions, the preferred one first.
    versions: Vec<&'static str>,
    /// The served versions of each resource by its plural name, the preferred one first.
    served: BTreeMap<&'static str, Vec<&'static Resource>>,
    /// The resource of each kind. That of a custom kind is unversioned.
    kinds: BTreeMap<&'static str, &'static Resource>,
    /// The unversioned resources by their plural names.
    custom: BTreeMap<&'static str, &'static Resource>,
}

impl Indexed {
    fn serve(&mut self, resource: &'static Resource) {
        self.served.push(resource);
        let group = self.groups.entry(resource.group).or_default();
        if let Err(at) = group.versions.binary_search_by(|v| compare_versions(v, resource.version))
        {
            group.versions.insert(at, resource.version);
        }
        let versions = group.served.entry(resource.plural).or_default();
        versions.push(resource);
        versions.sort_by(|a, b| compare_versions(a.version, b.version));
    }
}

impl Default for ResourceRegistry {
    /// The built-in resources.
    fn default() -> Self {
        Self::with_custom([])
    }
}

impl ResourceRegistry {
    /// The built-in resources and these. Of two in a group with the same plural name or kind, the
    /// later one is left out.
    pub fn with_custom<'k>(custom: impl IntoIterator<Item = &'k CustomKind>) -> Self {
        let mut all = Indexed::default();
        for &resource in ALL {
            all.serve(resource);
            all.groups
                .entry(resource.group)
                .or_default()
                .kinds
                .entry(resource.kind)
                .or_insert(resource);
            all.stored.extend(resource.storage_version.is_none().then_some(resource));
        }
        for CustomKind { stored, served } in custom {
            let group = all.groups.entry(stored.group).or_default();
            if group.kinds.contains_key(stored.kind) || group.custom.contains_key(stored.plural) {
                continue;
            }
            group.kinds.insert(stored.kind, stored);
            group.custom.insert(stored.plural, stored);
            all.stored.push(stored);
            served.iter().for_each(|version| all.serve(version));
        }
        Self { inner: Arc::new(all) }
    }

    /// All resources that clients can use, the built-in ones first.
    pub fn iter(&self) -> impl Iterator<Item = &'static Resource> + '_ {
        self.inner.served.iter().copied()
    }

    /// The resources as which objects are stored. Each object belongs to one of them. Those of
    /// custom kinds are [unversioned](Resource::is_unversioned).
    pub fn stored(&self) -> impl Iterator<Item = &'static Resource> + '_ {
        self.inner.stored.iter().copied()
    }

    /// The stored resources that managers keep in their watch cache: all except events, which are
    /// written most often, and which no controller reads.
    pub fn cached(&self) -> impl Iterator<Item = &'static Resource> + '_ {
        self.stored().filter(|resource| !resource.expires)
    }

    /// The groups that have a served version, in alphabetical order. The core group is empty.
    pub fn groups(&self) -> impl Iterator<Item = &'static str> + '_ {
        let served = self.inner.groups.iter().filter(|(_, group)| !group.versions.is_empty());
        served.map(|(name, _)| *name)
    }

    /// The served versions of a group, the preferred one first.
    pub fn versions(&self, group: &str) -> &[&'static str] {
        self.inner.groups.get(group).map_or(&[], |group| &group.versions)
    }

    /// The resources of a version of a group, ordered by their plural names.
    pub fn in_version(
        &self,
        group: &str,
        version: &str,
    ) -> impl Iterator<Item = &'static Resource> {
        let all = self.inner.groups.get(group).into_iter().flat_map(|group| group.served.values());
        all.flatten().copied().filter(move |resource| resource.version == version)
    }

    /// The served versions of a resource, the preferred one first.
    pub fn versions_of(&self, group: &str, plural: &str) -> &[&'static Resource] {
        let found = self.inner.groups.get(group).and_then(|group| group.served.get(plural));
        found.map_or(&[], Vec::as_slice)
    }

    /// A resource by group (empty for core) and plural name, in its preferred version.
    pub fn find(&self, group: &str, plural: &str) -> Option<&'static Resource> {
        self.versions_of(group, plural).first().copied()
    }

    /// A resource in one version.
    pub fn find_version(
        &self,
        group: &str,
        version: &str,
        plural: &str,
    ) -> Option<&'static Resource> {
        self.versions_of(group, plural).iter().copied().find(|found| found.version == version)
    }

    /// A resource by `apiVersion` and `kind`.
    pub fn of_kind(&self, api_version: &str, kind: &str) -> Option<&'static Resource> {
        let (group, version) = split_api_version(api_version)?;
        self.find_version(group, version, self.inner.groups.get(group)?.kinds.get(kind)?.plural)
    }

    /// The resource as which the objects of a kind are stored. The version does not matter: an
    /// owner reference outlives the version in which it was written.
    pub fn stored_of_kind(&self, api_version: &str, kind: &str) -> Option<&'static Resource> {
        let (group, _) = split_api_version(api_version)?;
        let resource = *self.inner.groups.get(group)?.kinds.get(kind)?;
        Some(resource.storage_version.as_ref().map_or(resource, |version| version.resource))
    }

    /// The unversioned resource of a custom kind, even if none of its versions is served.
    pub fn custom(&self, group: &str, plural: &str) -> Option<&'static Resource> {
        self.inner.groups.get(group)?.custom.get(plural).copied()
    }

    /// Whether this is one of the unversioned resources. One with the same names but another kind
    /// or scope is that of an earlier definition.
    pub fn has_custom(&self, resource: &Resource) -> bool {
        self.custom(resource.group, resource.plural).is_some_and(|own| std::ptr::eq(own, resource))
    }

    /// Whether both are clones of the same registry. Each change of what a definition serves, such
    /// as its schema, makes another one.
    #[must_use]
    pub fn ptr_eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.inner, &other.inner)
    }
}

/// The group and the version in `apps/v1` or `v1`.
fn split_api_version(api_version: &str) -> Option<(&str, &str)> {
    match api_version.split_once('/') {
        Some(("", _)) => None,
        Some(parts) => Some(parts),
        None => (!api_version.is_empty()).then_some(("", api_version)),
    }
}

/// Kubernetes' order of versions, the preferred one first: stable, beta and alpha versions, each by
/// falling number, and then other names alphabetically.
pub fn compare_versions(a: &str, b: &str) -> Ordering {
    let rank = |name| (Reverse(maturity(name)), name);
    rank(a).cmp(&rank(b))
}

/// The stage and the two numbers of a version such as `v2beta1`.
fn maturity(version: &str) -> Option<(u8, u64, u64)> {
    let number = |text: &str| text.parse().ok().filter(|_| !text.starts_with('+'));
    let numbers = version.strip_prefix('v')?;
    for (stage, word) in [(0, "alpha"), (1, "beta")] {
        if let Some((major, minor)) = numbers.split_once(word) {
            return Some((stage, number(major)?, number(minor)?));
        }
    }
    Some((2, number(numbers)?, 0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resource::{AUTOSCALERS, CustomNames, CustomResources, EVENTS};

    fn custom(kind: &str, plural: &str, versions: &[&str]) -> CustomKind {
        let names = CustomNames::new("example.com", kind, plural, versions);
        CustomResources::default().intern(&names).unwrap()
    }

    #[test]
    fn resources_are_found_by_name_and_by_kind() {
        let registry = ResourceRegistry::default();
        for r in ALL {
            assert_eq!(registry.find_version(r.group, r.version, r.plural), Some(*r));
            assert_eq!(registry.of_kind(&r.api_version(), r.kind), Some(*r));
            assert!(registry.in_version(r.group, r.version).any(|found| found == *r));
        }
        assert!(registry.iter().eq(ALL.iter().copied()));
        assert_eq!(registry.find("apps", "pods"), None);
        assert_eq!(registry.of_kind("/v1", "Pod"), None);
        assert_eq!(registry.find("autoscaling", AUTOSCALERS.plural), Some(AUTOSCALERS));
        assert_eq!(registry.stored_of_kind("events.k8s.io/v1", "Event"), Some(EVENTS));
    }

    #[test]
    fn a_custom_kind_is_stored_once_and_served_in_each_version() {
        let widgets = custom("Widget", "widgets", &["v1beta1", "v1"]);
        let (rival, unserved) = (custom("Widget", "others", &["v2"]), custom("Old", "olds", &[]));
        let registry = ResourceRegistry::with_custom([&widgets, &rival, &unserved]);
        assert_eq!(registry.versions("example.com"), ["v1", "v1beta1"]);
        assert_eq!(registry.find("example.com", "widgets"), Some(widgets.served[1]));
        assert_eq!(registry.of_kind("example.com/v1beta1", "Widget"), Some(widgets.served[0]));
        assert_eq!(registry.of_kind("example.com/", "Widget"), None);
        assert_eq!(registry.stored_of_kind("example.com/v0", "Widget"), Some(widgets.stored));
        assert!(registry.stored().filter(|r| r.is_custom).eq([widgets.stored, unserved.stored]));
        assert!(registry.has_custom(unserved.stored) && !registry.has_custom(rival.stored));
        assert!(!ResourceRegistry::with_custom([&unserved]).groups().any(|g| g == "example.com"));
    }

    #[test]
    fn versions_are_ordered_by_maturity() {
        let ordered = "v12 v3 v1 v7beta1 v1beta10 v1beta2 v9alpha1 v1alpha3 a10 a2 v1beta";
        let mut versions: Vec<&str> = ordered.split(' ').rev().collect();
        versions.sort_by(|a, b| compare_versions(a, b));
        assert_eq!(versions.join(" "), ordered);
    }
}
