//! The node's metrics, all from the sampler's samples: kubelet's endpoints, and those from which
//! managers learn what pods use.

mod cadvisor;
mod kubelet;
mod stamps;
mod summary;

use http::{Response, StatusCode};
use jiff::Timestamp;
use pontoon_http::{Body, full};
use pontoon_metrics::health::HealthChecks;
use pontoon_metrics::registry::{self, Endpoint};
use pontoon_metrics::series::{self, Output};
use serde::Serialize;

use super::query::NodeApiQuery;
use super::{refuse, respond};
use crate::agent::Agent;
use crate::usage::Samples;
use crate::usage::pod::PodSamples;
use stamps::Stamps;

pub(super) static HEALTH_CHECKS: HealthChecks = HealthChecks::new();

/// `GET /metrics`: the agent's metrics, and those of the other parts of this process.
pub(super) async fn kubelet(agent: &Agent) -> Response<Body> {
    let own = agent.clone();
    let text = text(agent, move |samples, _, out| kubelet::write(&own, samples, out)).await;
    prometheus(text.map(|text| text + registry::text(Endpoint::Node).as_str()))
}

/// `GET /metrics/cadvisor`.
pub(super) async fn cadvisor(agent: &Agent) -> Response<Body> {
    prometheus(text(agent, cadvisor::write).await)
}

/// `GET /metrics/resource`.
pub(super) async fn resource(agent: &Agent) -> Response<Body> {
    prometheus(text(agent, kubelet::write_resource).await)
}

/// `GET /metrics/probes`.
pub(super) fn probes(agent: &Agent) -> Response<Body> {
    let counts = agent.probe_counts().clone();
    prometheus(Some(series::text(move |out| counts.write(out))))
}

/// `GET /metrics/slis`.
pub(super) fn health() -> Response<Body> {
    prometheus(Some(series::text(|out| HEALTH_CHECKS.write(out))))
}

/// `GET /stats/summary`.
pub(super) async fn summary(agent: &Agent, query: &NodeApiQuery) -> Response<Body> {
    let (own, is_whole) = (agent.clone(), !query.is_set("only_cpu_and_memory"));
    json(agent, move |samples| Some(summary::summary(&own, samples, is_whole))).await
}

/// `GET /usage/pods`: a list of `PodUsage`.
pub(super) async fn pods(agent: &Agent) -> Response<Body> {
    json(agent, |samples| {
        Some(samples.pods.values().filter_map(PodSamples::usage).collect::<Vec<_>>())
    })
    .await
}

/// `GET /usage/history[/NAMESPACE/POD[/CONTAINER]]`: a `History`.
pub(super) async fn history(agent: &Agent, subject: &[&str]) -> Response<Body> {
    let subject: Vec<String> = subject.iter().map(|part| (*part).to_owned()).collect();
    json(agent, move |samples| samples.history(&subject, Timestamp::now().as_second())).await
}

/// `GET /usage/hosts/HOST`: the `HostSteps` of a host of the route table.
pub(super) fn host(agent: &Agent, host: &str) -> Response<Body> {
    document(&agent.host_steps(host))
}

/// `GET /usage/idle/NAMESPACE/SERVICE,…`: for how long the proxy has had no request for these.
pub(super) async fn idle(agent: &Agent, namespace: &str, services: &str) -> Response<Body> {
    let services = services.split(',').map(|name| format!("{namespace}/{name}")).collect();
    let idle = agent.networking().proxies().idle_time(services).await;
    idle.map_or_else(|_| failure(), |idle| document(&idle))
}

/// `GET /usage/awaited`: the Services for which the proxy holds requests. Waits a while for any.
pub(super) async fn awaited(agent: &Agent) -> Response<Body> {
    document(&agent.networking().proxies().awaited_services().await)
}

fn document(value: &impl Serialize) -> Response<Body> {
    match serde_json::to_string(value) {
        Ok(text) => respond(StatusCode::OK, "application/json", full(text)),
        Err(_) => failure(),
    }
}

async fn text(
    agent: &Agent,
    write: impl Fn(&Samples, &Stamps, &mut Output<'_>) + Send + Sync + 'static,
) -> Option<String> {
    agent
        .with_samples(|samples| stamps::text(move |stamps, out| write(&samples, stamps, out)))
        .await
}

fn prometheus(text: Option<String>) -> Response<Body> {
    text.map_or_else(failure, |text| respond(StatusCode::OK, series::CONTENT_TYPE, full(text)))
}

/// Responds with what `read` finds in the samples.
async fn json<T: Serialize + 'static>(
    agent: &Agent,
    read: impl FnOnce(&Samples) -> Option<T> + Send + 'static,
) -> Response<Body> {
    let encode = |value: T| serde_json::to_string(&value);
    match agent.with_samples(move |samples| read(&samples).map(encode)).await {
        Some(Some(Ok(text))) => respond(StatusCode::OK, "application/json", full(text)),
        Some(None) => refuse(StatusCode::NOT_FOUND, "NotFound", "this node has no such samples"),
        Some(Some(Err(_))) | None => failure(),
    }
}

fn failure() -> Response<Body> {
    let message = "internal error in Pontoon, please report it: the samples cannot be read";
    refuse(StatusCode::INTERNAL_SERVER_ERROR, "InternalError", message)
}

/// Nanoseconds as seconds.
fn seconds(nanoseconds: u64) -> f64 {
    nanoseconds as f64 / 1e9
}
