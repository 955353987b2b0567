//! The finding of a host on which some routes keep failing, with the deployment that came before.

use std::cmp::Reverse;

use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_diagnosis::cause::{
    HostCause, PriorDeployment, RouteOwner, RoutesCause, printable_path,
};
use pontoon_diagnosis::routes::{FailingRoute, Responses};
use pontoon_diagnosis::{Cause, Finding, Show, Sight, State};
use pontoon_model::resource::{PODS, STACK_DEPLOYMENTS, STACKS};
use pontoon_model::stack::StackName;
use pontoon_stack_types::Stack;

use crate::release::{Commit, Release};

/// How far back to look for a deployment. A stack keeps only its latest ones.
const DEPLOYMENTS_MAX: usize = 100;
/// Errors in this last part of a minute are too few to make it a bad minute.
const UNNOTICED_SECONDS: i64 = 15;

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
    let first = routes.iter().min_by_key(|route| (route.since, route.follows_clean_minute));
    let since = first.map(|route| route.since);

    // Like logs, the paths of requests are not for everyone who may list Ingresses.
    let mut needs = Sight::of(PODS);
    let owner = match stack.and_then(|stack| stack.get::<Stack>()) {
        Some(stack) => {
            needs = needs | Sight::of(STACK_DEPLOYMENTS);
            let deployment =
                first.and_then(|route| prior_deployment(&shipped(cache, stack), route));
            RouteOwner::Stack { argument: stack.full_name().argument(), deployment }
        }
        None => RouteOwner::Ingress { namespace: ingress.namespace().to_owned() },
    };

    let paths = routes.iter().map(|route| printable_path(&route.path)).collect();
    let cause = RoutesCause { paths, percent: responses.percent(), owner };
    let cause = Cause::Host(HostCause::FailingRoutes(Box::new(cause)));
    Finding { needs, ..Finding::new(State::Warning, Show::Pods, cause).since(since) }
}

/// A successful deployment that ran a version of the app.
struct Shipped {
    number: u32,
    began: i64,
    finished: i64,
    message: String,
    rollback_to: Option<u32>,
}

/// Newest first.
fn shipped(cache: &Cache, stack: &Stack) -> Vec<Shipped> {
    let StackName { namespace, name } = stack.full_name();
    let key = Key::new(STACKS, Some(&namespace), &name);
    let numbers = (1..=stack.status.current).rev().take(DEPLOYMENTS_MAX);
    let shipped = numbers.filter_map(|number| {
        let release = Release::of(cache, &key, number).filter(|release| release.runs_app)?;
        Some(Shipped {
            number,
            began: release.at?,
            finished: release.shipped_at?,
            message: release.commit.as_ref().map(Commit::summary).unwrap_or_default(),
            rollback_to: release.rollback_to,
        })
    });
    shipped.collect()
}

/// Requests are counted by the minute, so every deployment around the first bad minute is a
/// suspect. This returns the earliest suspect, or else the last deployment before that minute.
fn prior_deployment(history: &[Shipped], route: &FailingRoute) -> Option<PriorDeployment> {
    let since = route.since;
    let margin = if route.follows_clean_minute { UNNOTICED_SECONDS } else { 60 };
    let latest = history.iter().position(|it| it.began < since + 60)?;
    let earliest = history.iter().rposition(|it| it.finished >= since - margin);
    let earliest = earliest.map_or(latest, |earliest| earliest.max(latest));

    let suspect = &history[earliest];
    let is_undone = earliest > 0 && history[0].rollback_to.is_some_and(|to| to < suspect.number);
    Some(PriorDeployment {
        number: suspect.number,
        message: suspect.message.clone(),
        seconds_before: since - suspect.finished,
        last_suspect: (latest != earliest).then_some(history[latest].number),
        rollback_to: history.get(earliest + 1).filter(|_| !is_undone).map(|it| it.number),
        has_successors: earliest > 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Deployments 1, 2, … that finished at these times, relative to the first bad minute.
    fn history(times: &[i64]) -> Vec<Shipped> {
        let shipped = (1..).zip(times).map(|(number, &finished)| Shipped {
            number,
            began: finished - 5,
            finished,
            message: String::new(),
            rollback_to: None,
        });
        let mut history = Vec::from_iter(shipped);
        history.reverse();
        history
    }

    fn blame(history: &[Shipped], follows_clean_minute: bool) -> (u32, Option<u32>, Option<u32>) {
        let responses = Responses::default();
        let route = FailingRoute { path: String::new(), since: 0, follows_clean_minute, responses };
        let prior = prior_deployment(history, &route).unwrap();
        (prior.number, prior.last_suspect, prior.rollback_to)
    }

    #[test]
    fn the_rollback_goes_back_before_all_suspects() {
        let burst = history(&[-900, -40, 20, 30, 42, 55]);
        assert_eq!(blame(&burst, true), (3, Some(6), Some(2)));
        assert_eq!(blame(&burst, false), (2, Some(6), Some(1)));
        assert_eq!(blame(&history(&[-900, -5, 30]), true), (2, Some(3), Some(1)));
        assert_eq!(blame(&history(&[-900]), true), (1, None, None));
    }

    #[test]
    fn later_deployments_do_not_move_the_target() {
        let mut later = history(&[-900, -180, 120, 300]);
        assert_eq!(blame(&later, true), (2, None, Some(1)));
        later[0].rollback_to = Some(2);
        assert_eq!(blame(&later, true), (2, None, Some(1)));
        later[0].rollback_to = Some(1);
        assert_eq!(blame(&later, true), (2, None, None));
    }
}
