//! `POST /services/{id}/update`. A client sends the complete specification, of which it has changed
//! a part. Only the difference is applied to the objects. So changes by other clients are kept, and
//! an unchanged specification replaces no task of a service, though it runs a job again.

use std::sync::Arc;

use http::Response;
use jiff::Timestamp;
use pontoon_apiserver::{ClientRequest, WriteOptions, WrittenPart};
use pontoon_cache::{CachedObject, Key};
use pontoon_docker_types::call::{DockerCall, complete};
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::spec::{self, DockerServiceSpec};
use pontoon_docker_types::{registry_auth, respond};
use pontoon_http::Body;
use pontoon_image::ImageReference;
use pontoon_model::object::Meta;
use serde_json::{Value, json};

use super::claim_warnings::claim_warnings;
use super::endpoint::EndpointChange;
use super::find::{FoundService, find};
use super::plan::{self, PlannedUpdate, WorkloadChange};
use super::port_warnings::port_warnings;
use super::view::index;
use super::{claims, credentials, previous};
use crate::host::ClusterAccess;
use crate::server::SwarmServer;
use crate::version;

/// Attempts to write a workload that controllers write at the same time.
const ATTEMPTS: usize = 10;

/// The request of a client.
enum UpdateRequest {
    /// This specification, with these credentials for the registry.
    Spec(Box<DockerServiceSpec>, Option<Value>),
    /// Restore the previous state.
    Rollback,
}

pub(super) async fn update(
    server: &SwarmServer,
    wanted: &str,
    call: &mut DockerCall,
    admission: &Arc<ClientRequest>,
) -> DockerResult<Response<Body>> {
    let revision = version::parse(call, "service")?;
    let request = read_request(call).await?;
    let access = server.host.cluster().await?.guard(admission);
    let (mut warnings, mut attempts) = (Vec::new(), 1);
    let uid = loop {
        let found = newest(&access, wanted).await?;
        check_version(&access, &found, revision).await?;
        let (plan, config) = {
            let cache = access.view.read();
            match &request {
                UpdateRequest::Spec(spec, config) => {
                    warnings = spec::placement_warnings(&spec.task_template);
                    (plan::update(&found, spec, config.is_some(), &cache)?, config.clone())
                }
                UpdateRequest::Rollback => (plan::rollback(&found, &cache)?, None),
            }
        };
        if let UpdateRequest::Spec(spec, _) = &request {
            let before = plan::read_spec(&found, &access.view.read())?;
            let namespace = found.workload.meta().namespace.as_deref().unwrap_or_default();
            claims::write(&access, namespace, spec, Some(&before)).await?;
            warnings.extend(claim_warnings(&access.view.read(), namespace, spec));
        }
        warnings.extend(plan.warning.clone());
        let uid = found.workload.meta().uid.clone();
        match complete(write(access.clone(), found, plan, config)).await {
            // A controller restarts the tasks for each config that the same `stack deploy` has
            // changed. If it was another client, the check of the version fails.
            Err(error)
                if error == version::out_of_sequence()
                    && attempts < ATTEMPTS
                    && matches!(request, UpdateRequest::Spec(..)) =>
            {
                attempts += 1;
            }
            result => break result.map(|()| uid)?,
        }
    };
    warnings.extend(admission.notes().warnings);
    warnings.extend(port_warnings(&access, &uid));
    respond::json(&json!({"Warnings": (!warnings.is_empty()).then_some(warnings)}))
}

/// Writes what an update changes, and the credentials for the image.
async fn write(
    access: ClusterAccess,
    found: FoundService,
    plan: PlannedUpdate,
    config: Option<Value>,
) -> DockerResult<()> {
    carry_out(&access, &found, plan).await?;
    if let Some(config) = config {
        credentials::write(&access, &found.workload.object, &config).await?;
    }
    Ok(())
}

async fn read_request(call: &mut DockerCall) -> DockerResult<UpdateRequest> {
    let rollback = call.parameter("rollback").unwrap_or("none").to_owned();
    // The service has one set of credentials, which stays unless the client sends others.
    let auth_from = call.parameter("registryAuthFrom").unwrap_or("spec");
    if !["spec", "previous-spec"].contains(&auth_from) {
        return Err(DockerError::bad_request("unsupported registryAuthFrom value"));
    }
    let body: Value = call.json().await?;
    match rollback.as_str() {
        "none" => {
            let spec = spec::parse(body)?;
            let image = spec.task_template.container_spec.image.parse::<ImageReference>().ok();
            let config = image.map(|image| registry_auth::config_json(&call.headers, &image));
            Ok(UpdateRequest::Spec(Box::new(spec), config.transpose()?.flatten()))
        }
        "previous" => Ok(UpdateRequest::Rollback),
        other => Err(DockerError::bad_request(format!("unrecognized rollback option {other}"))),
    }
}

/// The service as the store has it: the cache may be behind.
async fn newest(access: &ClusterAccess, wanted: &str) -> DockerResult<FoundService> {
    let found = find(&access.view.read(), wanted)?;
    let workload = newest_entry(access, &found.workload).await?;
    let endpoint = match &found.endpoint {
        Some(endpoint) => Some(newest_entry(access, endpoint).await?),
        None => None,
    };
    Ok(FoundService { workload, endpoint })
}

async fn newest_entry(
    access: &ClusterAccess,
    known: &CachedObject,
) -> DockerResult<Arc<CachedObject>> {
    let (resource, meta) = (known.object.resource, known.meta());
    let namespace = meta.namespace.as_deref();
    let object = access.objects.get(resource, namespace, &meta.name).await?;
    let key = Key::new(resource, namespace, &meta.name);
    CachedObject::read(&key, object).map(Arc::new).map_err(DockerError::internal)
}

/// Checks that the client knows the present specification. Other writes do not matter.
async fn check_version(
    access: &ClusterAccess,
    found: &FoundService,
    revision: u64,
) -> DockerResult<()> {
    if revision == index(found) {
        return Ok(());
    }
    let Some(workload) = entry_at(access, &found.workload, revision).await? else {
        return Err(version::out_of_sequence());
    };
    let endpoint = match &found.endpoint {
        Some(endpoint) => entry_at(access, endpoint, revision).await?,
        None => None,
    };
    let read = FoundService { workload, endpoint };
    let cache = access.view.read();
    if plan::read_spec(&read, &cache)? == plan::read_spec(found, &cache)? {
        return Ok(());
    }
    Err(version::out_of_sequence())
}

/// An object as it was at a revision.
async fn entry_at(
    access: &ClusterAccess,
    entry: &CachedObject,
    revision: u64,
) -> DockerResult<Option<Arc<CachedObject>>> {
    let (resource, meta) = (entry.object.resource, entry.meta());
    let (objects, namespace) = (&access.objects, meta.namespace.as_deref());
    let object = version::object_at(objects, resource, namespace, &meta.name, revision).await?;
    // Not an earlier object with the same name.
    let object = object.filter(|object| object.meta.uid == meta.uid);
    let key = Key::new(resource, namespace, &meta.name);
    Ok(object.and_then(|object| CachedObject::read(&key, object).ok()).map(Arc::new))
}

/// Writes the objects: the Service first, since its ports may be taken.
async fn carry_out(
    access: &ClusterAccess,
    found: &FoundService,
    plan: PlannedUpdate,
) -> DockerResult<()> {
    let PlannedUpdate { workload: change, endpoint, previous, .. } = plan;
    // A refused update must change neither the Service nor the state that a rollback restores.
    if endpoint != EndpointChange::Keep || previous.is_some() {
        let is_dry_run = true;
        write_workload(access, &found.workload, &change, is_dry_run).await?;
    }
    endpoint.apply(access, found.endpoint.as_ref()).await?;
    if let Some(previous) = previous {
        previous::write(access, &found.workload, &previous).await?;
    }
    let is_dry_run = false;
    write_workload(access, &found.workload, &change, is_dry_run).await
}

/// Writes the workload. On a conflict, retries if only its status has changed. If its specification
/// has changed, the client must read it first.
async fn write_workload(
    access: &ClusterAccess,
    known: &Arc<CachedObject>,
    change: &WorkloadChange,
    dry_run: bool,
) -> DockerResult<()> {
    let options = WriteOptions { dry_run, ..WriteOptions::by("docker") };
    let (resource, name) = (known.object.resource, known.meta().name.as_str());
    let namespace = known.meta().namespace.as_deref();
    let mut entry = Arc::clone(known);
    for _ in 0..ATTEMPTS {
        let present = entry.object.value().map_err(DockerError::internal)?;
        let workload = change.apply(&present, Timestamp::now());
        let objects = &access.objects;
        match objects.update(resource, namespace, name, workload, WrittenPart::None, &options).await
        {
            Ok(_) if dry_run => return Ok(()),
            Ok(written) => {
                access.view.apply_written(written);
                return Ok(());
            }
            Err(status) if status.is_conflict() => {}
            Err(status) => return Err(status.into()),
        }
        entry = newest_entry(access, known).await?;
        let (now, before) = (entry.meta(), known.meta());
        let is_same = now.uid == before.uid
            && entry.has_same_spec(known)
            && now.labels == before.labels
            && written_annotations(now) == written_annotations(before);
        if !is_same {
            break;
        }
    }
    Err(version::out_of_sequence())
}

/// The annotations that users write.
fn written_annotations(meta: &Meta) -> Vec<(&String, &String)> {
    meta.annotations.iter().filter(|(name, _)| !previous::is_kept(name)).collect()
}
