//! Finds what a stack has in the cluster now: its workloads, their specifications and their claims.
//!
//! What a deployment asked for is in its stored app. Only use these functions where the difference
//! matters: after a failed deploy, a manual change, an autoscaler or a webhook, or for what a rollout
//! adds, such as image digests and the names of anonymous volumes.

use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_cache::{Cache, CachedObject};
use pontoon_compose::DesiredStack;
use pontoon_controllers::volumes::records_named;
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::object_name;
use pontoon_model::docker::docker_name;
use pontoon_model::names::{LABEL_DOCKER_STACK, NAMESPACE_DEFAULT};
use pontoon_model::stack::StackName;
use pontoon_services::mounted::{Mounted, Storage};
use pontoon_services::{FoundService, named, workloads_in};

/// The workloads with the label of a stack.
pub(crate) fn workloads_of<'c>(
    stack: &'c StackName,
    cache: &'c Cache,
) -> impl Iterator<Item = &'c Arc<CachedObject>> {
    let label = stack.label();
    let all = workloads_in(cache, Some(&stack.namespace));
    all.filter(move |workload| workload.meta().labels.get(LABEL_DOCKER_STACK) == Some(&label))
}

/// The name in Docker, without the namespace.
pub(crate) fn own_name(entry: &CachedObject) -> &str {
    docker_name(&entry.meta().name, Some(&entry.meta().annotations))
}

/// The specification that a workload has now, without the ports of its Service. It has its
/// [`own_name`], as a desired service does.
pub(crate) fn spec_of(workload: &CachedObject, cache: &Cache) -> Option<AppService> {
    let spec = AppService::read(workload, None, cache)?;
    Some(AppService { name: own_name(workload).to_owned(), ..spec })
}

/// Unlike [`spec_of`], it has the name that Docker's clients see, which begins with the namespace
/// outside `default`. Updates and the stored digests of services need that name.
pub(crate) fn spec_with_ports(found: &FoundService, cache: &Cache) -> Option<AppService> {
    AppService::read(&found.workload, found.service(), cache)
}

pub(crate) fn present_spec(namespace: &str, name: &str, cache: &Cache) -> Option<AppService> {
    spec_of(&named(cache, namespace, name)?.workload, cache)
}

/// A stack's services as they are now, including the jobs of pre-deploy commands.
pub(crate) fn specs_of(stack: &StackName, cache: &Cache) -> Vec<AppService> {
    workloads_of(stack, cache).filter_map(|workload| spec_of(workload, cache)).collect()
}

/// Like [`specs_of`], but complete enough to write the services back.
pub(crate) fn specs_with_ports(stack: &StackName, cache: &Cache) -> Vec<AppService> {
    let read = |workload: &Arc<CachedObject>| {
        let spec = spec_with_ports(&FoundService::of(cache, workload), cache)?;
        Some(AppService { name: own_name(workload).to_owned(), ..spec })
    };
    workloads_of(stack, cache).filter_map(read).collect()
}

/// Like [`specs_of`], but without the jobs of pre-deploy commands.
pub(crate) fn present_specs(desired: &DesiredStack, cache: &Cache) -> Vec<AppService> {
    let mut specs = specs_of(&desired.name, cache);
    specs.retain(|spec| !spec.is_step());
    specs
}

/// The names of the claims that a mount may have, on any node and for any replica.
pub(crate) fn claims_of(volume: &Mounted, namespace: &str, cache: &Cache) -> Vec<String> {
    match volume.storage() {
        Storage::Claim => vec![object_name(&volume.mount.source)],
        Storage::Node if namespace == NAMESPACE_DEFAULT => {
            let slots = 1..=if volume.is_per_slot() { u32::MAX } else { 1 };
            let records =
                slots.map(|slot| records_named(cache, &volume.name_in(&slot.to_string())));
            let records = records.take_while(|records| !records.is_empty()).flatten();
            let claim =
                |record: &PersistentVolume| record.spec.as_ref()?.claim_ref.as_ref()?.name.clone();
            records.filter_map(|record| claim(&record)).collect()
        }
        Storage::Node | Storage::Elsewhere => Vec::new(),
    }
}
