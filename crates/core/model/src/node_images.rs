//! The images that a node has, in a Node annotation. The scheduler uses them for failovers.
//!
//! Names and digests are hashed. Whoever knows an image's digest can run it, and many users can read
//! Nodes. That is also why nodes don't fill in `status.images`.

use k8s_openapi::api::core::v1::Node;
use sha2::{Digest, Sha256};

/// Its entries are separated by spaces, and look like `MEGABYTES:KEY,KEY`.
pub const ANNOTATION: &str = "pontoon.io/images";
/// The annotation is part of every heartbeat, so it is short.
pub const IMAGES_MAX: usize = 50;
pub const KEYS_MAX: usize = 6;
pub const BYTES_MAX: usize = 8 << 10;

/// A 48-bit hash of an image's digest or tagged name. A collision only misleads a preference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImageKey(u64);

impl ImageKey {
    /// The key of the digest in a name or, if it has none, of the whole name.
    #[must_use]
    pub fn of(name: &str) -> Self {
        let has_tag = name.rsplit('/').next().is_some_and(|last| last.contains(':'));
        let hash = match name.split_once('@') {
            Some((_, digest)) => Sha256::digest(digest),
            None if has_tag => Sha256::digest(name),
            None => Sha256::digest(format!("{name}:latest")),
        };
        Self(hash.iter().take(6).fold(0, |key, byte| key << 8 | u64::from(*byte)))
    }
}

/// An image that is unpacked on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeImage {
    pub megabytes: u32,
    /// The first is that of the manifest's digest, which is the same on all nodes with the image.
    pub keys: Vec<ImageKey>,
}

impl NodeImage {
    /// Whether both have the same content, under any name.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self.keys.first() == other.keys.first()
    }

    fn parse(entry: &str) -> Option<Self> {
        let (megabytes, keys) = entry.split_once(':')?;
        let keys = keys.split(',').map(|key| u64::from_str_radix(key, 16).ok().map(ImageKey));
        Some(Self { megabytes: megabytes.parse().ok()?, keys: keys.collect::<Option<_>>()? })
    }
}

/// The value of the annotation.
#[must_use]
pub fn encode(images: &[NodeImage]) -> String {
    let entry = |image: &NodeImage| {
        let keys = Vec::from_iter(image.keys.iter().map(|key| format!("{:x}", key.0)));
        format!("{}:{}", image.megabytes, keys.join(","))
    };
    Vec::from_iter(images.iter().map(entry)).join(" ")
}

/// The images that a node has reported, without invalid entries.
#[must_use]
pub fn of_node(node: &Node) -> Vec<NodeImage> {
    let value = node.metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION));
    let entries = value.into_iter().flat_map(|value| value.split(' '));
    entries.take(IMAGES_MAX).filter_map(NodeImage::parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_depends_on_the_digest_or_else_on_the_name_with_its_tag() {
        let key = ImageKey::of;
        assert_eq!(key("a/web:1@sha256:0"), key("b/other@sha256:0"));
        assert_eq!(key("r.test:5000/web"), key("r.test:5000/web:latest"));
        assert_ne!(key("a/web:1"), key("b/web:1"));
    }

    #[test]
    fn the_longest_list_fits_and_is_read_back() {
        let image =
            NodeImage { megabytes: u32::MAX, keys: vec![ImageKey(u64::MAX >> 16); KEYS_MAX] };
        let images = vec![image; IMAGES_MAX - 2];
        let value = format!("1:xyz 2 {}", encode(&images));
        assert!(value.len() * IMAGES_MAX / images.len() <= BYTES_MAX);

        let mut node = Node::default();
        node.metadata.annotations = Some([(ANNOTATION.to_owned(), value)].into());
        assert_eq!(of_node(&node), images);
    }
}
