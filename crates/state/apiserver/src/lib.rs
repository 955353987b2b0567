//! API objects on the key-value store: create, update, patch, delete, list and watch with
//! Kubernetes' semantics, and admission. Apart from caches, all state is in the store.

mod additions;
mod admission;
mod aggregated;
mod allocation;
mod apply;
mod backends;
mod bind;
mod body;
mod bootstrap;
mod clock;
mod conversion;
mod create;
mod custom_kinds;
mod definitions;
mod delete;
mod error;
mod evict;
mod held;
pub mod history;
mod informer;
mod key_rotation;
mod kind;
mod kinds;
mod merge;
mod next_version;
mod object_ref;
mod objects;
mod options;
mod ownership;
mod patch;
mod pinned;
mod provided;
mod quota;
mod quota_locks;
mod read;
mod rewrite;
mod scale;
mod status;
mod storage;
mod subresource;
mod together;
mod typed;
mod update;
mod volume_location;
mod writer;

pub use admission::client::{AdmissionNotes, ClientRequest};
pub use admission::node_labels::check_node_labels;
pub use admission::plugin::{AdmissionPlugin, AdmissionRequest, BuiltInMutation};
pub use admission::time_zone::load_time_zone;
pub use aggregated::{AggregatedObjects, AggregatedRead, AggregatedServers};
pub use allocation::POD_RANGES_PREFIX;
pub use allocation::allocator::Allocator;
pub use allocation::ranges::{ClusterListener, ServiceRanges};
pub use backends::{AddressCheck, ServiceBackends, pod_address};
pub use bind::PodBinding;
pub use body::strict_decoding_error;
pub use conversion::ConversionWebhooks;
pub use custom_kinds::Kinds;
pub use held::unless_held;
pub use informer::{Informer, InformerUpdate, ObjectChange};
pub use key_rotation::KeyRotation;
pub use object_ref::ObjectRef;
pub use objects::Objects;
pub use options::{
    Configuration, DeleteOptions, EvictOptions, FieldValidation, ListOptions, Patch, Propagation,
    VersionMatch, WatchOptions, WriteOptions, WrittenPart,
};
pub use pontoon_admission::Operation;
pub use quota::Quotas;
pub use storage::encryption::{
    EncryptionError, SECRETS_ENCRYPTION, SecretsEncryption, SecretsKey, SecretsKeyring, key_id_of,
};
pub use storage::list::{DamagedObject, List};
pub use storage::watch::{ObjectWatch, WatchEvent};

#[cfg(test)]
mod tests;
