//! Adds a new container, with its named volumes.

use std::io;
use std::sync::Arc;

use http::StatusCode;
use pontoon_agent::ContainerDirectory;
use pontoon_docker_types::error::DockerResult;
use pontoon_docker_types::spec::TaskMount;
use pontoon_image::Image;
use pontoon_mounts::NamedVolumes;

use super::found::FoundContainer;
use super::record::ContainerRecord;
use super::table::DockerContainer;
use super::users::volumes_in;
use super::{names, remove};
use crate::engine::Engine;
use crate::events::{record_event, record_volume_event};

/// How many random names are tried.
const NAMES_TRIED: usize = 100;

/// Adds the container, with a random name if the client has given none. Only then creates its
/// volumes: the name may be taken, and volumes that no container uses can be pruned.
pub async fn add(
    engine: &Engine,
    id: &str,
    name: Option<String>,
    mut record: ContainerRecord,
    image: Arc<Image>,
) -> DockerResult<Arc<DockerContainer>> {
    let is_chosen = name.is_some();
    let mut attempt = 0;
    record.name = name.unwrap_or_else(|| names::random(id, attempt));
    loop {
        let (image, mounts) = (Arc::clone(&image), record.mounts.clone());
        let own = engine.clone();
        let prepare = move |directory: &ContainerDirectory| {
            create_volumes(&own, &mounts)?;
            directory.set_image(&image)
        };
        match engine.containers.add(id.to_owned(), record.clone(), prepare).await {
            Err(error)
                if error.status == StatusCode::CONFLICT && !is_chosen && attempt < NAMES_TRIED =>
            {
                attempt += 1;
                record.name = names::random(id, attempt);
            }
            Err(error) if error.status != StatusCode::CONFLICT => {
                remove::remove_volumes(
                    engine,
                    id,
                    volumes_in(&record.mounts),
                    String::new(),
                    false,
                )
                .await;
                return Err(error);
            }
            Err(error) => return Err(error),
            Ok(container) => {
                if !volumes_in(&record.mounts).is_empty() {
                    NamedVolumes::note_change();
                }
                record_event(engine, &FoundContainer::Own(Arc::clone(&container)), "create", &[]);
                return Ok(container);
            }
        }
    }
}

/// Creates the named volumes that do not exist yet. Blocks.
fn create_volumes(engine: &Engine, mounts: &[TaskMount]) -> io::Result<()> {
    let named = NamedVolumes::new(&engine.host.data_dir());
    for mount in mounts.iter().filter(|mount| mount.r#type == "volume") {
        let options = &mount.volume_options;
        let is_new = matches!(named.get(&mount.source), Ok(None));
        let created = named.ensure(&mount.source, &options.driver_config.options, &options.labels);
        created.map_err(|error| {
            io::Error::new(error.kind(), format!("create the volume {}: {error}", mount.source))
        })?;
        if is_new {
            record_volume_event(engine, "create", &mount.source);
        }
    }
    Ok(())
}
