//! `POST /commit`: makes an image of a container's files and configuration.

use std::sync::Arc;

use http::{Response, StatusCode};
use jiff::Timestamp;
use pontoon_builder::{BuiltImage, Reporter};
use pontoon_docker_types::call::{DockerCall, complete};
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::respond;
use pontoon_dockerfile::{ContainerDefaults, HistoryEntry, ImageDocument, change};
use pontoon_engine::containers::{
    ContainerConfig, ContainerRecord, DockerContainer, FoundContainer, decode, find,
    no_such_container, running_key, set_paused,
};
use pontoon_engine::events::record_event;
use pontoon_http::Body;
use serde_json::{Value, json};

use crate::server::DockerServer;
use crate::{build, images};

pub(crate) async fn commit(
    server: &DockerServer,
    call: &mut DockerCall,
) -> DockerResult<Response<Body>> {
    let found = find(&server.engine, call.parameter("container").unwrap_or_default()).await?;
    let FoundContainer::Own(container) = &found else {
        return Err(DockerError::unsupported("only containers of `docker run` can be committed"));
    };
    if container.read(ContainerRecord::is_build_step) {
        return Err(DockerError::conflict("the container of a build cannot be committed"));
    }

    let name = call
        .parameter("repo")
        .map(|repository| images::parse_name_with(repository, call.parameter("tag")));
    let names: Vec<_> = name.transpose()?.into_iter().collect();

    let own = container.read(|record| record.request.config());
    let created_by = own.command().join(" ");
    let mut document = ImageDocument {
        config: defaults(call.json_or_default().await?, own)?,
        ..ImageDocument::default()
    };
    let instructions: Vec<&str> = call.query.all("changes").map(String::as_str).collect();
    change(&mut document, &instructions.join("\n")).map_err(DockerError::bad_request)?;

    let pauses = call.parameter("pause").is_none() || call.flag("pause");
    let (mut built, has_layer) =
        complete(snapshot(server.clone(), Arc::clone(container), pauses)).await?;

    let text = |name| call.parameter(name).unwrap_or_default().to_owned();
    let (created, author, comment) =
        (Timestamp::now().to_string(), text("author"), text("comment"));
    let image = &mut built.document;
    image.parent = container.read(|record| record.image_id.clone());
    image.config =
        ContainerDefaults { shell: std::mem::take(&mut image.config.shell), ..document.config };
    (image.created, image.author, image.comment) =
        (created.clone(), author.clone(), comment.clone());
    image.history.push(HistoryEntry {
        created,
        created_by,
        author,
        comment,
        empty_layer: !has_layer,
    });

    let id = build::export(server, &built, &names, &Reporter::channel().0)
        .await
        .map_err(DockerError::internal)?;
    record_event(&server.engine, &found, "commit", &[("imageID", &id.to_string())]);
    respond::json_with(StatusCode::CREATED, &json!({"Id": id}))
}

/// The container's configuration, in which the client's replaces what it sets.
fn defaults(mut sent: Value, own: ContainerConfig) -> DockerResult<ContainerDefaults> {
    let sent: ContainerConfig =
        if sent.is_null() { ContainerConfig::default() } else { decode(&mut sent)? };
    decode(&mut sent.with_image(own, "")?.view())
}

/// The container's files as an image, and whether it has changed any.
async fn snapshot(
    server: DockerServer,
    container: Arc<DockerContainer>,
    pauses: bool,
) -> DockerResult<(BuiltImage, bool)> {
    // Nobody starts or removes the container meanwhile.
    let _guard = container.actions.lock().await;
    if container.read(|record| record.is_removed) {
        return Err(no_such_container(&container.id));
    }

    let found = FoundContainer::Own(Arc::clone(&container));
    let is_paused = pauses && change_pause(&server, &found, true).await?;

    // A later build may have taken the name of its image, and then only the layers are left.
    let image = images::find(&server, &container.read(|record| record.image_id.clone())).ok();
    let (lower, upper) =
        (container.directory.image_layers(), container.directory.layer().join("upper"));
    let built = server.builder.commit(image.as_deref(), lower, upper).await;
    if is_paused {
        change_pause(&server, &found, false).await?;
    }

    let built = built.map_err(DockerError::internal)?;
    let described = built.document.history.iter().filter(|entry| !entry.empty_layer).count();
    let has_layer = built.layers.directories().len() > described;
    Ok((built, has_layer))
}

/// Pauses or resumes a container, which may exit at any moment. Returns whether its state changed.
async fn change_pause(
    server: &DockerServer,
    found: &FoundContainer,
    is_paused: bool,
) -> DockerResult<bool> {
    let Ok(key) = running_key(found) else { return Ok(false) };
    let access = server.engine.access().await?;
    if access.is_frozen(&key) == is_paused {
        return Ok(false);
    }

    match set_paused(&server.engine, found, is_paused).await {
        Err(error) if access.processes(&key).is_ok_and(|ids| !ids.is_empty()) => Err(error),
        result => Ok(result.is_ok()),
    }
}
