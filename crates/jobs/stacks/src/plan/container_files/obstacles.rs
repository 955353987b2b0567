//! Why the files in a container can't safely move to a volume. Pure.

use std::collections::BTreeSet;

use pontoon_cache::Cache;
use pontoon_compose::{DesiredService, DesiredStack};
use pontoon_model::pod_state::PodExt;
use pontoon_mounts::app_files::{AppFiles, MovedFiles};
use pontoon_services::mounted::Mounted;
use pontoon_stack_types::StackVersion;

use super::layout::{can_receive, is_handing_over, is_within, mount_over_link, targets, volume_at};
use super::{Candidate, move_advice};

pub(super) struct Move<'m> {
    pub version: &'m StackVersion,
    pub desired: &'m DesiredStack,
    pub old: &'m Candidate,
    pub new: &'m DesiredService,
    pub moved: &'m MovedFiles,
    pub volume: &'m Mounted,
}

impl Move<'_> {
    pub(super) fn obstacle(&self, files: &AppFiles) -> Option<String> {
        let Self { desired, old, new, moved, .. } = *self;
        if old.tasks.len() > 1 || old.spec.mode.tasks_at_once().is_some_and(|count| count > 1) {
            return Some(format!(
                "each of its replicas has its own files; first run `pontoon scale {}=1 --stack {}`, \
                 which keeps the files of one replica",
                new.name,
                desired.name.argument()
            ));
        }
        if new.spec.mode.tasks_at_once().is_none_or(|count| count > 1)
            || new.spec.options.autoscale.is_some()
        {
            return Some("only one replica can take the files over; first deploy with one".into());
        }
        if files.has_too_many {
            return Some("they are in too many places to move; save them with `docker cp`".into());
        }
        if files.lacks_space {
            return Some("its node has too little disk space for a copy; free some first".into());
        }
        if !files.databases.is_empty() && desired.steps.iter().any(|step| step.name == new.name) {
            let advice = move_advice(desired, self.version);
            return Some(format!("its pre-deploy command can't reach that database; {advice}"));
        }

        let before = targets(&old.spec);
        let is_new_inside = |target: &String| {
            *target != moved.directory
                && is_within(target, &moved.directory)
                && !before.contains(target)
        };
        let inside = || targets(&new.spec).into_iter().find(is_new_inside);
        let target = mount_over_link(&new.spec, moved).or_else(inside)?;
        Some(format!("the mount at {target} would hide files; deploy without that mount"))
    }

    pub(super) fn unfit_volume(&self, cache: &Cache) -> Option<String> {
        let Self { desired, old, new, moved, volume, .. } = *self;
        let (namespace, name) = (&desired.name.namespace, volume.name());
        let task = old.tasks.first()?;
        let nodes = volume.nodes(namespace, cache);
        let is_elsewhere =
            |nodes: &BTreeSet<String>| task.node_name().is_none_or(|node| !nodes.contains(node));
        if !can_receive(volume) || nodes.as_ref().is_some_and(is_elsewhere) {
            return Some(format!(
                "the volume {name} isn't a directory on its node; mount another at {}",
                moved.directory
            ));
        }
        if volume_at(&old.spec, &moved.directory).is_some_and(|own| own.id() == volume.id()) {
            return None;
        }

        let mut all = desired.services.iter().chain(&desired.steps);
        let is_other_user = |user: &DesiredService| {
            user.spec.name != new.spec.name
                && Mounted::by_id([&user.spec]).contains_key(&volume.id())
        };
        if all.any(is_other_user) {
            let advice = move_advice(desired, self.version);
            return Some(format!("something else would open the volume {name} first; {advice}"));
        }
        // An earlier attempt may have created the volume.
        (!volume.is_empty(namespace, cache) && !is_handing_over(task)).then(|| {
            format!(
                "the volume {name} may have other data; mount a new volume at {}",
                moved.directory
            )
        })
    }
}
