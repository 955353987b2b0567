//! `metadata.managedFields`: which client has set which fields of an object. Every write keeps them
//! up to date, and server-side apply merges by them. Fields are compared, merged and encoded as by
//! Kubernetes, whose clients read the result.
//!
//! The entries of a custom resource keep the version in which they were written. Their paths are
//! compared as they are, without converting the object, so a field that has another name in another
//! version counts as another field.

// `managedFields` is stored in the object, as the first member of `metadata`, so that decoding can
// skip it. A separate store key would shorten lists, but clients expect the field and each write
// would need two keys. Our own writes use the names of Kubernetes' components, because tools such
// as Argo CD are configured with them. Our Events and Leases have none, since they're numerous and
// nobody applies to them.

mod apply;
mod changes;
mod entry;
mod field_set;
mod last_applied;
mod merge;
mod path;
mod schema;
mod update;

pub use apply::{AppliedObject, ApplyError, LiveObject, apply};
pub use entry::{SentManagedFields, differ_only_in_times};
pub use merge::merge_configuration;
pub use schema::{MergeRules, MergeSchema, ValueRules};
pub use update::{FieldManager, after_create, after_update};

#[cfg(test)]
mod tests;
