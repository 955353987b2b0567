//! The task that runs the probes of a container while it is running.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Probe, TCPSocketAction};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use pontoon_probe::ThresholdCounter;
use tokio::time::{Instant, sleep, timeout};

use super::action::{ActionError, ProbeAction, ProbeTarget};
use super::first_response::{FirstRequest, FirstResponse};
use super::ready_port::ReadyPort;
use super::timing::{Pace, ProbeKind, Timing, port_pause};

/// How long a program gets to open a port that it may never open.
const EXPECTED_PORT_TIMEOUT: Duration = Duration::from_secs(30);
const EXPECTED_PORT_PAUSE_MAX: Duration = Duration::from_millis(100);
/// How often an event says that a replica has not sent its first response.
const SILENCE_INTERVAL: Duration = Duration::from_secs(5);

/// The result of one run of a probe.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ProbeResult {
    pub kind: ProbeKind,
    /// Whether the container is healthy. `None` until the success or failure threshold is reached.
    pub healthy: Option<bool>,
    /// Why this run failed, if it did. The container may still count as healthy.
    pub problem: Option<ActionError>,
    /// How long this run took.
    pub duration: Duration,
}

/// How the readiness probe of a service's task differs from other probes.
#[derive(Default)]
pub(crate) struct TaskReadiness {
    pub first_response: Option<FirstResponse>,
    /// Whether a [`ReadyPort`] may replace connections.
    pub watches_port: bool,
}

/// Runs the startup probe until it succeeds, then the others concurrently, and reports all results.
/// Returns only if the container has no other probes. `started` is whether the startup probe has
/// succeeded before, under an earlier daemon.
pub(crate) async fn run_probes<F: Future<Output = ()>>(
    container: &Container,
    target: &ProbeTarget,
    started: bool,
    readiness: TaskReadiness,
    report: impl Fn(ProbeResult) -> F,
) {
    if let Some(probe) = container.startup_probe.as_ref().filter(|_| !started) {
        repeat(container, probe, ProbeKind::Startup, target, TaskReadiness::default(), &report)
            .await;
    }
    let run = async |probe: &Option<Probe>, kind, readiness: TaskReadiness| {
        if let Some(probe) = probe {
            repeat(container, probe, kind, target, readiness, &report).await;
        }
    };
    tokio::join!(
        run(&container.liveness_probe, ProbeKind::Liveness, TaskReadiness::default()),
        run(&container.readiness_probe, ProbeKind::Readiness, readiness),
    );
}

/// Waits until a container accepts connections at a port, or has had time enough. It is ready then.
pub(crate) async fn await_port(
    container: &Container,
    port: u16,
    target: &ProbeTarget,
) -> ProbeResult {
    let socket = TCPSocketAction { host: None, port: IntOrString::Int(port.into()) };
    let probe = Probe { tcp_socket: Some(socket), ..Probe::default() };
    let action = ProbeAction::of_probe(container, &probe, target.addresses);

    let (began, limit) = (Instant::now(), Timing::of(&probe).timeout);
    while began.elapsed() < EXPECTED_PORT_TIMEOUT && action.run(target, limit).await.is_err() {
        sleep(port_pause(began.elapsed()).min(EXPECTED_PORT_PAUSE_MAX)).await;
    }

    let duration = began.elapsed();
    ProbeResult { kind: ProbeKind::Readiness, healthy: Some(true), problem: None, duration }
}

/// Waits for the first response, and meanwhile reports why the container isn't ready.
async fn await_response<F: Future<Output = ()>>(
    request: FirstRequest,
    report: &impl Fn(ProbeResult) -> F,
) -> Result<(), ActionError> {
    let mut response = pin!(request.send());
    loop {
        if let Ok(outcome) = timeout(SILENCE_INTERVAL, response.as_mut()).await {
            return outcome;
        }
        let why = "the app accepts connections, but has not responded to an HTTP request yet";
        let problem = Some(ActionError::Failed(why.to_owned()));
        let kind = ProbeKind::Readiness;
        report(ProbeResult { kind, healthy: None, problem, duration: SILENCE_INTERVAL }).await;
    }
}

/// Runs a probe periodically. Returns only for a startup probe, when it has succeeded.
async fn repeat<F: Future<Output = ()>>(
    container: &Container,
    probe: &Probe,
    kind: ProbeKind,
    target: &ProbeTarget,
    readiness: TaskReadiness,
    report: &impl Fn(ProbeResult) -> F,
) {
    let timing = Timing::of(probe);
    let action = ProbeAction::of_probe(container, probe, target.addresses);
    let TaskReadiness { mut first_response, watches_port } = readiness;
    let mut ready_port = ReadyPort::of(&action, timing, target).filter(|_| watches_port);
    let mut counter = ThresholdCounter::default();
    let awaits_port = kind == ProbeKind::Readiness && matches!(action, ProbeAction::Tcp(_));
    let mut pace = Pace::new(timing.period, awaits_port);
    sleep(timing.delay).await;
    let first_run = Instant::now();
    loop {
        let began = Instant::now();
        let request = first_response.as_ref().and_then(|first| first.request_for(&action));
        let outcome = match request {
            Some(request) => Some(Box::pin(await_response(request, report)).await),
            None => target.unless_paused(pin!(action.run(target, timing.timeout))).await,
        };
        let Some(outcome) = outcome else {
            sleep(timing.period).await;
            continue;
        };
        let is_healthy = outcome.is_ok();
        if !pace.record(first_run.elapsed(), is_healthy) {
            sleep(pace.pause(first_run.elapsed())).await;
            continue;
        }
        if is_healthy {
            first_response = None;
        }
        // As in Kubernetes, a probe that could not be run does not count.
        let is_known = !matches!(outcome, Err(ActionError::NotRun(_)));
        let is_conclusive =
            is_known && counter.add(is_healthy, timing.success_threshold, timing.failure_threshold);
        let healthy = is_conclusive.then_some(is_healthy);
        report(ProbeResult { kind, healthy, problem: outcome.err(), duration: began.elapsed() })
            .await;
        if kind == ProbeKind::Startup && healthy == Some(true) {
            return;
        }
        match &mut ready_port {
            Some(port) if healthy == Some(true) => port.wait().await,
            _ => sleep(pace.pause(first_run.elapsed())).await,
        }
    }
}
