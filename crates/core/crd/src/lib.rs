//! CustomResourceDefinitions. Pure: no runtime, clock, randomness or I/O.
//!
//! A [`Definition`] is a stored CRD, and each of its [`Version`]s prunes, defaults, validates and
//! prints custom resources. The functions of this module are the rules for the CRD object itself.
//! Errors have the causes and texts of kube-apiserver, whose recorded answers are in `testdata`.

mod approval;
mod causes;
mod columns;
mod defaults;
mod definition;
mod format;
mod json;
mod json_path;
mod metadata;
mod naming;
mod object;
mod openapi;
mod prune;
mod rule;
mod scale;
mod schema;
mod validate;
mod version;

pub use causes::Findings;
pub use definition::{
    BadDefinition, CLEANUP_FINALIZER, ConversionWebhook, Definition, Names, WebhookService,
};
pub use metadata::BadMetadata;
pub use naming::next_status;
pub use object::{
    prepare_for_create, prepare_for_delete, prepare_for_update, set_defaults, validate,
    validate_status,
};
pub use openapi::OpenApi;
pub use scale::{ScalePaths, ScaleValues};
pub use version::Version;

#[cfg(test)]
mod tests;
