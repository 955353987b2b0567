//! The uploads of a deployment: their numbers, and their lines in the plan.

use std::collections::BTreeMap;
use std::path::Path;

use pontoon_compose::{DesiredStack, ProjectPath};
use pontoon_docker_types::app::AppService;
use pontoon_model::docker::VolumeUpload;
use pontoon_stack_types::plan::{DestructiveChange, PlannedAction, PlannedChange, PlannedKind};
use pontoon_stack_types::{ProjectVolume, StackVersion};
use pontoon_units::format_size;

/// The newest upload that these services have for each volume.
pub(crate) fn newest<'s>(
    services: impl IntoIterator<Item = &'s AppService>,
) -> BTreeMap<String, VolumeUpload> {
    let settings = services.into_iter().flat_map(AppService::containers).flat_map(|it| &it.compose);
    let mut all = Vec::from_iter(settings.flat_map(|compose| compose.uploads.clone()));
    all.sort_by_key(|(_, upload)| upload.serial);
    BTreeMap::from_iter(all)
}

/// Gives each upload its serial number. An unchanged upload keeps it, and so replaces no task.
/// `failed` is the version that is being rolled back, if its pre-deploy commands got its uploads.
pub(crate) fn number(
    desired: &mut DesiredStack,
    present: &[AppService],
    failed: Option<&DesiredStack>,
) {
    let mut present = newest(present);
    for (volume, upload) in newest(failed.iter().flat_map(|it| &it.steps).map(|step| &step.spec)) {
        if present.get(&volume).is_none_or(|known| known.serial < upload.serial) {
            present.insert(volume, upload);
        }
    }
    let services = desired.services.iter_mut().chain(&mut desired.steps);
    let containers = services.flat_map(|service| service.spec.containers_mut());
    for (volume, upload) in containers.flat_map(|it| &mut it.compose).flat_map(|it| &mut it.uploads)
    {
        match present.get(volume) {
            Some(known) if known.id == upload.id => upload.clone_from(known),
            Some(known) => upload.serial = known.serial.saturating_add(1),
            None => {}
        }
    }
}

/// The paths in a volume as the project names them.
fn in_project(path: &ProjectPath, inside: &[String]) -> String {
    let whole = |rest: &String| Path::new(&path.shown()).join(rest).display().to_string();
    Vec::from_iter(inside.iter().map(|rest| whole(rest).trim_end_matches('/').to_owned()))
        .join(", ")
}

fn describe(path: &ProjectPath, record: &ProjectVolume) -> String {
    let files = |count| format!("{count} file{}", if count == 1 { "" } else { "s" });
    let mut text = format!(
        "upload {} ({}) to {}",
        files(record.written),
        format_size(record.bytes),
        path.mount.source
    );
    if record.deleted > 0 {
        text += &format!(", delete {}", files(record.deleted));
    }
    if !record.overwritten.is_empty() {
        text += &format!(
            ", replacing all of the service's files in {}",
            in_project(path, &record.overwritten)
        );
    }
    text
}

/// A line for each upload. A conflict stops the plan once for each state of the project's files.
pub(crate) fn plan(
    desired: &DesiredStack,
    old: Option<&StackVersion>,
    new: &StackVersion,
    present: &[AppService],
) -> (Vec<PlannedChange>, Vec<DestructiveChange>) {
    let present = newest(present);
    let mut lines = Vec::new();
    let mut destructive_changes = Vec::new();
    for path in &desired.project_paths {
        let Some(record) = new.project_volumes.get(&path.key) else { continue };
        let name = path.shown();
        let mut add = |action, detail: &str| {
            lines.push(PlannedChange::new(action, PlannedKind::Volume, &name, detail))
        };
        let running = present.get(&path.mount.source);
        let is_changed = running.map_or("", |upload| &upload.id) != record.upload;
        if desired.is_rollback {
            if is_changed {
                add(
                    PlannedAction::Change,
                    "revert the uploaded files, unless the service or --overwrite changed them",
                );
            }
            continue;
        }
        if is_changed && !record.node.is_empty() {
            let is_like_config =
                running.is_none() && path.is_written && (1..100 << 10).contains(&record.bytes);
            let hint = if is_like_config {
                "; if the service only reads these files, add `:ro` to allow failover and updates \
                 without downtime"
            } else {
                ""
            };
            add(PlannedAction::Change, &(describe(path, record) + hint));
        }
        let is_open_preview =
            new.preview.iter().any(|it| !it.is_of_branch && it.password.is_empty());
        if is_open_preview && running.is_none() && path.is_written && record.bytes > 0 {
            let message = format!(
                "this preview has no password, so uploading your files in {name} could expose \
                 production data. If the files are only configuration, mount them with `:ro`"
            );
            destructive_changes.push(DestructiveChange::new(
                format!("preview-data={}", path.mount.source),
                message,
            ));
        }
        if record.conflicts.is_empty() {
            continue;
        }

        let conflicts = in_project(path, &record.conflicts);
        add(PlannedAction::Keep, &format!("not uploaded: conflict at {conflicts}"));
        let earlier = old.and_then(|old| old.project_volumes.get(&path.key));
        if earlier.is_none_or(|earlier| earlier.declined != record.declined) {
            let message = format!(
                "your changes in {name} are skipped, because they conflict with files that the \
                 service wrote ({conflicts}); to use your files instead, run `pontoon deploy \
                 --overwrite PATH` in the project directory"
            );
            destructive_changes
                .push(DestructiveChange::new(format!("upload={}", path.mount.source), message));
        }
    }
    (lines, destructive_changes)
}
