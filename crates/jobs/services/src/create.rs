//! Creates a service. That costs two writes at most: the Service first, since its ports may be
//! taken, and then the workload. The controllers do the rest.

use pontoon_apiserver::WriteOptions;
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::call::complete;
use pontoon_docker_types::error::{DockerError, DockerResult, invalid};
use pontoon_docker_types::names::{self, check_name};
use pontoon_docker_types::spec::{
    self, InNamespace, ReferenceKind, References, ServiceObjects, ServiceTarget, WorkloadKind,
};
use pontoon_model::object::Object;
use serde_json::Value;

use crate::claim_warnings::claim_warnings;
use crate::port_warnings::port_warnings;
use crate::room::check_room;
use crate::{ClusterAccess, WrittenService, claims, credentials, endpoint, named};

/// Creates a service in a namespace. `config` has credentials for its image, as Docker's
/// `config.json` does.
///
/// # Errors
/// If its name or a port is taken, or its objects are invalid or refused.
pub async fn create(
    access: &ClusterAccess,
    namespace: &str,
    spec: &AppService,
    config: Option<Value>,
) -> DockerResult<WrittenService> {
    check_name(&spec.name)?;
    let mut objects = {
        let cache = access.view.read();
        if named(&cache, namespace, &spec.name).is_some() {
            return Err(already_exists(&spec.name));
        }
        let references = InNamespace { cache: &cache, namespace };
        check_references(spec, None, &references)?;
        let objects = spec::render(spec, &ServiceTarget::new(namespace, &spec.name), &references)?;
        check_room(&objects, &cache)?;
        objects
    };

    claims::write(access, namespace, spec, None).await?;
    names::set_labels(&mut objects.workload, &objects.labels);
    let mut warnings = spec::placement_warnings(spec);
    warnings.extend(claim_warnings(&access.view.read(), namespace, spec));

    let workload = complete(write(access.clone(), objects, spec.name.clone(), config)).await?;
    warnings.extend(port_warnings(access, &workload.meta.uid));
    Ok(WrittenService { uid: workload.meta.uid.clone(), is_changed: true, warnings })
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

/// The error for a name that another service has.
pub fn already_exists(name: &str) -> DockerError {
    DockerError::conflict(format!(
        "rpc error: code = AlreadyExists desc = name conflicts with an existing object: service {name} already exists"
    ))
}

/// Checks that secrets and configs exist, except those that the service already used.
pub(crate) fn check_references(
    spec: &AppService,
    before: Option<&AppService>,
    references: &dyn References,
) -> DockerResult<()> {
    let used =
        |spec: &AppService| {
            let container = &spec.container.config;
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
