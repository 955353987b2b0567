//! Checks that the sites of a stack work after a rollout, and no worse than before it.

pub(crate) mod baseline;
mod health_path;
mod request;
mod rule;
mod visitors;

use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use http::StatusCode;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pontoon_backoff::Schedule;
use pontoon_cache::Cache;
use pontoon_compose::{APP_SERVICE, DesiredService, DesiredStack, StackEvent, StackReporter};
use pontoon_docker_types::names::object_name;
use pontoon_docker_types::spec::published_ports;
use pontoon_model::ingress_label::LabelRoute;
use pontoon_model::names::LABEL_DOCKER_SERVICE;
use pontoon_model::pod_state::PodExt;
use pontoon_services::named;
use pontoon_stack_types::{
    Adjustment, DeploymentSpec, SiteStatuses, StackControls, StackDeployment,
};
use tokio::time::{Instant, timeout};

use self::health_path::predates_path;
use self::request::{Target, request_all};
use self::rule::{Check, Responses, Verdict};
use crate::read::host::StackHost;
use crate::shared::workloads::spec_of;

/// The first request often comes just before the proxy has the route.
const PAUSES: Schedule = Schedule::new(Duration::from_millis(15), Duration::from_millis(250));
/// After this time without a response, the progress names the site.
const PROGRESS_DELAY: Duration = Duration::from_secs(1);
/// How long a site may return the errors of an app that is starting. It also gets this long to
/// respond if the rollout has used up the deployment's time.
const SITE_TIMEOUT: Duration = Duration::from_secs(15);
/// The same for an error of the application itself, which its users get meanwhile.
const TIMEOUT_WITH_ERROR: Duration = Duration::from_secs(2);
/// The limit for the requests that go to a service's further sites at once.
const FURTHER_SITES_TIMEOUT: Duration = Duration::from_secs(5);
/// The value of `--health-path` that accepts any response.
const NO_HEALTH_PATH: &str = "none";

/// How a service of the stack is reached.
pub(crate) struct RunningService {
    /// That of its workload.
    uid: String,
    pub routes: Vec<LabelRoute>,
    /// The routes that its workload has now, which differ from `routes` before the rollout.
    pub deployed_routes: Vec<LabelRoute>,
    /// The TCP ports that are open on all nodes.
    pub ports: Vec<u16>,
    replicas: Vec<Replica>,
    /// How the responses of its routes are judged.
    check: Check,
    /// Requested instead of the routes that lead to it.
    health_path: Option<String>,
    expected: Expected,
}

struct Replica {
    is_ready: bool,
    address: Option<IpAddr>,
    created: Timestamp,
}

impl RunningService {
    fn checked_routes(&self) -> impl Iterator<Item = &LabelRoute> {
        self.routes.iter().filter(|route| !route.host.starts_with('*'))
    }

    fn targets(&self, host: &StackHost) -> Vec<(Target, Check)> {
        let of_route = |route: &LabelRoute| match &self.health_path {
            Some(path) if path.starts_with(&route.path) => {
                (Target::of_path(route, path), Check::HealthPath)
            }
            _ => (Target::of_route(route), self.check),
        };
        let mut targets = Vec::from_iter(self.checked_routes().map(of_route));

        // Only a health path shows that a port speaks HTTP.
        if let Some((path, port)) = self.health_path.as_ref().zip(self.ports.first())
            && targets.is_empty()
        {
            let address = SocketAddr::new(host.address, *port);
            targets.push((Target::of_port(address, path), Check::HealthPath));
        }
        targets
    }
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

/// The services of a deployment that exist. `health_checked` names those whose image has a
/// `HEALTHCHECK`.
pub(crate) fn running(
    desired: &DesiredStack,
    deployment: &DeploymentSpec,
    earlier: &[StackDeployment],
    health_checked: &[String],
    cache: &Cache,
) -> Vec<RunningService> {
    let expected = Expected::of(&deployment.version.controls);
    // The version of a rollback may be older than the health path.
    let may_lack_path = desired.is_rollback || predates_path(&deployment.version, earlier);
    let running = |service: &DesiredService| {
        let spec = &service.spec;
        let found = named(cache, &desired.name.namespace, &spec.name)?;
        let ports = found.service().map(published_ports).unwrap_or_default().into_iter();

        let app = deployment.version.app.as_ref().filter(|_| service.name == APP_SERVICE);
        let health_path = app.map(|app| &app.health_path).filter(|path| !path.is_empty());
        let check = if spec.has_health_check() || health_path.is_some() {
            Check::Reachability
        } else if desired.is_rollback || health_checked.contains(&service.name) {
            Check::ServerErrors
        } else {
            Check::Comparison
        };

        let is_off = spec.mode.tasks_at_once() == Some(0);
        let is_tested = !is_off && !may_lack_path && expected == Expected::WorkingApp;
        Some(RunningService {
            uid: found.workload.meta().uid.clone(),
            routes: if is_off { Vec::new() } else { spec.routes.to_vec() },
            deployed_routes: spec_of(&found.workload, cache)
                .map(|deployed| deployed.routes.to_vec())
                .unwrap_or_default(),
            ports: ports
                .filter(|port| port.protocol == "tcp")
                .map(|port| port.published_port)
                .collect(),
            replicas: replicas(desired, service, cache),
            check,
            health_path: health_path.filter(|path| is_tested && *path != NO_HEALTH_PATH).cloned(),
            expected,
        })
    };
    desired.services.iter().filter_map(running).collect()
}

/// The active replicas of a service.
fn replicas(desired: &DesiredStack, service: &DesiredService, cache: &Cache) -> Vec<Replica> {
    let labels = [(LABEL_DOCKER_SERVICE.to_owned(), object_name(&service.spec.name))].into();
    let replica = |pod: &Pod| Replica {
        is_ready: pod.is_ready(),
        address: pod.address().and_then(|address| address.parse().ok()),
        created: pod.metadata.creation_timestamp.as_ref().map(|time| time.0).unwrap_or_default(),
    };
    let pods = cache.pods_labelled(&desired.name.namespace, &labels);
    pods.filter(|pod| pod.is_active()).map(|pod| replica(pod)).collect()
}

/// A warning for each service with a published port whose tasks run, but no longer listen, as after
/// the loss of their database. The way back would not restart them.
pub(crate) fn silent_ports(desired: &DesiredStack, cache: &Cache) -> Vec<String> {
    let is_silent = |service: &&DesiredService| {
        let replicas = replicas(desired, service, cache);
        let has_port = !service.spec.endpoint.ports.is_empty();
        has_port && !replicas.is_empty() && !replicas.iter().any(|replica| replica.is_ready)
    };
    let warning = |service: &DesiredService| {
        let name = &service.spec.name;
        format!("{name} has no ready replicas, so its port may not respond; see `pontoon problems`")
    };
    desired.services.iter().filter(is_silent).map(warning).collect()
}

enum Obstacle {
    /// It may pass by itself.
    Fault(String),
    /// It will hardly pass.
    Error(String),
    /// There was no response by the deadline.
    Late,
    /// It proves nothing about the version: a manager may not reach a public address.
    Unknown(String),
}

/// The test requests after a rollout.
pub(crate) struct SiteCheck<'c> {
    pub host: &'c StackHost,
    pub before: &'c SiteStatuses,
    pub has_compose_file: bool,
    /// When the rollout began. The sites get what it has left of the `timeout`.
    pub began: Instant,
    pub timeout: Duration,
    pub report: &'c StackReporter<'c>,
}

/// What the test requests have found.
#[derive(Default)]
pub(crate) struct Checked {
    pub statuses: SiteStatuses,
    /// When a site started to work, if it didn't at first. Until then, the app was still starting.
    pub warmed_up: Option<Timestamp>,
}

impl SiteCheck<'_> {
    /// # Errors
    /// Why a site does not work.
    pub(crate) async fn run(&self, services: &[RunningService]) -> Result<Checked, String> {
        let mut checked = Checked::default();
        for service in services.iter().filter(|service| service.expected != Expected::Nothing) {
            self.check_service(service, &mut checked).await?;
        }
        Ok(checked)
    }

    /// Once the first site works, the others usually do too, so they are requested at once. Any
    /// that doesn't work then gets its own turn, with the full time to start.
    async fn check_service(
        &self,
        service: &RunningService,
        checked: &mut Checked,
    ) -> Result<(), String> {
        let targets = service.targets(self.host);
        let mut responses = Vec::new();
        for (index, (target, check)) in targets.iter().enumerate() {
            if index == 1 {
                let further = Vec::from_iter(targets[1..].iter().map(|it| (service, &it.0)));
                responses = request_all(self.host, &further, FURTHER_SITES_TIMEOUT).await;
            }
            let response = index.checked_sub(1).and_then(|further| responses[further]);
            let judged = response.and_then(|it| self.judge(service, target, *check, it).ok());
            let status = match judged {
                Some(status) => status,
                None => {
                    // Until now, its visitors may have got the errors of an app that was starting.
                    if response.is_some() {
                        checked.warmed_up = Some(Timestamp::now());
                    }
                    self.wait_for(service, target, *check, &mut checked.warmed_up).await?
                }
            };
            checked.statuses.extend(status.map(|status| (target.name.clone(), status.as_u16())));
        }
        Ok(())
    }

    async fn wait_for(
        &self,
        service: &RunningService,
        target: &Target,
        check: Check,
        warmed_up: &mut Option<Timestamp>,
    ) -> Result<Option<StatusCode>, String> {
        let site = format!("the site {}", target.name);
        let mut first_obstacle = None;
        let mut first_error = None;
        let mut pauses = PAUSES.start();
        loop {
            let obstacle = match self.probe(service, target, check).await {
                Ok(status) => return Ok(status),
                Err(obstacle) => obstacle,
            };
            let began = *first_obstacle.get_or_insert_with(Instant::now);
            let progress = match obstacle {
                Obstacle::Late => {
                    let seconds = self.timeout.as_secs();
                    return Err(format!(
                        "{site} has not responded after {seconds} s. To wait longer, deploy with \
                         --timeout"
                    ));
                }
                Obstacle::Fault(why) if began.elapsed() >= SITE_TIMEOUT => {
                    return Err(format!("{site} {why}"));
                }
                Obstacle::Error(why)
                    if first_error.get_or_insert_with(Instant::now).elapsed()
                        >= TIMEOUT_WITH_ERROR =>
                {
                    return Err(format!("{site} {why}"));
                }
                Obstacle::Unknown(why) if began.elapsed() >= SITE_TIMEOUT => {
                    (self.report)(StackEvent::Notice(format!("{site} was not checked: {why}")));
                    return Ok(None);
                }
                // The advice after the first sentence is only for the final error.
                Obstacle::Fault(why) | Obstacle::Error(why) => {
                    format!("{site} {}", why.split(". ").next().unwrap_or_default())
                }
                Obstacle::Unknown(why) => format!("{site}: {why}"),
            };
            (self.report)(StackEvent::Waiting(progress));
            tokio::time::sleep(pauses.next_exact_delay()).await;
            *warmed_up = Some(Timestamp::now());
        }
    }

    /// The status of one response. `None` if there was none within the `limit`.
    async fn request(
        &self,
        service: &RunningService,
        target: &Target,
        limit: Duration,
    ) -> Result<Option<StatusCode>, Obstacle> {
        let mut response = pin!(target.request(self.host, service, limit));
        if let Ok(status) = timeout(PROGRESS_DELAY, response.as_mut()).await {
            return status;
        }
        (self.report)(StackEvent::Waiting(format!("a response from {}", target.name)));
        response.await
    }

    /// Sends one request. Returns the status if it is the app's.
    async fn probe(
        &self,
        service: &RunningService,
        target: &Target,
        check: Check,
    ) -> Result<Option<StatusCode>, Obstacle> {
        let must_respond = check != Check::Reachability && service.expected == Expected::WorkingApp;
        let left = self.timeout.saturating_sub(self.began.elapsed());
        let limit = if must_respond { left.max(SITE_TIMEOUT) } else { SITE_TIMEOUT };
        let Some(after) = self.request(service, target, limit).await? else {
            return if must_respond { Err(Obstacle::Late) } else { Ok(None) };
        };
        self.judge(service, target, check, after)
    }

    /// Returns the status of a response if it is the app's.
    fn judge(
        &self,
        service: &RunningService,
        target: &Target,
        check: Check,
        after: StatusCode,
    ) -> Result<Option<StatusCode>, Obstacle> {
        if let Expected::Maintenance(is_on) = service.expected {
            let has_switched = if is_on {
                after == StatusCode::SERVICE_UNAVAILABLE
            } else {
                !after.is_server_error()
            };
            return if has_switched {
                Ok(None)
            } else {
                Err(Obstacle::Unknown(format!("it returns {after}")))
            };
        }

        let before = self.before.get(&target.name).and_then(|it| StatusCode::from_u16(*it).ok());
        let responses = Responses { before, after };
        let description = responses.describe(&target.host);
        let failure = || match check {
            _ if after == StatusCode::BAD_GATEWAY => description.clone(),
            Check::HealthPath => format!("{description}. This path is your --health-path"),
            _ => format!("{description}. {}", how_to_override(self.has_compose_file)),
        };
        match responses.judge(check) {
            Verdict::Works => {}
            Verdict::Suspicious => {
                let warning = format!("the site {} {description}", target.name);
                (self.report)(StackEvent::Notice(warning));
            }
            Verdict::NotReady => return Err(Obstacle::Fault(failure())),
            Verdict::Broken => return Err(Obstacle::Error(failure())),
        }
        Ok(Some(after))
    }
}

fn how_to_override(has_compose_file: bool) -> &'static str {
    if has_compose_file {
        "To deploy anyway, add a `healthcheck` to the service"
    } else {
        "To deploy anyway, pass --health-path with a path that works, or --health-path none"
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::resource::PODS;
    use serde_json::json;

    use super::*;
    use crate::read::needs::tests::{cache_with, desired, insert};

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
