//! Sends test requests to sites, through a node's proxy or a published port.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use http::header::{HOST, USER_AGENT};
use http::{Request, StatusCode};
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_dial::tls::{self, Trust};
use pontoon_http::{BoxedStream, client, full};
use pontoon_model::ingress_label::{LabelRoute, Scheme};
use pontoon_model::ingress_problem::{self, ProblemKind};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{Obstacle, RunningService};
use crate::plan::changes::conflicts::CONFLICTS;
use crate::read::host::StackHost;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUESTS_AT_ONCE: usize = 16;
const BODY_TIMEOUT: Duration = Duration::from_millis(250);
/// The body of the proxy's own answer for a site that it does not know.
const NO_ROUTE: &[u8] = b"404 Not Found\n";

/// Where a test request goes.
pub(super) struct Target {
    /// The host and path, such as `shop.example.com/api`.
    pub name: String,
    pub host: String,
    path: String,
    entrance: Entrance,
}

#[derive(Clone, Copy)]
enum Entrance {
    Proxy(Scheme),
    Port(SocketAddr),
}

impl Target {
    fn new(host: String, path: &str, entrance: Entrance) -> Self {
        let name = format!("{host}{}", path.trim_end_matches('/'));
        Self { name, host, path: path.to_owned(), entrance }
    }

    pub(super) fn of_route(route: &LabelRoute) -> Self {
        Self::of_path(route, &route.path)
    }

    pub(super) fn of_path(route: &LabelRoute, path: &str) -> Self {
        Self::new(route.host.clone(), path, Entrance::Proxy(route.scheme))
    }

    pub(super) fn of_port(address: SocketAddr, path: &str) -> Self {
        Self::new(address.to_string(), path, Entrance::Port(address))
    }

    /// The status of the response, or `None` if there was none within the `limit`.
    pub(super) async fn request(
        &self,
        host: &StackHost,
        service: &RunningService,
        limit: Duration,
    ) -> Result<Option<StatusCode>, Obstacle> {
        let address = self.address(host, service)?;
        let ip = address.ip();

        let stream = timeout(CONNECT_TIMEOUT, self.connect(address)).await;
        let stream = stream.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let stream = stream.map_err(|why| Obstacle::Unknown(format!("reach {ip}: {why}")))?;
        let status = timeout(limit, self.get(stream)).await.ok().transpose();
        status.map_err(|why| Obstacle::Unknown(format!("send a request to {ip}: {why}")))
    }

    fn address(&self, host: &StackHost, service: &RunningService) -> Result<SocketAddr, Obstacle> {
        let scheme = match self.entrance {
            Entrance::Proxy(scheme) => scheme,
            Entrance::Port(address) => return Ok(address),
        };
        let mut addresses = proxies(host, service, &self.host)?;
        // The Ingress names no node whose proxy lacks a port, although the proxy serves the other.
        if addresses.is_empty() && scheme != Scheme::Http && service.ports.contains(&80) {
            addresses.push(host.address);
        }

        let own = addresses.iter().find(|address| **address == host.address);
        let address = own
            .or(addresses.first())
            .ok_or_else(|| Obstacle::Unknown("no node serves it".to_owned()))?;
        Ok(SocketAddr::new(*address, if scheme == Scheme::Http { 80 } else { 443 }))
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<BoxedStream> {
        let stream = TcpStream::connect(address).await?;
        Ok(match self.entrance {
            Entrance::Proxy(Scheme::Http) | Entrance::Port(_) => Box::new(stream),
            // A new site gets its certificate later.
            Entrance::Proxy(_) => {
                Box::new(tls::connect(stream, &self.host, Trust::Any, &[]).await?)
            }
        })
    }

    /// The status of the site's answer. An error if the proxy has no route for it yet.
    async fn get(&self, stream: BoxedStream) -> io::Result<StatusCode> {
        let request =
            Request::get(&self.path).header(HOST, &self.host).header(USER_AGENT, "pontoon-deploy");
        let sent = client::send(stream, request.body(full("")).map_err(io::Error::other)?).await;
        let (response, _connection) = sent.map_err(io::Error::other)?;

        let status = response.status();
        if status == StatusCode::NOT_FOUND && matches!(self.entrance, Entrance::Proxy(_)) {
            let body =
                client::read_body_within(response.into_body(), NO_ROUTE.len(), BODY_TIMEOUT).await;
            if body.is_ok_and(|body| body == NO_ROUTE) {
                return Err(io::Error::other("its proxy has no route for the site"));
            }
        }
        Ok(status)
    }
}

/// The status of each target, if it has responded within the `limit` for all of them.
pub(super) async fn request_all(
    host: &StackHost,
    targets: &[(&RunningService, &Target)],
    limit: Duration,
) -> Vec<Option<StatusCode>> {
    let mut requests = Vec::new();
    for (index, (service, target)) in targets.iter().enumerate() {
        requests.push(async move { (index, target.request(host, service, limit).await) }.boxed());
    }
    let responses = stream::iter(requests).buffer_unordered(REQUESTS_AT_ONCE);
    let responses: Vec<_> = responses.take_until(tokio::time::sleep(limit)).collect().await;

    let mut statuses = vec![None; targets.len()];
    for (index, response) in responses {
        statuses[index] = response.ok().flatten();
    }
    statuses
}

/// The addresses of the nodes that serve a domain, from the Ingress of its service.
fn proxies(
    host: &StackHost,
    service: &RunningService,
    domain: &str,
) -> Result<Vec<IpAddr>, Obstacle> {
    let cache = host.view.read();
    let has_host = |ingress: &Ingress| {
        let mut rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
        rules.any(|rule| rule.host.as_deref() == Some(domain))
    };
    let ingress = cache.controlled::<Ingress>(&service.uid).find(|ingress| has_host(ingress));
    let ingress = ingress
        .ok_or_else(|| Obstacle::Fault("has no Ingress; see `pontoon ingress ls`".to_owned()))?;

    let annotations = ingress.metadata.annotations.clone().unwrap_or_default();
    let is_fault = |kind: ProblemKind| kind.closes_a_route() || CONFLICTS.contains(&kind);
    if let Some(problem) = ingress_problem::read(&annotations).iter().find(|one| is_fault(one.kind))
    {
        return Err(Obstacle::Error(format!("is not served: {}", problem.text)));
    }

    let balancer = ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let points = balancer.iter().flat_map(|balancer| balancer.ingress.iter().flatten());
    Ok(points.filter_map(|point| point.ip.as_ref()?.parse().ok()).collect())
}
