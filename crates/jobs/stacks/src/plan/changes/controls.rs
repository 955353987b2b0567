//! What a plan says about `scale`, `restart` and `maintenance`.

use pontoon_compose::{App, DesiredService};
use pontoon_services::database_files;
use pontoon_services::mounted::SLOT;
use pontoon_stack_types::Adjustment;
use pontoon_stack_types::plan::{DestructiveChange, PlannedAction, PlannedChange, PlannedKind};

use super::{Specs, Transition};

/// Names the cause of each change, and the replica counts that differ from the files.
pub(super) fn explain(transition: &Transition<'_>, changes: &mut Vec<PlannedChange>) {
    let controls = &transition.new.controls;
    for service in &transition.desired.services {
        let name = &service.spec.name;
        let cause = match &controls.adjustment {
            Some(restart @ Adjustment::Restart(_)) if restart.affects(&service.name) => {
                "restart".to_owned()
            }
            Some(adjustment @ Adjustment::Maintenance(_)) => adjustment.to_string(),
            Some(_) => continue,
            None => {
                changes.extend(controls.scale.get(&service.name).map(|scale| {
                    let detail = format!("scaled to {} by `pontoon scale`", scale.replicas);
                    PlannedChange::new(PlannedAction::Keep, PlannedKind::Service, name, &detail)
                }));
                continue;
            }
        };
        let line =
            changes.iter_mut().find(|line| line.kind == PlannedKind::Service && line.name == *name);
        if let Some(line) = line.filter(|line| line.detail.starts_with("settings")) {
            line.detail = cause;
        }
    }
}

/// The known databases whose replicas would newly share their files.
fn shared_databases(transition: &Transition<'_>, before: &Specs<'_>) -> Vec<DestructiveChange> {
    let change = |DesiredService { spec, .. }: &DesiredService| {
        let mount = database_files::newly_shared(spec, before.get(spec.name.as_str()).copied())?;
        let message = database_files::explain(spec, mount);
        Some(DestructiveChange::new(format!("scale={}", spec.name), message))
    };
    let services = transition.desired.services.iter();
    services.filter(|_| transition.is_new_to_users()).filter_map(change).collect()
}

/// A typo such as `scale db=2` must not start a second database on the same files.
pub(super) fn second_writers(
    transition: &Transition<'_>,
    before: &Specs<'_>,
) -> Vec<DestructiveChange> {
    let Some(Adjustment::Scale(counts)) = &transition.new.controls.adjustment else {
        return shared_databases(transition, before);
    };
    if App::has_only_uploads(transition.new) {
        return Vec::new();
    }
    let change = |service: &DesiredService| {
        let name = &service.spec.name;
        let count = *counts.get(&service.name)?;
        let running = before.get(name.as_str())?;
        let mut shared = running.mounts().filter(|mount| !mount.source.contains(SLOT));
        let mount = shared.find(|mount| !mount.read_only && !mount.source.is_empty())?;
        let message = format!(
            "{count} replicas of {name} would write to {}; a database can corrupt its files when \
             replicas share them",
            mount.source
        );
        (count > 1 && running.mode.tasks_at_once()? <= 1)
            .then(|| DestructiveChange::new(format!("scale={name}"), message))
    };
    transition.desired.services.iter().filter_map(change).collect()
}
