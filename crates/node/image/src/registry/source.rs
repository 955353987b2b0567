//! Where an image is looked for, with which credentials, and over which transports. Pure.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use reqwest::Url;

use super::RegistryConfig;
use crate::keychain::RegistryCredentials;
use crate::reference::{DOCKER_HUB, DefaultRegistry, ImageReference, canonical_registry};

/// The host of Docker Hub's registry.
const DOCKER_HUB_HOST: &str = "registry-1.docker.io";
/// The most credentials tried at one registry.
const MAX_CREDENTIALS: usize = 8;

/// How requests travel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transport {
    /// TLS with a trusted certificate.
    Verified,
    /// TLS with any certificate.
    Unverified,
    /// HTTP without TLS.
    Plain,
}

/// A registry that is asked before another one: `[REGISTRY=]URL`, by default for Docker Hub.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistryMirror {
    registry: String,
    url: Url,
}

impl RegistryMirror {
    /// The registry whose images it has.
    #[must_use]
    pub fn registry(&self) -> &str {
        &self.registry
    }

    /// Its address.
    #[must_use]
    pub fn url(&self) -> &str {
        self.url.as_str()
    }

    /// The path before the API's `/v2/`, and the prefix of repositories after it.
    fn paths(&self) -> (&str, &str) {
        let path = self.url.path().trim_end_matches('/');
        path.split_once("/v2/").unwrap_or_else(|| (path.strip_suffix("/v2").unwrap_or(path), ""))
    }
}

impl fmt::Display for RegistryMirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.registry, self.url)
    }
}

impl FromStr for RegistryMirror {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (registry, url) = text.split_once('=').unwrap_or((DOCKER_HUB, text));
        let url = Url::parse(url).ok().filter(|url| ["http", "https"].contains(&url.scheme()));
        let url = url.ok_or("the mirror is no URL with http:// or https://")?;
        let has_user = !url.username().is_empty() || url.password().is_some();
        if has_user || url.query().is_some() || url.fragment().is_some() {
            return Err("the mirror's URL must have no user, password or query");
        }
        if registry.contains('/') || registry.parse::<DefaultRegistry>().is_err() {
            return Err("the registry before `=` is not HOST[:PORT]");
        }
        Ok(Self { registry: canonical_registry(registry), url })
    }
}

/// A repository at a registry or a mirror, with the credentials for one attempt.
#[derive(Clone, Debug)]
pub(super) struct ImageSource<'s> {
    /// `HOST[:PORT]`.
    pub(super) host: &'s str,
    /// Empty if only a login is checked.
    pub(super) repository: String,
    pub(super) credentials: Option<&'s RegistryCredentials>,
    /// The registry in the image's name, if this is a mirror of it.
    pub(super) mirrored: Option<&'s str>,
    mirror: Option<&'s RegistryMirror>,
}

impl<'s> ImageSource<'s> {
    /// A whole registry, for a login.
    pub(super) fn for_login(host: &'s str, credentials: &'s RegistryCredentials) -> Self {
        let (repository, credentials) = (String::new(), Some(credentials));
        Self { host, repository, credentials, mirrored: None, mirror: None }
    }

    /// The registry in a fully qualified name, without credentials.
    fn origin(full: &'s ImageReference) -> Self {
        let host = full.registry().unwrap_or_default();
        let repository = full.repository().into();
        Self { host, repository, credentials: None, mirrored: None, mirror: None }
    }

    /// Where to push: the registry with each of its credentials, or anonymously if there are none.
    pub(super) fn origins(full: &'s ImageReference, config: &'s RegistryConfig) -> Vec<Self> {
        let mut sources = Self::origin(full).logins(config);
        if sources.len() > 1 {
            sources.pop();
        }
        sources
    }

    /// Where to pull: the registry's mirrors, and then the registry itself. A mirror gets only its
    /// own credentials.
    pub(super) fn all(full: &'s ImageReference, config: &'s RegistryConfig) -> Vec<Self> {
        let registry = canonical_registry(full.registry().unwrap_or_default());
        let mirrors = config.mirrors.iter().filter(|mirror| mirror.registry == registry);
        let sources = mirrors.flat_map(|mirror| {
            let repository = match mirror.paths().1 {
                "" => full.repository().to_owned(),
                prefix => format!("{prefix}/{}", full.repository()),
            };
            let (host, mirrored) = (mirror.url.authority(), Some(mirror.registry()));
            Self { host, repository, credentials: None, mirrored, mirror: Some(mirror) }
                .logins(config)
        });
        sources.chain(Self::origin(full).logins(config)).collect()
    }

    /// This source with each of its credentials, and then anonymously. Registries reject an expired
    /// password even for a public image.
    fn logins(self, config: &'s RegistryConfig) -> Vec<Self> {
        let matching = config.keychain.matching(self.host, &self.repository);
        let attempts = matching.into_iter().take(MAX_CREDENTIALS).map(Some).chain([None]);
        attempts.map(|credentials| Self { credentials, ..self.clone() }).collect()
    }

    /// The transports to try, in order. As in Docker, a registry on a loopback address need not be
    /// named as insecure. But any user of the machine could listen there, so it gets a password
    /// only over verified TLS.
    pub(super) fn transports(&self, config: &RegistryConfig) -> &'static [Transport] {
        use Transport::{Plain, Unverified, Verified};
        let is_loopback = is_loopback(self.host);
        let is_insecure =
            config.is_insecure(self.host) || (is_loopback && self.credentials.is_none());
        match self.mirror.map(|mirror| mirror.url.scheme()) {
            Some("http") => &[Plain],
            Some(_) if is_insecure => &[Unverified],
            None if is_insecure => &[Unverified, Plain],
            None if is_loopback => &[Verified, Unverified, Plain],
            _ => &[Verified],
        }
    }

    /// The root of the API.
    pub(super) fn base(&self, transport: Transport) -> String {
        let host = if self.host == DOCKER_HUB { DOCKER_HUB_HOST } else { self.host };
        #[cfg(test)]
        assert_ne!(host, DOCKER_HUB_HOST, "tests must not connect to Docker Hub");
        let scheme = if transport == Transport::Plain { "http" } else { "https" };
        format!("{scheme}://{host}{}/v2/", self.mirror.map_or("", |mirror| mirror.paths().0))
    }
}

/// The host of `HOST[:PORT]`, without the brackets of an IPv6 address.
fn without_port(registry: &str) -> &str {
    match registry.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or(rest),
        None => registry.split(':').next().unwrap_or(registry),
    }
}

/// The address of a registry whose name is one.
pub(super) fn address(registry: &str) -> Option<IpAddr> {
    without_port(registry).parse().ok()
}

fn is_loopback(registry: &str) -> bool {
    without_port(registry).eq_ignore_ascii_case("localhost")
        || address(registry).is_some_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::Transport::{Plain, Unverified, Verified};
    use super::*;

    #[test]
    fn only_insecure_and_local_registries_do_without_a_trusted_certificate() {
        let insecure = ["Plain.example:5000", "10.1.0.0/16", "localhost:5001"];
        let config =
            RegistryConfig { insecure: insecure.map(String::from).into(), ..Default::default() };
        let credentials = RegistryCredentials { username: "me".into(), password: "secret".into() };
        let (strict, lax) = (&[Verified][..], &[Unverified, Plain][..]);
        let local = &[Verified, Unverified, Plain][..];
        for (host, without_password, with_password) in [
            ("r.example", strict, strict),
            ("plain.example", strict, strict),
            ("localhost.example", strict, strict),
            ("10.2.0.1:5000", strict, strict),
            ("plain.example:5000", lax, lax),
            ("10.1.2.3:5000", lax, lax),
            ("localhost:5001", lax, lax),
            ("localhost:5000", lax, local),
            ("127.0.0.2", lax, local),
            ("[::1]:5000", lax, local),
        ] {
            let source = ImageSource::for_login(host, &credentials);
            assert_eq!(source.transports(&config), with_password, "{host}");
            let source = ImageSource { credentials: None, ..source };
            assert_eq!(source.transports(&config), without_password, "{host}");
        }
    }

    #[test]
    fn mirrors_come_first_and_get_only_their_own_credentials() {
        let mirrors = [
            "https://hub.example",
            "r.example=http://a.example:5000/",
            "R.example=https://b.example/cache",
            "r.example=https://c.example/v2/project",
        ];
        let mirrors = mirrors.map(|text| text.parse().unwrap()).into();
        let mut config = RegistryConfig { mirrors, ..RegistryConfig::default() };
        for host in ["r.example", "b.example"] {
            let credentials = RegistryCredentials { username: host.into(), password: "x".into() };
            config.keychain.add(host, credentials);
        }
        let full = "r.example/team/app:1".parse().unwrap();
        let shown = |source: &ImageSource<'_>| {
            let user = source.credentials.map_or("nobody", |known| known.username.as_str());
            format!("{}{} {user}", source.base(source.transports(&config)[0]), source.repository)
        };
        let sources: Vec<String> = ImageSource::all(&full, &config).iter().map(shown).collect();
        let expected = [
            "http://a.example:5000/v2/team/app nobody",
            "https://b.example/cache/v2/team/app b.example",
            "https://b.example/cache/v2/team/app nobody",
            "https://c.example/v2/project/team/app nobody",
            "https://r.example/v2/team/app r.example",
            "https://r.example/v2/team/app nobody",
        ];
        assert_eq!(sources, expected);
        let for_push = Vec::from_iter(ImageSource::origins(&full, &config).iter().map(shown));
        assert_eq!(for_push, ["https://r.example/v2/team/app r.example"]);
        assert_eq!(config.mirrors[0].registry(), DOCKER_HUB);
        for wrong in ["", "a.example", "ftp://a", "https://me:x@a", "a.b/c=https://a", "=https://a"]
        {
            assert!(wrong.parse::<RegistryMirror>().is_err(), "{wrong}");
        }
    }
}
