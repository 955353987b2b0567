//! `/images`: the images of this node. Loading, importing, tagging and removing images at a manager
//! takes effect on all nodes.

mod archives;
mod changes;
mod inspect;
mod list;
mod names;
mod remove;
mod transfer;

use std::collections::BTreeMap;
use std::sync::Arc;

use http::{Method, Response, StatusCode};
use jiff::Timestamp;
use pontoon_docker_types::call::{DockerCall, Routed};
use pontoon_docker_types::engine::image_architecture;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::events::DockerEvent;
use pontoon_docker_types::respond;
use pontoon_go_compat::json as go_json;
use pontoon_http::Body;
use pontoon_image::{Digest, Image, ImageReference};
use serde_json::Value;
use tokio::io::AsyncReadExt;

use crate::server::DockerServer;
pub(crate) use names::{parse as parse_name, parse_with as parse_name_with, tagged};

/// The largest configuration of an image.
const DOCUMENT_BYTES_MAX: u64 = 8 << 20;
const SEARCH: &str =
    "searching is not supported; use the registry's web site, and pull the image by its name";

pub(crate) async fn route(server: &DockerServer, call: &mut DockerCall) -> Routed {
    let segments = call.segments.clone();
    let path: Vec<&str> = segments.iter().map(String::as_str).collect();
    let (&"images", path) = path.split_first()? else { return None };
    // Names of images have slashes.
    let answer = match (&call.method, path) {
        (&Method::GET, ["json"]) => list::list(server, call).await,
        (&Method::GET, ["search"]) => Err(DockerError::unsupported(SEARCH)),
        (&Method::GET, ["get"]) => {
            let names: Vec<String> = call.query.all("names").cloned().collect();
            archives::save(server, call, &names).await
        }
        (&Method::POST, ["create"]) if call.parameter("fromSrc").is_some() => {
            archives::import(server, call).await
        }
        (&Method::POST, ["create"]) => transfer::pull(server, call).await,
        (&Method::POST, ["load"]) => archives::load(server, call).await,
        (&Method::POST, ["prune"]) => remove::prune(server, call).await,
        (&Method::GET, [name @ .., "json"]) => {
            inspect::inspect(server, call, &name.join("/")).await
        }
        (&Method::GET, [name @ .., "history"]) => {
            inspect::history(server, call, &name.join("/")).await
        }
        (&Method::GET, [name @ .., "get"]) => archives::save(server, call, &[name.join("/")]).await,
        (&Method::POST, [name @ .., "tag"]) => tag(server, call, &name.join("/")).await,
        (&Method::POST, [name @ .., "push"]) => transfer::push(server, call, &name.join("/")).await,
        (&Method::DELETE, [_, ..]) => remove::remove(server, call, &path.join("/")).await,
        _ => return None,
    };
    Some(answer)
}

/// Finds an image by its name, or by a prefix of its id or digest.
///
/// # Errors
/// 404 if this node does not have it, and 400 if several match.
pub(crate) fn find(server: &DockerServer, wanted: &str) -> DockerResult<Arc<Image>> {
    let store = server.host.image_store();
    let named = names::called(&store, wanted).into_iter().next();
    if let Some(image) = named {
        return Ok(image);
    }
    let digits = wanted.strip_prefix("sha256:").unwrap_or(wanted);
    let is_wanted = |digest: &Digest| !digits.is_empty() && digest.hex().starts_with(digits);
    let mut found = store.images();
    found.retain(|image| [image.id, image.digest, image.target()].iter().any(is_wanted));
    let Some(first) = found.first() else {
        return Err(DockerError::not_found(format!("No such image: {}", names::with_tag(wanted))));
    };
    if found.iter().any(|image| image.id != first.id) {
        return Err(DockerError::bad_request(format!("several images have ids like {wanted}")));
    }
    Ok(first.clone())
}

/// Checks that an image can run here, and that it is for the platform that the client wants.
///
/// # Errors
/// 404, after which clients pull the image for that platform.
pub(crate) fn check_platform(image: &Image, wanted: Option<&str>) -> DockerResult<()> {
    let own = own_platform();
    let wanted = wanted.unwrap_or(if image.runs_here { &image.platform } else { &own });
    if image.runs_here && is_platform(&image.platform, wanted) {
        return Ok(());
    }
    Err(other_platform(image, wanted))
}

fn other_platform(image: &Image, wanted: &str) -> DockerError {
    DockerError::not_found(format!(
        "image with reference {} was found but does not match the specified platform: wanted {wanted}, actual: {}",
        image.reference, image.platform
    ))
}

/// The platforms that a request names, such as `linux/amd64`. Clients send text for a pull and an
/// import, and else the JSON of an OCI platform.
fn wanted_platforms(call: &DockerCall) -> DockerResult<Vec<String>> {
    let parse = |text: &String| {
        if !text.starts_with('{') {
            return Ok(text.clone());
        }
        let platform: Value = serde_json::from_str(text).unwrap_or_default();
        let part = |name: &str| go_json::member(&platform, name).and_then(Value::as_str);
        match (part("os"), part("architecture")) {
            (Some(os), Some(architecture)) => Ok(format!("{os}/{architecture}")),
            _ => Err(DockerError::bad_request(format!("invalid platform: {text}"))),
        }
    };
    let texts = call.query.all("platform").chain(call.query.all("platforms"));
    texts.filter(|text| !text.is_empty()).map(parse).collect()
}

/// Checks that an image is for the platforms that a request names: a node has one for each name.
fn check_wanted_platforms(call: &DockerCall, image: &Image) -> DockerResult<()> {
    let mut wanted = wanted_platforms(call)?.into_iter();
    let other = wanted.find(|platform| !is_platform(&image.platform, platform));
    other.map_or(Ok(()), |platform| Err(other_platform(image, &platform)))
}

/// The platform of this node's images.
fn own_platform() -> String {
    format!("linux/{}", image_architecture())
}

/// Refuses transfers for another platform.
fn check_own_platform(call: &DockerCall) -> DockerResult<()> {
    let own = own_platform();
    match wanted_platforms(call)?.into_iter().find(|platform| !is_platform(&own, platform)) {
        Some(platform) => Err(DockerError::unsupported(format!(
            "--platform {platform} is not supported: this node has images for {own}"
        ))),
        None => Ok(()),
    }
}

/// Whether this is the platform that a client names, such as `linux/amd64` or `amd64`.
fn is_platform(platform: &str, wanted: &str) -> bool {
    let known = |part| match part {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    // A third part is a variant.
    let mut wanted = wanted.split('/').take(2).map(known);
    wanted.all(|wanted| platform.split('/').any(|part| part == wanted))
}

/// The configuration of an image, as it was built.
pub(crate) async fn document(server: &DockerServer, image: &Image) -> DockerResult<Value> {
    let (file, _) = server.host.image_store().open_blob(&image.id).await?;
    let mut text = Vec::new();
    let read = file.take(DOCUMENT_BYTES_MAX).read_to_end(&mut text).await;
    read.map_err(DockerError::internal)?;
    serde_json::from_slice(&text).map_err(DockerError::internal)
}

/// All IDs by which containers can refer to these images. An unknown name is returned as it is.
pub(crate) fn ids(server: &DockerServer, images: &[String]) -> Vec<String> {
    let ids = images.iter().flat_map(|wanted| match find(server, wanted) {
        Ok(image) => known_ids(&image),
        Err(_) => vec![wanted.clone()],
    });
    ids.collect()
}

/// The id, and the digests that pods have in their status.
fn known_ids(image: &Image) -> Vec<String> {
    [image.id, image.digest, image.target()].iter().map(Digest::to_string).collect()
}

/// When an image was built, if it says so.
fn created(image: &Image) -> Option<Timestamp> {
    image.config.created.as_ref()?.parse().ok()
}

/// The size of the image with this id; 0 if the node does not have it any more.
pub(crate) fn size(server: &DockerServer, id: &str) -> u64 {
    let images = server.host.image_store().images();
    let image = images.iter().find(|image| known_ids(image).iter().any(|known| known == id));
    image.map_or(0, |image| image.size)
}

/// Gives an image another name.
async fn tag(server: &DockerServer, call: &DockerCall, name: &str) -> DockerResult<Response<Body>> {
    let repository = call.parameter("repo").unwrap_or_default();
    let target = names::parse_with(repository, call.parameter("tag"))?;
    // The image may be on another node alone.
    let source = match find(server, name) {
        Ok(image) => image.reference.clone(),
        Err(error) => names::parse(name).map_err(|_| error)?,
    };
    let tagged = server.host.tag_image(&source, &target).await?;
    if let Some(warning) = tagged.warning {
        tracing::warn!(image = %target, warning, "tagged an image");
    }
    record_tag(server, &find(server, &target.to_string())?.id, &target);
    Ok(respond::empty(StatusCode::CREATED))
}

pub(crate) fn record_tag(server: &DockerServer, id: &Digest, name: &ImageReference) {
    record_event(server, "tag", &id.to_string(), &tagged(name));
}

fn record_event(server: &DockerServer, action: &str, id: &str, name: &str) {
    let attributes = BTreeMap::from([("name".to_owned(), name.to_owned())]);
    server.engine.events.record(DockerEvent::local("image", action, id, attributes));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn platforms_are_compared_by_their_parts() {
        for wanted in ["linux/amd64", "amd64", "linux", "linux/x86_64", "linux/amd64/v1"] {
            assert!(is_platform("linux/amd64", wanted), "{wanted}");
        }
        for wanted in ["linux/arm64", "windows/amd64", "arm64/v8", "darwin"] {
            assert!(!is_platform("linux/amd64", wanted), "{wanted}");
        }
    }
}
