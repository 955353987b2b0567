//! Connects a builder of the manager to the client of a project. The manager gives the order and
//! the secrets, and all other messages pass unchanged.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::SplitStream;
use futures::{SinkExt, StreamExt};
use pontoon_http::BoxedStream;
use tokio::sync::{Mutex, mpsc};

use super::disconnected;
use crate::build::client::{LocalBuild, TOO_LARGE};
use crate::build::{BuildSummary, FromBuilder, FromClient};
use crate::frames::{Frames, decode, encode, framed, is_json};

/// How long a client may go on after the end of a build.
const END_TIMEOUT: Duration = Duration::from_mins(1);

/// Relays until the client answers. Returns that answer, and the builder's image if it made one.
pub(super) async fn relay(
    build: &LocalBuild,
    builder: BoxedStream,
    to_client: &mpsc::Sender<Bytes>,
    from_client: &mut SplitStream<Frames>,
) -> io::Result<(Bytes, Option<BuildSummary>)> {
    let (to_builder, mut from_builder) = framed(builder).split();
    let to_builder = Mutex::new(to_builder);
    let own = |message: FromClient| encode(&message).map_err(|_| io::Error::other(TOO_LARGE));
    to_builder.lock().await.send(own(build.first_message())?).await?;

    let answering = async {
        while let Some(Ok(frame)) = from_client.next().await {
            if is_json(&frame) {
                return Ok(frame.freeze());
            }
            // A builder that has stopped listening has said why.
            drop(to_builder.lock().await.send(frame.freeze()).await);
        }
        Err(disconnected())
    };
    let mut summary = None;
    let building = async {
        while let Some(Ok(frame)) = from_builder.next().await {
            let message = decode(&frame)?;
            if let FromBuilder::Secret(id) = &message {
                let secret = own(FromClient::Secret(build.secrets.get(id).cloned()))?;
                drop(to_builder.lock().await.send(secret).await);
                continue;
            }

            to_client.send(frame.freeze()).await.map_err(|_| disconnected())?;
            if let FromBuilder::Result(result) = message {
                summary = result.clone().ok();
                tokio::time::sleep(END_TIMEOUT).await;
                return Err(result.err().map_or_else(disconnected, io::Error::other));
            }
        }
        Err(io::Error::other("the builder has stopped"))
    };

    let answer = tokio::select! {
        answer = answering => answer,
        failure = building => failure,
    };
    Ok((answer?, summary))
}
