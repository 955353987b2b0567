//! The identities of the volumes that a stack has had. Pure.
//!
//! They are in an annotation of the stack. A removed stack leaves them with
//! [its databases](super::databases::retained), and the next stack with its name starts from there.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_cache::{Cache, Key};
use pontoon_controllers::fencing::is_out_of_service;
use pontoon_controllers::volumes::{
    MountState, RecordedVolume, VolumeUser, nodes_meeting, recorded_volumes,
};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::object_name;
use pontoon_model::docker_volumes::VolumeUse;
use pontoon_model::names::{ANNOTATION_SLOT, LABEL_DOCKER_SERVICE};
use pontoon_model::resource::STACK_DEPLOYMENTS;
use pontoon_model::stack::LABEL_PREVIEW_OF;
use pontoon_model::swarm_id;
use pontoon_model::task_placeholders::PlaceholderValues;
use pontoon_model::volumes::only_node;
use pontoon_services::mounted::{Mounted, Storage, constraints};
use pontoon_stack_types::Stack;

use crate::read::databases::retained;

/// The most volumes that are remembered although no service mounts them.
const FORMER_MAX: usize = 100;
/// Beyond this many records, only first replicas get one. An object's annotations have a size limit.
const RECORDS_MAX: usize = 500;

/// The least recently mounted come first. A preview inherits none, because its volumes are erased
/// with it.
pub(crate) fn of_stack(stack: &Stack, cache: &Cache) -> Vec<RecordedVolume> {
    let inherited = || {
        let name = stack.preview().is_none().then(|| stack.full_name())?;
        let object = retained::deployment_name(&name);
        let entry = cache.entry(&Key::new(STACK_DEPLOYMENTS, Some(&name.namespace), &object))?;
        recorded_volumes(&entry.meta().annotations)
    };
    let own = stack.metadata.annotations.as_ref().and_then(recorded_volumes);
    let mut volumes = own.or_else(inherited).unwrap_or_default();
    let namespace = stack.metadata.namespace.as_deref().unwrap_or_default();
    // A released volume may have been undeleted since.
    volumes.retain_mut(|volume| {
        !std::mem::take(&mut volume.is_released) || volume.find(namespace, cache).is_some()
    });
    volumes.retain(|volume| !has_left_its_node(volume, cache));
    volumes
}

/// Whether a user has taken a global service's volume off its node, or that node out of the cluster.
/// A task on a node with that name is meant to start empty then.
fn has_left_its_node(volume: &RecordedVolume, cache: &Cache) -> bool {
    let VolumeUser::Node(node) = &volume.user else { return false };
    let own = volume.id.as_ref().and_then(|id| cache.get::<PersistentVolume>(None, id));
    cache.node(node).is_none() || own.is_some_and(|own| only_node(own) != Some(node))
}

/// Whether two records are for the same name, the same kind of storage, and the same replica or node.
pub(crate) fn have_same_name(a: &RecordedVolume, b: &RecordedVolume) -> bool {
    a.name == b.name && a.claim == b.claim && a.user == b.user
}

/// A service's mount of a volume that the cluster manages.
pub(crate) struct ServiceMount<'s> {
    spec: &'s AppService,
    volume: Mounted,
}

pub(crate) fn mounts<'s>(specs: impl IntoIterator<Item = &'s AppService>) -> Vec<ServiceMount<'s>> {
    let mut mounts = Vec::new();
    for spec in specs {
        let volumes = Mounted::all(spec).into_iter();
        let managed = volumes.filter(|volume| volume.storage() != Storage::Elsewhere);
        mounts.extend(managed.map(|volume| ServiceMount { spec, volume }));
    }
    mounts
}

impl ServiceMount<'_> {
    /// The tasks that may each have a volume of their own. All tasks share a claim, and the runs of
    /// a job have no lasting numbers.
    fn users(&self, cache: &Cache) -> Vec<VolumeUser> {
        match self.spec.mode.tasks_at_once() {
            _ if self.volume.storage() == Storage::Claim => vec![VolumeUser::First],
            None => {
                let mut nodes = nodes_meeting(cache, constraints(self.spec));
                nodes.retain(|node| !is_out_of_service(cache, node));
                nodes.into_iter().map(VolumeUser::Node).collect()
            }
            Some(_) if self.spec.is_job() => vec![VolumeUser::First],
            Some(count) => {
                let numbers = (1..).take_while(|number| u64::from(*number) <= count.max(1));
                numbers.take(RECORDS_MAX).map(VolumeUser::of_replica).collect()
            }
        }
    }

    /// `None` if the name changes with each task, or with the node that a replica happens to run
    /// on. Such a volume is meant to start empty.
    fn name_for(&self, user: &VolumeUser, cache: &Cache) -> Option<String> {
        let source = &self.volume.mount.source;
        let (node_name, node_id) = match user {
            VolumeUser::Node(name) => {
                let uid = cache.node(name).and_then(|node| node.metadata.uid.as_deref());
                (name.as_str(), uid.and_then(swarm_id::from_uid))
            }
            _ if source.contains(".Node.") => return None,
            _ => ("", None),
        };
        let slot = user.replica().map(|number| (ANNOTATION_SLOT.to_owned(), number.to_string()));
        let pod = &ObjectMeta {
            labels: Some([(LABEL_DOCKER_SERVICE.to_owned(), self.spec.name.clone())].into()),
            annotations: Some(BTreeMap::from_iter(slot)),
            ..ObjectMeta::default()
        };
        let node_id = node_id.as_deref();
        let architecture = std::env::consts::ARCH;
        PlaceholderValues { pod, restarts: 0, node_name, node_id, architecture }.expand(source).ok()
    }

    fn record_for(&self, user: VolumeUser, cache: &Cache) -> Option<RecordedVolume> {
        let Self { spec, volume } = self;
        let is_idle = spec.mode.tasks_at_once() == Some(0);
        Some(RecordedVolume {
            name: self.name_for(&user, cache)?,
            claim: (volume.storage() == Storage::Claim).then(|| object_name(&volume.mount.source)),
            id: None,
            service: spec.name.clone(),
            path: volume.path(),
            user,
            is_unnamed: volume.is_unnamed(),
            is_of_preview: spec.labels.contains_key(LABEL_PREVIEW_OF),
            state: if is_idle { MountState::Former } else { MountState::Mounted },
            is_released: false,
        })
    }

    /// Whether a recorded volume would be this mount's if its replica or node had a task.
    fn would_have(&self, volume: &RecordedVolume, cache: &Cache) -> bool {
        self.spec.name == volume.service
            && self.spec.mode.is_global() == volume.user.replica().is_none()
            && self
                .record_for(volume.user.clone(), cache)
                .is_some_and(|own| have_same_name(&own, volume))
    }
}

/// What these mounts give each replica or node, without identities. Those of a service without
/// replicas are [former](MountState::Former), and come after the others of their volume.
pub(crate) fn volumes_of(mounts: &[ServiceMount<'_>], cache: &Cache) -> Vec<RecordedVolume> {
    let mut volumes = Vec::new();
    for mount in mounts {
        let users = mount.users(cache).into_iter();
        volumes.extend(users.filter_map(|user| mount.record_for(user, cache)));
    }
    volumes.sort_by_cached_key(|it| {
        let is_idle = it.state == MountState::Former;
        (it.name.clone(), it.claim.clone(), it.user.clone(), is_idle, it.service.clone())
    });
    volumes
}

/// Records the volumes that these mounts have now.
pub(crate) fn observe(
    recorded: &mut Vec<RecordedVolume>,
    mounts: &[ServiceMount<'_>],
    namespace: &str,
    cache: &Cache,
) {
    identify(recorded, &volumes_of(mounts, cache), namespace, cache);
}

/// Records the identities of some of [`volumes_of`]. A record stays as it is if no replica shows
/// that the present volume is the right one: the service has none, or is still waiting for it.
pub(crate) fn identify(
    recorded: &mut Vec<RecordedVolume>,
    volumes: &[RecordedVolume],
    namespace: &str,
    cache: &Cache,
) {
    for mount in volumes.chunk_by(have_same_name).filter_map(<[_]>::first) {
        let known = recorded.iter().position(|it| have_same_name(it, mount));
        let is_idle = mount.state == MountState::Former;
        if known.is_some_and(|index| is_idle || recorded[index].state == MountState::Required) {
            continue;
        }
        let known = known.map(|index| recorded.remove(index));
        let is_shared = matches!(mount.user, VolumeUser::Replica(_))
            && volumes.iter().any(|it| it.user.is_first() && it.name == mount.name);
        let id = match in_use(mount, mount.namesakes(namespace, cache), is_shared) {
            Some(volume) => volume.metadata.name.clone(),
            None => known.and_then(|known| known.id),
        };
        // The replicas that share the first one's volume need no records.
        let is_of_first = |it: &RecordedVolume| it.user.is_first() && it.id == id;
        let is_needless = (is_shared && recorded.iter().any(is_of_first))
            || (!mount.user.is_first() && recorded.len() >= RECORDS_MAX);
        if id.is_some() && !is_needless {
            recorded.push(RecordedVolume { id, state: MountState::Mounted, ..mount.clone() });
        }
    }
}

/// Of several volumes with one name, the one that the replica had last. If it shares that name with
/// the first replica, even a single volume may be another replica's.
fn in_use(
    mount: &RecordedVolume,
    mut namesakes: Vec<Arc<PersistentVolume>>,
    is_shared: bool,
) -> Option<Arc<PersistentVolume>> {
    if namesakes.len() < 2 && !is_shared {
        return namesakes.pop();
    }
    let slot = format!("{}.{}", object_name(&mount.service), mount.user.replica()?);
    let used =
        namesakes.into_iter().filter_map(|it| Some((VolumeUse::of(&it).slots.remove(&slot)?, it)));
    used.max_by_key(|(time, _)| *time).map(|(_, volume)| volume)
}

/// Records that a version with these mounts runs now. Stopping a stack removes its jobs and global
/// services, which still need their volumes.
pub(crate) fn settle(
    recorded: &mut Vec<RecordedVolume>,
    mounts: &[ServiceMount<'_>],
    is_stopped: bool,
    namespace: &str,
    cache: &Cache,
) {
    let volumes = volumes_of(mounts, cache);
    for volume in recorded.iter_mut() {
        // A service that the rollout hasn't waited for may not have started yet.
        let is_awaited = volume.state == MountState::Required
            && volumes.iter().any(|mount| have_same_name(mount, volume))
            && volume.find(namespace, cache).is_none();
        let is_scaled_down =
            !volume.user.is_first() && mounts.iter().any(|mount| mount.would_have(volume, cache));
        volume.state = match volume.state {
            state if is_awaited => state,
            MountState::Required if is_stopped => MountState::Mounted,
            state if is_stopped => state,
            _ if is_scaled_down => MountState::ScaledDown,
            _ => MountState::Former,
        };
    }
    identify(recorded, &volumes, namespace, cache);

    let former = recorded.iter().filter(|it| it.state == MountState::Former).count();
    let mut excess = former.saturating_sub(FORMER_MAX);
    recorded.retain(|volume| {
        let is_dropped = excess > 0 && volume.state == MountState::Former;
        excess -= usize::from(is_dropped);
        !is_dropped
    });
}
