//! Which images the cluster still needs. [`image_needs`] is the one rule behind every automatic
//! deletion: a stack's pruning, the sweep for stray builds, and each node's garbage collector.
//! Images that a user loaded or pushed need no entry, because no collector considers them.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Pod, PodSpec, ReplicationController};
use pontoon_apiserver::{ListOptions, Objects};
use pontoon_cache::{Cache, Cached, CachedObject};
use pontoon_distribution::deployed::tags::TagRecords;
use pontoon_distribution::records::ImageRecords;
use pontoon_image::ImageNeeds;
use pontoon_manager::view::View;
use pontoon_model::names::{FINALIZER_ORPHAN, LABEL_DOCKER_STACK};
use pontoon_model::pod_state::PodExt;
use pontoon_model::stack::{DeploymentPhase, StackName, build_namespace};
use pontoon_model::status::Status;
use pontoon_stack_types::rollback::rollback_target;
use pontoon_stack_types::{Stack, StackDeployment, StackVersion};
use pontoon_store::Read;

use crate::read::history;
use crate::read::snapshots::needed_deployments;

/// How long a build waits for its deployment, as while the next service is built.
pub(crate) const BUILD_LIFETIME: Duration = Duration::from_hours(6);

/// How many good versions of each stack keep their images on a full disk.
const GOOD_VERSIONS: usize = 2;
/// The longest chain of owners to follow. Owner references can form a cycle.
const OWNERS_MAX: usize = 8;

/// A stack with its deployments, oldest first.
type StackHistory = (Stack, Vec<StackDeployment>);

/// What an old version is still good for, least valuable first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Worth {
    Failed,
    Rollback,
    /// It ran before or after a migration whose snapshot can still be restored.
    DataRollback,
}

/// Reads the current needs. Stacks come from the store, so a rollback counts once it is accepted.
///
/// # Errors
/// When this manager has no quorum, or is still starting.
pub async fn read_image_needs(objects: &Objects, view: &View) -> Result<ImageNeeds, Status> {
    let mut needs = read_named_images(objects, view).await?;
    // The spare copy of a tagged image has only its digest as a name.
    let copies = TagRecords(objects.store().clone()).pinned_images().await;
    needs.required.extend(copies.map_err(|error| Status::service_unavailable(error.message))?);
    Ok(needs)
}

/// The needs, with only the names that workloads and stacks use.
pub(crate) async fn read_named_images(
    objects: &Objects,
    view: &View,
) -> Result<ImageNeeds, Status> {
    if !view.is_synced() {
        return Err(Status::service_unavailable("this manager is starting; try again"));
    }
    let options = ListOptions::default();
    let stacks: Vec<Stack> = objects.list_as(None, &options).await?;
    let mut deployments: Vec<StackDeployment> = objects.list_as(None, &options).await?;
    deployments.sort_by_key(|deployment| deployment.spec.number);

    let mut by_owner: BTreeMap<Option<String>, Vec<StackDeployment>> = BTreeMap::new();
    for deployment in deployments {
        let owner = deployment.metadata.owner_references.iter().flatten().next();
        by_owner.entry(owner.map(|owner| owner.uid.clone())).or_default().push(deployment);
    }
    let stacks = Vec::from_iter(stacks.into_iter().map(|stack| {
        let history = by_owner.remove(&stack.metadata.uid).unwrap_or_default();
        (stack, history)
    }));
    let records = ImageRecords(objects.store().clone());
    let rebuilt = records.rebuilt_since(SystemTime::now() - BUILD_LIFETIME).await;
    let rebuilt = rebuilt.map_err(|error| Status::service_unavailable(error.message))?;

    let mut needs = image_needs(&view.read(), &stacks, Timestamp::now());
    // An old build that was just built again is waiting for its deployment.
    needs.required.extend(needs.retained.extract_if(.., |name| rebuilt.contains(name)));
    Ok(needs)
}

/// The images that the workloads in `cache` and these stacks need. Pure.
fn image_needs(cache: &Cache, stacks: &[StackHistory], now: Timestamp) -> ImageNeeds {
    let removed = stacks.iter().map(|(stack, _)| stack).filter(|stack| is_being_removed(stack));
    let used = Workloads { cache, removed: removed.map(Stack::full_name).collect() }.images();
    let mut required = BTreeSet::from_iter(used.into_iter().map(|(_, image)| image));
    let mut ranks = BTreeMap::new();

    for (stack, history) in stacks.iter().filter(|(stack, _)| !is_being_removed(stack)) {
        let (kept, _) = history::partition(history, now);
        required.extend(builds(&stack.spec.version));
        required.extend(last_good_images(&kept));
        let unfinished = history.iter().filter(|one| !one.status.phase.is_final());
        let active = unfinished
            .chain(history::current(history))
            .chain(history::origin(stack.spec.rollback_to, &stack.spec.version, history))
            .chain(rollback_target(history, false));
        required.extend(active.flat_map(images));

        let for_snapshots = needed_deployments(history, now);
        for deployment in kept {
            let age = (deployment.status.finished_at, deployment.spec.number);
            let rank = (worth(deployment, &for_snapshots), age);
            for image in images(deployment) {
                let highest = ranks.entry(image).or_insert(rank);
                *highest = rank.max(*highest);
            }
        }
    }

    let mut retained =
        Vec::from_iter(ranks.into_iter().filter(|(image, _)| !required.contains(image)));
    retained.sort_by_key(|(_, rank)| *rank);
    ImageNeeds {
        required: required.iter().filter_map(|image| image.parse().ok()).collect(),
        retained: retained.iter().filter_map(|(image, _)| image.parse().ok()).collect(),
    }
}

/// The images of the live pods and pod templates, each with its namespace.
pub(crate) fn workload_images(cache: &Cache) -> BTreeSet<(&str, &str)> {
    Workloads { cache, removed: Vec::new() }.images()
}

/// The images of a pod's containers.
fn pod_images(pod: &PodSpec) -> impl Iterator<Item = &str> {
    let containers = pod.init_containers.iter().flatten().chain(&pod.containers);
    containers.filter_map(|container| container.image.as_deref())
}

fn is_being_removed(stack: &Stack) -> bool {
    let keeps_services =
        stack.metadata.finalizers.iter().flatten().any(|name| name == FINALIZER_ORPHAN);
    stack.metadata.deletion_timestamp.is_some() && !keeps_services
}

fn builds(version: &StackVersion) -> impl Iterator<Item = &str> {
    version.builds.values().map(|built| built.image.as_str())
}

fn images(deployment: &StackDeployment) -> BTreeSet<&str> {
    let pinned = deployment.status.images.values().map(String::as_str);
    pinned.chain(builds(&deployment.spec.version)).collect()
}

/// Deployments with the same images count as one version, so changing a variable displaces none.
fn last_good_images<'h>(history: &[&'h StackDeployment]) -> Vec<&'h str> {
    let good = history.iter().copied().rev().filter(|one| {
        one.status.phase == DeploymentPhase::Succeeded
            && !one.spec.version.stopped
            && !one.is_adjustment()
    });
    let mut versions = Vec::from_iter(good.map(images));
    versions.dedup();
    versions.into_iter().take(GOOD_VERSIONS).flatten().collect()
}

fn worth(deployment: &StackDeployment, for_snapshots: &BTreeSet<u32>) -> Worth {
    match deployment.status.phase {
        DeploymentPhase::Succeeded if for_snapshots.contains(&deployment.spec.number) => {
            Worth::DataRollback
        }
        DeploymentPhase::Succeeded => Worth::Rollback,
        _ => Worth::Failed,
    }
}

/// The pods and pod templates of all APIs.
struct Workloads<'c> {
    cache: &'c Cache,
    /// The stacks that are being removed together with their services.
    removed: Vec<StackName>,
}

impl<'c> Workloads<'c> {
    /// Each image with its namespace.
    fn images(&self) -> BTreeSet<(&'c str, &'c str)> {
        let specs = [
            self.specs::<Pod>(|pod| pod.spec.as_ref().filter(|_| !pod.is_finished())),
            self.specs::<Deployment>(|it| it.spec.template.spec.as_ref()),
            self.specs::<StatefulSet>(|it| it.spec.template.spec.as_ref()),
            self.specs::<DaemonSet>(|it| it.spec.template.spec.as_ref()),
            self.specs::<Job>(|it| it.spec.as_ref()?.template.spec.as_ref()),
            self.specs::<CronJob>(|it| it.spec.job_template.spec.as_ref()?.template.spec.as_ref()),
            self.specs::<ReplicaSet>(|it| it.spec.template.as_ref()?.spec.as_ref()),
            self.specs::<ReplicationController>(|it| {
                it.spec.as_ref()?.template.as_ref()?.spec.as_ref()
            }),
        ];
        // `collect` would first sort the images of all containers, and the cache is locked.
        let mut images = BTreeSet::new();
        for (namespace, pod) in specs.into_iter().flatten() {
            images.extend(pod_images(pod).map(|image| (namespace, image)));
        }
        images
    }

    fn specs<K: Cached + 'c>(
        &self,
        spec: fn(&K) -> Option<&PodSpec>,
    ) -> Vec<(&'c str, &'c PodSpec)> {
        let entries = self.cache.entries(K::RESOURCE, None);
        // Many pods have the same owner.
        let mut owners = HashMap::new();
        let mut has_live_owners = |entry: &'c CachedObject| {
            let known = owners.entry(entry.controller());
            *known.or_insert_with(|| !self.has_deleted_owner(entry))
        };
        let live = entries.filter(|&(_, entry)| {
            !is_revision(entry) && !self.is_going_away(entry) && has_live_owners(entry)
        });
        live.filter_map(|(key, entry)| Some((key.namespace(), spec(entry.get::<K>()?)?))).collect()
    }

    /// Whether the object is being deleted, by itself or with its stack.
    fn is_going_away(&self, entry: &CachedObject) -> bool {
        let meta = entry.meta();
        let label = meta.namespace.as_deref().zip(meta.labels.get(LABEL_DOCKER_STACK));
        let stack = label.and_then(|(namespace, label)| StackName::of_label(namespace, label));
        meta.is_terminating() || stack.is_some_and(|stack| self.removed.contains(&stack))
    }

    /// Whether the object's owner, or one further up, is gone or being deleted.
    fn has_deleted_owner(&self, entry: &CachedObject) -> bool {
        let mut entry = entry;
        for _ in 1..OWNERS_MAX {
            let Some(uid) = entry.controller() else { break };
            match self.cache.by_uid(uid) {
                Some((_, owner)) if !self.is_going_away(owner) => entry = owner,
                _ => return true,
            }
        }
        false
    }
}

/// Deployments and CronJobs keep old ReplicaSets and Jobs as history. Only their pods count.
fn is_revision(entry: &CachedObject) -> bool {
    entry
        .meta()
        .controller()
        .is_some_and(|owner| owner.kind == "Deployment" || owner.kind == "CronJob")
}

/// Refuses a rollback to a version whose build no longer exists.
///
/// # Errors
/// That refusal, or when the store cannot be read.
pub async fn check_rollback_builds(
    objects: &Objects,
    stack: &Stack,
    history: &[StackDeployment],
) -> Result<(), Status> {
    let version = &stack.spec.version;
    let Some(target) = history::origin(stack.spec.rollback_to, version, history) else {
        return Ok(());
    };
    // Stopping and scaling refer to the current deployment, and must always be possible.
    let current = history::current(history).map(images).unwrap_or_default();
    let records = ImageRecords(objects.store().clone());

    for (service, built) in &version.builds {
        if build_namespace(&built.image).is_none() || current.contains(built.image.as_str()) {
            continue;
        }
        let found = records.with_prefix(&built.image, Read::Linearizable).await;
        if found.map_err(|error| Status::service_unavailable(error.message))?.is_empty() {
            return Err(Status::unprocessable(format!(
                "cannot roll back to deployment {}: its build of service {service} no longer \
                 exists. Old builds are removed when disk space runs low. Roll back to a newer \
                 deployment, or deploy that version's source code again",
                target.spec.number
            )));
        }
    }
    Ok(())
}
