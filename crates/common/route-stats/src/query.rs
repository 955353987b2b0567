//! What a manager asks a node about its history, and the node's answers.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::history::RouteHistory;
use crate::paths::Site;
use crate::series::{Minute, RESOLUTIONS, minute_of};
use crate::tally::Tally;

/// The longest period that nodes keep.
pub const PERIOD_SECONDS_MAX: u32 = RESOLUTIONS[2].period * 60;

/// The requests that a user asked for and is allowed to see.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Scope {
    /// Each namespace with its first visible second. Earlier, its name may have been another team's.
    pub namespaces: BTreeMap<String, i64>,
    /// `None` for all Ingresses in these namespaces.
    pub ingresses: Option<BTreeSet<String>>,
}

impl Scope {
    /// The first visible second of an Ingress. `None` if it's outside the scope.
    #[must_use]
    pub fn visible_since(&self, ingress: &str) -> Option<i64> {
        let (namespace, _) = ingress.split_once('/')?;
        let is_listed = self.ingresses.as_ref().is_none_or(|all| all.contains(ingress));
        self.namespaces.get(namespace).copied().filter(|_| is_listed)
    }
}

/// Consecutive steps. The last one contains the present.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window {
    start: Minute,
    step_minutes: u32,
    steps: u16,
}

impl Window {
    /// Covers a period up to the second `now`, with the shortest step that nodes keep for it and
    /// that divides it into at most `steps_max` steps. The step in progress comes on top.
    #[must_use]
    pub fn covering(now: i64, period_seconds: u32, steps_max: u16) -> Self {
        let period = period_seconds.clamp(1, PERIOD_SECONDS_MAX).div_ceil(60);
        let resolution = RESOLUTIONS.iter().find(|one| period <= one.period);
        let stored_step = resolution.expect("the period was clamped").step;
        let step_minutes = stored_step * period.div_ceil(stored_step * u32::from(steps_max.max(1)));
        let first = minute_of(now).saturating_sub(period) / step_minutes;
        let steps = minute_of(now) / step_minutes - first + 1;
        let steps = u16::try_from(steps).unwrap_or(u16::MAX);
        Self { start: first * step_minutes, step_minutes, steps }
    }

    /// The last minutes, including the current one. At most an hour.
    #[must_use]
    pub fn of_minutes(now: i64, minutes: u32) -> Self {
        let minutes = minutes.clamp(1, RESOLUTIONS[0].period);
        let start = minute_of(now).saturating_sub(minutes - 1);
        Self { start, step_minutes: 1, steps: minutes as u16 }
    }

    #[must_use]
    pub fn start_second(self) -> i64 {
        i64::from(self.start) * 60
    }

    #[must_use]
    pub fn step_seconds(self) -> u32 {
        self.step_minutes.saturating_mul(60)
    }

    #[must_use]
    pub fn steps(self) -> usize {
        self.steps.into()
    }

    /// A node's clock may be a little ahead, so later minutes count for the last step.
    fn index_of(self, minute: Minute) -> u16 {
        let index = minute.saturating_sub(self.start) / self.step_minutes.max(1);
        u16::try_from(index).unwrap_or(u16::MAX).min(self.steps.saturating_sub(1))
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StatsQuery {
    pub scope: Scope,
    pub window: Window,
    pub host: Option<String>,
    pub path: Option<String>,
    /// Whether each Ingress gets its own [`Stats`].
    pub is_per_ingress: bool,
}

/// The requests of an Ingress, or of a whole scope.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Stats {
    /// The steps that had requests, by their index in the window.
    pub steps: BTreeMap<u16, Tally>,
    /// By host and path pattern.
    pub routes: BTreeMap<String, BTreeMap<String, Tally>>,
}

impl Stats {
    pub fn add(&mut self, other: Self) {
        for (index, tally) in other.steps {
            self.steps.entry(index).or_default().add(&tally);
        }
        for (host, paths) in other.routes {
            let own = self.routes.entry(host).or_default();
            paths.into_iter().for_each(|(path, tally)| own.entry(path).or_default().add(&tally));
        }
    }
}

/// A site and a path pattern.
pub type RouteKey = (Site, String);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FailureQuery {
    pub window: Window,
    /// `None` for the routes that had a 5xx response in the window.
    pub routes: Option<BTreeSet<RouteKey>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RouteFailures {
    pub route: RouteKey,
    /// The index of a step, with its requests, 4xx responses and 5xx responses.
    pub steps: Vec<(u16, [u64; 3])>,
    /// The responses below 400 from before the window.
    pub earlier_successes: u64,
}

impl RouteHistory {
    /// The result is by Ingress, or has a single entry with an empty key.
    #[must_use]
    pub fn stats(&self, query: &StatsQuery) -> BTreeMap<String, Stats> {
        let mut result = BTreeMap::<String, Stats>::new();
        for (site, path, series) in self.routes() {
            let Some(visible_since) = query.scope.visible_since(&site.ingress) else { continue };
            let first = minute_of(visible_since.saturating_add(59)).max(query.window.start);
            let is_wanted = query.host.as_ref().is_none_or(|host| *host == site.host)
                && query.path.as_ref().is_none_or(|wanted| wanted == path);
            if !is_wanted || series.last_start() < Some(first) {
                continue;
            }
            let key = if query.is_per_ingress { site.ingress.clone() } else { String::new() };
            let Stats { steps, routes } = result.entry(key).or_default();
            let paths = routes.entry(site.host.clone()).or_default();
            let total = paths.entry(path.to_owned()).or_default();
            for (start, tally) in series.since(first) {
                steps.entry(query.window.index_of(start)).or_default().add(&tally);
                total.add(&tally);
            }
        }
        result
    }

    #[must_use]
    pub fn failures(&self, FailureQuery { window, routes }: &FailureQuery) -> Vec<RouteFailures> {
        let mut result = Vec::new();
        for (site, path, series) in self.routes() {
            let route = || (site.clone(), path.to_owned());
            let is_wanted = match routes {
                Some(routes) => routes.contains(&route()),
                None => series.since(window.start).any(|(_, tally)| tally.server_errors > 0),
            };
            if !is_wanted {
                continue;
            }
            let steps = series.since(window.start).map(|(start, tally)| {
                let counts = [tally.requests(), tally.client_errors, tally.server_errors];
                (window.index_of(start), counts)
            });
            let earlier = series.since(0).take_while(|(start, _)| *start < window.start);
            let earlier_successes = earlier.map(|(_, tally)| tally.successes()).sum();
            result.push(RouteFailures {
                route: route(),
                steps: steps.collect(),
                earlier_successes,
            });
        }
        result
    }
}
