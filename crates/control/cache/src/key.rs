//! Identifies an object by resource, namespace and name.

use std::fmt;

use k8s_openapi::api::core::v1::Pod;
use pontoon_model::object::Object;
use pontoon_model::resource::{PODS, Resource};

/// The key of an object. Keys are ordered by resource, namespace and name, so that the objects of a
/// resource in a namespace are a range.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    pub resource: &'static Resource,
    /// `None` for cluster-scoped objects.
    pub namespace: Option<String>,
    pub name: String,
}

impl Key {
    pub fn new(resource: &'static Resource, namespace: Option<&str>, name: &str) -> Self {
        Self { resource, namespace: namespace.map(str::to_owned), name: name.to_owned() }
    }

    /// The key of this object.
    pub fn of(object: &Object) -> Self {
        Self::new(object.resource, object.meta.namespace.as_deref(), &object.meta.name)
    }

    /// The key of this pod.
    pub fn of_pod(pod: &Pod) -> Self {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        Self::new(PODS, pod.metadata.namespace.as_deref(), name)
    }

    /// The namespace; empty for cluster-scoped objects.
    pub fn namespace(&self) -> &str {
        self.namespace.as_deref().unwrap_or_default()
    }

    /// Whether the object is of this resource.
    pub fn is(&self, resource: &Resource) -> bool {
        self.resource == resource
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.namespace {
            Some(namespace) => write!(f, "{}/{namespace}/{}", self.resource.plural, self.name),
            None => write!(f, "{}/{}", self.resource.plural, self.name),
        }
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
