//! Watches a stack and one of its deployments.
//!
//! A watch only saves round trips, so it has no errors. It ends when it fails, and also when it is
//! quiet, since a connection or a manager can be cut off without a sign. Its user then reads the
//! objects, which reports the error or reconnects, and starts another watch.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use http::Method;
use http_body_util::BodyExt;
use pontoon_http::full;
use pontoon_http::percent::encode;
use pontoon_stack_types::{Stack, StackDeployment, deployment_name};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::client::StackClient;
use crate::client::{DaemonClient, error_for_status, request};

/// A watch ends after this long without an event. A deployment is usually quiet for less, even
/// while it waits to see that its new replicas stay up.
const QUIET_MAX: Duration = Duration::from_secs(4);
/// The stack's state comes at once, unless a proxy holds it back.
const START_MAX: Duration = Duration::from_millis(1500);
/// More than any object has.
const LINE_BYTES_MAX: usize = 16 << 20;

/// The newest state of an object. The order between the two kinds means nothing.
pub(super) enum Change {
    Stack(Box<Stack>),
    Deployment(Box<StackDeployment>),
}

enum Item {
    Change(Change),
    Ended,
    NotOpened,
}

/// Deletions and errors are not among these, so they end a watch.
#[derive(Deserialize)]
#[serde(tag = "type", content = "object", rename_all = "UPPERCASE")]
enum Event<T> {
    Added(T),
    Modified(T),
}

pub(super) struct DeploymentWatch<'w> {
    items: BoxStream<'w, Item>,
    has_worked: bool,
}

impl<'w> DeploymentWatch<'w> {
    /// Starts with the present states. The deployment may not exist yet.
    pub(super) fn new(client: StackClient<'w>, number: u32) -> Self {
        let path = |plural: &str, name: &str| {
            let selector = encode(&format!("metadata.name={name}"));
            format!("{}?watch=true&fieldSelector={selector}", client.collection(plural))
        };
        let stack = watch(client.cluster, path("stacks", client.name), Change::Stack);
        let name = deployment_name(client.name, number);
        let deployment = watch(client.cluster, path("stackdeployments", &name), Change::Deployment);
        Self { items: stream::select(stack, deployment).boxed(), has_worked: false }
    }

    /// `None` once the watch has ended.
    pub(super) async fn next(&mut self) -> Option<Change> {
        let limit = if self.has_worked { QUIET_MAX } else { START_MAX };
        match timeout(limit, self.items.next()).await.ok().flatten()? {
            Item::Change(change) => {
                self.has_worked = true;
                Some(change)
            }
            Item::Ended => None,
            Item::NotOpened => {
                self.has_worked = false;
                None
            }
        }
    }

    /// False if the user may not watch, or a proxy holds the events back.
    pub(super) fn has_worked(&self) -> bool {
        self.has_worked
    }
}

fn watch<T: DeserializeOwned + Send + 'static>(
    cluster: &DaemonClient,
    path: String,
    change: fn(Box<T>) -> Change,
) -> BoxStream<'_, Item> {
    let opening = async move {
        let response = cluster.send(request(Method::GET, &path, full(""))?).await?;
        anyhow::Ok(error_for_status(response).await?.into_body())
    };
    let items = async move {
        let Ok(body) = opening.await else { return stream::iter([Item::NotOpened]).boxed() };
        let changes = objects(body.into_data_stream()).map(change).map(Item::Change);
        changes.chain(stream::iter([Item::Ended])).boxed()
    };
    stream::once(items).flatten().boxed()
}

/// The objects in a response with one event on each line.
fn objects<T: DeserializeOwned, E>(
    chunks: impl Stream<Item = Result<Bytes, E>> + Unpin,
) -> impl Stream<Item = T> {
    stream::unfold((chunks, BytesMut::new()), |(mut chunks, mut buffer)| async move {
        let mut searched = 0;
        loop {
            if let Some(end) = buffer[searched..].iter().position(|byte| *byte == b'\n') {
                let line = buffer.split_to(searched + end + 1);
                let (Event::Added(object) | Event::Modified(object)) =
                    serde_json::from_slice::<Event<T>>(&line).ok()?;
                return Some((object, (chunks, buffer)));
            }
            if buffer.len() > LINE_BYTES_MAX {
                return None;
            }
            searched = buffer.len();
            let chunk = chunks.next().await?.ok()?;
            buffer.extend_from_slice(&chunk);
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_watch_ends_at_anything_but_a_new_state() {
        let states = "{\"type\":\"ADDED\",\"object\":1}\n{\"object\":2,\"type\":\"MODIFIED\"}\n";
        let later = "{\"type\":\"MODIFIED\",\"object\":4}";
        for end in [
            format!("{{\"type\":\"DELETED\",\"object\":3}}\n{later}\n"),
            format!("{{\"type\":\"ERROR\",\"object\":{{}}}}\n{later}\n"),
            later.to_owned(),
        ] {
            let text = format!("{states}{end}");
            for size in [1, 7, text.len()] {
                let chunks = text.as_bytes().chunks(size).map(Bytes::copy_from_slice);
                let found = objects::<u32, _>(stream::iter(chunks.map(anyhow::Ok)));
                let found: Vec<u32> = found.collect().await;
                assert_eq!(found, [1, 2]);
            }
        }
    }
}
