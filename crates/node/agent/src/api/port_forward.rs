//! `port-forward`: connects clients to the ports of a pod.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use http::{Request, Response, StatusCode};
use pontoon_http::{Body, ByteStream};
use pontoon_network::Netns;
use pontoon_streaming::{ConnectPort, ForwardHandshake};
use tokio::net::{TcpSocket, TcpStream};
use tracing::debug;

use super::query::NodeApiQuery;
use super::{refuse, refuse_access, switching_protocols, upgraded};
use crate::agent::Agent;

/// How long a program in the pod has to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Accepts the client's upgrade, and forwards its connections until it disconnects.
pub(super) fn handle<B>(
    agent: &Agent,
    [namespace, pod]: [&str; 2],
    query: &NodeApiQuery,
    mut request: Request<B>,
) -> Response<Body> {
    let ports = match query.ports() {
        Ok(ports) => ports,
        Err(problem) => return refuse(StatusCode::BAD_REQUEST, "BadRequest", &problem),
    };
    let (handshake, response) = match ForwardHandshake::accept(request.headers(), ports) {
        Ok(accepted) => accepted,
        Err(error) => return refuse(StatusCode::BAD_REQUEST, "BadRequest", &error.to_string()),
    };
    if let Err(error) = agent.sandbox(namespace, pod) {
        return refuse_access(&error);
    }
    let pod =
        PodLoopback { agent: agent.clone(), namespace: namespace.to_owned(), pod: pod.to_owned() };
    let upgrade = hyper::upgrade::on(&mut request);
    let forwarding = async move {
        let Some(stream) = upgraded(upgrade).await else { return };
        if let Err(error) = handshake.serve(stream, Arc::new(pod)).await {
            debug!(%error, "forwarding the ports of a pod failed");
        }
    };
    tokio::spawn(forwarding.boxed());
    switching_protocols(response)
}

/// The loopback device of a pod: that of the node if the pod uses the host's network.
struct PodLoopback {
    agent: Agent,
    namespace: String,
    pod: String,
}

impl ConnectPort for PodLoopback {
    fn connect(&self, port: u16) -> BoxFuture<'_, io::Result<Box<dyn ByteStream>>> {
        Box::pin(async move {
            // Look it up each time: the path of a namespace contains a PID, which the kernel may
            // reuse once the sandbox has ended.
            let sandbox = self.agent.sandbox(&self.namespace, &self.pod);
            let netns = sandbox.map_err(io::Error::other)?.netns();
            let connect = |ip: IpAddr| connect(netns.clone(), SocketAddr::new(ip, port));
            let stream = match connect(Ipv4Addr::LOCALHOST.into()).await {
                // Some development servers listen on `localhost`, and choose the IPv6 address.
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    connect(Ipv6Addr::LOCALHOST.into()).await.map_err(|_| error)?
                }
                connected => connected?,
            };
            Ok(Box::new(stream) as Box<dyn ByteStream>)
        })
    }
}

/// Connects inside a network namespace.
async fn connect(netns: PathBuf, address: SocketAddr) -> io::Result<TcpStream> {
    let new_socket =
        move || if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    // A socket stays in the namespace in which it was created.
    let created = pontoon_blocking::spawn(move || Netns::open(&netns)?.run(new_socket)).await;
    let socket = created.map_err(io::Error::other)?.map_err(io::Error::other)??;
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, socket.connect(address)).await;
    let stream = connected.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    stream.set_nodelay(true)?;
    Ok(stream)
}
