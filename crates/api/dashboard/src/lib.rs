//! The dashboard: its files, signing in, and the rows that it shows. `assets/api/types.js` has what
//! it and a manager say to each other.

mod credentials;
mod dialect;
mod disks;
mod endpoint;
pub mod files;
mod forward;
pub mod ledger;
pub mod live;
mod login;
pub mod objects;
pub mod oidc;
mod paths;
pub mod respond;
pub mod server;
pub mod sessions;
mod stacks;
mod tunnel;

pub use dialect::DashboardDialect;
pub use endpoint::{Action, DashboardUser, Endpoint, Permissions};

/// Builds the headers of a request for tests.
#[cfg(test)]
fn headers(pairs: &[(&'static str, &str)]) -> http::HeaderMap {
    let mut headers = http::HeaderMap::new();
    for (name, value) in pairs {
        headers.append(*name, http::HeaderValue::from_bytes(value.as_bytes()).unwrap());
    }
    headers
}
