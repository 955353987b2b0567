//! The interface between the daemon and its dialects: foreign APIs on the cluster's state, such as
//! etcd's. This crate depends on no dialect.
//!
//! - Each dialect's crate implements [`Dialect`], and the daemon's `dialects.rs` lists them.
//! - [`DialectContext`] has the parts of a running node that a dialect may use.
//! - [`KubernetesApi`] and [`CatalogApi`] let one dialect serve the API of another.
//! - [`OpenPort`], [`RetryingListener`] and [`origin`] help a dialect serve its port.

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
