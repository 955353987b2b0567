//! Fake nodes with an API for logs, commands and ports, on in-memory streams.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use base64::Engine;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use pontoon_http::{BoxedStream, NodeProxy};
use pontoon_streaming::{
    CommandClient, CommandHandshake, ConnectPort, ForwardHandshake, RequestedStreams,
};
use serde_json::json;
use tokio::net::TcpStream;

use super::fake_pod;

/// The address of a pod whose ports are those on loopback.
pub(super) const LOOPBACK_POD: &str = "10.244.9.9";

/// Fake nodes that record their requests. `n1` responds, `n2` is unreachable, `n3` refuses all but
/// logs.
#[derive(Default)]
pub(super) struct FakeNodes {
    pub(super) requests: Arc<Mutex<Vec<String>>>,
    /// The protocols to which connections were upgraded.
    pub(super) upgrades: Arc<Mutex<Vec<String>>>,
    /// The number of open connections.
    pub(super) open: Arc<tokio::sync::watch::Sender<usize>>,
}

impl NodeProxy for FakeNodes {
    fn connect<'a>(&'a self, node: &'a str) -> BoxFuture<'a, io::Result<BoxedStream>> {
        Box::pin(async move {
            if node == "n2" {
                return Err(io::Error::new(io::ErrorKind::ConnectionRefused, "connection refused"));
            }
            let refuses_upgrades = node == "n3";
            let (ours, theirs) = tokio::io::duplex(64 * 1024);
            let (requests, upgrades) = (self.requests.clone(), self.upgrades.clone());
            let open = self.open.clone();
            open.send_modify(|count| *count += 1);
            tokio::spawn(async move {
                let service = service_fn(move |request: Request<Incoming>| {
                    requests.lock().push(request.uri().to_string());
                    let response = respond(request, refuses_upgrades);
                    if let Some(protocol) = response.headers().get("upgrade") {
                        upgrades.lock().push(protocol.to_str().unwrap().to_owned());
                    }
                    std::future::ready(Ok::<_, io::Error>(response))
                });
                let connection = hyper::server::conn::http1::Builder::new()
                    .serve_connection(TokioIo::new(theirs), service)
                    .with_upgrades();
                drop(connection.await);
                open.send_modify(|count| *count -= 1);
            });
            Ok(Box::new(ours) as BoxedStream)
        })
    }

    fn is_pod_address(&self, node: &str, in_host_network: bool, address: IpAddr) -> bool {
        let address = address.to_string();
        if in_host_network {
            (node, address.as_str()) == ("n1", "192.0.2.1")
        } else {
            address.starts_with("10.244.")
        }
    }

    fn connect_pod(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<BoxedStream>> {
        Box::pin(async move {
            if address.ip().to_string() != LOOPBACK_POD {
                return fake_pod::connect(address);
            }
            let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, address.port())).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as BoxedStream)
        })
    }
}

fn respond(request: Request<Incoming>, refuses_upgrades: bool) -> Response<Full<Bytes>> {
    let text = |code: StatusCode, text: &'static str| {
        let mut response = Response::new(Full::new(Bytes::from_static(text.as_bytes())));
        *response.status_mut() = code;
        response
    };
    let path = request.uri().path().to_owned();
    if path.starts_with("/logs/") {
        return text(StatusCode::OK, "one\ntwo\n");
    }
    if ["/healthz", "/metrics", "/pods", "/stats"].iter().any(|known| path.starts_with(known)) {
        return text(StatusCode::OK, "from the node");
    }
    if refuses_upgrades {
        return text(StatusCode::FORBIDDEN, "not on this node");
    }
    let response = if path.starts_with("/portforward/") {
        forward_ports(request)
    } else {
        serve_command(request, path.starts_with("/attach/"))
    };
    response.map(|()| Full::default())
}

/// Runs a command, or attaches the client to a container, whose program is `cat`.
fn serve_command(request: Request<Incoming>, is_attached: bool) -> Response<()> {
    let (handshake, response) = CommandHandshake::accept(request.headers()).unwrap();
    let query = request.uri().query().unwrap_or_default().to_owned();
    let has = |parameter: &str| query.split('&').any(|pair| pair == parameter);
    let requested = RequestedStreams {
        stdin: has("stdin=true"),
        stdout: has("stdout=true"),
        stderr: has("stderr=true"),
        tty: has("tty=true"),
    };
    let echoes = is_attached || has("command=cat");
    let fails = has("command=fail");
    tokio::spawn(async move {
        let upgraded = hyper::upgrade::on(request).await.unwrap();
        // Some tests end after the response.
        if let Ok(client) = handshake.open(Box::new(TokioIo::new(upgraded)), requested).await {
            run_command(client, echoes, fails).await;
        }
    });
    response
}

/// Simulates a command that echoes its input, or prints a greeting. It may exit with 7.
async fn run_command(client: CommandClient, echoes: bool, fails: bool) {
    let CommandClient { stdin, stdout, stderr, result, .. } = client;
    let stdout = stdout.unwrap();
    // The client may have disconnected.
    if let (Some(mut stdin), true) = (stdin, echoes) {
        while let Some(data) = stdin.next().await {
            drop(stdout.send(&data).await);
        }
    } else {
        drop(stdout.send(b"hello from the node\n").await);
    }
    for output in [Some(stdout), stderr].into_iter().flatten() {
        output.close().await;
    }
    let status = if fails {
        json!({"metadata": {}, "status": "Failure", "reason": "NonZeroExitCode", "message": "command terminated with exit code 7",
            "details": {"causes": [{"reason": "ExitCode", "message": "7"}]}})
    } else {
        json!({"metadata": {}, "status": "Success"})
    };
    result.finish(&status).await;
}

fn forward_ports(request: Request<Incoming>) -> Response<()> {
    let ports = request.uri().query().unwrap_or_default().split('&');
    let ports = ports.filter_map(|pair| pair.strip_prefix("ports=")?.parse().ok()).collect();
    let (handshake, response) = ForwardHandshake::accept(request.headers(), ports).unwrap();
    tokio::spawn(async move {
        let upgraded = hyper::upgrade::on(request).await.unwrap();
        drop(handshake.serve(Box::new(TokioIo::new(upgraded)), Arc::new(FakeLoopback)).await);
    });
    response
}

/// The address 127.0.0.1 of every pod: its ports are those of [`fake_pod`].
struct FakeLoopback;

impl ConnectPort for FakeLoopback {
    fn connect(&self, port: u16) -> BoxFuture<'_, io::Result<BoxedStream>> {
        Box::pin(async move { fake_pod::connect(SocketAddr::from(([127, 0, 0, 1], port))) })
    }
}

/// A `Sec-WebSocket-Key`.
pub(super) fn websocket_key() -> String {
    base64::engine::general_purpose::STANDARD.encode([7; 16])
}
