//! The Rust types of the kinds that only Pontoon has, and `k8s-openapi` does not.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{Metadata, NamespaceResourceScope, Resource};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};

/// An object of the kind with this specification.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct PontoonObject<S> {
    pub metadata: ObjectMeta,
    pub spec: S,
}

/// The specification of a kind.
pub trait PontoonSpec {
    const KIND: &'static str;
    /// The kind's name in paths.
    const PLURAL: &'static str;
}

impl<S: PontoonSpec> Resource for PontoonObject<S> {
    const API_VERSION: &'static str = "pontoon.io/v1";
    const GROUP: &'static str = "pontoon.io";
    const KIND: &'static str = S::KIND;
    const VERSION: &'static str = "v1";
    const URL_PATH_SEGMENT: &'static str = S::PLURAL;
    type Scope = NamespaceResourceScope;
}

impl<S: PontoonSpec> Metadata for PontoonObject<S> {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

impl<S: PontoonSpec + Serialize> Serialize for PontoonObject<S> {
    fn serialize<T: Serializer>(&self, serializer: T) -> Result<T::Ok, T::Error> {
        let mut object = serializer.serialize_struct(S::KIND, 4)?;
        object.serialize_field("apiVersion", Self::API_VERSION)?;
        object.serialize_field("kind", S::KIND)?;
        object.serialize_field("metadata", &self.metadata)?;
        object.serialize_field("spec", &self.spec)?;
        object.end()
    }
}
