//! The identities of the volumes that a stack has had. Pure.
//!
//! They are in an annotation of the stack. A removed stack leaves them with
//! [its databases](super::databases::retained), and the next stack with its name starts from there.

use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_cache::{Cache, Key};
use pontoon_controllers::volumes::{MountState, RecordedVolume, recorded_volumes};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::object_name;
use pontoon_model::docker_volumes::VolumeUse;
use pontoon_model::resource::STACK_DEPLOYMENTS;
use pontoon_services::mounted::{Mounted, Storage};
use pontoon_stack_types::Stack;

use crate::read::databases::retained;

/// The most volumes that are remembered although no service mounts them.
const FORMER_MAX: usize = 100;

/// The least recently mounted come first. A preview has none, because it owns its claims.
pub(crate) fn of_stack(stack: &Stack, cache: &Cache) -> Vec<RecordedVolume> {
    let inherited = || {
        let name = stack.full_name();
        let object = retained::deployment_name(&name);
        let entry = cache.entry(&Key::new(STACK_DEPLOYMENTS, Some(&name.namespace), &object))?;
        recorded_volumes(&entry.meta().annotations)
    };
    let own = stack.metadata.annotations.as_ref().and_then(recorded_volumes);
    let mut volumes =
        own.or_else(inherited).filter(|_| stack.preview().is_none()).unwrap_or_default();
    let namespace = stack.metadata.namespace.as_deref().unwrap_or_default();
    // A released volume may have been undeleted since.
    volumes.retain_mut(|volume| {
        !std::mem::take(&mut volume.is_released) || volume.find(namespace, cache).is_some()
    });
    volumes
}

/// Whether two records are for the same name and the same kind of storage.
pub(crate) fn have_same_name(a: &RecordedVolume, b: &RecordedVolume) -> bool {
    a.name == b.name && a.claim == b.claim
}

/// The mounts of these services, without identities. Of a volume per replica, the first counts. A
/// global service is meant to have a different Docker volume on each node. The mounts of a service
/// without replicas are [former](MountState::Former), and come after the others of their volume.
pub(crate) fn mounts<'s>(specs: impl IntoIterator<Item = &'s AppService>) -> Vec<RecordedVolume> {
    let mut mounts = Vec::new();
    for spec in specs {
        let is_idle = spec.mode.tasks_at_once() == Some(0);
        for volume in Mounted::all(spec) {
            let claim = match volume.storage() {
                Storage::Claim => Some(object_name(&volume.mount.source)),
                Storage::Node if spec.mode.tasks_at_once().is_some() => None,
                Storage::Node | Storage::Elsewhere => continue,
            };
            mounts.push(RecordedVolume {
                name: volume.name(),
                claim,
                id: None,
                service: spec.name.clone(),
                path: volume.path(),
                is_unnamed: volume.is_unnamed(),
                state: if is_idle { MountState::Former } else { MountState::Mounted },
                is_released: false,
            });
        }
    }
    mounts.sort_by_cached_key(|it| {
        (it.name.clone(), it.claim.clone(), it.state == MountState::Former, it.service.clone())
    });
    mounts
}

/// Records the volumes that these mounts have now. A record stays as it is if no replica shows
/// that the present volume is the right one: the service has none, or is still waiting for it.
pub(crate) fn observe(
    recorded: &mut Vec<RecordedVolume>,
    mounts: &[RecordedVolume],
    namespace: &str,
    cache: &Cache,
) {
    for mount in mounts.chunk_by(have_same_name).filter_map(<[_]>::first) {
        let known = recorded.iter().position(|it| have_same_name(it, mount));
        let is_idle = mount.state == MountState::Former;
        if known.is_some_and(|index| is_idle || recorded[index].state == MountState::Required) {
            continue;
        }
        let known = known.map(|index| recorded.remove(index));
        let id = match in_use(mount, mount.namesakes(namespace, cache)) {
            Some(volume) => volume.metadata.name.clone(),
            None => known.and_then(|known| known.id),
        };
        if id.is_some() {
            recorded.push(RecordedVolume { id, state: MountState::Mounted, ..mount.clone() });
        }
    }
}

/// Of several volumes with one name, the one that the service's first replica had last.
fn in_use(
    mount: &RecordedVolume,
    mut namesakes: Vec<Arc<PersistentVolume>>,
) -> Option<Arc<PersistentVolume>> {
    if namesakes.len() < 2 {
        return namesakes.pop();
    }
    let slot = format!("{}.1", object_name(&mount.service));
    let used =
        namesakes.into_iter().filter_map(|it| Some((VolumeUse::of(&it).slots.remove(&slot)?, it)));
    used.max_by_key(|(time, _)| *time).map(|(_, volume)| volume)
}

/// Records that a version with these mounts runs now. Stopping a stack removes its jobs, which
/// still need their volumes.
pub(crate) fn settle(
    recorded: &mut Vec<RecordedVolume>,
    mounts: &[RecordedVolume],
    is_stopped: bool,
    namespace: &str,
    cache: &Cache,
) {
    for volume in recorded.iter_mut() {
        let stays = is_stopped && volume.state != MountState::Former;
        // A service that the rollout hasn't waited for may not have started yet.
        let is_awaited = volume.state == MountState::Required
            && mounts.iter().any(|mount| have_same_name(mount, volume))
            && volume.find(namespace, cache).is_none();
        if !is_awaited {
            volume.state = if stays { MountState::Mounted } else { MountState::Former };
        }
    }
    observe(recorded, mounts, namespace, cache);

    let former = recorded.iter().filter(|it| it.state == MountState::Former).count();
    let mut excess = former.saturating_sub(FORMER_MAX);
    recorded.retain(|volume| {
        let is_dropped = excess > 0 && volume.state == MountState::Former;
        excess -= usize::from(is_dropped);
        !is_dropped
    });
}
