//! Keeps a task or container from starting while the data of one of its named volumes is being
//! moved or restored, or is lost. A node that has not heard from a manager knows of neither.

use std::io;

use pontoon_model::docker_volumes::is_record;
use pontoon_mounts::{Cause, NamedVolumes, PodVolumeSpec, VolumeError, VolumeSource};

use crate::shared::WorkerContext;

pub(super) async fn check(shared: &WorkerContext, spec: &PodVolumeSpec) -> Result<(), VolumeError> {
    for volume in &spec.volumes {
        let VolumeSource::Docker(settings) = &volume.source else { continue };
        let assignments = shared.assignments.borrow().clone();
        if settings.name.is_empty() || !assignments.volumes.values().any(|it| is_record(it)) {
            continue;
        }

        let named = NamedVolumes::new(&shared.config.data_dir);
        let (name, node) = (settings.name.clone(), shared.config.node_name.clone());
        let obstacle = tokio::task::spawn_blocking(move || {
            let records = assignments.volumes.values().map(|record| &**record);
            io::Result::Ok(named.standing(&name, &node, records)?.obstacle(&name))
        });
        let cause = match obstacle.await {
            Ok(Ok(None)) => continue,
            Ok(Ok(Some(why))) => Cause::Unavailable(why),
            Ok(Err(error)) => Cause::Unavailable(error.to_string()),
            Err(error) => Cause::Interrupted(error),
        };
        return Err(VolumeError { volume: volume.name.clone(), cause });
    }
    Ok(())
}
