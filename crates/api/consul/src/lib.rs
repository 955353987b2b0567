//! Consul's HTTP API (version 1) and DNS interface on the store. They keep no state of their own.
//!
//! - [`ConsulDialect`] opens the ports, and connects the rest to a running node.
//! - [`ConsulServer`] serves the HTTP API on managers, on connections that the node has accepted.
//!   `http_server.rs` routes each request by the table in `routes.rs` to a handler, such as
//!   `kv.rs`.
//! - [`relay::Relay`] forwards the HTTP requests of a worker's clients to a manager.
//! - [`dns::DnsResponder`] answers DNS queries on every node.
//! - [`ClusterBackend`] is the interface to the rest of Pontoon: members, nodes and services.
//! - [`acl::enable`] enables ACLs for the whole cluster.

pub mod acl;
mod agent;
mod allowed_fields;
mod anonymous_quota;
mod audit;
mod background_tasks;
mod blocking;
mod call;
mod caller;
mod cas_retry;
mod catalog;
pub mod cluster;
mod coordinate;
pub mod definitions;
mod dialect;
mod distance;
pub mod dns;
mod endpoint_authorizer;
mod entry;
mod error;
mod event;
pub mod filter;
mod forwarded;
mod go_string;
mod hcl;
mod health;
mod http_server;
mod json;
mod keyspace;
mod kv;
mod leader;
mod memory_quota;
mod op;
mod operator;
mod options;
mod path;
mod permission;
mod prepared;
mod query;
pub mod relay;
mod response;
mod route;
mod routes;
mod server;
mod session;
mod snapshot;
mod status;
mod transact;
mod txn;
mod txn_builder;

#[cfg(test)]
mod tests;

/// The health checks that a node runs. Workers receive them from a manager, and report the results.
pub mod probe {
    pub use crate::agent::probe::{
        CheckReporter, CheckResult, ProbeChange, ProbeSet, ScriptCheck, kill_orphans, run,
        run_if_check,
    };
}

pub use caller::Caller;
pub use catalog::reaper::delete_registrations;
pub use cluster::{AuditedWrite, ClusterBackend};
pub use dialect::{ConsulDialect, META_ANNOTATION};
pub use http_server::WebInterface;
pub use memory_quota::ConsulResponseBody;
pub use server::{ConsulServer, ConsulSettings};
