//! Keeps a task or container from starting while the data of one of its named volumes is being
//! moved or restored, or is lost. A node that has not heard from a manager knows of neither.

use k8s_openapi::api::core::v1::Pod;
use pontoon_model::docker_volumes::{is_record, required_volumes};
use pontoon_mounts::{Cause, NamedVolumes, PodVolumeSpec, VolumeError, VolumeSource};

use crate::shared::WorkerContext;

pub(super) async fn check(
    shared: &WorkerContext,
    pod: &Pod,
    spec: &PodVolumeSpec,
) -> Result<(), VolumeError> {
    let all_required = required_volumes(pod);
    for volume in &spec.volumes {
        let VolumeSource::Docker(settings) = &volume.source else { continue };
        let assignments = shared.assignments.borrow().clone();
        let required = all_required.get(&settings.name).cloned();
        let has_records = assignments.volumes.values().any(|it| is_record(it));
        if settings.name.is_empty() || (required.is_none() && !has_records) {
            continue;
        }

        let named = NamedVolumes::new(&shared.config.data_dir);
        let (name, node) = (settings.name.clone(), shared.config.node_name.clone());
        let checked = pontoon_blocking::spawn(move || {
            let records = assignments.volumes.values().map(|record| &**record);
            match named.check_mount(&name, &node, required.as_deref(), records) {
                // The records may yet show that the volume is being restored.
                Err(Cause::Rejected(why)) if !assignments.complete => Err(Cause::Unavailable(why)),
                result => result,
            }
        });
        let checked = checked.await.map_err(Cause::Interrupted).flatten();
        checked.map_err(|cause| VolumeError { volume: volume.name.clone(), cause })?;
    }
    Ok(())
}
