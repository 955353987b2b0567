//! What the servers and clients of Docker's API share: requests, responses, streams, errors, names
//! and filters, and the pure conversion of Docker's specifications to the cluster's objects and
//! back. It knows neither the store nor the agent.

pub mod app;
pub mod call;
pub mod compose_names;
pub mod contents;
pub mod described_pod;
pub mod engine;
pub mod error;
pub mod events;
pub mod filters;
pub mod id;
pub mod local;
pub mod lookup;
mod manifests;
pub mod names;
pub mod networks;
pub mod registry_auth;
pub mod respond;
pub mod spec;
pub mod stream;

pub use manifests::{
    AssumedReferences, CreateRequests, content_manifest, manifests, network_manifest,
    service_manifests,
};
