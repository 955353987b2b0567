//! Keeps a deployment from giving a service an empty or different volume in place of one that the
//! stack has recorded, as in a rollback, a `db undo` or the deploy of a removed stack. Pure.
//!
//! The plan asks about a missing volume, and accepting that makes the stack forget it. So the
//! deployment can insist on every volume that is still recorded, however late it disappears.

#[cfg(test)]
mod tests;

use std::path::Path;

use pontoon_cache::Cache;
use pontoon_compose::databases::service_name;
use pontoon_compose::{DesiredService, DesiredStack};
use pontoon_controllers::volumes::{MountState, RecordedVolume, VolumeUser, nodes_meeting};
use pontoon_docker_types::app::AppService;
use pontoon_model::names::ANNOTATION_RECORDED_VOLUMES;
use pontoon_mounts::app_files::MovedFiles;
use pontoon_services::mounted::constraints;
use pontoon_stack_types::Stack;
use pontoon_stack_types::plan::{DeploymentPlan, DestructiveChange};
use serde_json::json;

use crate::read::recorded_volumes::{have_same_name, identify, mounts, of_stack, volumes_of};
use crate::shared::workloads::present_specs;

/// A volume that a deployment can't do without. The text says how to get it back.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct MissingVolume(String);

fn change_id(volume: &RecordedVolume) -> String {
    format!("missing-volume={}", volume.full_name())
}

/// The mounts of a stack before and after a deployment.
struct Remounting {
    present: Vec<AppService>,
    before: Vec<RecordedVolume>,
    after: Vec<RecordedVolume>,
}

impl Remounting {
    fn new(desired: &DesiredStack, cache: &Cache) -> Self {
        let present = present_specs(desired, cache);
        let specs = desired.services.iter().map(|service| &service.spec);
        let mut after = volumes_of(&mounts(specs), cache);
        // A service without replicas is checked when it gets one.
        after.retain(|mount| mount.state == MountState::Mounted);
        let before = volumes_of(&mounts(&present), cache);
        Self { present, before, after }
    }

    fn present_mount(&self, mount: &RecordedVolume) -> Option<&RecordedVolume> {
        self.before.iter().find(|it| it.service == mount.service && have_same_name(it, mount))
    }

    /// Whether no replica of its service has this mount yet.
    fn is_new(&self, mount: &RecordedVolume) -> bool {
        self.present_mount(mount).is_none_or(|present| present.state == MountState::Former)
    }

    /// The mount by which a service gets a recorded volume that it doesn't run with yet.
    fn mount_of(&self, volume: &RecordedVolume) -> Option<&RecordedVolume> {
        let is_required = volume.state == MountState::Required;
        let all = self.after.iter().filter(|mount| have_same_name(mount, volume));
        let new = all.filter(|mount| is_required || self.is_new(mount));
        new.min_by_key(|mount| mount.service != volume.service)
    }

    /// Whether a service comes back without a mount that shows its volume. A plan doesn't always
    /// know an image's volumes, and a database falls back to the volume in its Compose file.
    fn brings_back_user(
        &self,
        volume: &RecordedVolume,
        desired: &DesiredStack,
        cache: &Cache,
    ) -> bool {
        let is_user = |spec: &AppService| spec.name == volume.service;
        let mut specs = desired.services.iter().map(|service| &service.spec);
        if !specs.any(|spec| is_user(spec) && has_task(spec, &volume.user, cache)) {
            return false;
        }
        let is_replaced =
            || self.after.iter().any(|it| it.service == volume.service && it.path == volume.path);
        let is_detached = volume.state == MountState::Required || self.is_new(volume);
        let was_removed = volume.state != MountState::Former && !self.present.iter().any(is_user);
        was_removed || (volume.is_unnamed && is_detached && !is_replaced())
    }

    /// The new mounts that must have had a volume before, although the stack has recorded none.
    /// Earlier releases recorded nothing, but a server in a rollback has run, and so has a database
    /// whose record names its volume.
    fn unrecorded(
        &self,
        recorded: &[RecordedVolume],
        desired: &DesiredStack,
    ) -> Vec<RecordedVolume> {
        let has_run = |service: &DesiredService, path: &str| {
            // A restart or a rollback may add the volume for the files in a container.
            let moved = MovedFiles::of(&service.spec.container.config.labels);
            desired.is_rollback
                && !service.runs_once()
                && !service.spec.is_scheduled()
                && moved.is_none_or(|moved| moved.directory != path)
        };
        let is_in_record = |mount: &RecordedVolume| {
            desired.databases.iter().any(|database| {
                database.volume.as_ref() == Some(&mount.name)
                    && database.declared.as_ref().is_none_or(|it| it.volume != database.data.volume)
            })
        };
        let mut mounts = self.after.clone();
        mounts.retain(|mount| {
            let mut users = desired.services.iter().filter(|it| it.spec.name == mount.service);
            // Nothing says that a further replica or a node has ever had a volume.
            mount.user.is_first()
                && self.present_mount(mount).is_none()
                && !recorded.iter().any(|volume| have_same_name(volume, mount))
                && (users.any(|user| has_run(user, &mount.path)) || is_in_record(mount))
        });
        mounts.dedup_by(|a, b| have_same_name(a, b));
        mounts
    }

    /// The data mounts by which a `db` command starts a server that already exists. They never
    /// start empty, even if an earlier release has left their volumes without an identity.
    fn database_mounts(&self, desired: &DesiredStack) -> Vec<&RecordedVolume> {
        let now =
            |name: &str| self.present.iter().find(|spec| spec.name == name)?.mode.tasks_at_once();

        let mut found = Vec::new();
        for database in &desired.databases {
            let name = &database.full_name;
            found.extend(self.after.iter().filter(|mount| {
                mount.service == *name
                    && mount.user.is_first()
                    && Path::new(&mount.path) == Path::new(&database.data.path)
                    && now(name).is_some()
                    && self.is_new(mount)
            }));
            // A restore creates its copy without a replica, and adds one when the volume is filled.
            let copy = database.copy.as_ref().map(|copy| service_name(&desired.name.name, copy));
            if let Some(copy) = copy.filter(|copy| now(copy) == Some(0)) {
                found.extend(self.after.iter().filter(|mount| mount.service == copy));
            }
        }
        found
    }
}

/// Whether a service has this replica, or a task on this node.
fn has_task(spec: &AppService, user: &VolumeUser, cache: &Cache) -> bool {
    match (user, spec.mode.tasks_at_once()) {
        (VolumeUser::First, count) => count != Some(0),
        (VolumeUser::Replica(number), Some(count)) => u64::from(*number) <= count,
        (VolumeUser::Node(node), None) => nodes_meeting(cache, constraints(spec)).contains(node),
        _ => false,
    }
}

/// The recorded volumes that the stack's next deployment would start without.
pub(crate) fn destructive_changes(
    stack: &Stack,
    desired: &DesiredStack,
    cache: &Cache,
) -> Vec<DestructiveChange> {
    let namespace = &desired.name.namespace;
    let remounting = Remounting::new(desired, cache);
    let mut recorded = of_stack(stack, cache);
    identify(&mut recorded, &remounting.before, namespace, cache);
    if desired.is_rollback {
        recorded.extend(remounting.unrecorded(&recorded, desired));
    }

    let is_wanted = |volume: &&RecordedVolume| {
        remounting.mount_of(volume).is_some() || remounting.brings_back_user(volume, desired, cache)
    };
    let change = |volume: &RecordedVolume| {
        Some(DestructiveChange::new(change_id(volume), volume.why_missing(namespace, cache)?))
    };
    recorded.iter().filter(is_wanted).filter_map(change).collect()
}

/// Makes a stack forget the missing volumes of a plan that the user has accepted.
pub fn forget_missing_volumes(stack: &mut Stack, plan: &DeploymentPlan, cache: &Cache) {
    let mut recorded = of_stack(stack, cache);
    let count = recorded.len();
    let namespace = stack.full_name().namespace;
    // Another replica may still have its volume with the same name.
    recorded.retain(|volume| {
        plan.destructive_changes.iter().all(|it| it.id != change_id(volume))
            || volume.find(&namespace, cache).is_some()
    });
    if recorded.len() < count {
        let annotations = stack.metadata.annotations.get_or_insert_default();
        annotations.insert(ANNOTATION_RECORDED_VOLUMES.to_owned(), json!(recorded).to_string());
    }
}

/// Records the volumes of the present services, and requires those that a deployment gives back.
pub(crate) fn require(
    recorded: &mut Vec<RecordedVolume>,
    desired: &DesiredStack,
    is_database_change: bool,
    cache: &Cache,
) -> Result<(), MissingVolume> {
    let namespace = &desired.name.namespace;
    let remounting = Remounting::new(desired, cache);
    identify(recorded, &remounting.before, namespace, cache);
    // The plan has asked about those that are missing.
    let unrecorded = remounting.unrecorded(recorded, desired);
    identify(recorded, &unrecorded, namespace, cache);

    let of_databases = is_database_change.then(|| remounting.database_mounts(desired));
    for mount in of_databases.unwrap_or_default() {
        match recorded.iter_mut().find(|volume| have_same_name(volume, mount)) {
            Some(volume) => volume.state = MountState::Required,
            None => recorded.push(RecordedVolume { state: MountState::Required, ..mount.clone() }),
        }
    }
    for volume in recorded.iter_mut() {
        let Some(mount) = remounting.mount_of(volume) else { continue };
        let id = volume.id.take();
        *volume = RecordedVolume { id, state: MountState::Required, ..mount.clone() };
        if let Some(why) = volume.why_missing(namespace, cache) {
            return Err(MissingVolume(why));
        }
        volume.id = volume.find(namespace, cache).and_then(|it| it.metadata.name.clone());
    }
    Ok(())
}
