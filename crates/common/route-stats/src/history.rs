//! A node's requests of the last week, by site and route, in bounded memory.

mod routes;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::paths::{CountedPaths, Site};
use crate::series::{Minute, Series, minute_of};
use routes::SiteRoutes;

/// The most sites on a node. Beyond that, the site that has been idle for longest is forgotten.
const SITES_MAX: usize = 1_000;
/// The most routes of one site, and of all sites together.
const SITE_ROUTES_MAX: usize = 150;
const ROUTES_MAX: usize = 2_000;

/// The path of the route for requests that have no route of their own.
pub const OTHER: &str = "(other)";

/// Its serialized form is stored on disk.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RouteHistory {
    sites: BTreeMap<Site, SiteRoutes>,
    aged_at: Minute,
}

impl RouteHistory {
    /// Adds requests that were served at the second `at`, which is `now` or earlier.
    pub fn add(&mut self, now: i64, at: i64, counts: &[(Site, CountedPaths)]) {
        for (site, counted) in counts {
            let routes = self.sites.entry(site.clone()).or_default();
            if routes.add(minute_of(at), counted) {
                routes.limit_children(minute_of(now));
                routes.limit(SITE_ROUTES_MAX, minute_of(now));
            }
        }
        self.age(now);
        self.limit_sites();
        self.limit_routes(minute_of(now));
    }

    /// Lowers the resolution of older requests, and forgets those older than a week.
    pub fn age(&mut self, now: i64) {
        let now = minute_of(now);
        if std::mem::replace(&mut self.aged_at, now) != now {
            self.sites.values_mut().for_each(|routes| routes.age(now));
            self.sites.retain(|_, routes| routes.count() > 0);
        }
    }

    #[must_use]
    pub fn route_count(&self) -> usize {
        self.sites.values().map(SiteRoutes::count).sum()
    }

    pub(crate) fn routes(&self) -> impl Iterator<Item = (&Site, &str, &Series)> {
        self.sites.iter().flat_map(|(site, routes)| {
            routes.iter().map(move |(path, series)| (site, path, series))
        })
    }

    fn limit_sites(&mut self) {
        let excess = self.sites.len().saturating_sub(SITES_MAX);
        if excess == 0 {
            return;
        }
        let mut by_last_use = Vec::from_iter(
            self.sites.iter().map(|(site, routes)| (routes.last_use(), site.clone())),
        );
        by_last_use.sort_unstable();
        for (_, site) in &by_last_use[..excess] {
            self.sites.remove(site);
        }
    }

    /// Takes routes from the sites that have the most, so that one tenant can't displace another.
    fn limit_routes(&mut self, now: Minute) {
        if self.route_count() <= ROUTES_MAX {
            return;
        }
        let fits = |share: &usize| {
            let counts = self.sites.values().map(|routes| routes.count().min(*share));
            counts.sum::<usize>() <= ROUTES_MAX
        };
        let share = (1..SITE_ROUTES_MAX).rfind(fits).unwrap_or(1);
        self.sites.values_mut().for_each(|routes| routes.limit(share, now));
    }
}
