//! Names and ids of the datacenter, nodes and services in Consul's API.

use sha2::{Digest, Sha256};

pub(super) use crate::cluster::SERVERS;

/// The name of the only datacenter: Consul's default.
pub(super) const DATACENTER: &str = "dc1";

/// The id of a node in Consul's API: a UUID. All managers derive the same one, and no other node
/// ever gets it.
pub(super) fn node_id(cluster: &str, node_id: u64) -> String {
    uuid(&format!("{cluster}/{node_id}"))
}

/// The id of a node that has left, and that only gossip knows.
pub(super) fn former_id(cluster: &str, name: &str) -> String {
    uuid(&format!("{cluster}/former/{name}"))
}

fn uuid(text: &str) -> String {
    let digest = Sha256::digest(text);
    let head = digest.first_chunk::<16>().expect("the digest has 32 bytes");
    uuid::Builder::from_custom_bytes(*head).into_uuid().to_string()
}

/// The name of a Kubernetes Service in Consul; `None` if it would collide with [`SERVERS`].
pub(super) fn service(namespace: &str, name: &str) -> Option<String> {
    let full = if namespace == "default" { name.to_owned() } else { format!("{name}-{namespace}") };
    (full != SERVERS).then_some(full)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_names_include_the_namespace() {
        assert_eq!(service("default", "web").as_deref(), Some("web"));
        assert_eq!(service("shop", "web").as_deref(), Some("web-shop"));
        assert_eq!(service("default", "consul"), None);
    }

    #[test]
    fn ids_are_distinct_uuids() {
        let all = [node_id("a", 1), node_id("a", 2), node_id("b", 1), former_id("a", "1")];
        for (i, id) in all.iter().enumerate() {
            assert!(uuid::Uuid::parse_str(id).is_ok());
            assert!(!all[..i].contains(id));
        }
        assert_eq!(node_id("a", 1), all[0]);
    }
}
