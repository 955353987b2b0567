//! The HTTP proxy that serves a route table. It is an unprivileged process of its own, which
//! outlives the daemon: [`ProxyHandle`] is the daemon's side, and [`run_if_proxy`] the process.
//!
//! Each core has a thread with a runtime, its clients and its connections to backends (`worker`),
//! so that a request never changes its thread. A connection (`connection`) has requests
//! (`request`), which pass their route's filters (`filters`) and go to an endpoint (`forward`,
//! `pool`). What nginx accepts and the HTTP libraries do not is mended on its way to them (`edge`).

mod access_log;
mod body;
mod client;
mod compression;
mod connection;
mod control;
mod counts;
mod driver;
mod edge;
mod filters;
mod forward;
mod handle;
mod headers;
mod hold;
mod hop_by_hop;
mod http2;
mod inquiry;
mod interim;
mod limits;
mod mirror;
mod pool;
mod process;
mod refusal;
mod repeat;
mod request;
mod route_stats;
mod served;
mod socket;
mod stall;
mod target;
#[cfg(test)]
mod tests;
mod tunnel;
mod usage;
mod watchdog;
mod worker;

pub use access_log::{ACCESS_LOG, ROTATED_ACCESS_LOG};
pub use control::LISTENERS_MAX;
pub use counts::{CountKey, Counts, Requests};
pub use handle::{Listeners, ProxyHandle, ProxyPaths, listen};
pub use pontoon_routes::table::{HTTP_PORT, HTTPS_PORT};
pub use process::run_if_proxy;
