//! The ids of Docker's API.

use std::hash::{BuildHasher, Hasher, RandomState};

use data_encoding::HEXLOWER;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
pub use pontoon_model::swarm_id::{from_uid, to_uid};
pub use pontoon_model::task_id::container_id;
use sha2::{Digest, Sha256};

/// A new id in the form of those of containers.
pub fn random() -> String {
    // The standard library seeds each hasher with random keys.
    let numbers = [(); 2].map(|()| RandomState::new().build_hasher().finish());
    let now = Timestamp::now().as_nanosecond();
    hex(&Sha256::digest(format!("{numbers:?}/{now}/{}", std::process::id())))
}

/// The Swarm id of a node.
pub fn node_id(node: &Node) -> Option<String> {
    from_uid(node.metadata.uid.as_deref()?)
}

/// Bytes as hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    HEXLOWER.encode(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_run_of_a_container_has_an_id() {
        let id = container_id("a", "b", 0);
        assert!(id.len() == 64 && id.bytes().all(|digit| digit.is_ascii_hexdigit()), "{id}");
        assert_ne!(id, container_id("a", "b", 1));
    }
}
