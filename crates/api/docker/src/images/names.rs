//! The names of images, as Docker's clients write them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_image::{Digest, Image, ImageReference, ImageStore, Origin, builtin};

/// The prefix of Docker Hub's images, which clients may leave out.
const HUB: &str = "docker.io/";
const OFFICIAL: &str = "library/";
/// The repository of images that had no name in their archive.
const UNNAMED: &str = "loaded";

/// The short form of a name, without Docker Hub's prefix.
fn familiar(name: &str) -> &str {
    let Some(short) = name.strip_prefix(HUB) else { return name };
    short.strip_prefix(OFFICIAL).filter(|name| !name.contains('/')).unwrap_or(short)
}

/// Parses the name of an image.
pub(crate) fn parse(name: &str) -> DockerResult<ImageReference> {
    familiar(name).parse().map_err(|_| DockerError::bad_request("invalid reference format"))
}

/// The name with this tag or digest, if there is one, instead of its own.
pub(crate) fn parse_with(name: &str, tag: Option<&str>) -> DockerResult<ImageReference> {
    let parsed = parse(name)?;
    match tag {
        None => Ok(parsed),
        Some(digest) if digest.contains(':') => parse(&format!("{}@{digest}", parsed.name())),
        Some(tag) => parse(&format!("{}:{tag}", parsed.name())),
    }
}

/// The images that clients know by this name. They do not tell `a/b` from `docker.io/a/b`, which
/// are two names if the default registry is not Docker Hub. That of the default registry is first.
pub(super) fn called(store: &ImageStore, name: &str) -> Vec<Arc<Image>> {
    let Ok(short) = parse(name) else { return Vec::new() };
    let at_hub = short.registry().is_none().then(|| format!("{HUB}{short}").parse().ok()).flatten();
    let spellings = [short].into_iter().chain(at_hub);
    let mut found: Vec<_> = spellings.filter_map(|name| store.get_any_platform(&name)).collect();
    found.dedup_by(|a, b| a.reference == b.reference);
    found
}

/// Whether an image is a part of the binary, and takes no room of its own.
pub(super) fn is_built_in(image: &Image) -> bool {
    image.reference.registry() == Some(builtin::REGISTRY)
}

/// Whether a client has named a tag or a digest.
pub(super) fn has_tag(name: &str) -> bool {
    name.rsplit('/').next().is_some_and(|last| last.contains([':', '@']))
}

/// The name that a client wrote, with the tag that it left out.
pub(super) fn with_tag(name: &str) -> String {
    parse(name).map_or_else(|_| name.to_owned(), |reference| tagged(&reference))
}

/// The name without its tag and digest.
pub(super) fn repository(reference: &ImageReference) -> String {
    familiar(&reference.name()).to_owned()
}

/// The name with its tag, or else its digest.
pub(crate) fn tagged(reference: &ImageReference) -> String {
    let name = repository(reference);
    match (reference.tag(), reference.digest()) {
        (None, Some(digest)) => format!("{name}@{digest}"),
        (tag, _) => format!("{name}:{}", tag.unwrap_or("latest")),
    }
}

/// An image with all its names.
pub(super) struct NamedImage {
    pub image: Arc<Image>,
    names: Vec<Arc<Image>>,
}

impl NamedImage {
    /// All images, each once, the newest first.
    pub(super) fn all(images: Vec<Arc<Image>>) -> Vec<Self> {
        let mut by_id: BTreeMap<Digest, Vec<Arc<Image>>> = BTreeMap::new();
        for image in images {
            by_id.entry(image.id).or_default().push(image);
        }
        let named = by_id.into_values().filter_map(|names| {
            let image = names.first()?.clone();
            Some(Self { image, names })
        });
        let mut all: Vec<Self> = named.collect();
        all.sort_by(|a, b| b.image.config.created.cmp(&a.image.config.created));
        all
    }

    /// The names with a tag.
    pub(super) fn tags(&self) -> Vec<String> {
        let tags = self.references().filter(|name| name.tag().is_some()).map(tagged);
        tags.collect::<BTreeSet<String>>().into_iter().collect()
    }

    /// The names with a digest, by which the registries know the image.
    pub(super) fn digests(&self) -> Vec<String> {
        let digests = self.names.iter().map(|image| digest_name(image));
        digests.collect::<BTreeSet<String>>().into_iter().collect()
    }

    pub(super) fn references(&self) -> impl Iterator<Item = &ImageReference> {
        self.names.iter().map(|image| &image.reference)
    }

    /// Whether all nodes share the image under one of its names.
    pub(super) fn is_shared(&self) -> bool {
        self.names.iter().any(|image| image.origin == Origin::Shared)
    }

    /// Whether nobody has given the image a name.
    pub(super) fn is_dangling(&self) -> bool {
        let is_unnamed = |image: &Arc<Image>| {
            let name = &image.reference;
            name.registry().is_none()
                && name.repository() == UNNAMED
                && name.tag() == Some(image.digest.short().as_str())
        };
        self.names.iter().all(is_unnamed)
    }
}

/// The name with the digest that the registry has: that of the index only if the image came with
/// it, since only the manifest is pushed.
pub(super) fn digest_name(image: &Image) -> String {
    let digest = if image.origin == Origin::Pulled { image.target() } else { image.digest };
    format!("{}@{digest}", repository(&image.reference))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_as_users_write_them() {
        let digest = Digest::of(b"x").to_string();
        for (name, tag, expected) in [
            ("nginx", None, "nginx:latest"),
            ("docker.io/library/nginx", Some("1"), "nginx:1"),
            ("docker.io/team/app:1", None, "team/app:1"),
            ("docker.io/team/app:1", Some("2"), "team/app:2"),
            ("r.example:5000/library/app", None, "r.example:5000/library/app:latest"),
            ("nginx:1", Some(&*digest), &*format!("nginx@{digest}")),
        ] {
            assert_eq!(tagged(&parse_with(name, tag).unwrap()), expected);
        }
        assert_eq!(with_tag("nosuch"), "nosuch:latest");
        assert_eq!(with_tag("No Such"), "No Such");
        for wrong in ["", "docker.io/", "A b"] {
            assert_eq!(parse(wrong).unwrap_err().message, "invalid reference format");
        }
    }
}
