//! The response to `POST /build`: the progress and the result as lines of JSON.

use std::io;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use pontoon_builder::{BuildError, BuildEvent, BuildResult, StepKind, StepOutcome};
use pontoon_http::Body;
use pontoon_image::{Digest, ImageReference};
use prost::Message;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::buildkit::Vertices;
use crate::images;

/// The colours by which clients tell stderr from stdout.
const RED: &str = "\x1b[91m";
const PLAIN: &str = "\x1b[0m";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LineFormat {
    /// Text for the user.
    Classic,
    /// BuildKit's messages, which the client shows.
    BuildKit,
    /// Only the result.
    Quiet,
}

/// Runs a build, which ends if the client disconnects.
pub(super) fn respond(
    format: LineFormat,
    mut events: mpsc::Receiver<BuildEvent>,
    building: BoxFuture<'static, BuildResult<Digest>>,
    names: Vec<ImageReference>,
) -> Response<Body> {
    let building = AbortOnDropHandle::new(tokio::spawn(building));
    let (mut text, mut vertices) = (ClassicText::default(), Vertices::default());
    let progress =
        stream::poll_fn(move |context| events.poll_recv(context)).map(move |event| match format {
            LineFormat::Classic => text.lines(event),
            LineFormat::BuildKit => {
                let status = STANDARD.encode(vertices.status(event).encode_to_vec());
                vec![json!({"id": "moby.buildkit.trace", "aux": status})]
            }
            LineFormat::Quiet => Vec::new(),
        });
    let result = stream::once(async move {
        let result = building.await.unwrap_or_else(|panic| Err(BuildError::new(panic)));
        result.map_or_else(|error| vec![error_line(&error)], |id| result_lines(format, &id, &names))
    });

    let frames = progress.chain(result).flat_map(stream::iter);
    let frames = frames.map(|line| io::Result::Ok(Frame::data(Bytes::from(format!("{line}\r\n")))));
    let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

fn stream_line(text: impl Into<String>) -> Value {
    json!({"stream": text.into()})
}

fn error_line(error: &BuildError) -> Value {
    let mut detail = json!({"message": error.to_string()});
    if let Some(code) = error.exit_code {
        detail["code"] = json!(code);
    }
    json!({"errorDetail": detail, "error": error.to_string()})
}

fn result_lines(format: LineFormat, id: &Digest, names: &[ImageReference]) -> Vec<Value> {
    match format {
        LineFormat::Quiet => vec![stream_line(format!("{id}\n"))],
        LineFormat::BuildKit => vec![json!({"id": "moby.image.id", "aux": {"ID": id}})],
        // Clients look for these words.
        LineFormat::Classic => {
            let built = [
                json!({"aux": {"ID": id}}),
                stream_line(format!("Successfully built {}\n", id.short())),
            ];
            let tagged = names
                .iter()
                .map(|name| stream_line(format!("Successfully tagged {}\n", images::tagged(name))));
            built.into_iter().chain(tagged).collect()
        }
    }
}

/// Shows the events of a build as Docker's first builder did.
#[derive(Default)]
struct ClassicText {
    /// For stdout and stderr, the first bytes of a character whose rest has not arrived.
    unfinished: [Vec<u8>; 2],
}

impl ClassicText {
    fn lines(&mut self, event: BuildEvent) -> Vec<Value> {
        match event {
            BuildEvent::Begin {
                text,
                kind: StepKind::Instruction { position: (number, count), .. },
                ..
            } => {
                vec![stream_line(format!("Step {number}/{count} : {text}")), stream_line("\n")]
            }
            BuildEvent::Output { is_stderr, bytes, .. } => {
                let unfinished = &mut self.unfinished[usize::from(is_stderr)];
                let mut all = [&unfinished[..], &bytes].concat();
                let cut = all.utf8_chunks().last().map_or(0, |chunk| chunk.invalid().len());
                *unfinished = all.split_off(all.len() - cut);
                let text = String::from_utf8_lossy(&all);
                vec![stream_line(if is_stderr {
                    format!("{RED}{text}{PLAIN}")
                } else {
                    text.into()
                })]
            }
            BuildEvent::Transfer { item, current, total, .. } => {
                let detail = json!({"current": current, "total": total.unwrap_or(0)});
                vec![json!({"status": "Downloading", "progressDetail": detail, "id": item})]
            }
            BuildEvent::End { outcome: StepOutcome::Cached, .. } => {
                vec![stream_line(" ---> Using cache\n")]
            }
            BuildEvent::Begin { .. } | BuildEvent::End { .. } => Vec::new(),
        }
    }
}
