//! The [`Cache`]: a manager's copy of all objects, decoded and indexed, with the liveness of the
//! nodes. The manager fills it; controllers and dialects read it. It is pure, without runtime,
//! clock, randomness or I/O, apart from one log line.

mod cache;
pub mod config_use;
mod entry;
mod gateway;
mod key;
pub mod operators;
pub mod relations;
mod settings;
pub mod time;
mod used_names;

pub use cache::{Cache, CacheChange, Liveness, TimeZoneRules};
pub use entry::{Cached, CachedObject, InvalidObject};
pub use gateway::{GatewayObject, gateway_kind};
pub use key::Key;
pub use settings::ClusterSettings;
