//! Images in archives: `docker load`, `docker save` and `docker import`.

use std::io;

use futures::TryStreamExt;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use http_body_util::BodyExt;
use pontoon_builder::ImageArchive;
use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::id;
use pontoon_http::Body;
use pontoon_image::{ImageReference, ImportChanges, Progress};
use serde_json::{Value, json};
use tokio_util::io::StreamReader;

use super::transfer::error_line;
use super::{changes, check_own_platform, find, names, record_event};
use crate::server::DockerServer;

/// The number of random digits in the name of an image that is imported without one.
const RANDOM_DIGITS: usize = 12;

/// The archive in a request's body.
fn archive(call: &mut DockerCall) -> DockerResult<ImageArchive> {
    let bytes = call.take_body()?.into_data_stream().map_err(io::Error::other);
    Ok(Box::new(StreamReader::new(bytes)))
}

pub(super) async fn load(
    server: &DockerServer,
    call: &mut DockerCall,
) -> DockerResult<Response<Body>> {
    check_own_platform(call)?;
    let loaded = match server.host.load_images(archive(call)?, Progress::none()).await {
        // Clients expect the faults of an archive in the stream.
        Err(error) if error.status == StatusCode::BAD_REQUEST => {
            return Ok(lines(&[error_line(&error)]));
        }
        loaded => loaded?,
    };
    let mut output = Vec::new();
    for reference in &loaded.references {
        let name = names::tagged(reference);
        // Clients send `docker.io/a/b` as `a/b`, which may be the name in another registry.
        let (store, short) = (server.host.image_store(), names::parse(&name)?);
        if reference.digest().is_none()
            && store.fully_qualified(&short) != store.fully_qualified(reference)
        {
            server.host.tag_image(reference, &short).await?;
        }
        output.push(json!({"stream": format!("Loaded image: {name}\n")}));
        let id = find(server, &name).map(|image| image.id.to_string()).unwrap_or_default();
        record_event(server, "load", &id, &name);
    }
    output.extend(loaded.warning.map(|warning| json!({"stream": format!("Warning: {warning}\n")})));
    Ok(lines(&output))
}

pub(super) async fn save(
    server: &DockerServer,
    call: &DockerCall,
    wanted: &[String],
) -> DockerResult<Response<Body>> {
    check_own_platform(call)?;
    if wanted.is_empty() {
        return Err(DockerError::bad_request("names: name at least one image"));
    }
    // Some of them may be only on other nodes.
    let reference = |name: &String| match find(server, name) {
        Ok(image) => Ok(image.reference.clone()),
        Err(error) => names::parse(name).map_err(|_| error),
    };
    let references: Vec<ImageReference> =
        wanted.iter().map(reference).collect::<DockerResult<_>>()?;
    let mut response = Response::new(server.host.save_images(references).await?);
    let kind = HeaderValue::from_static("application/x-tar");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    Ok(response)
}

pub(super) async fn import(
    server: &DockerServer,
    call: &mut DockerCall,
) -> DockerResult<Response<Body>> {
    check_own_platform(call)?;
    if let Some(source) = call.parameter("fromSrc").filter(|source| *source != "-") {
        return Err(DockerError::unsupported(format!(
            "this node does not download {source}; use `curl -L {source} | docker import -`"
        )));
    }
    let reference = match call.parameter("repo") {
        Some(name) => names::parse_with(name, call.parameter("tag"))?,
        None => names::parse(&format!("imported:{}", &id::random()[..RANDOM_DIGITS]))?,
    };
    let instructions = call.query.all("changes").map(String::as_str);
    let changes = ImportChanges {
        created: Some(jiff::Timestamp::now().to_string()),
        comment: Some(call.parameter("message").unwrap_or("Imported from -").to_owned()),
        ..changes::parse(instructions)?
    };
    let imported = server.host.import_image(archive(call)?, &reference, changes).await?;
    if let Some(warning) = imported.warning {
        tracing::warn!(image = %reference, warning, "imported an image");
    }
    let id = find(server, &reference.to_string())?.id.to_string();
    record_event(server, "import", &id, &names::tagged(&reference));
    // Scripts read the ID from the last line.
    Ok(lines(&[json!({"status": id})]))
}

/// A response of JSON objects, each in a line.
fn lines(objects: &[Value]) -> Response<Body> {
    let text: String = objects.iter().map(|object| format!("{object}\r\n")).collect();
    let mut response = Response::new(pontoon_http::full(text));
    let kind = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response
}
