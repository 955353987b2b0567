//! The routes that keep failing. One query covers all sites, so it runs whenever the index does.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_cache::{Cache, Key};
use pontoon_controllers::ingress;
use pontoon_diagnosis::routes::{
    FailingRoute, PastOutages, Responses, RouteHistory, WINDOW_MINUTES,
};
use pontoon_metrics::usage::{History, Subject};
use pontoon_model::resource::INGRESSES;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::lists::HOSTS_MAX;
use crate::source::Source;

const ROUND_PAUSE: Duration = Duration::from_secs(15);
/// The pause after reading a site's history, for which all nodes are asked.
const SITE_PAUSE: Duration = Duration::from_millis(500);
/// The least time until the result is complete. The node with a route's traffic may just have died
/// as the leader, and the others need a few minutes to see the route fail.
const WARM_UP: Duration = Duration::from_secs(240);
/// How long a failure is kept while a node doesn't respond.
const PARTIAL_TIMEOUT: Duration = Duration::from_secs(300);

/// An Ingress and one of its hosts.
pub type SiteKey = (Key, String);

/// The routes that have had server errors in the last hour.
#[derive(Clone, Debug, Default)]
pub struct RouteSamples {
    pub sites: BTreeMap<SiteKey, Vec<RouteHistory>>,
    /// Whether a node has not responded.
    pub is_partial: bool,
}

#[derive(Clone, Debug, Default)]
pub struct RouteErrors {
    /// No list is empty.
    pub sites: BTreeMap<SiteKey, Vec<FailingRoute>>,
    /// Until this is set, `sites` may lack some.
    pub is_complete: bool,
}

impl RouteErrors {
    /// A site's failing routes. `None` if they began to fail in a deleted namespace with the same
    /// name, whose paths the present one must not see.
    pub(crate) fn of(&self, cache: &Cache, site: &SiteKey) -> Option<&[FailingRoute]> {
        let routes = self.sites.get(site)?;
        let namespace = cache.get::<Namespace>(None, site.0.namespace());
        let created = namespace.and_then(|it| it.metadata.creation_timestamp.as_ref());
        let is_inherited =
            created.is_some_and(|time| routes.iter().any(|route| route.since < time.0.as_second()));
        (!is_inherited).then_some(routes.as_slice())
    }
}

/// The recent minutes in which each site with errors was seen without replicas, or in maintenance.
#[derive(Default)]
struct Downtime(BTreeMap<SiteKey, BTreeSet<i64>>);

impl Downtime {
    fn note(&mut self, cache: &Cache, samples: &RouteSamples, now: i64) {
        self.0.retain(|_, minutes| {
            minutes.retain(|minute| now - minute <= i64::from(WINDOW_MINUTES));
            !minutes.is_empty()
        });
        for site in samples.sites.keys().filter(|site| is_down(cache, site)) {
            self.0.entry(site.clone()).or_default().insert(now);
        }
    }
}

fn is_down(cache: &Cache, (key, host): &SiteKey) -> bool {
    let Some(object) = cache.get::<Ingress>(Some(key.namespace()), &key.name) else { return true };
    let hosts = ingress::hosts_of(cache, object, HOSTS_MAX);
    let own = hosts.iter().filter(|(summary, _)| summary.host == *host);
    let mut routes = own.flat_map(|(summary, _)| &summary.routes);
    routes.any(|route| route.endpoints == Some(0))
        || ingress::closed_route_on(cache, key.namespace(), host).is_some()
}

/// Keeps `errors` current. Never returns.
pub(crate) async fn follow(source: &dyn Source, errors: &watch::Sender<RouteErrors>) {
    let began = Instant::now();
    let mut last_complete = began;
    let mut downtime = Downtime::default();
    loop {
        let has_sites = source.view().read().entries(INGRESSES, None).next().is_some();
        let samples =
            if has_sites { source.route_samples().await } else { RouteSamples::default() };
        if !samples.is_partial {
            last_complete = Instant::now();
        }
        let is_reliable = !samples.is_partial || last_complete.elapsed() >= PARTIAL_TIMEOUT;

        downtime.note(&source.view().read(), &samples, Timestamp::now().as_second() / 60);

        let last = errors.borrow().clone();
        let mut known = last.sites.clone();
        known.retain(|site, _| last.of(&source.view().read(), site).is_some());
        // A slow node must not make a problem vanish.
        let mut sites = if is_reliable { BTreeMap::new() } else { known.clone() };
        for (site, routes) in samples.sites {
            let known = known.get(&site).map_or(&[][..], Vec::as_slice);
            let down = downtime.0.entry(site.clone()).or_default();
            let failing = confirm(source, &site.1, &routes, known, down).await;
            sites.extend((!failing.is_empty()).then_some((site, failing)));
        }

        errors.send_modify(|errors| {
            errors.sites = sites;
            errors.is_complete |= is_reliable && began.elapsed() >= WARM_UP;
        });
        sleep(ROUND_PAUSE).await;
    }
}

/// The failing routes of a site. Its own history is only read if some routes appear to fail.
async fn confirm(
    source: &dyn Source,
    host: &str,
    routes: &[RouteHistory],
    known: &[FailingRoute],
    downtime: &BTreeSet<i64>,
) -> Vec<FailingRoute> {
    let failing = |outages: &PastOutages| {
        Vec::from_iter(routes.iter().filter_map(|route| {
            let since = known.iter().find(|it| it.path == route.path).map(|it| it.since);
            route.failure(since, outages)
        }))
    };
    if failing(&PastOutages::default().with_downtime(downtime)).is_empty() {
        return Vec::new();
    }

    let history = source.usage().history(Subject::Host(host.to_owned())).await;
    sleep(SITE_PAUSE).await;
    failing(&past_outages(&history.unwrap_or_default()).with_downtime(downtime))
}

fn past_outages(history: &History) -> PastOutages {
    let series = |name: &str| history.series.get(name).map_or(&[][..], Vec::as_slice);
    let minute = |position: usize| (history.start + position as i64 * i64::from(history.step)) / 60;
    let count = |rate: &Option<f32>| (rate.unwrap_or(0.0) * history.step as f32).round() as u64;

    let mut minutes = BTreeMap::<i64, Responses>::new();
    for (position, (all, failed)) in series("requests").iter().zip(series("errors")).enumerate() {
        let errors = count(failed);
        let successes = count(all).saturating_sub(errors);
        minutes.entry(minute(position)).or_default().add(Responses { successes, errors });
    }
    PastOutages::of(minutes, minute(series("requests").len()))
}

#[cfg(test)]
mod tests {
    use pontoon_model::object::Object;
    use pontoon_model::resource::NAMESPACES;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_namespace_does_not_inherit_the_failing_routes_of_a_deleted_one() {
        let mut cache = Cache::default();
        let metadata = json!({"name": "shop", "creationTimestamp": "1970-01-01T00:01:30Z"});
        let namespace = Object::from_value(NAMESPACES, json!({"metadata": metadata}), 1).unwrap();
        cache.apply(NAMESPACES, None, "shop", Some(namespace)).unwrap();
        let site = (Key::new(INGRESSES, Some("shop"), "web"), "shop.test".to_owned());

        for (since, is_shown) in [(60, false), (120, true)] {
            let route = FailingRoute {
                path: "/orders".to_owned(),
                since,
                follows_clean_minute: false,
                responses: Responses::default(),
            };
            let sites = [(site.clone(), vec![route])].into();
            let errors = RouteErrors { sites, is_complete: true };
            assert_eq!(errors.of(&cache, &site).is_some(), is_shown, "{since}");
        }
    }
}
