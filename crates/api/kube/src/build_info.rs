//! The version that `GET /version` reports.

use pontoon_model::version::{KUBERNETES_MINOR, kubernetes_version};
use serde_json::{Value, json};

/// The build of Pontoon, set by the binary.
#[derive(Clone, Debug)]
pub struct BuildInfo {
    /// Semantic version without a `v`: `0.1.0`.
    pub version: String,
    /// The commit, if known.
    pub commit: String,
    /// Build time in RFC 3339, if known.
    pub date: String,
}

impl BuildInfo {
    /// A build of which only the version is known.
    pub fn of_version(version: impl Into<String>) -> BuildInfo {
        BuildInfo { version: version.into(), commit: String::new(), date: String::new() }
    }

    /// The version in Kubernetes' form: `v1.36.0+pontoon-0.1.0`.
    pub(crate) fn git_version(&self) -> String {
        kubernetes_version(&self.version)
    }

    pub(crate) fn to_json(&self) -> Value {
        json!({
            "major": "1",
            "minor": KUBERNETES_MINOR.to_string(),
            "emulationMajor": "1",
            "emulationMinor": KUBERNETES_MINOR.to_string(),
            "minCompatibilityMajor": "1",
            "minCompatibilityMinor": (KUBERNETES_MINOR - 1).to_string(),
            "gitVersion": self.git_version(),
            "gitCommit": self.commit,
            "gitTreeState": "clean",
            "buildDate": self.date,
            "goVersion": "none",
            "compiler": "rustc",
            "platform": format!("{}/{}", std::env::consts::OS, architecture()),
        })
    }
}

/// This machine's architecture by Go's name, as clients expect.
fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}
