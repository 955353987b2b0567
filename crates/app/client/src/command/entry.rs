//! What `exec` and `port-forward` share: the pod to enter, and the WebSocket that leads into it.

use std::time::Duration;

use anyhow::{Context, bail};
use futures::SinkExt;
use futures::stream::SplitSink;
use http::HeaderValue;
use k8s_openapi::api::core::v1::Pod;
use pontoon_http::BoxedStream;
use pontoon_http::percent::encode;
use pontoon_model::pod_state::PodExt;
use pontoon_model::stack::StackName;
use pontoon_model::stack_entry::named_stack;
use serde_json::Value;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::{Error, Message};

use super::pod_problem;
use super::resolver::{Application, best_pod, may_be_pod};
use super::stack::sleep::{KeptAwake, keep_awake};
use crate::client::{DaemonClient, is_not_found, is_refusal, suggest_namespace};

/// The first byte of each message is its channel. This one closes the channel in the second byte.
pub(super) const CLOSE: u8 = 255;
pub(super) const BLOCK_BYTES: usize = 32 << 10;
/// Proxies and routers end connections that are silent for long.
const PING_INTERVAL: Duration = Duration::from_secs(20);

pub(super) type Socket = WebSocketStream<BoxedStream>;

/// What a name on the command line leads into.
pub(super) enum Target {
    Pod(Box<Pod>),
    Service(Application),
}

impl Target {
    pub(super) async fn find(
        client: &DaemonClient,
        namespace: &str,
        name: &str,
    ) -> anyhow::Result<Self> {
        if may_be_pod(name) {
            match read_pod(client, namespace, name).await {
                Ok(pod) => return Ok(Self::Pod(Box::new(pod))),
                Err(error) if is_not_found(&error) => {}
                Err(error) => return Err(suggest_namespace(namespace, error)),
            }
        }

        let title = name.strip_prefix("stack/").unwrap_or(name);
        let missing = || {
            format!(
                "pod or application {title:?} not found; see `pontoon ps -A{}`",
                client.advice()
            )
        };
        let found = Application::resolve(client, namespace, name).await;
        let found = found.map_err(|error| suggest_namespace(namespace, error))?;
        Ok(Self::Service(found.with_context(missing)?.into_service()?))
    }

    pub(super) fn stack(&self) -> Option<StackName> {
        match self {
            Self::Pod(pod) => named_stack(pod),
            Self::Service(service) => Some(service.workloads.first()?.stack_service()?.0),
        }
    }

    /// Wakes its stack, which stays awake until the result is dropped.
    pub(super) async fn wake(&self, client: &DaemonClient) -> anyhow::Result<KeptAwake> {
        let Some(stack) = self.stack() else { return Ok(KeptAwake::default()) };
        match keep_awake(client, &stack).await {
            // A role may allow entering pods, and nothing on stacks.
            Err(error) if is_refusal(&error) && self.pod(client).await?.is_some() => {
                Ok(KeptAwake::default())
            }
            result => result,
        }
    }

    /// The pod to enter now: a ready one, if the service has any. `None` if no pod runs.
    pub(super) async fn pod(&self, client: &DaemonClient) -> anyhow::Result<Option<Pod>> {
        match self {
            Self::Pod(pod) => Ok(Some((**pod).clone())),
            Self::Service(service) => Ok(best_pod(&service.pods(client).await?)),
        }
    }

    /// Whether there is no better pod to wait for.
    pub(super) fn is_served_by(&self, pod: &Pod) -> bool {
        matches!(self, Self::Pod(_)) || pod.is_ready()
    }
}

pub(super) fn no_running_pod(client: &DaemonClient, namespace: &str, name: &str) -> String {
    let name = name.strip_prefix("stack/").unwrap_or(name);
    let argument = client.argument(namespace, name);
    format!("{name} has no running pod; see `pontoon ps {argument}`")
}

pub(super) fn pod_path(namespace: &str, pod: &str) -> String {
    format!("/api/v1/namespaces/{}/pods/{}", encode(namespace), encode(pod))
}

pub(super) async fn read_pod(
    client: &DaemonClient,
    namespace: &str,
    name: &str,
) -> anyhow::Result<Pod> {
    let pod = client.get(&pod_path(namespace, name)).await?;
    pod_problem::decode(&pod).with_context(|| format!("read the pod {name}"))
}

/// Opens a WebSocket with one of these subprotocols, which commas separate.
pub(super) async fn open(
    client: &DaemonClient,
    path: &str,
    protocols: &'static str,
) -> anyhow::Result<Socket> {
    let mut request = format!("ws://pontoon{path}").into_client_request()?;
    request.headers_mut().insert("Sec-WebSocket-Protocol", HeaderValue::from_static(protocols));
    let stream = client.open(request.headers_mut()).await?;

    match tokio_tungstenite::client_async(request, stream).await {
        Ok((socket, _)) => Ok(socket),
        Err(Error::Http(response)) => {
            let body = response.body().as_deref().unwrap_or_default();
            let status: Value = serde_json::from_slice(body).unwrap_or_default();
            match status["message"].as_str() {
                Some(message) => bail!("{message}"),
                None => bail!("the cluster returned {}", response.status()),
            }
        }
        Err(error) => Err(error).context("connect to the pod"),
    }
}

/// Waits for something, and sends pings meanwhile. The socket's reader notices if those fail.
pub(super) async fn with_pings<T>(
    sink: &mut SplitSink<Socket, Message>,
    awaited: impl Future<Output = T>,
) -> T {
    let mut awaited = std::pin::pin!(awaited);
    loop {
        if let Ok(result) = tokio::time::timeout(PING_INTERVAL, &mut awaited).await {
            return result;
        }
        sink.send(Message::Ping(bytes::Bytes::new())).await.ok();
    }
}
