//! Posts reviews to webhooks, over HTTP/1.1 and TLS.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use http::header::{ACCEPT, CONTENT_TYPE, HOST, USER_AGENT};
use http::{Request, Uri};
use pontoon_admission::{Endpoint, ServicePort};
use pontoon_apiserver::Objects;
use pontoon_dial::tls::{self, Trust};
use pontoon_http::client::{BodyError, ClientError, Pool, PoolSettings};
use pontoon_http::{BoxedStream, NodeProxy};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// How many calls to one server are under way at once.
pub(crate) const MAX_CALLS: usize = 128;
/// Webhooks must be idempotent: Kubernetes may call them again, too.
const POOL: PoolSettings = PoolSettings {
    requests_max: MAX_CALLS,
    idle_max: 64,
    idle_time: Duration::from_secs(30),
    is_idempotent: true,
};
/// How long an address gets to accept a connection if there is another to try. TCP repeats its
/// first packet once in this time.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_secs(2);
/// How much of an error's body its message shows, in bytes.
const MAX_SHOWN_BYTES: usize = 500;

pub(crate) struct Client {
    objects: Objects,
    nodes: Arc<dyn NodeProxy>,
    pool: Arc<Pool<Server>>,
}

/// What a connection is good for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Server {
    /// The name that its certificate has.
    host: String,
    port: u16,
    /// The pod behind a Service; `None` if the host is looked up.
    pod: Option<SocketAddr>,
    ca_bundle: Arc<[u8]>,
}

/// A request that can be sent more than once.
struct Post {
    request: Request<Bytes>,
    max_bytes: usize,
}

/// Why a server has not answered.
enum Failure {
    /// It has not got the request, so another can.
    Unreachable(io::Error),
    Other(String),
}

impl Client {
    pub(crate) fn start(
        objects: &Objects,
        nodes: Arc<dyn NodeProxy>,
        shutdown: &CancellationToken,
    ) -> Self {
        let pool = Arc::new(Pool::new(POOL));
        let closing = Arc::clone(&pool).close_unused();
        tokio::spawn(shutdown.clone().run_until_cancelled_owned(closing).boxed());
        Self { objects: objects.clone(), nodes, pool }
    }

    /// Posts JSON, and returns the body of a successful response, which has at most `max_bytes`.
    pub(crate) async fn post(
        &self,
        endpoint: &Endpoint,
        body: Vec<u8>,
        time: Duration,
        max_bytes: usize,
    ) -> Result<Bytes, String> {
        let query = format!("?timeout={}s", time.as_secs());
        let posting = async {
            let (server, request) = prepare(endpoint, &query, body).map_err(|e| e.to_string())?;
            let post = Post { request, max_bytes };
            match &endpoint.service {
                Some(service) => self.post_to_service(service, server, &post).await,
                None => self.exchange(server, &post, Duration::MAX).await.map_err(Failure::message),
            }
        };
        // Clients look for Go's words.
        let result = timeout(time, posting.boxed()).await;
        let result = result.unwrap_or_else(|_| Err("context deadline exceeded".to_owned()));
        result.map_err(|why| format!("Post \"{}{query}\": {why}", endpoint.url))
    }

    /// Tries the Service's pods until one is reached.
    async fn post_to_service(
        &self,
        service: &ServicePort,
        server: Server,
        post: &Post,
    ) -> Result<Bytes, String> {
        let ServicePort { namespace, name, port } = service;
        let port = port.to_string();
        let backends = self.objects.local_service_backends(namespace, name, &port).await;
        let mut backends = backends.map_err(|status| status.message)?;
        let nodes = &self.nodes;
        let check =
            |node: &str, in_host_network, ip| nodes.is_pod_address(node, in_host_network, ip);
        let mut first_error = None;
        loop {
            let error = match backends.next(&check).await {
                Ok(pod) => {
                    let max_wait =
                        if backends.is_empty() { Duration::MAX } else { NEXT_ADDRESS_AFTER };
                    match self
                        .exchange(Server { pod: Some(pod), ..server.clone() }, post, max_wait)
                        .await
                    {
                        Err(Failure::Unreachable(error)) => format!("connect to {pod}: {error}"),
                        result => return result.map_err(Failure::message),
                    }
                }
                Err(status) => status.message,
            };
            if backends.is_empty() {
                return Err(first_error.unwrap_or(error));
            }
            first_error.get_or_insert(error);
        }
    }

    /// Sends the request to one server. `max_wait` is the time for a new connection to a pod.
    async fn exchange(
        &self,
        server: Server,
        post: &Post,
        max_wait: Duration,
    ) -> Result<Bytes, Failure> {
        let Post { request, max_bytes } = post;
        let connect = self.connect(&server, max_wait).boxed();
        let response = self.pool.fetch(&server, connect, request, *max_bytes).await;
        let response = response.map_err(|error| match error {
            ClientError::Connect(error) => Failure::Unreachable(error),
            ClientError::Request(error) => Failure::Other(error.to_string()),
            ClientError::Body(BodyError::TooLarge) => {
                Failure::Other(format!("the response has more than {max_bytes} bytes"))
            }
            ClientError::Body(error) => Failure::Other(format!("read the response: {error}")),
        })?;

        let (status, body) = (response.status(), response.into_body());
        if status.is_success() {
            return Ok(body);
        }
        let text = String::from_utf8_lossy(&body[..body.len().min(MAX_SHOWN_BYTES)]);
        Err(Failure::Other(format!("the server responded with {status}: {:?}", text.trim())))
    }

    async fn connect(&self, server: &Server, max_wait: Duration) -> io::Result<BoxedStream> {
        let trust = Trust::of_bundle(&server.ca_bundle).await?;
        let stream = match server.pod {
            Some(pod) => timeout(max_wait, self.nodes.connect_pod(pod)).await??,
            None => pontoon_egress::connect_directly(&server.host, server.port).await?,
        };
        Ok(Box::new(tls::connect(stream, &server.host, trust, &[b"http/1.1"]).await?))
    }
}

impl Failure {
    fn message(self) -> String {
        match self {
            Self::Unreachable(error) => error.to_string(),
            Self::Other(message) => message,
        }
    }
}

fn prepare(
    endpoint: &Endpoint,
    query: &str,
    body: Vec<u8>,
) -> http::Result<(Server, Request<Bytes>)> {
    let url: Uri = endpoint.url.parse()?;
    let request = Request::post(format!("{}{query}", url.path()))
        .header(HOST, url.authority().map_or("", |authority| authority.as_str()))
        .header(CONTENT_TYPE, "application/json")
        .header(ACCEPT, "application/json")
        .header(USER_AGENT, "kube-apiserver-admission")
        .body(Bytes::from(body))?;
    let server = Server {
        host: url.host().unwrap_or_default().trim_matches(['[', ']']).to_owned(),
        port: url.port_u16().unwrap_or(443),
        pod: None,
        ca_bundle: Arc::clone(&endpoint.ca_bundle),
    };
    Ok((server, request))
}
