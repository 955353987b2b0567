//! `POST /containers/prune`.

use std::sync::Arc;

use http::StatusCode;
use pontoon_docker_types::error::DockerResult;
use pontoon_docker_types::filters::Filters;
use pontoon_engine::containers::{FoundContainer, remove};
use serde_json::{Value, json};

use super::sizes;
use crate::server::DockerServer;
use crate::system::record_prune;

const PRUNE_FILTERS: &[&str] = &["label", "label!", "until"];

/// Removes the containers that do not run and match the filters.
pub(super) async fn prune(server: &DockerServer, filters: Option<&str>) -> DockerResult<Value> {
    let filters = Filters::parse(filters, PRUNE_FILTERS)?;
    let (mut removed, mut bytes) = (Vec::new(), 0);
    for container in server.engine.containers.all() {
        let record = container.record();
        let labels = record.request.config().labels;
        if record.run.is_active()
            || record.is_build_step()
            || !filters.prune(&labels, Some(record.created))?
        {
            continue;
        }
        let size = sizes::of_layer(&container).await;
        match remove(&server.engine, &FoundContainer::Own(Arc::clone(&container)), false, false)
            .await
        {
            Ok(()) => {
                removed.push(container.id.clone());
                bytes += size;
            }
            // It was started meanwhile.
            Err(error) if error.status == StatusCode::CONFLICT => {}
            Err(error) => return Err(error),
        }
    }
    record_prune(server, "container", bytes);
    let removed = if removed.is_empty() { Value::Null } else { json!(removed) };
    Ok(json!({"ContainersDeleted": removed, "SpaceReclaimed": bytes}))
}
