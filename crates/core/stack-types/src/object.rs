//! The Rust type of a kind that only Pontoon has, with a status.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{Metadata, NamespaceResourceScope, Resource};
use pontoon_model::pontoon_object::{PontoonObject, PontoonSpec};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};

/// An object of the kind with this specification and status.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct ObjectWithStatus<S, T> {
    pub metadata: ObjectMeta,
    pub spec: S,
    pub status: T,
}

impl<S: PontoonSpec, T> Resource for ObjectWithStatus<S, T> {
    const API_VERSION: &'static str = PontoonObject::<S>::API_VERSION;
    const GROUP: &'static str = PontoonObject::<S>::GROUP;
    const KIND: &'static str = S::KIND;
    const VERSION: &'static str = PontoonObject::<S>::VERSION;
    const URL_PATH_SEGMENT: &'static str = S::PLURAL;
    type Scope = NamespaceResourceScope;
}

impl<S: PontoonSpec, T> Metadata for ObjectWithStatus<S, T> {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

impl<S: PontoonSpec + Serialize, T: Serialize> Serialize for ObjectWithStatus<S, T> {
    fn serialize<W: Serializer>(&self, serializer: W) -> Result<W::Ok, W::Error> {
        let mut object = serializer.serialize_struct(S::KIND, 5)?;
        object.serialize_field("apiVersion", Self::API_VERSION)?;
        object.serialize_field("kind", S::KIND)?;
        object.serialize_field("metadata", &self.metadata)?;
        object.serialize_field("spec", &self.spec)?;
        object.serialize_field("status", &self.status)?;
        object.end()
    }
}

pontoon_codec::codecs! {
    crate => { Stack, StackDeployment }
}
