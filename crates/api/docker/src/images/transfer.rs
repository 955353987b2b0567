//! `docker pull` and `docker push`, whose progress clients show.

use std::io;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::registry_auth;
use pontoon_http::Body;
use pontoon_image::{ImageReference, Phase, Progress, ProgressEvent, RegistryConfig};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::{check_own_platform, names, record_event};
use crate::server::DockerServer;

/// Buffered lines. When the buffer is full, progress is dropped.
const LINES: usize = 64;

/// A part of the response to a pull or push.
enum TransferOutput {
    Line(Value),
    /// The transfer has failed. This is the last part.
    Failed(DockerError),
}

type TransferSender = mpsc::Sender<TransferOutput>;

pub(super) async fn pull(server: &DockerServer, call: &DockerCall) -> DockerResult<Response<Body>> {
    check_own_platform(call)?;
    let Some(name) = call.parameter("fromImage") else {
        return Err(DockerError::bad_request("fromImage: name an image"));
    };
    let tag = call.parameter("tag");
    if tag.is_none() && !names::has_tag(name) {
        return Err(DockerError::unsupported(format!(
            "pulling all tags is not supported; name one, such as {name}:latest"
        )));
    }
    let reference = names::parse_with(name, tag)?;
    let full = server.host.image_store().fully_qualified(&reference);
    let keychain = registry_auth::keychain(&call.headers, &reference)?;
    let (output, mut lines) = mpsc::channel(LINES);
    let progress = progress(&output, false);
    let server = server.clone();
    let pulling = async move {
        let before = server.host.image_store().get(&reference).map(|image| image.digest);
        let pulled = tokio::select! {
            pulled = server.host.pull_image(&reference, &keychain, progress) => pulled,
            // The client has gone.
            () = output.closed() => return,
        };
        let image = match pulled {
            Ok(image) => image,
            Err(error) => return fail(&output, missing_image(&reference, error)).await,
        };
        let name = names::tagged(&reference);
        record_event(&server, "pull", &name, &names::repository(&reference));
        let is_same = before == Some(image.digest);
        let status = if is_same { "Image is up to date" } else { "Downloaded newer image" };
        write(&output, json!({"status": format!("Digest: {}", image.target())})).await;
        write(&output, json!({"status": format!("Status: {status} for {name}")})).await;
    };
    tokio::spawn(pulling.boxed());
    let tag = full.tag().map(str::to_owned).or(full.digest().map(ToString::to_string));
    let first = json!({"status": format!("Pulling from {}", full.repository()), "id": tag});
    match lines.recv().await {
        // Nothing was sent yet, so that clients can get the status.
        Some(TransferOutput::Failed(error)) => Err(error),
        second => Ok(stream_lines([Some(TransferOutput::Line(first)), second], lines)),
    }
}

pub(super) async fn push(
    server: &DockerServer,
    call: &DockerCall,
    name: &str,
) -> DockerResult<Response<Body>> {
    check_own_platform(call)?;
    let tag = call.parameter("tag");
    let wanted = names::parse_with(name, tag)?;
    if wanted.digest().is_some() {
        return Err(DockerError::bad_request("cannot push a digest reference"));
    }
    let repository = names::repository(&wanted);
    let store = server.host.image_store();
    let references: Vec<ImageReference> = if tag.is_some() || names::has_tag(name) {
        store.get_any_platform(&wanted).map(|_| wanted.clone()).into_iter().collect()
    } else {
        let images = store.images().into_iter().map(|image| image.reference.clone());
        let is_wanted = |name: &ImageReference| {
            name.digest().is_none() && names::repository(name) == repository
        };
        images.filter(is_wanted).collect()
    };
    let mut keychain = registry_auth::keychain(&call.headers, &wanted)?;
    let configured = server.host.registries();
    keychain.extend(configured.keychain.clone());
    let config = RegistryConfig { keychain, ..(*configured).clone() };
    let (output, lines) = mpsc::channel(LINES);
    let (server, progress) = (server.clone(), progress(&output, true));
    let first = json!({"status": format!("The push refers to repository [{repository}]")});
    let pushing = async move {
        if references.is_empty() {
            let why = format!("An image does not exist locally with the tag: {repository}");
            return fail(&output, DockerError::not_found(why)).await;
        }
        for reference in references {
            let pushed = tokio::select! {
                pushed = store.push(&reference, &config, progress.clone()) => pushed,
                () = output.closed() => return,
            };
            let pushed = match pushed {
                Ok(pushed) => pushed,
                Err(error) => return fail(&output, error.into()).await,
            };
            crate::distribution::note_push(&server, &reference);
            let name = names::tagged(&reference);
            record_event(&server, "push", &name, &repository);
            let tag = reference.tag().unwrap_or_default();
            let (digest, size) = (pushed.digest.to_string(), pushed.size);
            let status = format!("{tag}: digest: {digest} size: {size}");
            write(&output, json!({"status": status})).await;
            let aux = json!({"Tag": tag, "Digest": digest, "Size": size});
            write(&output, json!({"progressDetail": {}, "aux": aux})).await;
        }
    };
    tokio::spawn(pushing.boxed());
    Ok(stream_lines([Some(TransferOutput::Line(first)), None], lines))
}

/// Adds Docker's words for a missing image, which clients look for. Registries such as Docker Hub
/// deny access to a repository that does not exist.
fn missing_image(reference: &ImageReference, error: DockerError) -> DockerError {
    let name = names::repository(reference);
    let what = match error.status {
        StatusCode::FORBIDDEN => format!(
            "pull access denied for {name}, repository does not exist or may require 'docker login'"
        ),
        StatusCode::NOT_FOUND => {
            format!(
                "manifest for {} not found, or repository does not exist",
                names::tagged(reference)
            )
        }
        _ => return error,
    };
    DockerError::not_found(format!("{what}: {error}"))
}

/// An error in a response that has begun.
pub(super) fn error_line(error: &DockerError) -> Value {
    json!({"errorDetail": {"message": error.message}, "error": error.message})
}

/// Sends a line. The client may have gone.
async fn write(output: &TransferSender, line: Value) {
    drop(output.send(TransferOutput::Line(line)).await);
}

async fn fail(output: &TransferSender, error: DockerError) {
    drop(output.send(TransferOutput::Failed(error)).await);
}

/// Reports progress to a client.
fn progress(output: &TransferSender, is_push: bool) -> Progress {
    let output = output.clone();
    Progress::new(move |event| {
        if let Some(line) = describe(&event, is_push) {
            // A slow client may miss it.
            drop(output.try_send(TransferOutput::Line(line)));
        }
    })
}

fn describe(event: &ProgressEvent, is_push: bool) -> Option<Value> {
    let status = match event.phase {
        Phase::Reading => return None,
        Phase::Downloading => "Downloading",
        Phase::Unpacking => "Extracting",
        Phase::Uploading => "Pushing",
        Phase::Done if !is_push => "Pull complete",
        Phase::Done if event.current == 0 => "Layer already exists",
        Phase::Done => "Pushed",
    };
    let detail = match event.phase {
        Phase::Done => json!({}),
        _ => json!({"current": event.current, "total": event.total.unwrap_or(0)}),
    };
    Some(json!({"status": status, "progressDetail": detail, "id": event.item}))
}

/// A response of lines: the first ones, then those that follow.
fn stream_lines(
    first: [Option<TransferOutput>; 2],
    lines: mpsc::Receiver<TransferOutput>,
) -> Response<Body> {
    let rest = stream::unfold(lines, |mut lines| async move {
        let line = lines.recv().await?;
        Some((line, lines))
    });
    let all = stream::iter(first.into_iter().flatten()).chain(rest);
    let frames = all.map(|output| -> io::Result<Frame<Bytes>> {
        let line = match output {
            TransferOutput::Line(line) => line,
            TransferOutput::Failed(error) => error_line(&error),
        };
        Ok(Frame::data(Bytes::from(format!("{line}\r\n"))))
    });
    let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
    let kind = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_told_in_dockers_words() {
        let line = |phase, current, is_push| {
            let item = "abc".to_owned();
            let event = ProgressEvent { item, phase, current, total: Some(10) };
            describe(&event, is_push).map(|line| line["status"].clone())
        };
        assert_eq!(line(Phase::Reading, 1, false), None);
        for (phase, current, is_push, status) in [
            (Phase::Downloading, 1, false, "Downloading"),
            (Phase::Unpacking, 1, false, "Extracting"),
            (Phase::Done, 10, false, "Pull complete"),
            (Phase::Uploading, 1, true, "Pushing"),
            (Phase::Done, 10, true, "Pushed"),
            (Phase::Done, 0, true, "Layer already exists"),
        ] {
            assert_eq!(line(phase, current, is_push), Some(json!(status)));
        }
    }

    #[test]
    fn clients_recognise_a_missing_image() {
        for (status, expected) in [(403, 404), (404, 404), (503, 503)] {
            let error = DockerError::new(StatusCode::from_u16(status).unwrap(), "the reason");
            let error = missing_image(&"app:1".parse().unwrap(), error);
            assert_eq!(error.status, expected);
            assert_eq!(error.message.contains("repository does not exist"), expected == 404);
            assert!(error.message.ends_with("the reason"), "{error}");
        }
    }

    #[tokio::test]
    async fn errors_after_the_first_line_are_lines() {
        let (output, lines) = mpsc::channel(2);
        fail(&output, DockerError::internal("it broke")).await;
        drop(output);
        let first = TransferOutput::Line(json!({"status": "a"}));
        let response = stream_lines([Some(first), None], lines);
        let text = response.into_body().collect().await.unwrap().to_bytes();
        let text = String::from_utf8(text.to_vec()).unwrap();
        let expected = "{\"status\":\"a\"}\r\n{\"error\":\"it broke\",\"errorDetail\":{\"message\":\"it broke\"}}\r\n";
        assert_eq!(text, expected);
    }
}
