//! Judges a new version by the real requests that it has already served. That catches a version
//! whose start page works while the rest doesn't. It never waits for more requests to arrive.

use std::collections::BTreeMap;
use std::time::Duration;

use http::StatusCode;
use jiff::{SignedDuration, Timestamp};
use pontoon_diagnosis::cause::printable_path;
use pontoon_model::stack::StackName;
use tokio::time::timeout;

use super::rule::{Check, is_app_error};
use super::{Expected, RunningService, SiteCheck, how_to_override};
use crate::read::host::ServedRequest;

/// A slow node must not hold up a deployment, so the check is skipped after this time.
const TIMEOUT: Duration = Duration::from_millis(250);
/// The limit for the earlier requests, which are only read if the new version has many errors.
const EARLIER_TIMEOUT: Duration = Duration::from_secs(6);
const EARLIER_PERIOD: SignedDuration = SignedDuration::from_mins(15);
const ERRORS_MIN: usize = 10;
/// One client that sends bad requests to one route must not block deploys.
const BROKEN_ROUTES_MIN: usize = 2;
/// A route has worked if it had this many successes for each error.
const SUCCESSES_PER_ERROR: usize = 9;
const NAMED_ROUTES_MAX: usize = 3;

impl ServedRequest {
    fn has_failed(&self) -> bool {
        StatusCode::from_u16(self.status).is_ok_and(is_app_error)
    }
}

/// Other statuses don't count: old assets are expected to return 404 after a deploy.
#[derive(Clone, Copy, Default)]
struct Tally {
    successes: usize,
    errors: usize,
}

fn tally(requests: &[ServedRequest]) -> BTreeMap<String, Tally> {
    let mut routes = BTreeMap::<String, Tally>::new();
    for request in requests {
        let route = routes.entry(request.route.clone()).or_default();
        route.successes += usize::from(request.status < 400);
        route.errors += usize::from(request.has_failed());
    }
    routes
}

/// Most requests to the routes that worked before now fail.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the new version failed {errors} of {requests} real requests to routes that worked before, \
     such as {}",
    .routes.join(", ")
)]
struct Regression {
    errors: usize,
    requests: usize,
    routes: Vec<String>,
}

impl Regression {
    fn find(before: &[ServedRequest], after: &[ServedRequest]) -> Option<Self> {
        let before = tally(before);
        let has_worked = |old: &Tally| old.successes > SUCCESSES_PER_ERROR * old.errors;
        let mut after = tally(after);
        after.retain(|route, _| before.get(route).is_some_and(has_worked));

        let errors: usize = after.values().map(|new| new.errors).sum();
        let successes: usize = after.values().map(|new| new.successes).sum();
        after.retain(|_, new| new.errors > 0 && new.successes == 0);
        let is_regression =
            errors >= ERRORS_MIN && errors > successes && after.len() >= BROKEN_ROUTES_MIN;

        is_regression.then(|| Self {
            errors,
            requests: errors + successes,
            routes: after.keys().take(NAMED_ROUTES_MAX).map(|it| printable_path(it)).collect(),
        })
    }
}

impl SiteCheck<'_> {
    /// `began` is when the deployment was created. Requests before `warmed_up` don't count.
    ///
    /// # Errors
    /// Which routes the new replicas fail.
    pub(crate) async fn check_visitors(
        &self,
        stack: &StackName,
        services: &[RunningService],
        began: Timestamp,
        warmed_up: Option<Timestamp>,
    ) -> Result<(), String> {
        let compared = services.iter().filter(|service| {
            service.check == Check::Comparison
                && service.expected == Expected::WorkingApp
                && !service.routes.is_empty()
        });
        let replicas = compared.flat_map(|service| &service.replicas);
        let new = replicas.filter(|replica| replica.created >= began);
        let new = BTreeMap::from_iter(new.filter_map(|it| Some((it.address?, it.created))));
        if new.is_empty() {
            return Ok(());
        }

        let log = &self.host.services;
        let after = timeout(TIMEOUT, log.requests(stack, began, None)).await;
        let mut after = after.unwrap_or_default();
        // A new replica may have the address of an old one.
        after.retain(|it| new.get(&it.replica).is_some_and(|created| it.time >= *created));
        after.retain(|request| warmed_up.is_none_or(|time| request.time > time));
        if after.iter().filter(|request| request.has_failed()).count() < ERRORS_MIN {
            return Ok(());
        }

        let since = began.checked_sub(EARLIER_PERIOD).unwrap_or(began);
        let before = timeout(EARLIER_TIMEOUT, log.requests(stack, since, Some(began))).await;
        match Regression::find(&before.unwrap_or_default(), &after) {
            Some(regression) => {
                Err(format!("{regression}. {}", how_to_override(self.has_compose_file)))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    /// Each item is a count, a path and a status.
    fn requests(items: &[(usize, &str, u16)]) -> Vec<ServedRequest> {
        let repeated = items.iter().flat_map(|&(count, path, status)| {
            (0..count).map(move |_| ServedRequest {
                time: Timestamp::UNIX_EPOCH,
                route: format!("shop.test{path}"),
                status,
                replica: IpAddr::from([10, 0, 0, 1]),
            })
        });
        repeated.collect()
    }

    #[test]
    fn a_version_fails_if_it_breaks_most_of_what_worked() {
        let before = requests(&[
            (9, "/", 200),
            (9, "/cart", 200),
            (1, "/orders/:id", 302),
            (9, "/flaky", 200),
            (9, "/flaky", 500),
            (9, "/wp-login.php", 404),
        ]);
        let find = |after: &[(usize, &str, u16)]| Regression::find(&before, &requests(after));

        let found = find(&[(5, "/", 200), (6, "/cart", 500), (6, "/orders/:id", 500)]).unwrap();
        assert_eq!(
            found.to_string(),
            "the new version failed 12 of 17 real requests to routes that worked before, such as \
             shop.test/cart, shop.test/orders/:id"
        );

        for (why, after) in [
            ("most work", &[(13, "/", 200), (6, "/cart", 500), (6, "/orders/:id", 500)][..]),
            ("too few", &[(4, "/cart", 500), (5, "/orders/:id", 500)]),
            ("one route", &[(99, "/cart", 500)]),
            ("never worked", &[(99, "/flaky", 500), (99, "/wp-login.php", 500), (9, "/new", 500)]),
            ("a login wall", &[(99, "/cart", 401), (99, "/orders/:id", 403)]),
            ("removed pages", &[(99, "/cart", 404), (99, "/orders/:id", 404)]),
        ] {
            assert_eq!(find(after), None, "{why}");
        }
    }
}
