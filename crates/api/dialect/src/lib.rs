//! The interface between the daemon and its dialects: foreign APIs on the cluster's state, such as
//! etcd's. This crate depends on no dialect.
//!
//! - Each dialect's crate implements [`Dialect`], and the daemon's `dialects.rs` lists them.
//! - [`DialectContext`] has the parts of a running node that a dialect may use.
//! - [`KubernetesApi`] and [`CatalogApi`] let one dialect serve the API of another.
//! - [`OpenPort`], [`RetryingListener`] and [`origin`] help a dialect serve its port.

// A dialect is a compatibility API, like the Docker, Consul and etcd APIs.
//
// 1. Create a crate next to the etcd crate (`crates/api/etcd`). Keep all state in the store or
// `apiserver`, don't depend on other dialects, and log requests with `audit` (`crates/api/audit`).
// 2. Implement `Dialect`, using etcd (`crates/api/etcd/src/dialect.rs`) as an example. Open your
// port there, and return it from `listeners` so that a Service can't claim it.
// 3. Add it to the daemon's dialect list (`crates/app/daemon/src/dialects.rs`), the API README and
// the dialect check (`crates/testing/xtask/tests/source_tree/dialects.rs`).

mod context;
mod dialect;
mod leave;
mod open_port;
pub mod origin;
mod retrying_listener;
mod shared_apis;

pub use context::{DialectContext, ManagerContext, TunnelView};
pub use dialect::{
    Dialect, Dialects, ExtendedCommand, Requester, domain, for_path, no_such_request,
};
pub use leave::LeaveRequests;
pub use open_port::OpenPort;
pub use pontoon_model::stack_git::WEBHOOKS_PATH;
pub use retrying_listener::RetryingListener;
pub use shared_apis::{
    CatalogApi, ClientAddress, ConnectionCancellation, KubernetesApi, MountedApi,
};
