//! Posts reviews to webhooks, over HTTP/1.1 and TLS.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use http::header::{ACCEPT, CONTENT_TYPE, HOST, USER_AGENT};
use http::{Request, Response, Uri};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use pontoon_admission::{Endpoint, ServicePort};
use pontoon_apiserver::Objects;
use pontoon_dial::resolver;
use pontoon_dial::tls::{self, Trust};
use pontoon_http::{NodeProxy, NodeStream};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::pool::{Connection, Pool, Server};

/// How long an address gets to accept a connection if there is another to try. TCP repeats its
/// first packet once in this time.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_secs(2);
/// How much of an error's body its message shows, in bytes.
const MAX_SHOWN_BYTES: usize = 500;

pub(crate) struct Client {
    objects: Objects,
    nodes: Arc<dyn NodeProxy>,
    pool: Arc<Pool>,
}

/// A request that can be sent more than once.
struct Post {
    request: Request<Full<Bytes>>,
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
        let pool = Arc::<Pool>::default();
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
                    let patience =
                        if backends.is_empty() { Duration::MAX } else { NEXT_ADDRESS_AFTER };
                    match self
                        .exchange(Server { pod: Some(pod), ..server.clone() }, post, patience)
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

    /// Sends the request to one server. `patience` is the time for a new connection to a pod.
    async fn exchange(
        &self,
        server: Server,
        post: &Post,
        patience: Duration,
    ) -> Result<Bytes, Failure> {
        let _turn = self.pool.turn(&server).await;
        // The server may close an idle connection just as it is used again.
        if let Some(mut connection) = self.pool.take(&server)
            && let Ok(response) = send(&mut connection, post).await
        {
            return self.receive(server, connection, response, post.max_bytes).await;
        }
        let mut connection = self.connect(&server, patience).await.map_err(Failure::Unreachable)?;
        let response =
            send(&mut connection, post).await.map_err(|e| Failure::Other(e.to_string()))?;
        self.receive(server, connection, response, post.max_bytes).await
    }

    async fn receive(
        &self,
        server: Server,
        connection: Connection,
        response: Response<Incoming>,
        max_bytes: usize,
    ) -> Result<Bytes, Failure> {
        let status = response.status();
        let body = match Limited::new(response.into_body(), max_bytes).collect().boxed().await {
            Ok(body) => body.to_bytes(),
            Err(error) if error.is::<LengthLimitError>() => {
                return Err(Failure::Other(format!(
                    "the response has more than {max_bytes} bytes"
                )));
            }
            Err(error) => return Err(Failure::Other(format!("read the response: {error}"))),
        };
        self.pool.put(server, connection);
        if status.is_success() {
            return Ok(body);
        }
        let text = String::from_utf8_lossy(&body[..body.len().min(MAX_SHOWN_BYTES)]);
        Err(Failure::Other(format!("the server responded with {status}: {:?}", text.trim())))
    }

    async fn connect(&self, server: &Server, patience: Duration) -> io::Result<Connection> {
        let trust = Trust::of_bundle(&server.ca_bundle).await?;
        let stream = match server.pod {
            Some(pod) => timeout(patience, self.nodes.connect_pod(pod)).await??,
            None => connect_host(&server.host, server.port).await?,
        };
        let stream = tls::connect(stream, &server.host, trust, &[b"http/1.1"]).await?;
        let (sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        // The sender learns of an error, too.
        let driver = tokio::spawn(connection.map(drop).boxed());
        Ok(Connection { sender, _driver: AbortOnDropHandle::new(driver) })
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
) -> http::Result<(Server, Request<Full<Bytes>>)> {
    let url: Uri = endpoint.url.parse()?;
    let request = Request::post(format!("{}{query}", url.path()))
        .header(HOST, url.authority().map_or("", |authority| authority.as_str()))
        .header(CONTENT_TYPE, "application/json")
        .header(ACCEPT, "application/json")
        .header(USER_AGENT, "kube-apiserver-admission")
        .body(Full::new(Bytes::from(body)))?;
    let server = Server {
        host: url.host().unwrap_or_default().trim_matches(['[', ']']).to_owned(),
        port: url.port_u16().unwrap_or(443),
        pod: None,
        ca_bundle: Arc::clone(&endpoint.ca_bundle),
    };
    Ok((server, request))
}

async fn send(connection: &mut Connection, post: &Post) -> hyper::Result<Response<Incoming>> {
    connection.sender.ready().await?;
    connection.sender.send_request(post.request.clone()).await
}

async fn connect_host(host: &str, port: u16) -> io::Result<NodeStream> {
    let addresses = resolver::addresses(host).await;
    let addresses =
        addresses.map_err(|error| io::Error::other(format!("look up {host}: {error}")))?;
    let mut last_error = io::Error::other(format!("{host} has no address"));
    for (i, ip) in addresses.iter().enumerate() {
        let patience = if i + 1 == addresses.len() { Duration::MAX } else { NEXT_ADDRESS_AFTER };
        match timeout(patience, TcpStream::connect(SocketAddr::new(*ip, port))).await {
            Ok(Ok(stream)) => {
                stream.set_nodelay(true)?;
                return Ok(Box::new(stream));
            }
            Ok(Err(error)) => last_error = error,
            Err(elapsed) => last_error = elapsed.into(),
        }
    }
    Err(last_error)
}
