//! An object in the cache: its JSON, and its decoded value. The kinds that `cached!` lists below are
//! decoded when they arrive, and others on first use.

use std::any::Any;
use std::sync::{Arc, OnceLock};

use k8s_openapi::api::apps::v1::{
    ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet,
};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{
    Endpoints, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod,
    ReplicationController, ResourceQuota, Service, ServiceAccount,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass, NetworkPolicy};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::ClusterRole;
use k8s_openapi::api::storage::v1::{
    CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment,
};
use pontoon_crd::Definition;
use pontoon_model::object::{BadObject, Meta, Object};
use pontoon_model::postgres_pair::PostgresPair;
use pontoon_model::resource::{CUSTOM_RESOURCE_DEFINITIONS, STACKS, Typed};
use pontoon_model::stack::StackSummary;
use pontoon_model::task_record::TaskRecord;
use serde_json::value::RawValue;

use crate::gateway::GatewayObject;
use crate::key::Key;

/// A stored object that is not valid for its kind.
#[derive(Debug, thiserror::Error)]
#[error("add {key} to the controllers' cache: {source}")]
pub struct InvalidObject {
    pub key: Key,
    pub source: BadObject,
}

/// An object in the cache.
#[derive(Clone, Debug)]
pub struct CachedObject {
    pub object: Object,
    decoded: Decoded,
    /// An `Arc<K>` of a kind that `cached!` doesn't list. `None` if it can't be decoded.
    decoded_later: OnceLock<Option<Arc<dyn Any + Send + Sync>>>,
    shared_json: OnceLock<Option<Arc<RawValue>>>,
    spec_digest: OnceLock<u64>,
}

impl CachedObject {
    /// Decodes an object; its typed metadata gets the resourceVersion.
    pub fn read(key: &Key, object: Object) -> Result<Self, InvalidObject> {
        let decoded = Decoded::read(key, &object)?;
        Ok(Self::new(object, decoded))
    }

    fn new(object: Object, decoded: Decoded) -> Self {
        Self {
            object: object.detached(),
            decoded,
            decoded_later: OnceLock::new(),
            shared_json: OnceLock::new(),
            spec_digest: OnceLock::new(),
        }
    }

    /// The same entry with another copy of its object.
    pub(crate) fn with_copy(&self, object: Object) -> Self {
        Self { object: object.detached(), ..self.clone() }
    }

    /// The same as [`CachedObject::read`] for a later version of this object, but faster for pods,
    /// and for a route with a new status. The same generation keeps its [digest](Self::spec_digest).
    pub fn read_update(&self, key: &Key, object: Object) -> Result<Self, InvalidObject> {
        let (old, new) = (self.meta(), &object.meta);
        let is_same_generation = (&old.uid, old.generation) == (&new.uid, new.generation);
        if self.gateway().is_some() && is_same_generation {
            return Ok(Self::new(object, self.decoded.clone()));
        }
        let Some(old) = self.get::<Pod>() else {
            let mut entry = Self::read(key, object)?;
            if is_same_generation {
                entry.spec_digest = self.spec_digest.clone();
            }
            return Ok(entry);
        };
        let pod = object.typed_pod(&self.object, old).map(Arc::new);
        let pod = pod.map_err(|source| InvalidObject { key: key.clone(), source })?;
        Ok(Self::new(object, Decoded::Pod(pod)))
    }

    /// The metadata.
    pub fn meta(&self) -> &Meta {
        &self.object.meta
    }

    /// The decoded object, if it is of the kind `K`. For a kind that is decoded on first use, such
    /// as a Stack, also `None` if that fails. Before you delete anything because such an object is
    /// missing, look for its [entry](crate::Cache::entry).
    pub fn get<K: Cached>(&self) -> Option<&Arc<K>> {
        match self.decoded.listed() {
            Some(decoded) => decoded.downcast_ref(),
            None if self.object.resource == K::RESOURCE => self.decode_once(),
            None => None,
        }
    }

    fn decode_once<K: Cached>(&self) -> Option<&Arc<K>> {
        let decoded = self.decoded_later.get_or_init(|| {
            let typed = self.object.typed_to_keep::<K>().inspect_err(|error| {
                let key = Key::of(&self.object);
                tracing::warn!(%key, %error, "a stored object cannot be decoded");
            });
            let typed: Arc<K> = Arc::new(typed.ok()?);
            let erased: Arc<dyn Any + Send + Sync> = Arc::new(typed);
            Some(erased)
        });
        decoded.as_deref()?.downcast_ref()
    }

    /// What controllers read of a Stack.
    pub fn stack_summary(&self) -> Option<&StackSummary> {
        match &self.decoded {
            Decoded::Stack(summary) => Some(summary),
            _ => None,
        }
    }

    /// The names, versions and conditions of a CustomResourceDefinition. Its schemas are not
    /// decoded.
    pub fn definition(&self) -> Option<&Arc<Definition>> {
        match &self.decoded {
            Decoded::Definition(definition) => Some(definition),
            _ => None,
        }
    }

    /// The specification of an object of Gateway API.
    pub fn gateway(&self) -> Option<&GatewayObject> {
        match &self.decoded {
            Decoded::Gateway(object) => Some(object),
            _ => None,
        }
    }

    /// The JSON that all nodes receive of this object, encoded on first use. `None` if it cannot be
    /// encoded. All callers must encode it in the same way.
    pub fn shared_json(
        &self,
        encode: impl FnOnce(&Self) -> Option<Arc<RawValue>>,
    ) -> Option<Arc<RawValue>> {
        self.shared_json.get_or_init(|| encode(self)).clone()
    }

    /// A digest of the specification of an object that has a generation, computed on first use. All
    /// callers must compute it in the same way.
    pub fn spec_digest(&self, compute: impl FnOnce(&Self) -> u64) -> u64 {
        *self.spec_digest.get_or_init(|| compute(self))
    }

    /// Whether another version of the object has the same specification.
    pub fn has_same_spec(&self, other: &Self) -> bool {
        let deployments = self.get::<Deployment>().zip(other.get::<Deployment>());
        // The generation of a Deployment also counts the changes of its annotations.
        self.meta().generation == other.meta().generation
            || deployments.is_some_and(|(this, other)| this.spec == other.spec)
    }

    /// The uid of the object's controller.
    pub fn controller(&self) -> Option<&str> {
        self.meta().controller().map(|o| o.uid.as_str())
    }
}

fn decode<K: Typed + Clone>(key: &Key, object: &Object) -> Result<Arc<K>, InvalidObject> {
    let invalid_object = |source| InvalidObject { key: key.clone(), source };
    object.typed_to_keep().map(Arc::new).map_err(invalid_object)
}

/// The result of decoding only a part of an object.
fn part<T>(
    key: &Key,
    object: &Object,
    parsed: Result<T, impl ToString>,
) -> Result<Arc<T>, InvalidObject> {
    parsed.map(Arc::new).map_err(|error| {
        let (kind, bytes, reason) = (key.resource.kind, object.stored().len(), error.to_string());
        InvalidObject { key: key.clone(), source: BadObject { kind, bytes, reason } }
    })
}

/// A kind that the cache can decode.
pub trait Cached: Typed + Clone {}

impl<K: Typed + Clone> Cached for K {}

/// Declares the kinds that are decoded when they arrive.
macro_rules! cached {
    ($($kind:ident,)*) => {
        /// The decoded value of an object, with a variant for each kind.
        #[derive(Clone, Debug)]
        enum Decoded {
            $($kind(Arc<$kind>),)*
            Definition(Arc<Definition>),
            Gateway(Arc<GatewayObject>),
            Stack(Arc<StackSummary>),
            /// An object of another kind, of which reconcilers only read the metadata.
            MetadataOnly,
        }

        impl Decoded {
            fn read(key: &Key, object: &Object) -> Result<Self, InvalidObject> {
                $(if key.is($kind::RESOURCE) {
                    return Ok(Self::$kind(decode(key, object)?));
                })*
                if key.is(CUSTOM_RESOURCE_DEFINITIONS) {
                    let definition = Definition::parse(&object.stored());
                    return Ok(Self::Definition(part(key, object, definition)?));
                }
                if key.is(STACKS) {
                    let summary = serde_json::from_slice::<StackSummary>(&object.stored());
                    return Ok(Self::Stack(part(key, object, summary)?));
                }
                let gateway = GatewayObject::read(key, object).map(Arc::new);
                Ok(gateway.map_or(Self::MetadataOnly, Self::Gateway))
            }

            /// The `Arc<K>` of a listed kind.
            fn listed(&self) -> Option<&dyn Any> {
                match self {
                    $(Self::$kind(value) => Some(value),)*
                    _ => None,
                }
            }
        }
    };
}

cached! {
    Pod,
    Node,
    Lease,
    Namespace,
    Service,
    ServiceAccount,
    Endpoints,
    EndpointSlice,
    Ingress,
    IngressClass,
    NetworkPolicy,
    Deployment,
    ReplicaSet,
    DaemonSet,
    StatefulSet,
    ReplicationController,
    Job,
    CronJob,
    ControllerRevision,
    ClusterRole,
    PersistentVolume,
    PersistentVolumeClaim,
    StorageClass,
    CSIDriver,
    CSINode,
    CSIStorageCapacity,
    VolumeAttachment,
    PodDisruptionBudget,
    HorizontalPodAutoscaler,
    ResourceQuota,
    TaskRecord,
    PostgresPair,
}

#[cfg(test)]
mod tests {
    use pontoon_model::resource::REPLICA_SETS;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_digest_is_computed_once_for_each_generation() {
        let key = Key::new(REPLICA_SETS, Some("n"), "a");
        let version = |uid: &str, generation: i64| {
            let meta = json!({"namespace": "n", "name": "a", "uid": uid, "generation": generation});
            let set = json!({"metadata": meta, "spec": {"selector": {}}});
            Object::from_value(REPLICA_SETS, set, 1).unwrap()
        };
        let mut entry = CachedObject::read(&key, version("u", 1)).unwrap();
        let mut computed = 0;

        let digests =
            [("u", 1), ("u", 1), ("u", 2), ("u", 2), ("v", 2)].map(|(uid, generation)| {
                entry = entry.read_update(&key, version(uid, generation)).unwrap();
                entry.spec_digest(|_| {
                    computed += 1;
                    computed
                })
            });

        assert_eq!(digests, [1, 1, 2, 2, 3]);
    }
}
