//! What a plan says about `scale`, `restart` and `maintenance`.

use pontoon_compose::{App, DesiredService};
use pontoon_services::database_files;
use pontoon_services::mounted::SLOT;
use pontoon_stack_types::plan::{DestructiveChange, PlannedAction, PlannedChange, PlannedKind};
use pontoon_stack_types::{Adjustment, ServiceLimits};
use pontoon_units::format_size;

use super::{Specs, Transition};

/// Names the cause of each change, and the replica counts and limits that differ from the files.
pub(super) fn explain(transition: &Transition<'_>, changes: &mut Vec<PlannedChange>) {
    let controls = &transition.new.controls;
    for service in &transition.desired.services {
        let name = &service.spec.name;
        let cause = match &controls.adjustment {
            Some(restart @ Adjustment::Restart(_)) if restart.affects(&service.name) => {
                "restart".to_owned()
            }
            Some(adjustment @ Adjustment::Maintenance(_)) => adjustment.to_string(),
            Some(resize @ Adjustment::Resize(_)) if resize.names(&service.name) => {
                resize.to_string()
            }
            Some(_) => continue,
            None => {
                changes.extend(controls.scale.get(&service.name).map(|scale| {
                    let detail = format!("scaled to {} by `pontoon scale`", scale.replicas);
                    PlannedChange::new(PlannedAction::Keep, PlannedKind::Service, name, &detail)
                }));
                changes.extend(controls.limits.get(&service.name).map(|limits| {
                    let detail = format!("{} by `pontoon scale`", describe_limits(*limits));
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

/// Such as `memory limit set to 512 MiB`.
fn describe_limits(limits: ServiceLimits) -> String {
    let memory = limits.memory_bytes.map(|limit| match limit.value {
        0 => "memory limit removed".to_owned(),
        bytes => format!("memory limit set to {}", format_size(bytes.unsigned_abs())),
    });
    let cpus = limits.nano_cpus.map(|limit| match limit.value {
        0 => "CPU limit removed".to_owned(),
        nanos => format!("CPU limit set to {}", nanos as f64 / 1e9),
    });
    Vec::from_iter(memory.into_iter().chain(cpus)).join(" and ")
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
    let Some(counts) = transition.new.controls.adjustment.as_ref().and_then(Adjustment::counts)
    else {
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
