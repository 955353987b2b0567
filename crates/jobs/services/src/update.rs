//! Updates a service. A client sends the complete specification, of which it has changed a part.
//! Only the difference is applied to the objects. So changes by other clients are kept, and an
//! unchanged specification replaces no task of a service, though it runs a job again.

use std::sync::Arc;

use jiff::Timestamp;
use pontoon_apiserver::{WriteOptions, WrittenPart};
use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::call::complete;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::spec;
use pontoon_model::object::Meta;
use serde_json::Value;

use crate::claim_warnings::claim_warnings;
use crate::endpoint::EndpointChange;
use crate::find::{FoundService, find};
use crate::plan::{self, PlannedUpdate, WorkloadChange};
use crate::port_warnings::port_warnings;
use crate::{ClusterAccess, WrittenService, claims, credentials, left_data, previous, version};

/// Attempts to write a workload that controllers write at the same time.
const ATTEMPTS: usize = 10;

/// What a service is to become.
pub enum ServiceChange {
    /// This specification, with these credentials for the registry, from a client that has read
    /// this revision.
    Update { spec: Box<AppService>, config: Option<Value>, revision: u64 },
    /// The previous state.
    Rollback { revision: u64 },
    /// This specification, whatever the service is now. One that has it already is not written,
    /// unless it is a job.
    Apply(Box<AppService>),
}

impl ServiceChange {
    fn spec(&self) -> Option<&AppService> {
        match self {
            Self::Update { spec, .. } | Self::Apply(spec) => Some(spec),
            Self::Rollback { .. } => None,
        }
    }

    /// `None` if there is nothing to write.
    fn plan(&self, found: &FoundService, cache: &Cache) -> DockerResult<Option<PlannedUpdate>> {
        match self {
            Self::Update { spec, config, .. } => {
                plan::update(found, spec, config.is_some(), cache).map(Some)
            }
            Self::Rollback { .. } => plan::rollback(found, cache).map(Some),
            Self::Apply(spec) => plan::apply(found, spec, cache),
        }
    }
}

/// Changes the service with this ID or name.
///
/// # Errors
/// If it has changed since the client's revision, or its objects are invalid or refused.
pub async fn update(
    access: &ClusterAccess,
    wanted: &str,
    change: &ServiceChange,
) -> DockerResult<WrittenService> {
    let mut attempts = 1;
    loop {
        match attempt(access, wanted, change).await {
            // A controller restarts the tasks for each config that the same `stack deploy` has
            // changed. If it was another client, the check of the version fails.
            Err(error)
                if error == version::out_of_sequence()
                    && attempts < ATTEMPTS
                    && change.spec().is_some() =>
            {
                attempts += 1;
            }
            result => return result,
        }
    }
}

async fn attempt(
    access: &ClusterAccess,
    wanted: &str,
    change: &ServiceChange,
) -> DockerResult<WrittenService> {
    let found = newest(access, wanted).await?;
    if let ServiceChange::Update { revision, .. } | ServiceChange::Rollback { revision } = change {
        check_version(access, &found, *revision).await?;
    }
    let plan = change.plan(&found, &access.view.read())?;

    let mut warnings = Vec::new();
    if let Some(spec) = change.spec() {
        let before = plan::read_spec(&found, &access.view.read())?;
        let namespace = found.workload.meta().namespace.as_deref().unwrap_or_default();
        // A stack has a plan for this.
        if matches!(change, ServiceChange::Update { .. }) {
            left_data::check(namespace, Some(&before), spec, &access.view.read())?;
        }
        claims::write(access, namespace, spec, Some(&before)).await?;
        warnings = spec::placement_warnings(spec);
        warnings.extend(claim_warnings(&access.view.read(), namespace, spec));
    }

    let (uid, is_changed) = (found.workload.meta().uid.clone(), plan.is_some());
    if let Some(plan) = plan {
        warnings.extend(plan.warning.clone());
        let config = match change {
            ServiceChange::Update { config, .. } => config.clone(),
            _ => None,
        };
        complete(write(access.clone(), found, plan, config)).await?;
    }
    warnings.extend(port_warnings(access, &uid));
    Ok(WrittenService { uid, is_changed, warnings })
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
    if revision == found.revision() {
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
