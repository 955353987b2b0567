//! Chooses the [images that a node reports](pontoon_model::node_images).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use pontoon_image::{Digest, ImageReference, ImageStore, builtin};
use pontoon_model::node_images::{self, IMAGES_MAX, ImageKey, KEYS_MAX, NodeImage};

/// One name in the node's image store.
struct StoredImage {
    /// As it was first written, and fully qualified.
    spellings: [ImageReference; 2],
    manifest: Digest,
    index: Option<Digest>,
    /// In RFC 3339.
    created: Option<String>,
    bytes: u64,
}

/// The name and value of the annotation; `None` if the node has no images.
pub(crate) fn images_annotation(store: &ImageStore) -> Option<(String, String)> {
    let mut stored = Vec::new();
    for image in store.images() {
        if image.runs_here && image.reference.registry() != Some(builtin::REGISTRY) {
            stored.push(StoredImage {
                spellings: [image.reference.clone(), store.fully_qualified(&image.reference)],
                manifest: image.digest,
                index: image.index,
                created: image.config.created.clone(),
                bytes: image.size,
            });
        }
    }

    let value = node_images::encode(&list(stored));
    (!value.is_empty()).then(|| (node_images::ANNOTATION.to_owned(), value))
}

/// If there are too many images, each repository keeps its newest versions, so that the old builds
/// of a large app don't displace the other apps.
fn list(mut stored: Vec<StoredImage>) -> Vec<NodeImage> {
    stored.sort_by(|a, b| b.created.cmp(&a.created));

    let mut versions = BTreeMap::<String, usize>::new();
    let mut by_manifest = BTreeMap::<Digest, (usize, NodeImage)>::new();
    for image in &stored {
        let (_, listed) = by_manifest.entry(image.manifest).or_insert_with(|| {
            let [_, qualified] = &image.spellings;
            let version = versions.entry(qualified.name()).or_default();
            *version += 1;
            let megabytes = u32::try_from(image.bytes / 1_000_000).unwrap_or(u32::MAX);
            (*version, NodeImage { megabytes, keys: Vec::new() })
        });
        add_keys(&mut listed.keys, image);
    }

    let mut ranked = Vec::from_iter(by_manifest.into_values());
    ranked.sort_by_key(|(version, image)| (*version, Reverse(image.megabytes)));
    ranked.into_iter().take(IMAGES_MAX).map(|(_, image)| image).collect()
}

fn add_keys(keys: &mut Vec<ImageKey>, image: &StoredImage) {
    let digests = [Some(image.manifest), image.index].into_iter().flatten();
    let pinned = digests.map(|digest| image.spellings[0].pinned(digest));
    for name in pinned.chain(image.spellings.clone()) {
        let key = ImageKey::of(&name.to_string());
        if keys.len() < KEYS_MAX && !keys.contains(&key) {
            keys.push(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use pontoon_image::DefaultRegistry;

    use super::*;

    fn stored(name: &str, content: &str, megabytes: u64) -> StoredImage {
        let name: ImageReference = name.parse().unwrap();
        StoredImage {
            spellings: [name.clone(), name.fully_qualified(&DefaultRegistry::default())],
            manifest: Digest::of(content.as_bytes()),
            index: None,
            created: Some(content.to_owned()),
            bytes: megabytes * 1_000_000,
        }
    }

    #[test]
    fn an_image_is_listed_once_with_its_digests_and_names() {
        let (manifest, index) = (Digest::of(b"a"), Digest::of(b"index"));
        let first = StoredImage { index: Some(index), ..stored("web:1", "a", 7) };

        let listed = list(vec![first, stored("r.test/web", "a", 7)]);

        let [by_manifest, by_index] = [manifest, index].map(|digest| format!("web@{digest}"));
        let names = [&by_manifest, &by_index, "web:1", "docker.io/library/web:1", "r.test/web"];
        assert_eq!(listed, [NodeImage { megabytes: 7, keys: names.map(ImageKey::of).to_vec() }]);
    }

    #[test]
    fn old_versions_of_a_large_image_are_left_out_first() {
        let build = |n: usize| stored(&format!("large:{n}"), &format!("{n:03}"), 900);
        let mut images = Vec::from_iter((0..IMAGES_MAX).map(build));
        images.push(stored("small:1", "", 1));

        let listed = list(images);

        let has = |name| listed.iter().any(|image| image.keys.contains(&ImageKey::of(name)));
        assert_eq!(["small:1", "large:1", "large:0"].map(has), [true, true, false]);
    }
}
