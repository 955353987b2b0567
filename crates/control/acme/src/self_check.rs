//! Waits until the nodes answer HTTP-01 challenges, so that the CA does not ask too early.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use http::Request;
use http::header::HOST;
use pontoon_backoff::Schedule;
use pontoon_http::{client, full};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout_at};

/// Nodes answer any well-formed token.
const TOKEN: &str = "pontoon-checks-that-this-node-answers-00000";
/// The first and the longest pause between two requests to a node.
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(20), Duration::from_millis(500));
const BODY_BYTES_MAX: usize = 1024;

/// Waits until each node answers for each host, but no longer than `limit`. Returns the nodes that
/// do not.
pub async fn wait_for_answers(
    nodes: &[SocketAddr],
    hosts: &[&str],
    thumbprint: &str,
    limit: Duration,
) -> Vec<SocketAddr> {
    let (deadline, expected) = (Instant::now() + limit, format!("{TOKEN}.{thumbprint}"));
    let mut checks = Vec::new();
    for node in nodes {
        checks.push(timeout_at(deadline, wait_for_node(*node, hosts, &expected)));
    }
    let results = join_all(checks).await;
    nodes.iter().zip(results).filter(|(_, result)| result.is_err()).map(|(node, _)| *node).collect()
}

async fn wait_for_node(node: SocketAddr, hosts: &[&str], expected: &str) {
    let mut backoff = BACKOFF.start();
    for host in hosts {
        while ask(node, host).await.is_none_or(|body| body.trim_ascii() != expected.as_bytes()) {
            sleep(backoff.next_delay()).await;
        }
    }
}

async fn ask(node: SocketAddr, host: &str) -> Option<Bytes> {
    let stream = TcpStream::connect(node).await.ok()?;
    let request = Request::get(format!("/.well-known/acme-challenge/{TOKEN}")).header(HOST, host);
    let response = client::fetch(Box::new(stream), request.body(full("")).ok()?, BODY_BYTES_MAX);
    Some(response.await.ok()?.into_body())
}
