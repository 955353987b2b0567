//! `POST /services/create`. A service costs two writes at most: the Service first, since its ports
//! may be taken, and then the workload. The controllers do the rest.

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::sync::Arc;

use http::{Response, StatusCode};
use pontoon_apiserver::{ClientRequest, WriteOptions};
use pontoon_docker_types::call::{DockerCall, complete};
use pontoon_docker_types::error::{DockerError, DockerResult, invalid};
use pontoon_docker_types::names::{self, check_name, shown_name};
use pontoon_docker_types::spec::{
    self, DockerServiceSpec, ReferenceKind, References, ServiceObjects, ServiceTarget, WorkloadKind,
};
use pontoon_docker_types::{id, registry_auth, respond};
use pontoon_http::Body;
use pontoon_image::ImageReference;
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::object::Object;
use serde_json::{Value, json};

use super::claim_warnings::claim_warnings;
use super::find::workloads;
use super::port_warnings::port_warnings;
use super::room::check_room;
use super::{claims, credentials, endpoint};
use crate::host::ClusterAccess;
use crate::server::SwarmServer;

pub(super) async fn create(
    server: &SwarmServer,
    call: &mut DockerCall,
    admission: &Arc<ClientRequest>,
) -> DockerResult<Response<Body>> {
    let access = server.host.cluster().await?.guard(admission);
    let mut spec = spec::parse(call.json::<Value>().await?)?;
    check_scopes(server, &spec)?;
    if spec.name.is_empty() {
        spec.name = random_name();
    }
    check_name(&spec.name)?;
    let config = match spec.task_template.container_spec.image.parse::<ImageReference>() {
        Ok(image) => registry_auth::config_json(&call.headers, &image)?,
        // The error names the option when the objects are built.
        Err(_) => None,
    };
    let mut objects = {
        let cache = access.view.read();
        if workloads(&cache).any(|workload| shown_name(workload.meta()) == spec.name) {
            return Err(already_exists(&spec.name));
        }
        check_references(&spec, None, &*cache)?;
        let objects = spec::build(&spec, &ServiceTarget::new(&spec.name), &*cache)?;
        check_room(&objects, &cache)?;
        objects
    };
    claims::write(&access, NAMESPACE_DEFAULT, &spec, None).await?;
    names::set_labels(&mut objects.workload, &objects.labels);
    let mut warnings = spec::placement_warnings(&spec.task_template);
    warnings.extend(claim_warnings(&access.view.read(), NAMESPACE_DEFAULT, &spec));
    let workload = complete(write(access.clone(), objects, spec.name, config)).await?;
    let mut answer = json!({"ID": id::from_uid(&workload.meta.uid).unwrap_or_default()});
    warnings.extend(admission.notes().warnings);
    warnings.extend(port_warnings(&access, &workload.meta.uid));
    if !warnings.is_empty() {
        answer["Warnings"] = json!(warnings);
    }
    respond::json_with(StatusCode::CREATED, &answer)
}

/// Refuses the bridge networks of this node.
fn check_scopes(server: &SwarmServer, spec: &DockerServiceSpec) -> DockerResult<()> {
    let networks = spec.task_template.networks.iter();
    let mut bridges = networks.filter_map(|network| server.engines.bridge_name(&network.target));
    let Some(bridge) = bridges.next() else { return Ok(()) };
    let why = format!(
        "The network {bridge} cannot be used with services. Only networks scoped to the swarm can \
         be used, such as those created with the overlay driver."
    );
    Err(DockerError::new(StatusCode::FORBIDDEN, why))
}

/// Writes the objects of a new service, and the credentials for its image. Returns the workload.
async fn write(
    access: ClusterAccess,
    objects: ServiceObjects,
    name: String,
    config: Option<Value>,
) -> DockerResult<Object> {
    let endpoint = match objects.service {
        Some(service) => Some(endpoint::create(&access, service).await?),
        None => None,
    };
    let created = create_workload(&access, objects.kind, objects.workload, &name).await;
    let workload = match (created, endpoint) {
        (Ok(workload), _) => workload,
        (Err(error), endpoint) => {
            if let Some(endpoint) = endpoint {
                endpoint::undo(&access, &endpoint).await;
            }
            return Err(error);
        }
    };
    if let Some(config) = config {
        credentials::write(&access, &workload, &config).await?;
    }
    Ok(workload)
}

/// A name for a service without one.
fn random_name() -> String {
    // The standard library seeds each hasher with random keys.
    format!("service-{:08x}", RandomState::new().build_hasher().finish() >> 32)
}

fn already_exists(name: &str) -> DockerError {
    DockerError::conflict(format!(
        "rpc error: code = AlreadyExists desc = name conflicts with an existing object: service {name} already exists"
    ))
}

/// Checks that secrets and configs exist, except those that the service already used.
pub(super) fn check_references(
    spec: &DockerServiceSpec,
    before: Option<&DockerServiceSpec>,
    references: &dyn References,
) -> DockerResult<()> {
    let used =
        |spec: &DockerServiceSpec| {
            let container = &spec.task_template.container_spec;
            let secrets = container.secrets.iter().map(|used| {
                (ReferenceKind::Secret, used.secret_id.clone(), used.secret_name.clone())
            });
            let configs = container.configs.iter().map(|used| {
                (ReferenceKind::Config, used.config_id.clone(), used.config_name.clone())
            });
            secrets.chain(configs).collect::<Vec<_>>()
        };
    let known = before.map(used).unwrap_or_default();
    let mut new = used(spec).into_iter().filter(|reference| !known.contains(reference));
    let missing = new.find(|(kind, id, name)| {
        references.find(*kind, id).or_else(|| references.find(*kind, name)).is_none()
    });
    missing.map_or(Ok(()), |(kind, id, name)| {
        let name = if name.is_empty() { id } else { name };
        Err(invalid(format!("{} not found: {name}", kind.name())))
    })
}

async fn create_workload(
    access: &ClusterAccess,
    kind: WorkloadKind,
    workload: Value,
    name: &str,
) -> DockerResult<Object> {
    let namespace = workload["metadata"]["namespace"].as_str().unwrap_or_default().to_owned();
    let options = WriteOptions::by("docker");
    let created =
        access.objects.create(kind.resource(), Some(&namespace), workload, &options).await;
    let created = created.map_err(|status| {
        if status.is_already_exists() { already_exists(name) } else { status.into() }
    })?;
    access.view.apply_written(created.clone());
    Ok(created)
}

#[cfg(test)]
mod tests {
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
