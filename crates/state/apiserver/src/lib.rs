//! API objects on the key-value store: create, update, patch, delete, list and watch with
//! Kubernetes' semantics, and admission. Apart from caches, all state is in the store.

mod account;
mod added_hosts;
mod admission;
mod aggregated;
mod allocation;
mod apply;
mod backends;
mod bind;
mod body;
mod bootstrap;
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
mod interception;
mod kind;
mod kinds;
mod list;
mod merge;
mod namespace;
mod networks;
mod objects;
mod options;
mod ownership;
mod patch;
mod pinned;
mod plugin;
mod pod_security;
mod quota;
mod quota_locks;
mod record;
mod reservations;
mod scale;
mod secrets;
mod service;
mod sign_in_settings;
mod status;
mod steps;
mod time_zone;
mod together;
mod token;
mod update;
mod volume_location;
mod volumes;
mod watch;
mod watch_cache;

pub use account::TOKENS_PROTOCOL;
pub use admission::TRAFFIC_PROTOCOL;
pub use aggregated::{AggregatedObjects, AggregatedRead};
pub use backends::{AddressCheck, ServiceBackends, pod_address};
pub use bind::PodBinding;
pub use body::strict_decoding_error;
pub use change::ObjectRef;
pub use client::{AdmissionNotes, ClientRequest};
pub use conversion::ConversionWebhooks;
pub use encryption::{EncryptionError, SecretsKey, SecretsKeyring, key_id_of};
pub use held::unless_held;
pub use informer::{Informer, InformerUpdate, ObjectChange};
pub use list::{DamagedObject, List};
pub use networks::DOCKER_PROTOCOL;
pub use objects::{ClusterListener, Objects, ServiceRanges};
pub use options::{
    Configuration, DeleteOptions, EvictOptions, FieldValidation, ListOptions, Patch, Propagation,
    VersionMatch, WatchOptions, WriteOptions, WrittenPart,
};
pub use plugin::{AdmissionPlugin, AdmissionRequest, BuiltInMutation};
pub use pontoon_admission::Operation;
pub use secrets::{SECRETS_ENCRYPTION, SecretsEncryption};
pub use time_zone::load_time_zone;
pub use volumes::VOLUMES_PROTOCOL;
pub use watch::{ObjectWatch, WatchEvent};

#[cfg(test)]
mod tests;
