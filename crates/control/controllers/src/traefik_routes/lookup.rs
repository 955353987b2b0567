//! Finds the objects that a source refers to, and records them as its dependencies.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_model::ingress_label::quoted;
use pontoon_model::object::Object;
use pontoon_model::resource::SERVICES;
use pontoon_model::traefik::GROUPS;
use serde::Deserialize;
use serde_json::Value;

use super::chart_config::InvalidValues;
use crate::entry_points::EntryPoints;

/// The provider in the qualified name of a custom resource.
const PROVIDER: &str = "@kubernetescrd";
/// The longest `NAMESPACE-NAME`.
const QUALIFIED_MAX: usize = 63 + 1 + 253;

/// How a Traefik object names another.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Reference {
    /// A plain name, or `NAMESPACE-NAME@kubernetescrd`.
    pub name: String,
    pub namespace: Option<String>,
}

impl Reference {
    pub(super) fn named(name: &str) -> Self {
        Self { name: name.trim().to_owned(), namespace: None }
    }
}

/// An object that was found.
pub(super) struct Found {
    pub namespace: String,
    pub spec: Value,
}

/// The state of one source's translation.
pub(super) struct Lookup<'c> {
    pub cache: &'c Cache,
    /// The namespace of the source.
    pub namespace: &'c str,
    /// The objects that were asked for since the previous router.
    pub used: BTreeSet<String>,
    /// What has no effect, but doesn't close a route.
    pub notes: BTreeSet<String>,
    /// What applies to all routers of the source.
    pub entry_points: Result<EntryPoints, InvalidValues>,
}

impl<'c> Lookup<'c> {
    pub(super) fn new(cache: &'c Cache, namespace: &'c str) -> Self {
        let entry_points = Ok(EntryPoints::default());
        Self { cache, namespace, used: BTreeSet::new(), notes: BTreeSet::new(), entry_points }
    }

    pub(super) fn note(&mut self, text: impl Into<String>) {
        self.notes.insert(text.into());
    }

    pub(super) fn service(&mut self, namespace: &str, name: &str) -> Option<&'c Arc<Service>> {
        if namespace.len() + name.len() < QUALIFIED_MAX {
            self.used.insert(dependency(SERVICES.plural, namespace, name));
        }
        self.cache.get::<Service>(Some(namespace), name)
    }

    /// The object that a custom resource in the namespace `from` refers to. As on k3s, it must be
    /// in the same namespace. An error completes "the Middleware NAME".
    pub(super) fn referenced(
        &mut self,
        plural: &str,
        from: &str,
        reference: &Reference,
    ) -> Result<Found, String> {
        let found = self.anywhere(plural, from, reference)?;
        if found.namespace != from {
            return Err(format!("is in another namespace; copy it to {from}"));
        }
        Ok(found)
    }

    /// The same for an annotation, which Traefik lets refer to any namespace.
    pub(super) fn anywhere(
        &mut self,
        plural: &str,
        from: &str,
        reference: &Reference,
    ) -> Result<Found, String> {
        let name = reference.name.as_str();
        let namespace =
            reference.namespace.as_deref().filter(|one| !one.is_empty()).unwrap_or(from);
        let qualified = name.strip_suffix(PROVIDER);
        let id = qualified.map_or_else(|| format!("{namespace}-{name}"), str::to_owned);
        if id.contains('@') || id.len() > QUALIFIED_MAX {
            return Err("isn't a custom resource; define it as one, and refer to that".to_owned());
        }
        self.used.insert(format!("{plural}/{id}"));

        let mut found: Vec<Found> = match qualified {
            None => self.get(plural, namespace, name).into_iter().collect(),
            Some(id) => {
                let splits = id.match_indices('-').map(|(at, _)| (&id[..at], &id[at + 1..]));
                splits.filter_map(|(namespace, name)| self.get(plural, namespace, name)).collect()
            }
        };
        // Another namespace must not be able to replace an object, or to close its routes.
        if found.iter().any(|one| one.namespace == from) {
            found.retain(|one| one.namespace == from);
        }
        match (found.pop(), found.pop()) {
            (Some(one), None) => Ok(one),
            (None, _) if qualified.is_some() && self.get(plural, from, &id).is_some() => {
                Err(format!("lacks its namespace; write {from}-{id}{PROVIDER}"))
            }
            (None, _) => Err("doesn't exist; create it".to_owned()),
            (Some(one), Some(other)) => Err(format!(
                "matches objects in the namespaces {} and {}; rename one",
                quoted(&other.namespace),
                quoted(&one.namespace)
            )),
        }
    }

    fn get(&self, plural: &str, namespace: &str, name: &str) -> Option<Found> {
        let kinds =
            GROUPS.into_iter().filter_map(|group| self.cache.registry.custom(group, plural));
        let mut entries =
            kinds.filter_map(|kind| self.cache.entry(&Key::new(kind, Some(namespace), name)));
        Some(Found { namespace: namespace.to_owned(), spec: spec_of(&entries.next()?.object) })
    }
}

/// How a generated Ingress names an object that it depends on.
pub(super) fn dependency(plural: &str, namespace: &str, name: &str) -> String {
    format!("{plural}/{namespace}-{name}")
}

/// The objects of a Traefik kind in both groups.
pub(super) fn all<'c>(
    cache: &'c Cache,
    plural: &'static str,
) -> impl Iterator<Item = (&'c Key, &'c Arc<CachedObject>)> {
    let kinds = GROUPS.into_iter().filter_map(move |group| cache.registry.custom(group, plural));
    kinds.flat_map(move |kind| cache.entries(kind, None))
}

pub(super) fn spec_of(object: &Object) -> Value {
    let spec = object.value().ok().and_then(|mut value| value.get_mut("spec").map(Value::take));
    spec.unwrap_or_default()
}

/// Whether a field has a value that asks for something.
pub(super) fn is_set(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => fields.values().any(is_set),
        Value::Bool(true) | Value::Number(_) => true,
    }
}

/// The names of the fields of an object that are set.
pub(super) fn set_fields(object: &Value) -> impl Iterator<Item = &str> {
    let fields = object.as_object().into_iter().flatten();
    fields.filter(|(_, value)| is_set(value)).map(|(name, _)| name.as_str())
}
