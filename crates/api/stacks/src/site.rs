//! Checks that the sites of a stack answer through a node's proxy.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use http::header::{HOST, USER_AGENT};
use http::{Request, StatusCode};
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_compose::{RunningService, StackEvent, StackReporter};
use pontoon_dial::tls::{self, Trust};
use pontoon_http::{BoxedStream, client, full};
use pontoon_model::ingress_label::{LabelRoute, Scheme};
use pontoon_model::ingress_problem::{self, ProblemKind};
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::StackHost;
use crate::keeper::NAMESPACE;

const PAUSE: Duration = Duration::from_millis(250);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a site may stay silent while its tasks run, as when its application warms up.
const PATIENCE: Duration = Duration::from_secs(15);
/// The same for an error of the application itself, which its users get meanwhile.
const PATIENCE_WITH_ERROR: Duration = Duration::from_secs(2);

enum Obstacle {
    /// The deployment fails if it lasts this long.
    Fault(String, Duration),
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
    let began = Instant::now();
    for service in services {
        for route in service.routes.iter().filter(|route| !route.host.starts_with('*')) {
            while let Err(obstacle) = probe(host, service, route).await {
                let site = format!("the site {}{}", route.host, route.path.trim_end_matches('/'));
                match obstacle {
                    Obstacle::Fault(why, patience) if began.elapsed() >= patience => {
                        return Err(format!("{site} {why}"));
                    }
                    Obstacle::Unknown(why) if began.elapsed() >= PATIENCE => {
                        report(StackEvent::Notice(format!("{site} was not checked: {why}")));
                        break;
                    }
                    Obstacle::Fault(why, _) => report(StackEvent::Waiting(format!("{site} {why}"))),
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
    let addresses = addresses(host, service, route)?;
    let own = addresses.iter().find(|address| **address == host.address);
    let address = own
        .or(addresses.first())
        .ok_or_else(|| Obstacle::Unknown("no node serves it".to_owned()))?;

    let status = tokio::time::timeout(REQUEST_TIMEOUT, get(*address, route)).await;
    let status = status.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let status = status.map_err(|why| Obstacle::Unknown(format!("ask {address}: {why}")))?;
    let why = format!("answers {status}");
    match status.as_u16() {
        502 => Err(Obstacle::Fault(why, PATIENCE)),
        // Its own check knows better whether the application works.
        _ if service.has_health_check => Ok(()),
        500 => Err(Obstacle::Fault(why, PATIENCE_WITH_ERROR)),
        503 | 504 => Err(Obstacle::Fault(why, PATIENCE)),
        _ => Ok(()),
    }
}

/// The addresses of the nodes that serve a route, from the Ingress of its service.
fn addresses(
    host: &StackHost,
    service: &RunningService,
    route: &LabelRoute,
) -> Result<Vec<IpAddr>, Obstacle> {
    let cache = host.manager.view.read();
    let has_host = |ingress: &Ingress| {
        let mut rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
        ingress.metadata.namespace.as_deref() == NAMESPACE
            && rules.any(|rule| rule.host.as_ref() == Some(&route.host))
    };
    let ingress = cache.controlled::<Ingress>(&service.uid).find(|ingress| has_host(ingress));
    let ingress = ingress.ok_or_else(|| {
        Obstacle::Fault("has no Ingress; see `pontoon ingress ls`".to_owned(), PATIENCE)
    })?;

    let annotations = ingress.metadata.annotations.clone().unwrap_or_default();
    let is_fault = |kind: ProblemKind| {
        kind.closes_a_route()
            || matches!(kind, ProblemKind::HostConflict | ProblemKind::PathConflict)
    };
    if let Some(problem) = ingress_problem::read(&annotations).iter().find(|one| is_fault(one.kind))
    {
        return Err(Obstacle::Fault(
            format!("is not served: {}", problem.text),
            PATIENCE_WITH_ERROR,
        ));
    }

    let balancer = ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let points = balancer.iter().flat_map(|balancer| balancer.ingress.iter().flatten());
    Ok(points.filter_map(|point| point.ip.as_ref()?.parse().ok()).collect())
}

async fn get(address: IpAddr, route: &LabelRoute) -> io::Result<StatusCode> {
    let stream: BoxedStream = match route.scheme {
        Scheme::Http => Box::new(TcpStream::connect((address, 80)).await?),
        // A new site gets its certificate later.
        _ => Box::new(
            tls::connect(TcpStream::connect((address, 443)).await?, &route.host, Trust::Any, &[])
                .await?,
        ),
    };
    let request =
        Request::get(&route.path).header(HOST, &route.host).header(USER_AGENT, "pontoon-deploy");
    let sent = client::send(stream, request.body(full("")).map_err(io::Error::other)?).await;
    Ok(sent.map_err(io::Error::other)?.0.status())
}
