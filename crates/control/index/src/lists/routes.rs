//! The finding of a host on which some routes keep failing, with the deployment that came before.

use std::cmp::Reverse;

use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_diagnosis::cause::{
    HostCause, PriorDeployment, RouteOwner, RoutesCause, printable_path,
};
use pontoon_diagnosis::routes::{FailingRoute, Responses};
use pontoon_diagnosis::{Cause, Finding, Show, Sight, State};
use pontoon_model::resource::{PODS, STACK_DEPLOYMENTS, STACKS};
use pontoon_model::stack::{Stack, StackName};

use crate::release::{Commit, Release};

/// How far back to look for a deployment. A stack keeps only its latest ones.
const DEPLOYMENTS_MAX: usize = 100;

/// `stack` owns the Ingress, if any does. `routes` is not empty.
pub(super) fn finding(
    cache: &Cache,
    ingress: &Key,
    stack: Option<&CachedObject>,
    routes: &[FailingRoute],
) -> Finding {
    let mut routes = Vec::from_iter(routes);
    routes.sort_by_key(|route| Reverse(route.responses.errors));
    let mut responses = Responses::default();
    routes.iter().for_each(|route| responses.add(route.responses));
    let since = routes.iter().map(|route| route.since).min();

    // Like logs, the paths of requests are not for everyone who may list Ingresses.
    let mut needs = Sight::of(PODS);
    let owner = match stack.and_then(|stack| stack.get::<Stack>()) {
        Some(stack) => {
            needs = needs | Sight::of(STACK_DEPLOYMENTS);
            let deployment = since.and_then(|since| prior_deployment(cache, stack, since));
            RouteOwner::Stack { argument: StackName::of(stack).argument(), deployment }
        }
        None => RouteOwner::Ingress { namespace: ingress.namespace().to_owned() },
    };

    let paths = routes.iter().map(|route| printable_path(&route.path)).collect();
    let cause = RoutesCause { paths, percent: responses.percent(), owner };
    let cause = Cause::Host(HostCause::FailingRoutes(Box::new(cause)));
    Finding { needs, ..Finding::new(State::Warning, Show::Pods, cause).since(since) }
}

/// The last version that was deployed before the end of the minute that starts at `since`.
fn prior_deployment(cache: &Cache, stack: &Stack, since: i64) -> Option<PriorDeployment> {
    let StackName { namespace, name } = StackName::of(stack);
    let key = Key::new(STACKS, Some(&namespace), &name);
    let numbers = (1..=stack.status.current).rev().take(DEPLOYMENTS_MAX);
    let releases = numbers.filter_map(|number| Release::of(cache, &key, number));
    let mut shipped = releases.filter_map(|it| Some((it.shipped_at?, it))).enumerate();

    let (newer, (shipped_at, release)) =
        shipped.find(|(_, (_, release))| release.at.is_some_and(|began| began < since + 60))?;
    Some(PriorDeployment {
        number: release.number,
        message: release.commit.as_ref().map(Commit::summary).unwrap_or_default(),
        seconds_before: since - shipped_at,
        can_roll_back: newer == 0 && shipped.next().is_some(),
    })
}
