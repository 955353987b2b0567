//! `POST /services/create` and `POST /services/{id}/update`.

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::sync::Arc;

use http::{Response, StatusCode};
use pontoon_apiserver::ClientRequest;
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::names::shown_name;
use pontoon_docker_types::spec;
use pontoon_docker_types::{id, registry_auth, respond};
use pontoon_http::Body;
use pontoon_image::ImageReference;
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_services::{ServiceChange, WrittenService, already_exists, left_data, workloads};
use serde_json::{Value, json};

use crate::server::SwarmServer;
use crate::version;

pub(super) async fn create(
    server: &SwarmServer,
    call: &mut DockerCall,
    admission: &Arc<ClientRequest>,
) -> DockerResult<Response<Body>> {
    let access = server.host.cluster().await?.guard(admission);
    let mut spec = AppService::from_docker(spec::parse(call.json::<Value>().await?)?)?;
    check_scopes(server, &spec)?;
    if spec.name.is_empty() {
        spec.name = random_name();
    }
    let config = credentials(call, &spec)?;
    // Docker's clients also see the workloads of other namespaces.
    if workloads(&access.view.read()).any(|workload| shown_name(workload.meta()) == spec.name) {
        return Err(already_exists(&spec.name));
    }
    left_data::check(NAMESPACE_DEFAULT, None, &spec, &access.view.read())?;

    let WrittenService { uid, mut warnings, .. } =
        pontoon_services::create(&access, NAMESPACE_DEFAULT, &spec, config).await?;
    let mut answer = json!({"ID": id::from_uid(&uid).unwrap_or_default()});
    warnings.extend(admission.notes().warnings);
    if !warnings.is_empty() {
        answer["Warnings"] = json!(warnings);
    }
    respond::json_with(StatusCode::CREATED, &answer)
}

pub(super) async fn update(
    server: &SwarmServer,
    wanted: &str,
    call: &mut DockerCall,
    admission: &Arc<ClientRequest>,
) -> DockerResult<Response<Body>> {
    let revision = version::parse(call, "service")?;
    let change = read_change(call, revision).await?;
    let access = server.host.cluster().await?.guard(admission);

    let mut warnings = pontoon_services::update(&access, wanted, &change).await?.warnings;
    warnings.extend(admission.notes().warnings);
    respond::json(&json!({"Warnings": (!warnings.is_empty()).then_some(warnings)}))
}

async fn read_change(call: &mut DockerCall, revision: u64) -> DockerResult<ServiceChange> {
    let rollback = call.parameter("rollback").unwrap_or("none").to_owned();
    // The service has one set of credentials, which stays unless the client sends others.
    let auth_from = call.parameter("registryAuthFrom").unwrap_or("spec");
    if !["spec", "previous-spec"].contains(&auth_from) {
        return Err(DockerError::bad_request("unsupported registryAuthFrom value"));
    }
    let body: Value = call.json().await?;
    match rollback.as_str() {
        "none" => {
            let spec = AppService::from_docker(spec::parse(body)?)?;
            let config = credentials(call, &spec)?;
            Ok(ServiceChange::Update { spec: Box::new(spec), config, revision })
        }
        "previous" => Ok(ServiceChange::Rollback { revision }),
        other => Err(DockerError::bad_request(format!("unrecognized rollback option {other}"))),
    }
}

/// The credentials that the client sends for the image.
fn credentials(call: &DockerCall, spec: &AppService) -> DockerResult<Option<Value>> {
    match spec.container.config.image.parse::<ImageReference>() {
        Ok(image) => registry_auth::config_json(&call.headers, &image),
        // The error names the option when the objects are built.
        Err(_) => Ok(None),
    }
}

/// Refuses the bridge networks of this node.
fn check_scopes(server: &SwarmServer, spec: &AppService) -> DockerResult<()> {
    let networks = spec.networks.iter();
    let mut bridges = networks.filter_map(|network| server.engines.bridge_name(&network.target));
    let Some(bridge) = bridges.next() else { return Ok(()) };
    let why = format!(
        "The network {bridge} cannot be used with services. Only networks scoped to the swarm can \
         be used, such as those created with the overlay driver."
    );
    Err(DockerError::new(StatusCode::FORBIDDEN, why))
}

/// A name for a service without one.
fn random_name() -> String {
    // The standard library seeds each hasher with random keys.
    format!("service-{:08x}", RandomState::new().build_hasher().finish() >> 32)
}

#[cfg(test)]
mod tests {
    use pontoon_docker_types::names::check_name;

    use super::*;

    #[test]
    fn names_are_those_of_swarm() {
        for name in ["web", "shop_web", "A1", "x", "2048", &"a".repeat(63), &random_name()] {
            check_name(name).unwrap();
        }
        for name in ["bad name", "-a", "a-", "a.b", "ä", &"a".repeat(64)] {
            assert!(check_name(name).is_err(), "{name}");
        }
        assert_ne!(random_name(), random_name());
    }
}
