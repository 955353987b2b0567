//! The Kubernetes REST API on top of [`Objects`](pontoon_apiserver::Objects), for `kubectl`, Helm
//! and client libraries. It keeps no state.
//!
//! [`KubeDialect`] serves its port, and passes each request on with its authenticated
//! [`Identity`](pontoon_rbac::Identity). [`KubeApi`] is the [`ApiServer`] of a manager.
//! [`NodeProxy`](pontoon_http::NodeProxy) connects to nodes, for their pods' logs, commands and
//! ports, and to pods.

mod accept;
mod administrator_notice;
mod aggregated_target;
mod aggregation;
mod authenticate;
mod authorize;
mod body;
mod build_info;
mod call;
mod component_status;
mod content;
mod custom_version;
mod deprecated_kinds;
mod dialect;
mod discovery;
mod driver_tokens;
mod edit;
mod escalation;
mod flow_control;
mod foreign;
mod gzip;
mod host_access;
mod impersonation;
mod in_flight;
mod issuer;
mod kube_api;
pub mod kubeconfig;
mod metrics_group;
mod monitoring;
mod node_authorizer;
mod node_restriction;
mod openapi;
mod options;
mod path;
mod query;
mod resource_metrics;
mod respond;
mod review;
mod review_kinds;
mod roles;
mod server;
mod shape;
mod signers;
mod stack_entry;
mod stall;
mod table;
mod token_request;
mod token_review;
mod unsupported;
mod verbs;

pub use authenticate::TokenIssuer;
pub use build_info::BuildInfo;
pub use dialect::{ClientSerial, KubeDialect};
pub use foreign::k3s_definitions;
pub use in_flight::ClientLimits;
pub use kube_api::{KubeApi, NodeApiProxy};
pub use server::ApiServer;

#[cfg(test)]
mod tests;
