//! Checks that the sites of a stack answer through a node's proxy.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use http::header::{HOST, USER_AGENT};
use http::{Request, StatusCode};
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_cache::Cache;
use pontoon_compose::{DesiredService, DesiredStack, StackEvent, StackReporter};
use pontoon_dial::tls::{self, Trust};
use pontoon_docker_types::names::object_name;
use pontoon_docker_types::spec::published_ports;
use pontoon_http::{BoxedStream, client, full};
use pontoon_model::ingress_label::{LabelRoute, Scheme};
use pontoon_model::ingress_problem::{self, ProblemKind};
use pontoon_model::names::LABEL_DOCKER_SERVICE;
use pontoon_model::pod_state::PodExt;
use pontoon_model::stack::{Adjustment, StackControls};
use pontoon_services::named;
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::StackHost;

const PAUSE: Duration = Duration::from_millis(250);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a site may stay silent while its tasks run, as when its application warms up.
const PATIENCE: Duration = Duration::from_secs(15);
/// The same for an error of the application itself, which its users get meanwhile.
const PATIENCE_WITH_ERROR: Duration = Duration::from_secs(2);
/// The body of the proxy's own answer for a site that it does not know.
const NO_ROUTE: &[u8] = b"404 Not Found\n";
pub(crate) const CONFLICTS: [ProblemKind; 2] =
    [ProblemKind::HostConflict, ProblemKind::PathConflict];

/// How a service of the stack is reached.
pub(crate) struct RunningService {
    /// That of its workload.
    uid: String,
    pub routes: Vec<LabelRoute>,
    /// The TCP ports that are open on all nodes.
    pub ports: Vec<u16>,
    has_health_check: bool,
    expected: Expected,
}

/// What a deployment waits for at a site.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expected {
    WorkingApp,
    /// The proxy has turned maintenance mode on or off. The app may be broken.
    Maintenance(bool),
    /// The same code runs as before, so an error is no reason to roll back.
    Nothing,
}

impl Expected {
    fn of(controls: &StackControls) -> Self {
        match controls.adjustment {
            Some(Adjustment::Maintenance(is_on)) => Self::Maintenance(is_on),
            Some(_) => Self::Nothing,
            None if controls.maintenance => Self::Maintenance(true),
            None => Self::WorkingApp,
        }
    }
}

pub(crate) fn running(
    desired: &DesiredStack,
    controls: &StackControls,
    cache: &Cache,
) -> Vec<RunningService> {
    let running = |service: &DesiredService| {
        let (found, spec) =
            (named(cache, &desired.name.namespace, &service.spec.name)?, &service.spec);
        let ports = found.service().map(published_ports).unwrap_or_default().into_iter();

        let is_off = spec.mode.tasks_at_once() == Some(0);
        Some(RunningService {
            uid: found.workload.meta().uid.clone(),
            routes: if is_off { Vec::new() } else { spec.routes.to_vec() },
            ports: ports
                .filter(|port| port.protocol == "tcp")
                .map(|port| port.published_port)
                .collect(),
            has_health_check: spec.has_health_check(),
            expected: Expected::of(controls),
        })
    };
    desired.services.iter().filter_map(running).collect()
}

/// A warning for each service with a published port whose tasks run, but no longer listen, as after
/// the loss of their database. The way back would not restart them.
pub(crate) fn silent_ports(desired: &DesiredStack, cache: &Cache) -> Vec<String> {
    let is_silent = |service: &&DesiredService| {
        let labels = [(LABEL_DOCKER_SERVICE.to_owned(), object_name(&service.spec.name))].into();
        let tasks = cache.pods_labelled(&desired.name.namespace, &labels);
        let tasks = Vec::from_iter(tasks.filter(|pod| pod.is_active()));
        let has_port = !service.spec.endpoint.ports.is_empty();
        has_port && !tasks.is_empty() && !tasks.iter().any(|pod| pod.is_ready())
    };
    let warning = |service: &DesiredService| {
        let name = &service.spec.name;
        format!(
            "{name} has no ready replicas, so its port is not responding; see `pontoon problems`"
        )
    };
    desired.services.iter().filter(is_silent).map(warning).collect()
}

enum Obstacle {
    /// It may pass by itself.
    Fault(String),
    /// It will hardly pass.
    Error(String),
    /// It proves nothing about the version: a manager may not reach a public address.
    Unknown(String),
}

/// # Errors
/// Why a site does not work.
pub(crate) async fn check(
    host: &StackHost,
    services: &[RunningService],
    report: &StackReporter<'_>,
) -> Result<(), String> {
    for service in services.iter().filter(|service| service.expected != Expected::Nothing) {
        for route in service.routes.iter().filter(|route| !route.host.starts_with('*')) {
            let began = Instant::now();
            let mut first_error = None;
            while let Err(obstacle) = probe(host, service, route).await {
                let site = format!("the site {}{}", route.host, route.path.trim_end_matches('/'));
                match obstacle {
                    Obstacle::Fault(why) if began.elapsed() >= PATIENCE => {
                        return Err(format!("{site} {why}"));
                    }
                    Obstacle::Error(why)
                        if first_error.get_or_insert_with(Instant::now).elapsed()
                            >= PATIENCE_WITH_ERROR =>
                    {
                        return Err(format!("{site} {why}"));
                    }
                    Obstacle::Unknown(why) if began.elapsed() >= PATIENCE => {
                        report(StackEvent::Notice(format!("{site} was not checked: {why}")));
                        break;
                    }
                    Obstacle::Fault(why) | Obstacle::Error(why) => {
                        report(StackEvent::Waiting(format!("{site} {why}")))
                    }
                    Obstacle::Unknown(why) => report(StackEvent::Waiting(format!("{site}: {why}"))),
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
    Ok(())
}

async fn probe(
    host: &StackHost,
    service: &RunningService,
    route: &LabelRoute,
) -> Result<(), Obstacle> {
    let mut addresses = addresses(host, service, route)?;
    // The Ingress names no node whose proxy lacks a port, although the proxy serves the other.
    if addresses.is_empty() && route.scheme != Scheme::Http && service.ports.contains(&80) {
        addresses.push(host.address);
    }

    let own = addresses.iter().find(|address| **address == host.address);
    let address = own
        .or(addresses.first())
        .ok_or_else(|| Obstacle::Unknown("no node serves it".to_owned()))?;

    let stream = tokio::time::timeout(CONNECT_TIMEOUT, connect(*address, route)).await;
    let stream = stream.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let stream = stream.map_err(|why| Obstacle::Unknown(format!("reach {address}: {why}")))?;
    let status = match tokio::time::timeout(PATIENCE, get(stream, route)).await {
        Ok(status) => status
            .map_err(|why| Obstacle::Unknown(format!("send a request to {address}: {why}")))?,
        Err(_) if service.has_health_check || service.expected != Expected::WorkingApp => {
            return Ok(());
        }
        Err(_) => {
            return Err(Obstacle::Fault(format!(
                "did not respond within {} s",
                PATIENCE.as_secs()
            )));
        }
    };

    if let Expected::Maintenance(is_on) = service.expected {
        let has_switched = if is_on {
            status == StatusCode::SERVICE_UNAVAILABLE
        } else {
            !status.is_server_error()
        };
        return if has_switched {
            Ok(())
        } else {
            Err(Obstacle::Unknown(format!("it returns {status}")))
        };
    }
    let why = format!("answers {status}");
    match status.as_u16() {
        502 => Err(Obstacle::Fault(why)),
        // Its own check knows better whether the application works.
        _ if service.has_health_check => Ok(()),
        500 => Err(Obstacle::Error(why)),
        503 | 504 => Err(Obstacle::Fault(why)),
        _ => Ok(()),
    }
}

/// The addresses of the nodes that serve a route, from the Ingress of its service.
fn addresses(
    host: &StackHost,
    service: &RunningService,
    route: &LabelRoute,
) -> Result<Vec<IpAddr>, Obstacle> {
    let cache = host.view.read();
    let has_host = |ingress: &Ingress| {
        let mut rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
        rules.any(|rule| rule.host.as_ref() == Some(&route.host))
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

async fn connect(address: IpAddr, route: &LabelRoute) -> io::Result<BoxedStream> {
    Ok(match route.scheme {
        Scheme::Http => Box::new(TcpStream::connect((address, 80)).await?),
        // A new site gets its certificate later.
        _ => Box::new(
            tls::connect(TcpStream::connect((address, 443)).await?, &route.host, Trust::Any, &[])
                .await?,
        ),
    })
}

/// The status of the site's answer. An error if the proxy has no route for it yet.
async fn get(stream: BoxedStream, route: &LabelRoute) -> io::Result<StatusCode> {
    let request =
        Request::get(&route.path).header(HOST, &route.host).header(USER_AGENT, "pontoon-deploy");
    let sent = client::send(stream, request.body(full("")).map_err(io::Error::other)?).await;
    let (response, _connection) = sent.map_err(io::Error::other)?;

    let status = response.status();
    if status == StatusCode::NOT_FOUND {
        let body = client::read_body_within(response.into_body(), NO_ROUTE.len(), PAUSE).await;
        if body.is_ok_and(|body| body == NO_ROUTE) {
            return Err(io::Error::other("its proxy has no route for the site"));
        }
    }
    Ok(status)
}

#[cfg(test)]
mod tests {
    use pontoon_model::resource::PODS;
    use serde_json::json;

    use super::*;
    use crate::needs::tests::{cache_with, desired, insert};

    #[test]
    fn a_port_without_a_ready_task_gets_a_warning() {
        let shop = desired("default", "shop", "services: {web: {image: a, ports: ['81:80']}}");
        for (ready, warnings) in [("True", 0), ("False", 1)] {
            let labels = json!({LABEL_DOCKER_SERVICE: object_name("shop_web")});
            let task = json!({
                "metadata": {"namespace": "default", "name": "task", "labels": labels},
                "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": ready}]},
            });
            let mut cache = cache_with(&[&shop]);
            insert(&mut cache, PODS, task);

            assert_eq!(silent_ports(&shop, &cache).len(), warnings);
        }
    }
}
