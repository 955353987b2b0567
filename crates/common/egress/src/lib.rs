//! The one way to servers outside: through the proxy that the environment names, and never to a
//! cloud's metadata service.
//!
//! Registries, Git and S3 use `reqwest`, and start from [`client_builder`]. ACME, OIDC and
//! notification channels use the client of `pontoon-http`, on a stream from a [`Route`]. Trust,
//! timeouts, limits and the schedule of retries stay with each caller.
//!
//! A proxy looks names up itself, so behind one only the addresses in URLs are checked.

mod client;
mod failure;
mod proxy;
mod reach;
mod redirect;
mod route;

pub use client::client_builder;
pub use failure::{error_may_pass, is_forbidden, retry_after, status_may_pass};
pub use proxy::{exempt_from_proxy, variable_for_child};
pub use reach::{Forbidden, Reach};
pub use redirect::{REDIRECTS_MAX, follow_redirect};
pub use route::{Route, connect_directly};
