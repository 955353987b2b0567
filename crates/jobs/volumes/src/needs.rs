//! Which volumes are needed, and by what. Every deletion asks [`VolumeNeeds`], whichever API it
//! comes from. The rule is pure: it reads the view, and the locks of the running operations.

mod deletion;
mod release;
mod stacks;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_cache::{Cache, Key};
use pontoon_controllers::volumes::{duplicate_in_use, pods_using_claim, records_named};
use pontoon_data_wire::ClaimName;
use pontoon_model::docker::docker_name;
use pontoon_model::docker_volumes::{VolumeUse, mounted_by, slot_of};
use pontoon_model::names::{ANNOTATION_SLOT, LABEL_DOCKER_STACK};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::STACKS;
use pontoon_model::stack::StackName;
use pontoon_model::volumes::{claim_names, hold, volume_name};

pub(crate) use self::deletion::is_lost;
pub use self::deletion::{
    Deletion, NodeDeletion, object_refusal, refusals_on_node, running_operations,
};
pub use self::release::release;
use self::stacks::StackVolumes;
use crate::coordinator::named::user_name;
use crate::locks::{LockedVolume, VolumeLock};

/// Marks the deployment in which a removed stack leaves the records of its databases and volumes.
pub const LABEL_RETAINED: &str = "pontoon.io/retained-databases";

/// A reason to keep a volume. The most pressing ones come first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// A running operation, with its title.
    Operation(String),
    /// The data that `db undo` returns to.
    Undo { stack: StackName, database: String },
    /// The data that `db switch` goes to.
    Copy { stack: StackName, database: String },
    /// A replica of a stack's service uses it, or is waiting for it.
    Replica(String),
    /// Any other pod or container uses it.
    Pod(String),
    /// A stack mounts it when it runs. The stack may be stopped or asleep.
    Stack(StackName),
    /// A workload outside a stack mounts it when it runs.
    Workload(String),
    /// Only an earlier version of a stack has mounted it.
    Rollback(StackName),
    /// The next stack with this name gets it.
    RemovedStack(StackName),
}

/// What `volume ls` shows.
impl fmt::Display for Need {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replica(name) | Self::Pod(name) | Self::Workload(name) => f.write_str(name),
            Self::Operation(title) => write!(f, "operation: {title}"),
            Self::Undo { stack, database } => write!(f, "undo of {}/{database}", stack.name),
            Self::Copy { stack, database } => write!(f, "copy of {}/{database}", stack.name),
            Self::Stack(stack) => write!(f, "stack {}", stack.name),
            Self::Rollback(stack) => write!(f, "earlier version of {}", stack.name),
            Self::RemovedStack(stack) => write!(f, "removed stack {}", stack.name),
        }
    }
}

/// The needs of a cluster at one moment.
pub struct VolumeNeeds<'c> {
    cache: &'c Cache,
    locks: &'c [VolumeLock],
    /// What the pod templates mount, whether or not they have pods.
    of_templates: BTreeMap<ClaimName, BTreeSet<Need>>,
    stacks: BTreeMap<StackName, StackVolumes>,
}

impl<'c> VolumeNeeds<'c> {
    #[must_use]
    pub fn new(cache: &'c Cache, locks: &'c [VolumeLock]) -> Self {
        let mut of_templates: BTreeMap<ClaimName, BTreeSet<Need>> = BTreeMap::new();
        for (workload, template) in templates(cache) {
            let name = workload.name.as_deref().unwrap_or_default();
            let name = docker_name(name, workload.annotations.as_ref());
            let need = stack_of(workload, cache)
                .map_or_else(|| Need::Workload(name.to_owned()), Need::Stack);
            for claim in claims_of(workload, template, cache) {
                of_templates.entry(claim).or_default().insert(need.clone());
            }
        }
        Self { cache, locks, of_templates, stacks: stacks::read(cache) }
    }

    /// What needs the volume of a claim.
    #[must_use]
    pub fn of(&self, claim: &PersistentVolumeClaim) -> BTreeSet<Need> {
        let name = ClaimName {
            namespace: claim.metadata.namespace.clone().unwrap_or_default(),
            name: claim.metadata.name.clone().unwrap_or_default(),
        };
        let volume = volume_of(claim, self.cache);

        // A template only has the name, but its service may use another node's volume.
        let is_left_behind = volume.is_some_and(|it| duplicate_in_use(self.cache, it).is_some());
        let of_templates = self.of_templates.get(&name).filter(|_| !is_left_behind);
        let mut needs = of_templates.cloned().unwrap_or_default();
        needs.extend(self.of_stateful_sets(&name));
        let is_of_stack = needs.iter().any(|need| matches!(need, Need::Stack(_)));
        needs.extend(self.of_pods(&name, is_of_stack));
        let containers = volume.map(|volume| VolumeUse::of(volume).containers);
        needs.extend(containers.into_iter().flatten().map(Need::Pod));
        needs.extend(self.of_operations(claim, volume));
        if let Some(volume) = volume {
            let of_stacks = stacks::needs(&self.stacks, claim, volume, &needs, self.cache);
            needs.extend(of_stacks);
        }
        needs
    }

    fn of_pods(&self, claim: &ClaimName, is_of_stack: bool) -> Vec<Need> {
        let pods = pods_using_claim(self.cache, &claim.namespace, &claim.name);
        let need = |pod: &Pod| match is_of_stack && pod.is_active() && slot_of(pod).is_some() {
            true => Need::Replica(user_name(pod)),
            false => Need::Pod(user_name(pod)),
        };
        pods.iter().filter(|pod| !pod.is_finished()).map(|pod| need(pod)).collect()
    }

    /// A StatefulSet names its claims `TEMPLATE-SET-ORDINAL`, and keeps them when it scales down.
    fn of_stateful_sets(&self, claim: &ClaimName) -> Option<Need> {
        let (stem, _) = claim.name.rsplit_once('-').filter(|(_, it)| it.parse::<u32>().is_ok())?;
        self.cache.list::<StatefulSet>(Some(&claim.namespace)).find_map(|set| {
            let name = set.metadata.name.as_deref()?;
            let template = stem.strip_suffix(name)?.strip_suffix('-')?;
            let mut templates = set.spec.volume_claim_templates.iter().flatten();
            let has_template = templates.any(|it| it.metadata.name.as_deref() == Some(template));
            has_template.then(|| Need::Workload(name.to_owned()))
        })
    }

    fn of_operations(
        &self,
        claim: &PersistentVolumeClaim,
        volume: Option<&PersistentVolume>,
    ) -> Option<Need> {
        let locked = LockedVolume::of_claim(claim);
        let lock = self.locks.iter().find(|lock| lock.covers(&locked));
        // A manager of the previous release holds a volume without locking it.
        let is_held = || volume.is_some_and(|it| hold(it).is_some() && !is_lost(it, self.cache));
        let title = lock.map(|lock| lock.title.clone());
        title.or_else(|| is_held().then(|| "move or restore".to_owned())).map(Need::Operation)
    }
}

fn volume_of<'c>(claim: &PersistentVolumeClaim, cache: &'c Cache) -> Option<&'c PersistentVolume> {
    cache.get::<PersistentVolume>(None, volume_name(claim)?).map(|volume| &**volume)
}

/// The stack of a workload, unless `docker stack deploy` has created it.
fn stack_of(object: &ObjectMeta, cache: &Cache) -> Option<StackName> {
    let label = object.labels.as_ref()?.get(LABEL_DOCKER_STACK)?;
    let stack = StackName::of_label(object.namespace.as_deref()?, label)?;
    let key = Key::new(STACKS, Some(&stack.namespace), &stack.name);
    cache.entry(&key).map(|_| stack)
}

/// The workloads that will start pods again, with their templates.
fn templates(cache: &Cache) -> impl Iterator<Item = (&ObjectMeta, &PodTemplateSpec)> {
    let servers = cache.list::<Deployment>(None).map(|it| (&it.metadata, &it.spec.template));
    let sets = cache.list::<StatefulSet>(None).map(|it| (&it.metadata, &it.spec.template));
    let daemons = cache.list::<DaemonSet>(None).map(|it| (&it.metadata, &it.spec.template));
    let jobs = cache.list::<CronJob>(None);
    let jobs =
        jobs.filter_map(|it| Some((&it.metadata, &it.spec.job_template.spec.as_ref()?.template)));
    servers.chain(sets).chain(daemons).chain(jobs)
}

/// The claims that a template's first replica would use on any node.
fn claims_of(workload: &ObjectMeta, template: &PodTemplateSpec, cache: &Cache) -> Vec<ClaimName> {
    let mut metadata = template.metadata.clone().unwrap_or_default();
    metadata.namespace.clone_from(&workload.namespace);
    metadata.annotations.get_or_insert_default().insert(ANNOTATION_SLOT.to_owned(), "1".to_owned());
    let pod = Pod { metadata, spec: template.spec.clone(), status: None };

    let named = mounted_by(&pod, "", None).into_iter();
    let records = named.flat_map(|volume| records_named(cache, &volume.name));
    let of_records = records.filter_map(|it| it.spec.as_ref()?.claim_ref.as_ref()?.name.clone());
    let namespace = workload.namespace.clone().unwrap_or_default();
    let names = claim_names(&pod).chain(of_records);
    names.map(|name| ClaimName { namespace: namespace.clone(), name }).collect()
}
