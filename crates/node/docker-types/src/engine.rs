//! What several parts of the API say about the engine: its versions, its architecture and its
//! plugins. Also the format of times.

use jiff::Timestamp;
use serde_json::{Value, json};

/// The newest supported version of the API. Newer clients negotiate down to it.
pub const API_VERSION: &str = "1.51";
/// The oldest supported version.
pub const API_VERSION_MIN: &str = "1.24";
/// The first release of Docker with [`API_VERSION`].
const DOCKER_VERSION: &str = "28.3.0";
/// The version of this binary.
pub const PONTOON_VERSION: &str = env!("CARGO_PKG_VERSION");

/// The drivers of logs, networks and volumes.
pub const PLUGINS: [(&str, &[&str]); 3] = [
    ("Log", &["json-file", "local"]),
    ("Network", &["bridge", "host", "null", "overlay"]),
    ("Volume", &["local"]),
];

/// The engine's version on a node with this version of Pontoon. Installers compare it with
/// Docker's, and ignore what follows a plus sign, as in Debian's `26.1.5+dfsg1`.
pub fn engine_version(pontoon: &str) -> String {
    format!("{DOCKER_VERSION}+pontoon-{pontoon}")
}

/// The architecture as in Go and in images.
pub fn image_architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// The architecture as the kernel names it, from its name in images.
pub fn machine_architecture(architecture: &str) -> &str {
    match architecture {
        "amd64" => "x86_64",
        "arm64" => "aarch64",
        other => other,
    }
}

/// The drivers in the description of a node.
pub fn plugins() -> Vec<Value> {
    let all = PLUGINS.iter().flat_map(|(kind, names)| names.iter().map(move |name| (kind, name)));
    all.map(|(kind, name)| json!({"Type": kind, "Name": name})).collect()
}

/// A time in Docker's API: RFC 3339, and Go's zero for an unknown one.
pub fn time(time: Option<Timestamp>) -> String {
    time.map_or_else(|| "0001-01-01T00:00:00Z".to_owned(), |time| time.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plugins_are_listed_one_by_one() {
        let plugins = plugins();
        assert_eq!(plugins[0], json!({"Type": "Log", "Name": "json-file"}));
        assert_eq!(plugins.len(), 7);
    }
}
