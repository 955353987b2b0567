//! Image references: `[REGISTRY/]REPOSITORY[:TAG][@DIGEST]`, parsed like Docker does. A reference
//! keeps its spelling. Two references are the same if their fully qualified forms are equal.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::digest::Digest;

const MAX_NAME: usize = 255;
const MAX_TAG: usize = 128;

/// The registry in the built-in image's name. It does not exist, and no other node is asked for its
/// images.
pub const REGISTRY: &str = "pontoon.local";
/// The built-in image's name.
pub const HELLO: &str = "pontoon.local/hello:latest";
/// Docker Hub, and other host names of its registry.
pub const DOCKER_HUB: &str = "docker.io";
const DOCKER_HUB_ALIASES: &[&str] = &["index.docker.io", "registry-1.docker.io"];
/// The namespace of Docker Hub's official images, which are named without one.
const LIBRARY: &str = "library";

/// A valid image reference. Without a tag and a digest, the tag is `latest`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ImageReference {
    registry: Option<Box<str>>,
    repository: Box<str>,
    tag: Option<Box<str>>,
    digest: Option<Digest>,
}

/// Why an image reference is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid image name `{name}`: {reason}")]
pub struct ReferenceError {
    name: String,
    reason: &'static str,
}

impl ImageReference {
    /// The registry's `host[:port]`, if the reference has one.
    pub fn registry(&self) -> Option<&str> {
        self.registry.as_deref()
    }

    /// The path within the registry.
    pub fn repository(&self) -> &str {
        &self.repository
    }

    /// The tag; `None` only if there is a digest without a tag.
    pub fn tag(&self) -> Option<&str> {
        self.tag.as_deref()
    }

    /// The manifest's digest, if the reference has one.
    pub fn digest(&self) -> Option<&Digest> {
        self.digest.as_ref()
    }

    /// Registry and repository, without tag and digest.
    pub fn name(&self) -> String {
        match &self.registry {
            Some(registry) => format!("{registry}/{}", self.repository),
            None => self.repository.to_string(),
        }
    }

    /// The fully qualified reference, which is the same for all spellings.
    #[must_use]
    pub fn fully_qualified(&self, default: &DefaultRegistry) -> Self {
        let (registry, repository) = match &self.registry {
            Some(registry) => (registry.to_string(), self.repository.to_string()),
            None => default.qualify(&self.repository),
        };
        let registry = canonical_registry(&registry);
        let repository = match repository.contains('/') {
            false if registry == DOCKER_HUB => format!("{LIBRARY}/{repository}"),
            _ => repository,
        };
        Self {
            registry: Some(registry.into()),
            repository: repository.into(),
            tag: self.tag.clone(),
            digest: self.digest,
        }
    }

    /// The same repository with a digest instead of a tag.
    #[must_use]
    pub fn pinned(&self, digest: Digest) -> Self {
        Self { tag: None, digest: Some(digest), ..self.clone() }
    }
}

/// Normalises a registry's host name: lower case, and [`DOCKER_HUB`] for its aliases.
pub fn canonical_registry(host: &str) -> String {
    let host = host.to_ascii_lowercase();
    if DOCKER_HUB_ALIASES.contains(&host.as_str()) { DOCKER_HUB.to_owned() } else { host }
}

/// The registry of references without one: `HOST[:PORT][/PATH]`, by default Docker Hub.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DefaultRegistry {
    host: Box<str>,
    /// The namespace of repositories with a single path component.
    path: Option<Box<str>>,
}

impl DefaultRegistry {
    /// Whether it is Docker Hub.
    #[must_use]
    pub fn is_docker_hub(&self) -> bool {
        canonical_registry(&self.host) == DOCKER_HUB
    }

    /// The registry and repository for a repository without a registry.
    fn qualify(&self, repository: &str) -> (String, String) {
        let repository = match &self.path {
            Some(path) if !repository.contains('/') => format!("{path}/{repository}"),
            _ => repository.to_owned(),
        };
        (self.host.to_string(), repository)
    }
}

impl Default for DefaultRegistry {
    fn default() -> Self {
        Self { host: DOCKER_HUB.into(), path: Some(LIBRARY.into()) }
    }
}

impl FromStr for DefaultRegistry {
    type Err = ReferenceError;

    fn from_str(text: &str) -> Result<Self, ReferenceError> {
        let invalid = || ReferenceError {
            name: text.chars().take(300).collect(),
            reason: "it is not of the form HOST[:PORT][/PATH]",
        };
        let (host, path) = match text.split_once('/') {
            Some((host, path)) => (host, Some(Box::from(path))),
            None => (text, None),
        };
        let image: ImageReference = format!("{text}/image").parse().map_err(|_| invalid())?;
        if image.registry() != Some(host) {
            return Err(invalid());
        }
        Ok(Self { host: host.into(), path })
    }
}

impl fmt::Display for ImageReference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name())?;
        if let Some(tag) = &self.tag {
            write!(f, ":{tag}")?;
        }
        if let Some(digest) = &self.digest {
            write!(f, "@{digest}")?;
        }
        Ok(())
    }
}

impl FromStr for ImageReference {
    type Err = ReferenceError;

    fn from_str(text: &str) -> Result<Self, ReferenceError> {
        let invalid = |reason| ReferenceError { name: text.chars().take(300).collect(), reason };
        let (rest, digest) = match text.split_once('@') {
            Some((rest, digest)) => {
                let digest =
                    digest.parse().map_err(|_| invalid("the text after `@` is not a digest"))?;
                (rest, Some(digest))
            }
            None => (text, None),
        };
        let (name, tag) = match rest.rsplit_once(':') {
            Some((name, tag)) if !tag.contains('/') => (name, Some(Box::from(tag))),
            _ => (rest, None),
        };
        if name.is_empty() {
            return Err(invalid("the name is empty"));
        }
        if name.len() > MAX_NAME {
            return Err(invalid("the name is longer than 255 characters"));
        }
        if tag.as_deref().is_some_and(|tag| !is_tag(tag)) {
            return Err(invalid(
                "the tag must be up to 128 of A-Z a-z 0-9 _ . - and start with none of . -",
            ));
        }
        let (registry, repository) = match name.split_once('/') {
            Some((host, path)) if is_registry(host) => (Some(Box::from(host)), path),
            _ => (None, name),
        };
        if registry.as_deref().is_some_and(|host| !is_host(host)) {
            return Err(invalid("the registry is not of the form HOST or HOST:PORT"));
        }
        if !repository.split('/').all(is_path_component) {
            return Err(invalid(
                "each part of the path must be a-z 0-9, parts of it joined by `.`, `_`, `__` or `-`",
            ));
        }
        let tag = if tag.is_none() && digest.is_none() { Some(Box::from("latest")) } else { tag };
        Ok(Self { registry, repository: repository.into(), tag, digest })
    }
}

impl TryFrom<String> for ImageReference {
    type Error = ReferenceError;

    fn try_from(text: String) -> Result<Self, ReferenceError> {
        text.parse()
    }
}

impl From<ImageReference> for String {
    fn from(reference: ImageReference) -> Self {
        reference.to_string()
    }
}

/// Docker's rule: the first component is a registry if it cannot be a namespace.
fn is_registry(first: &str) -> bool {
    first.contains(['.', ':', '['])
        || first == "localhost"
        || first.bytes().any(|b| b.is_ascii_uppercase())
}

fn is_host(text: &str) -> bool {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => (host, Some(port)),
        _ => (text, None),
    };
    let is_valid_port = port.is_none_or(|p| p.parse::<u16>().is_ok_and(|p| p > 0));
    let in_brackets = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
    let is_valid_host = match in_brackets {
        Some(v6) => v6.parse::<std::net::Ipv6Addr>().is_ok(),
        None => host.split('.').all(|label| {
            !label.is_empty()
                && !label.starts_with('-')
                && !label.ends_with('-')
                && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
        }),
    };
    is_valid_port && is_valid_host
}

fn is_tag(tag: &str) -> bool {
    !tag.is_empty()
        && tag.len() <= MAX_TAG
        && !tag.starts_with(['.', '-'])
        && tag.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-'))
}

/// `[a-z0-9]+` joined by `.`, `_`, `__` or any number of `-`.
fn is_path_component(part: &str) -> bool {
    let is_alphanumeric = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let bytes = part.as_bytes();
    let has_alphanumeric_ends = bytes.first().is_some_and(|b| is_alphanumeric(*b))
        && bytes.last().is_some_and(|b| is_alphanumeric(*b));
    has_alphanumeric_ends
        && part
            .split(|c: char| c.is_ascii_lowercase() || c.is_ascii_digit())
            .all(|sep| matches!(sep, "" | "." | "_" | "__") || sep.bytes().all(|b| b == b'-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the parts of the reference `text`. `canonical` is its text form, with the default
    /// tag.
    fn check(
        text: &str,
        registry: Option<&str>,
        repository: &str,
        tag: Option<&str>,
        canonical: &str,
    ) {
        let reference: ImageReference = text.parse().unwrap();
        assert_eq!(reference.registry(), registry, "{text}");
        assert_eq!(reference.repository(), repository, "{text}");
        assert_eq!(reference.tag(), tag, "{text}");
        assert_eq!(reference.to_string(), canonical);
        assert_eq!(canonical.parse::<ImageReference>().unwrap(), reference);
    }

    #[test]
    fn names_are_parsed_like_docker_does() {
        check("busybox", None, "busybox", Some("latest"), "busybox:latest");
        check("team/app:v1.2", None, "team/app", Some("v1.2"), "team/app:v1.2");
        check(
            "pontoon.local/hello",
            Some("pontoon.local"),
            "hello",
            Some("latest"),
            "pontoon.local/hello:latest",
        );
        check("localhost/x", Some("localhost"), "x", Some("latest"), "localhost/x:latest");
        check(
            "10.0.0.1:5000/a/b",
            Some("10.0.0.1:5000"),
            "a/b",
            Some("latest"),
            "10.0.0.1:5000/a/b:latest",
        );
        check("[::1]:5000/a:t", Some("[::1]:5000"), "a", Some("t"), "[::1]:5000/a:t");
        let digest = Digest::of(b"m");
        let pinned = format!("reg.example:5000/a/b__c:1@{digest}");
        check(&pinned, Some("reg.example:5000"), "a/b__c", Some("1"), &pinned);
        let bare = format!("a@{digest}");
        check(&bare, None, "a", None, &bare);
    }

    #[test]
    fn all_spellings_of_a_name_have_the_same_full_form() {
        let hub = DefaultRegistry::default();
        let full = |name: &str, default: &DefaultRegistry| {
            name.parse::<ImageReference>().unwrap().fully_qualified(default).to_string()
        };
        for nginx in [
            "nginx",
            "library/nginx",
            "docker.io/nginx",
            "docker.io/library/nginx",
            "index.docker.io/nginx:latest",
            "index.docker.io/library/nginx",
            "registry-1.docker.io/library/nginx",
            "Docker.io/nginx",
        ] {
            assert_eq!(full(nginx, &hub), "docker.io/library/nginx:latest", "{nginx}");
        }
        assert_eq!(full("team/app:1", &hub), "docker.io/team/app:1");
        assert_eq!(full("docker.io/team/app:1", &hub), "docker.io/team/app:1");
        assert_eq!(full("quay.io/nginx", &hub), "quay.io/nginx:latest");
        assert_eq!(full("localhost/nginx", &hub), "localhost/nginx:latest");
        let custom: DefaultRegistry = "r.example:5000/mirror".parse().unwrap();
        for nginx in ["nginx", "mirror/nginx", "r.example:5000/mirror/nginx"] {
            assert_eq!(full(nginx, &custom), "r.example:5000/mirror/nginx:latest", "{nginx}");
        }
        assert_eq!(full("team/app", &custom), "r.example:5000/team/app:latest");
        assert_eq!(full("docker.io/nginx", &custom), "docker.io/library/nginx:latest");
        assert!(hub.is_docker_hub() && !custom.is_docker_hub());
        assert_eq!(full("nginx", &"docker.io".parse().unwrap()), "docker.io/library/nginx:latest");
    }

    #[test]
    fn invalid_default_registries_are_rejected() {
        for invalid_name in
            ["", "library", "https://r.example", "r.example/", "r.example/UPPER", "a b.c"]
        {
            assert!(
                invalid_name.parse::<DefaultRegistry>().is_err(),
                "{invalid_name:?} was accepted"
            );
        }
    }

    #[test]
    fn invalid_names_are_rejected() {
        for invalid_name in [
            "",
            ":",
            "@",
            "a:",
            "a@sha256:12",
            "UPPER",
            "a//b",
            "/a",
            "a/",
            "../a",
            "a/../b",
            "a b",
            "a:b c",
            "a:-x",
            "-a",
            "a___b",
            "a.-b",
            "reg.example:99999/a",
            "reg..example/a",
            "a\0b",
            "é",
        ] {
            assert!(
                invalid_name.parse::<ImageReference>().is_err(),
                "{invalid_name:?} was accepted"
            );
        }
        assert!("a".repeat(256).parse::<ImageReference>().is_err());
    }
}
