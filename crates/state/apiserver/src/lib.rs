//! API objects on the key-value store: create, update, patch, delete, list and watch with
//! Kubernetes' semantics, and admission. Apart from caches, all state is in the store.

mod account;
mod added_hosts;
mod additions;
mod admission;
mod aggregated;
mod allocation;
mod allocator;
mod apply;
mod backends;
mod bind;
mod body;
mod bootstrap;
mod caller;
mod chain;
mod change;
mod client;
mod clock;
mod conversion;
mod create;
mod custom_kinds;
mod definitions;
mod delete;
mod encryption;
mod error;
mod event_lease;
mod evict;
mod external_ips;
mod held;
mod informer;
mod insert;
mod interception;
mod kind;
mod kinds;
mod list;
mod merge;
mod namespace;
mod networks;
mod next_version;
mod object_ref;
mod objects;
mod options;
mod ownership;
mod patch;
mod pinned;
mod plugin;
mod pod_security;
mod quota;
mod quota_locks;
mod ranges;
mod read;
mod record;
mod scale;
mod secrets;
mod service;
mod sign_in_settings;
mod status;
mod steps;
mod storage;
mod subresource;
mod time_zone;
mod together;
mod token;
mod typed;
mod update;
mod volume_location;
mod volumes;
mod watch;
mod watch_cache;

pub use account::TOKENS_PROTOCOL;
pub use admission::TRAFFIC_PROTOCOL;
pub use aggregated::{AggregatedObjects, AggregatedRead, AggregatedServers};
pub use allocator::Allocator;
pub use backends::{AddressCheck, ServiceBackends, pod_address};
pub use bind::PodBinding;
pub use body::strict_decoding_error;
pub use client::{AdmissionNotes, ClientRequest};
pub use conversion::ConversionWebhooks;
pub use custom_kinds::Kinds;
pub use encryption::{
    EncryptionError, SECRETS_ENCRYPTION, SecretsEncryption, SecretsKey, SecretsKeyring, key_id_of,
};
pub use held::unless_held;
pub use informer::{Informer, InformerUpdate, ObjectChange};
pub use list::{DamagedObject, List};
pub use networks::DOCKER_PROTOCOL;
pub use object_ref::ObjectRef;
pub use objects::Objects;
pub use options::{
    Configuration, DeleteOptions, EvictOptions, FieldValidation, ListOptions, Patch, Propagation,
    VersionMatch, WatchOptions, WriteOptions, WrittenPart,
};
pub use plugin::{AdmissionPlugin, AdmissionRequest, BuiltInMutation};
pub use pontoon_admission::Operation;
pub use quota::Quotas;
pub use ranges::{ClusterListener, ServiceRanges};
pub use secrets::KeyRotation;
pub use time_zone::load_time_zone;
pub use volumes::VOLUMES_PROTOCOL;
pub use watch::{ObjectWatch, WatchEvent};

#[cfg(test)]
mod tests;
