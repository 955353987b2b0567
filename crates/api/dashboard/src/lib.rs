//! The dashboard: its files, signing in, and the rows that it shows. `assets/api/types.js` has what
//! it and a manager say to each other.

// The dashboard files (`crates/api/dashboard/assets`) have no build step. To update the bundled
// libraries, run the vendor script (`crates/api/dashboard/vendor`). The browser tests
// (`crates/app/pontoon/tests/dashboard`), called journeys, run headless Chromium against a
// three-node cluster:
//
//     cargo xtask test dashboard_journeys  # the main ones, as in CI
//     PONTOON_JOURNEYS=all cargo xtask test dashboard_journeys  # all, including those that power machines off
//
// - `PONTOON_JOURNEYS`: `all`, or comma-separated name filters, such as `terminal,quorum`
// - `PONTOON_SCREENSHOTS`: An absolute path to save the screenshots for `docs/images` in
// - `PONTOON_PAGE_ASSETS`: An absolute path to load scripts and styles from, instead of the
//   embedded files
// - `PONTOON_JOURNEY_TIMEOUT_MS`: How long to wait for a condition. The default is 90 seconds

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
mod removal;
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
