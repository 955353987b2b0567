//! `POST /auth`: checks the credentials of `docker login`. The client keeps them.

use http::{Response, StatusCode};
use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::respond;
use pontoon_http::Body;
use pontoon_image::{LoginError, RegistryCredentials, check_login};
use serde::Deserialize;
use serde_json::json;

use crate::server::DockerServer;

/// The user name that marks the password as an identity token.
const TOKEN_USER: &str = "<token>";

/// What clients send as the credentials of a registry.
#[derive(Default, Deserialize)]
#[serde(default)]
struct LoginBody {
    username: String,
    password: String,
    identitytoken: String,
    serveraddress: String,
}

pub(super) async fn check(
    server: &DockerServer,
    call: &mut DockerCall,
) -> DockerResult<Response<Body>> {
    let body: LoginBody = call.json().await?;
    let credentials = match body.identitytoken.as_str() {
        "" => RegistryCredentials { username: body.username, password: body.password },
        token => {
            RegistryCredentials { username: TOKEN_USER.to_owned(), password: token.to_owned() }
        }
    };
    let registry = registry(&body.serveraddress);
    let config = server.host.registries();
    check_login(registry, credentials, &config).await.map_err(|error| {
        let status = match &error {
            LoginError::Refused { .. } => StatusCode::UNAUTHORIZED,
            LoginError::Failed { .. } => StatusCode::INTERNAL_SERVER_ERROR,
        };
        DockerError::new(status, error.to_string())
    })?;
    respond::json(&json!({"Status": "Login Succeeded", "IdentityToken": ""}))
}

/// The registry of an address, which may be a URL. An empty address and Docker Hub's former index
/// URL mean Docker Hub.
fn registry(address: &str) -> &str {
    let host = address.split_once("://").map_or(address, |(_, rest)| rest);
    match host.split_once('/').map_or(host, |(host, _)| host) {
        "" | "index.docker.io" => "docker.io",
        host => host,
    }
}

#[cfg(test)]
mod tests {
    use super::registry;

    #[test]
    fn registries_are_found_in_addresses() {
        for (address, expected) in [
            ("https://index.docker.io/v1/", "docker.io"),
            ("", "docker.io"),
            ("registry.example:5000", "registry.example:5000"),
            ("https://registry.example/v2/", "registry.example"),
        ] {
            assert_eq!(registry(address), expected);
        }
    }
}
