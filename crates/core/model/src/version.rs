//! The version of Kubernetes whose API is served. Clients and charts compare it with theirs.

/// The 36 of 1.36.
pub const KUBERNETES_MINOR: u64 = 36;

/// The version that the API and nodes report: `v1.36.0+pontoon-0.1.0`.
#[must_use]
pub fn kubernetes_version(own_version: &str) -> String {
    format!("v1.{KUBERNETES_MINOR}.0+pontoon-{own_version}")
}
