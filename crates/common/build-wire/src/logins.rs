//! The user's logins to registries, as `docker login` keeps them.

use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use pontoon_image_name::reference::{DOCKER_HUB, canonical_registry};
use pontoon_image_name::{Keychain, RegistryCredentials};
use serde_json::{Value, json};

/// The name under which Docker keeps the login to Docker Hub.
const DOCKER_HUB_URL: &str = "https://index.docker.io/v1/";
/// A helper may ask the user for a password.
const HELPER_TIMEOUT: Duration = Duration::from_mins(1);
const HELPER_BYTES_MAX: u64 = 1 << 20;

/// A user's credentials for one registry.
#[derive(Debug, PartialEq, Eq)]
pub struct UserLogin {
    pub credentials: RegistryCredentials,
    /// Whether they come from the helper of a single registry, whose tokens expire within hours.
    pub is_temporary: bool,
}

/// Docker's `config.json`. The default has no logins.
#[derive(Clone, Default)]
pub struct DockerLogins(pub(crate) Value);

impl DockerLogins {
    #[must_use]
    pub fn of_user() -> Self {
        let default = || std::env::home_dir().map(|home| home.join(".docker"));
        let directory = std::env::var_os("DOCKER_CONFIG").map(PathBuf::from).or_else(default);
        let file =
            directory.and_then(|directory| std::fs::read(directory.join("config.json")).ok());
        Self(serde_json::from_slice(&file.unwrap_or_default()).unwrap_or_default())
    }

    /// Whether the file has an entry for a registry. Runs no helper.
    pub(crate) fn lists(&self, registry: &str) -> bool {
        self.entry(registry).is_some() || self.0["credHelpers"][server_name(registry)].is_string()
    }

    /// The login for a whole registry.
    pub(crate) fn login(&self, registry: &str) -> Option<UserLogin> {
        if let Some(credentials) = self.of_helper(registry) {
            let is_temporary = self.0["credHelpers"][server_name(registry)].is_string();
            return Some(UserLogin { credentials, is_temporary });
        }

        let file = json!({"auths": self.0["auths"]}).to_string();
        let keychain = Keychain::of_config_json(file.as_bytes()).ok()?;
        let credentials = (*keychain.matching(registry, "").first()?).clone();
        Some(UserLogin { credentials, is_temporary: false })
    }

    /// A `config.json` with only the login of this registry, if there is one.
    pub(crate) fn config_for(&self, registry: &str) -> Option<String> {
        let auths = match self.of_helper(registry) {
            Some(RegistryCredentials { username, password }) => {
                json!({registry: {"username": username, "password": password}})
            }
            None => self.entry(registry).map(|(key, login)| json!({key: login}))?,
        };
        Some(json!({"auths": auths}).to_string())
    }

    fn entry(&self, registry: &str) -> Option<(&String, &Value)> {
        self.0["auths"].as_object()?.iter().find(|(key, _)| {
            let host = key.rsplit("://").next().and_then(|rest| rest.split('/').next());
            host.is_some_and(|host| canonical_registry(host) == registry)
        })
    }

    fn of_helper(&self, registry: &str) -> Option<RegistryCredentials> {
        let server = server_name(registry);
        let helper = self.0["credHelpers"][server].as_str().or(self.0["credsStore"].as_str())?;
        let answer: Value = serde_json::from_str(&ask_helper(helper, server)?).ok()?;

        let username = answer["Username"].as_str()?.to_owned();
        let password = answer["Secret"].as_str().filter(|secret| !secret.is_empty())?.to_owned();
        Some(RegistryCredentials { username, password })
    }
}

/// The name under which Docker keeps the login to a registry.
fn server_name(registry: &str) -> &str {
    if registry == DOCKER_HUB { DOCKER_HUB_URL } else { registry }
}

/// What a credential helper prints. Without a login, that is not JSON.
fn ask_helper(helper: &str, server: &str) -> Option<String> {
    let mut command = Command::new(format!("docker-credential-{helper}"));
    command.arg("get").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().ok()?;
    // A helper need not read its input.
    drop(child.stdin.take()?.write_all(server.as_bytes()));

    let output = child.stdout.take()?.take(HELPER_BYTES_MAX);
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || sender.send(io::read_to_string(output)));
    let answer = receiver.recv_timeout(HELPER_TIMEOUT);
    drop(child.kill().and_then(|()| child.wait()));
    answer.ok()?.ok()
}
