//! Checks that a deployment's uploads have arrived, and deletes those that are no longer needed.

use pontoon_compose::DesiredStack;
use pontoon_docker_types::app::AppService;
use pontoon_mounts::uploads::UploadName;
use pontoon_stack_types::StackVersion;
use pontoon_volumes::Uploads;

use crate::plan::uploads::newest;
use crate::read::host::StackHost;
use crate::read::source::uploads::claim_of;

/// Says which of the new uploads their nodes have skipped, as when a service writes while it stops.
pub(crate) async fn verify(
    host: &StackHost,
    desired: &DesiredStack,
    old: Option<&StackVersion>,
) -> Result<(), String> {
    let wanted = newest(desired.services.iter().map(|service| &service.spec));
    let mut skipped = Vec::new();
    for path in &desired.project_paths {
        let earlier = old.and_then(|old| old.project_volumes.get(&path.key));
        let upload = wanted
            .get(&path.mount.source)
            .filter(|new| earlier.is_none_or(|old| old.upload != new.id));
        let (Some(upload), Ok(Some(claim))) =
            (upload, claim_of(host, &desired.name.namespace, path))
        else {
            continue;
        };
        let state = Uploads::new(&host.volumes)
            .compare_upload(&claim, path.top(), None, Vec::new(), false)
            .await;
        let status = state
            .map_err(|why| format!("check the upload of {}: {}", path.shown(), why.message))?
            .status;

        let has_it =
            |service: &&AppService| service.mounts().any(|it| it.source == path.mount.source);
        let mut users = desired.services.iter().map(|service| &service.spec).filter(has_it);
        let has_started = users.any(|it| !it.is_scheduled() && it.mode.tasks_at_once() != Some(0));
        let why = match status.skipped.filter(|(id, _)| *id == upload.id) {
            _ if status.id == upload.id => continue,
            Some((_, why)) => why,
            None if has_started && !upload.id.is_empty() => "see `pontoon problems`".to_owned(),
            None => continue,
        };
        skipped.push(format!("{} keeps its previous files: {why}", path.shown()));
    }
    if skipped.is_empty() { Ok(()) } else { Err(skipped.join("; ")) }
}

/// Deletes the uploads that the volumes of a removed stack never got.
pub(crate) async fn discard(host: &StackHost, desired: &DesiredStack) {
    for (volume, upload) in newest(desired.services.iter().map(|service| &service.spec)) {
        let name = UploadName { namespace: desired.name.namespace.clone(), volume, id: upload.id };
        Uploads::new(&host.volumes).discard_upload(&upload.node, &name).await;
    }
}
