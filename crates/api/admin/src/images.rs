//! This node's images.

use std::sync::Arc;

use futures::FutureExt;
use http::{Method, Response};
use http_body_util::BodyExt;
use pontoon_admin_types::services::images::{
    AddedImages, ImageList, ImageRemoval, ListedImage, PullRequest, PulledImage, RemovedImage,
};
use pontoon_admin_types::services::progress::ProgressLine;
use pontoon_cluster::rpc::{RpcError, error_chain, json, read_json};
use pontoon_distribution::changes::{self, ChangedImage, ImageChangeError};
use pontoon_http::{Body, UrlQuery};
use pontoon_image::{
    ImageError, ImageReference, ImportChanges, Keychain, Progress, ProgressEvent,
    RegistryCredentials, Removed, builtin,
};
use serde_json::{Value, json};
use tokio::io::AsyncRead;
use tokio::sync::mpsc;
use tokio_util::io::StreamReader;

use crate::daemon::Daemon;
use crate::lines::stream_lines;
use crate::nodes::for_check;

/// Buffered progress events. When the buffer is full, events are dropped.
const PROGRESS_BUFFER: usize = 64;

/// `path` has the segments after `images`. An image is visible to all namespaces, so the caller must
/// be root or an administrator, as for the Docker API.
pub(crate) async fn serve(
    daemon: &Arc<dyn Daemon>,
    (method, path, query): (&Method, &[&str], &UrlQuery),
    body: Body,
) -> Result<Response<Body>, RpcError> {
    match (method, path) {
        (&Method::GET, []) => Ok(json(&list(daemon))),
        (&Method::DELETE, []) => Ok(json(&remove(daemon, query).await?)),
        (&Method::GET, ["removal"]) => Ok(json(&check_removal(daemon, query).await?)),
        (&Method::GET, ["save"]) => save(daemon, query).await,
        (&Method::POST, ["load"]) => Ok(json(&load(daemon, body).await?)),
        (&Method::POST, ["import"]) => Ok(json(&import(daemon, query, body).await?)),
        (&Method::POST, ["tag"]) => Ok(json(&tag(daemon, query).await?)),
        (&Method::POST, ["pull"]) => pull(daemon, query, body).await,
        _ => Err(RpcError::not_found(format!("{method} {path:?}: no such request"))),
    }
}

/// Lists the images of this node.
fn list(daemon: &Arc<dyn Daemon>) -> ImageList {
    let stored = daemon.image_node().images().store.list();
    let images = stored.into_iter().map(|image| ListedImage {
        reference: image.reference.to_string(),
        digest: image.digest.to_string(),
        size: image.size,
        created: image.created.as_deref().map(round_to_seconds),
        platform: image.platform,
    });
    ImageList { images: images.collect() }
}

/// Loads an archive, and publishes its images.
async fn load(daemon: &Arc<dyn Daemon>, body: Body) -> Result<AddedImages, RpcError> {
    let loaded = changes::load(daemon.image_node(), reader(body), Progress::none()).await;
    let (references, warning) = loaded.map_err(change_error)?;
    let references: Vec<String> = references.iter().map(ImageReference::to_string).collect();
    Ok(AddedImages { references, digest: None, warning })
}

/// Exports images as an archive.
async fn save(daemon: &Arc<dyn Daemon>, query: &UrlQuery) -> Result<Response<Body>, RpcError> {
    let names: Vec<&String> = query.all("reference").collect();
    if names.is_empty() {
        return Err(RpcError::bad_request("name at least one image"));
    }
    let references = names.iter().map(|name| parse(name)).collect::<Result<Vec<_>, _>>()?;
    changes::save(daemon.image_node(), &references).await.map(Response::new).map_err(change_error)
}

/// Tags an image.
async fn tag(daemon: &Arc<dyn Daemon>, query: &UrlQuery) -> Result<AddedImages, RpcError> {
    let name = |key| parse(query.first(key).map_or("", String::as_str));
    let (source, target) = (name("source")?, name("target")?);
    let tagged = changes::tag(daemon.image_node(), &source, &target).await.map_err(change_error)?;
    Ok(view(&target, &tagged))
}

/// Imports a root file system as an image.
async fn import(
    daemon: &Arc<dyn Daemon>,
    query: &UrlQuery,
    body: Body,
) -> Result<AddedImages, RpcError> {
    let reference = reference(query)?;
    let changes = ImportChanges {
        entrypoint: query.all("entrypoint").cloned().collect(),
        cmd: query.all("cmd").cloned().collect(),
        user: query.first("user").cloned(),
        env: query.all("env").cloned().collect(),
        working_dir: query.first("workdir").cloned(),
        created: Some(jiff::Timestamp::now().to_string()),
        ..ImportChanges::default()
    };
    let imported = changes::import(daemon.image_node(), reader(body), &reference, changes).await;
    Ok(view(&reference, &imported.map_err(change_error)?))
}

fn view(reference: &ImageReference, changed: &ChangedImage) -> AddedImages {
    AddedImages {
        references: vec![reference.to_string()],
        digest: Some(changed.image.digest.to_string()),
        warning: changed.warning.clone(),
    }
}

/// Fails if there is no image to remove.
async fn check_removal(
    daemon: &Arc<dyn Daemon>,
    query: &UrlQuery,
) -> Result<ImageRemoval, RpcError> {
    let (node, reference) = (daemon.image_node(), reference(query)?);
    let is_loaded = changes::is_loaded(node, &reference).await;
    if !is_loaded && node.images().store.get_any_platform(&reference).is_none() {
        return Err(for_check(change_error(ImageError::NotFound(reference).into())));
    }
    // A node makes its built-in images again when it needs them.
    Ok(ImageRemoval { is_loaded: is_loaded && reference.registry() != Some(builtin::REGISTRY) })
}

/// Removes an image from this node and, on a manager, from the cluster's list.
async fn remove(daemon: &Arc<dyn Daemon>, query: &UrlQuery) -> Result<RemovedImage, RpcError> {
    let reference = reference(query)?;
    let Removed { blobs, layers, bytes } =
        changes::remove(daemon.image_node(), &reference).await.map_err(change_error)?;
    Ok(RemovedImage { reference: reference.to_string(), blobs, layers, bytes })
}

/// The credentials for the registry of a fully qualified name.
fn keychain(reference: &ImageReference, request: Option<PullRequest>) -> Keychain {
    let mut keychain = Keychain::default();
    if let Some(PullRequest { username, password }) = request {
        let registry = reference.registry().unwrap_or_default();
        keychain.add(registry, RegistryCredentials { username, password });
    }
    keychain
}

/// Pulls an image. The response streams progress as JSON lines; the last one has the digest or the
/// error.
async fn pull(
    daemon: &Arc<dyn Daemon>,
    query: &UrlQuery,
    body: Body,
) -> Result<Response<Body>, RpcError> {
    let reference = reference(query)?;
    let store = &daemon.image_node().images().store;
    let keychain = keychain(&store.fully_qualified(&reference), read_json(body).await?);
    let member = daemon.image_node().image_member().await;
    changes::check_pull(member.as_ref(), &reference)?;
    let daemon = daemon.clone();
    // Each value is a line of the response.
    let (output, lines) = mpsc::channel::<Value>(PROGRESS_BUFFER);
    let pulling = async move {
        let events = output.clone();
        let progress = Progress::new(move |event: ProgressEvent| {
            // A slow client may miss progress events.
            let line = ProgressLine { progress: Some(describe(&event)), error: None };
            drop(events.try_send(json!(line)));
        });
        let pulled =
            changes::pull(daemon.image_node(), member.as_ref(), &reference, &keychain, progress)
                .await;
        let last = match pulled {
            Ok(image) => json!(PulledImage {
                digest: Some(image.digest.to_string()),
                progress: "done".to_owned()
            }),
            Err(error) => json!(ProgressLine { progress: None, error: Some(error_chain(&error)) }),
        };
        // The client may have disconnected; the image is pulled anyway.
        drop(output.send(last).await);
    };
    tokio::spawn(pulling.boxed());
    Ok(stream_lines(lines))
}

/// A progress event as text.
fn describe(event: &ProgressEvent) -> String {
    let phase = format!("{:?}", event.phase).to_lowercase();
    match event.total {
        Some(total) if total > 0 => {
            format!("{} {phase} {} %", event.item, event.current * 100 / total)
        }
        _ => format!("{} {phase}", event.item),
    }
}

/// The image name in the query.
fn reference(query: &UrlQuery) -> Result<ImageReference, RpcError> {
    parse(query.first("reference").map_or("", String::as_str))
}

/// Parses an image name.
fn parse(name: &str) -> Result<ImageReference, RpcError> {
    name.parse()
        .map_err(|e| RpcError::bad_request(format!("image name {name:?}: {}", error_chain(&e))))
}

/// The error of a change, with advice if the image does not exist.
fn change_error(error: ImageChangeError) -> RpcError {
    match error {
        ImageChangeError::Refused(error) => error,
        ImageChangeError::Image(ImageError::NotFound(name)) => {
            let name = name.to_string();
            RpcError::not_found(format!("image {name:?} not found; see `pontoon image ls`"))
        }
        ImageChangeError::Image(other) => RpcError::bad_request(error_chain(&other)),
    }
}

/// Rounds an RFC 3339 time to seconds. Other text stays unchanged.
fn round_to_seconds(text: &str) -> String {
    let second = |time: jiff::Timestamp| jiff::Timestamp::from_second(time.as_second()).ok();
    let rounded = text.parse().ok().and_then(second);
    rounded.map_or_else(|| text.to_owned(), |time| time.to_string())
}

/// Reads an archive from the body of a request.
fn reader(body: Body) -> impl AsyncRead + Send + Unpin + 'static {
    StreamReader::new(body.into_data_stream())
}

#[cfg(test)]
mod tests {
    use super::round_to_seconds;

    #[test]
    fn times_are_rounded_to_seconds() {
        assert_eq!(round_to_seconds("2024-05-06T07:08:09.123456789Z"), "2024-05-06T07:08:09Z");
        assert_eq!(round_to_seconds("2024-05-06T09:08:09.5+02:00"), "2024-05-06T07:08:09Z");
        assert_eq!(round_to_seconds("long ago"), "long ago");
    }
}
