//! Finds out how a stack's sites respond before a deployment changes anything.

use std::time::Duration;

use pontoon_model::ingress_label::LabelRoute;
use pontoon_model::stack::DeploymentPhase;
use pontoon_stack_types::{SiteStatuses, StackDeployment};

use super::request::{Target, request_all};
use super::{Expected, RunningService};
use crate::read::host::StackHost;

/// The limit for all requests together. A slower site keeps its recorded status.
const TIMEOUT: Duration = Duration::from_secs(1);

/// What earlier deployments know about the sites.
#[derive(Debug, PartialEq, Eq)]
struct Recorded {
    statuses: SiteStatuses,
    /// Whether an unfinished rollout may be serving, which must not become the standard.
    is_interrupted: bool,
}

impl Recorded {
    fn of(earlier: &[StackDeployment]) -> Self {
        let statuses = || earlier.iter().rev().map(|deployment| &deployment.status);
        let interrupted = statuses()
            .take_while(|status| status.phase == DeploymentPhase::Superseded)
            .find_map(|status| status.sites_before.clone());
        // Scaling, a restart and maintenance mode record nothing.
        let checked = statuses().find(|status| {
            status.phase == DeploymentPhase::Succeeded && !status.sites_after.is_empty()
        });

        Self {
            is_interrupted: interrupted.is_some(),
            statuses: interrupted
                .or_else(|| checked.map(|status| status.sites_after.clone()))
                .unwrap_or_default(),
        }
    }
}

/// The statuses that the new version is compared with. `services` are those that exist already.
/// A stack that was asleep gets no request, because it may still be starting.
pub(crate) async fn measure(
    host: &StackHost,
    services: &[RunningService],
    earlier: &[StackDeployment],
    was_asleep: bool,
) -> SiteStatuses {
    let Recorded { mut statuses, is_interrupted } = Recorded::of(earlier);
    if is_interrupted || was_asleep {
        return statuses;
    }

    let mut targets = Vec::new();
    for service in services.iter().filter(|service| service.expected == Expected::WorkingApp) {
        for route in service.checked_routes() {
            let is_same = |old: &LabelRoute| old.host == route.host && old.path == route.path;
            if !service.deployed_routes.iter().any(is_same) {
                // Another service would respond to a new path.
                continue;
            }
            let target = Target::of_route(route);
            if !service.replicas.iter().any(|replica| replica.is_ready) {
                // The proxy's error says nothing about the app, and any new version is welcome.
                statuses.remove(&target.name);
                continue;
            }
            targets.push((service, target));
        }
    }

    let requests = Vec::from_iter(targets.iter().map(|(service, target)| (*service, target)));
    let responses = request_all(host, &requests, TIMEOUT).await;
    for ((_, target), response) in targets.into_iter().zip(responses) {
        statuses.extend(response.map(|status| (target.name, status.as_u16())));
    }
    statuses
}

#[cfg(test)]
mod tests {
    use super::DeploymentPhase::{RolledBack, Succeeded, Superseded};
    use super::*;

    fn statuses(status: u16) -> SiteStatuses {
        SiteStatuses::from_iter((status > 0).then(|| ("shop.test".to_owned(), status)))
    }

    fn deployment(phase: DeploymentPhase, before: u16, after: u16) -> StackDeployment {
        let mut deployment = StackDeployment::default();
        deployment.status.phase = phase;
        deployment.status.sites_before = Some(statuses(before));
        deployment.status.sites_after = statuses(after);
        deployment
    }

    #[test]
    fn the_last_checked_version_sets_the_standard() {
        let mut history = vec![
            deployment(Succeeded, 0, 200),
            deployment(Succeeded, 0, 0),
            deployment(RolledBack, 200, 400),
        ];
        let recorded = Recorded { statuses: statuses(200), is_interrupted: false };
        assert_eq!(Recorded::of(&history), recorded);

        history.push(deployment(Superseded, 302, 0));
        let recorded = Recorded { statuses: statuses(302), is_interrupted: true };
        assert_eq!(Recorded::of(&history), recorded);
    }
}
