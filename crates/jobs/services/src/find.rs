//! Finds Docker's services in the cache: all workloads without a controller, with their Services.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_docker_types::error::DockerResult;
use pontoon_docker_types::id;
use pontoon_docker_types::lookup::{self, LookupCandidate};
use pontoon_docker_types::names::{object_name, shown_name};
use pontoon_docker_types::spec::{WorkloadKind, pod_labels};
use pontoon_model::names::LABEL_FROM_LABELS;
use pontoon_model::resource::SERVICES;

/// A service: its workload, and the Service that gives it an address and ports.
#[derive(Clone, Debug)]
pub struct FoundService {
    pub workload: Arc<CachedObject>,
    pub endpoint: Option<Arc<CachedObject>>,
}

impl FoundService {
    /// The service of a workload.
    pub fn of(cache: &Cache, workload: &Arc<CachedObject>) -> Self {
        Self { workload: Arc::clone(workload), endpoint: endpoint(cache, workload).cloned() }
    }

    /// The Swarm id.
    pub fn id(&self) -> String {
        id::from_uid(&self.workload.meta().uid).unwrap_or_default()
    }

    /// The revision of the last write to its objects.
    pub fn revision(&self) -> u64 {
        let endpoint = self.endpoint.as_ref().map(|entry| entry.meta().resource_version);
        self.workload.meta().resource_version.max(endpoint.unwrap_or(0))
    }

    /// The typed Service.
    pub fn service(&self) -> Option<&Service> {
        self.endpoint.as_ref()?.get::<Service>().map(|service| &**service)
    }
}

/// All workloads that are services, sorted by kind, namespace and name.
pub fn workloads(cache: &Cache) -> impl Iterator<Item = &Arc<CachedObject>> {
    workloads_in(cache, None)
}

/// The same of one namespace, or of all.
pub fn workloads_in<'c>(
    cache: &'c Cache,
    namespace: Option<&'c str>,
) -> impl Iterator<Item = &'c Arc<CachedObject>> {
    let kinds = WorkloadKind::ALL.into_iter();
    let entries = kinds.flat_map(move |kind| cache.entries(kind.resource(), namespace));
    entries.map(|(_, entry)| entry).filter(|entry| is_service(entry))
}

/// The service with this name in a namespace.
pub fn named(cache: &Cache, namespace: &str, name: &str) -> Option<FoundService> {
    let object = object_name(name);
    let keys = WorkloadKind::ALL.map(|kind| Key::new(kind.resource(), Some(namespace), &object));
    let workload =
        keys.iter().filter_map(|key| cache.entry(key)).find(|entry| is_service(entry))?;
    Some(FoundService::of(cache, workload))
}

/// Whether a workload is a service: it has no controller, unlike the Jobs of a CronJob, and is not
/// being deleted.
pub fn is_service(entry: &CachedObject) -> bool {
    WorkloadKind::of(entry.object.resource).is_some()
        && entry.controller().is_none()
        && !entry.meta().is_terminating()
}

/// Finds a service by its id, its name or a prefix of its id.
pub fn find(cache: &Cache, wanted: &str) -> DockerResult<FoundService> {
    let by_id = id::to_uid(wanted).and_then(|uid| cache.by_uid(&uid));
    let found = match by_id.filter(|(_, entry)| is_service(entry)) {
        Some((_, entry)) => entry,
        None => lookup::find("service", wanted, workloads(cache).map(candidate))?,
    };
    Ok(FoundService::of(cache, found))
}

fn candidate(workload: &Arc<CachedObject>) -> LookupCandidate<&Arc<CachedObject>> {
    let meta = workload.meta();
    let (id, name) = (id::from_uid(&meta.uid).unwrap_or_default(), shown_name(meta));
    LookupCandidate { id, name, object: workload }
}

/// The Service whose selector selects the pods of a workload: that with the same name, if it does.
/// The backend of its Ingresses does not count.
fn endpoint<'c>(cache: &'c Cache, workload: &CachedObject) -> Option<&'c Arc<CachedObject>> {
    let labels = pod_labels(workload)?;
    let meta = workload.meta();
    let selects = |entry: &CachedObject| {
        let spec = entry.get::<Service>().and_then(|service| service.spec.as_ref());
        let selector = spec.and_then(|spec| spec.selector.as_ref());
        !entry.meta().is_terminating()
            && !entry.meta().labels.contains_key(LABEL_FROM_LABELS)
            && selector.is_some_and(|selector| {
                !selector.is_empty()
                    && selector.iter().all(|(name, value)| labels.get(name) == Some(value))
            })
    };
    let key = Key::new(SERVICES, meta.namespace.as_deref(), &meta.name);
    let same_name = cache.entry(&key).filter(|entry| selects(entry));
    same_name.or_else(|| {
        let mut services = cache.entries(SERVICES, meta.namespace.as_deref());
        services.find(|(_, entry)| selects(entry)).map(|(_, entry)| entry)
    })
}
