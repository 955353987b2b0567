//! Registry credentials, read from Docker's `~/.docker/config.json` and the older `.dockercfg`.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use serde::Deserialize;

use crate::reference::canonical_registry;

/// The username that marks the password as an identity token. Docker's credential helpers use the
/// same one.
pub const IDENTITY_TOKEN: &str = "<token>";

/// A registry's username and password; never printed. With the username `<token>`, the password is
/// an identity token (OAuth2 refresh token) that the registry's token server exchanges for an
/// access token.
#[derive(Clone, PartialEq, Eq)]
pub struct RegistryCredentials {
    /// The user.
    pub username: String,
    /// The password, or an identity token.
    pub password: String,
}

impl fmt::Debug for RegistryCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegistryCredentials")
            .field("username", &self.username)
            .finish_non_exhaustive()
    }
}

/// Credentials by scope, `HOST[:PORT][/PATH]`, the most specific first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keychain {
    keys: Vec<(CredentialsScope, RegistryCredentials)>,
}

/// Why the credentials cannot be read. It never quotes the document.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeychainError {
    /// The document does not have the expected form.
    #[error("it is not JSON of the form {form} (line {line}, column {column})")]
    Form {
        /// The expected form.
        form: &'static str,
        /// The line of the error.
        line: usize,
        /// The column of the error.
        column: usize,
    },
    /// A registry's `auth` is malformed.
    #[error("`auth` of {0:?} is not the base64 of USER:PASSWORD")]
    Auth(String),
    /// A registry has only a registry token, which is not supported.
    #[error("{0:?} has a registry token and no password; tokens of this kind are not supported")]
    Token(String),
}

/// Docker's `config.json`: `{"auths": {"r.example": {"auth": "bWU6c2VjcmV0"}}}`.
#[derive(Deserialize)]
struct ConfigJson {
    #[serde(default)]
    auths: Option<BTreeMap<String, AuthEntry>>,
}

/// What Docker stores for one registry, in one of several forms.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
struct AuthEntry {
    username: Option<String>,
    password: Option<String>,
    /// The base64 of `USER:PASSWORD`.
    auth: Option<String>,
    identitytoken: Option<String>,
    registrytoken: Option<String>,
}

impl Keychain {
    /// Parses a Docker `config.json`.
    ///
    /// # Errors
    /// If it is malformed.
    pub fn of_config_json(json: &[u8]) -> Result<Self, KeychainError> {
        Self::of_entries(config_entries(json)?, CredentialsScope::of)
    }

    /// Parses a Docker `config.json` whose keys are repositories. Each entry matches only that
    /// repository, and none below it.
    ///
    /// # Errors
    /// If it is malformed.
    pub fn of_repositories_json(json: &[u8]) -> Result<Self, KeychainError> {
        Self::of_entries(config_entries(json)?, CredentialsScope::of_repository)
    }

    /// Parses the `.dockercfg` of older Docker versions.
    ///
    /// # Errors
    /// If it is malformed.
    pub fn of_dockercfg(json: &[u8]) -> Result<Self, KeychainError> {
        let form = "{\"REGISTRY\": {\"auth\": …}}";
        let entries = serde_json::from_slice(json).map_err(|e| malformed(form, &e))?;
        Self::of_entries(entries, CredentialsScope::of)
    }

    fn of_entries(
        entries: BTreeMap<String, AuthEntry>,
        scope: fn(&str) -> CredentialsScope,
    ) -> Result<Self, KeychainError> {
        let mut keychain = Self::default();
        for (registry, entry) in entries {
            if let Some(credentials) = entry.credentials(&registry)? {
                keychain.keys.push((scope(&registry), credentials));
            }
        }
        keychain.sort();
        Ok(keychain)
    }

    /// Adds credentials for `[SCHEME://]HOST[:PORT][/PATH]`. Labels of the host may contain the
    /// wildcard `*`.
    pub fn add(&mut self, registry: &str, credentials: RegistryCredentials) {
        self.keys.push((CredentialsScope::of(registry), credentials));
        self.sort();
    }

    /// Adds another keychain. For equal scopes the existing credentials come first.
    pub fn extend(&mut self, other: Self) {
        self.keys.extend(other.keys);
        self.sort();
    }

    fn sort(&mut self) {
        self.keys.sort_by_key(|(scope, _)| std::cmp::Reverse((scope.path.len(), scope.host.len())));
    }

    /// Whether it has no credentials.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// The credentials for a repository, the most specific first.
    pub fn matching(&self, registry: &str, repository: &str) -> Vec<&RegistryCredentials> {
        let matching = self.keys.iter().filter(|(scope, _)| scope.matches(registry, repository));
        matching.map(|(_, credentials)| credentials).collect()
    }
}

impl AuthEntry {
    /// The credentials of this entry; `None` if it is empty, as when a credential helper has the
    /// password.
    fn credentials(self, registry: &str) -> Result<Option<RegistryCredentials>, KeychainError> {
        // `az acr login` and others leave a username without a password beside the token.
        if let Some(token) = self.identitytoken.filter(|token| !token.is_empty()) {
            return Ok(Some(RegistryCredentials {
                username: IDENTITY_TOKEN.to_owned(),
                password: token,
            }));
        }
        if let Some(auth) = self.auth.filter(|auth| !auth.is_empty()) {
            let invalid = || KeychainError::Auth(registry.to_owned());
            let bytes =
                STANDARD.decode(auth.trim()).or_else(|_| STANDARD_NO_PAD.decode(auth.trim()));
            let text = String::from_utf8(bytes.map_err(|_| invalid())?).map_err(|_| invalid())?;
            let (username, password) = text.split_once(':').ok_or_else(invalid)?;
            // Old Docker versions pad the encoded text with NULs.
            let password = password.trim_end_matches('\0').to_owned();
            return Ok(Some(RegistryCredentials { username: username.to_owned(), password }));
        }
        match (self.username, self.password) {
            (Some(username), Some(password)) if !username.is_empty() => {
                Ok(Some(RegistryCredentials { username, password }))
            }
            _ if self.registrytoken.is_some_and(|token| !token.is_empty()) => {
                Err(KeychainError::Token(registry.to_owned()))
            }
            _ => Ok(None),
        }
    }
}

fn config_entries(json: &[u8]) -> Result<BTreeMap<String, AuthEntry>, KeychainError> {
    let form = "{\"auths\": {\"REGISTRY\": {\"auth\": …}}}";
    let config: ConfigJson = serde_json::from_slice(json).map_err(|e| malformed(form, &e))?;
    Ok(config.auths.unwrap_or_default())
}

/// The error for a malformed document. serde's own message is omitted, since it may quote a
/// password.
fn malformed(form: &'static str, error: &serde_json::Error) -> KeychainError {
    KeychainError::Form { form, line: error.line(), column: error.column() }
}

/// The scope of credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
struct CredentialsScope {
    /// `host[:port]` in lower case; its labels may contain `*`.
    host: String,
    /// Without leading and trailing slashes; empty for the whole registry.
    path: String,
    /// Whether the repositories below the path are included.
    is_prefix: bool,
}

impl CredentialsScope {
    fn of(text: &str) -> Self {
        let Self { host, path, .. } = Self::of_repository(text);
        // `https://index.docker.io/v1/`: the API's version, not part of a repository's name.
        let path = match path.split_once('/').unwrap_or((&path, "")) {
            ("v1" | "v2", rest) => rest,
            _ => &path,
        };
        Self { host, path: path.to_owned(), is_prefix: true }
    }

    fn of_repository(text: &str) -> Self {
        let text = text.trim();
        let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let path = path.trim_matches('/').to_owned();
        Self { host: canonical_registry(host), path, is_prefix: false }
    }

    /// Whether the scope includes this repository.
    fn matches(&self, registry: &str, repository: &str) -> bool {
        let is_in_path = match repository.strip_prefix(&self.path) {
            Some("") => true,
            Some(rest) => self.is_prefix && (self.path.is_empty() || rest.starts_with('/')),
            None => false,
        };
        is_in_path && host_matches(&self.host, &canonical_registry(registry))
    }
}

/// Matches label by label: a `*` does not match a dot, so `*.example` does not match `a.b.example`.
fn host_matches(pattern: &str, host: &str) -> bool {
    let (pattern, host): (Vec<_>, Vec<_>) =
        (pattern.split('.').collect(), host.split('.').collect());
    pattern.len() == host.len() && pattern.iter().zip(&host).all(|(p, h)| label_matches(p, h))
}

/// Matches a label with `*` for any characters, such as `r*-e*t`. Each piece between two wildcards
/// is matched at its first place, without backtracking: linear, however many wildcards there are.
fn label_matches(pattern: &str, label: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else { return pattern == label };
    let (middle, end) = rest.rsplit_once('*').unwrap_or(("", rest));
    let between = label.strip_prefix(start).and_then(|label| label.strip_suffix(end));
    let Some(mut unmatched) = between else { return false };
    for piece in middle.split('*') {
        let Some((_, after)) = unmatched.split_once(piece) else { return false };
        unmatched = after;
    }
    true
}

#[cfg(test)]
mod tests;
