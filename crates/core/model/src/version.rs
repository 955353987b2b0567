//! The version of Kubernetes whose API is served, and the oldest release that this one works with.

use semver::Version;

/// Nodes and clients work with this release and later ones. It is the first one that has the
/// store's oldest supported protocol version.
pub const OLDEST_RELEASE: Version = Version::new(0, 6, 0);

/// The 36 of 1.36.
pub const KUBERNETES_MINOR: u64 = 36;

/// The version that the API and nodes report: `v1.36.0+pontoon-0.1.0`.
#[must_use]
pub fn kubernetes_version(own_version: &str) -> String {
    format!("v1.{KUBERNETES_MINOR}.0+pontoon-{own_version}")
}

/// The release in a [`kubernetes_version`], if it is older than [`OLDEST_RELEASE`].
#[must_use]
pub fn unsupported_release(kubernetes_version: &str) -> Option<Version> {
    let (_, release) = kubernetes_version.split_once("+pontoon-")?;
    Version::parse(release).ok().filter(|release| *release < OLDEST_RELEASE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_releases_before_the_oldest_are_unsupported() {
        let unsupported = |release| unsupported_release(&kubernetes_version(release));
        assert_eq!(unsupported("0.5.9"), Some(Version::new(0, 5, 9)));
        for release in ["0.6.0", "0.10.0", "1.0.0", env!("CARGO_PKG_VERSION")] {
            assert_eq!(unsupported(release), None, "{release}");
        }
        assert_eq!(unsupported_release("v1.36.0"), None);
    }
}
