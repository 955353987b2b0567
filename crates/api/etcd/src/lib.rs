//! The etcd v3 API over gRPC. It translates requests to the store and keeps no state of its own.
//!
//! [`EtcdDialect`] opens the port on a manager, and [`EtcdServer`] serves its connections. The
//! server lists and changes the members of the cluster through [`ClusterMembers`]. [`client`]
//! connects to it, for tests and benchmarks.

mod audit;
mod auth;
mod authority;
pub mod client;
mod cluster;
mod concurrency;
mod dialect;
mod http;
mod keyspace;
mod kv;
mod lease;
mod limits;
mod maintenance;
mod metrics;
pub mod proto;
mod server;
mod status;
mod watch;

#[cfg(test)]
mod tests;

pub use audit::{Audit, AuditedCall};
pub use cluster::{ClusterMembers, MemberInfo, MembersError};
pub use dialect::EtcdDialect;
pub use server::{ClientAccess, EtcdServer, EtcdSettings};
