//! The routes of one site, and which of them keep their own row when there are too many.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::OTHER;
use crate::paths::CountedPaths;
use crate::pattern::{DEPTH_MAX, PathPattern, parents};
use crate::series::{Minute, Series};

/// The most distinct segments after one parent. The others share the parent's wildcard.
const CHILDREN_MAX: usize = 32;
/// How far back requests count as recent.
const RECENT_MINUTES: u32 = 10;
/// A recent 5xx response counts like this many more requests.
const ERROR_WEIGHT: u64 = 10;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct SiteRoutes(BTreeMap<String, Series>);

/// Routes that keep or lose their rows together.
#[derive(Default)]
struct Candidate<'r> {
    paths: Vec<&'r str>,
    requests: u64,
    recent_score: u64,
    last_use: Option<Minute>,
}

impl SiteRoutes {
    /// Returns whether there are new routes, which may exceed the limits.
    pub(super) fn add(&mut self, at: Minute, counted: &CountedPaths) -> bool {
        let before = self.count();
        for (pattern, row) in &counted.paths {
            let path = match row.is_confirmed || self.0.contains_key(pattern) {
                true => pattern.clone(),
                false => self.fallback(pattern),
            };
            self.0.entry(path).or_default().add(at, &row.tally);
        }
        if !counted.other.is_empty() {
            self.0.entry(OTHER.to_owned()).or_default().add(at, &counted.other);
        }
        self.count() > before
    }

    /// The route for an unknown path that no response has confirmed.
    fn fallback(&self, pattern: &str) -> String {
        let mut wildcards = parents(pattern).rev().filter(|parent| *parent != "/").map(wildcard);
        wildcards.find(|path| self.0.contains_key(path)).unwrap_or_else(|| OTHER.to_owned())
    }

    /// Moves the least used children of crowded parents, such as a blog's posts, to a wildcard.
    pub(super) fn limit_children(&mut self, now: Minute) {
        for depth in 0..DEPTH_MAX {
            let mut families: BTreeMap<&str, BTreeMap<&str, Vec<&str>>> = BTreeMap::new();
            for path in self.0.keys() {
                let Some(parent) = parents(path).nth(depth) else { continue };
                let child = path[parent.len()..].split('/').next().unwrap_or_default();
                if child != "*" {
                    families.entry(parent).or_default().entry(child).or_default().push(path);
                }
            }
            families.retain(|_, children| children.len() > CHILDREN_MAX);
            let moves = Vec::from_iter(families.into_iter().map(|(parent, children)| {
                (self.least_used(children.into_values(), CHILDREN_MAX, now), wildcard(parent))
            }));
            for (paths, target) in moves {
                self.merge(&paths, target);
            }
        }
    }

    /// Moves the least used routes to [`OTHER`], so that at most `limit` are left, including it.
    pub(super) fn limit(&mut self, limit: usize, now: Minute) {
        if self.count() > limit {
            let named = self.0.keys().filter(|path| *path != OTHER);
            let groups = named.map(|path| vec![path.as_str()]);
            let paths = self.least_used(groups, limit.saturating_sub(1), now);
            self.merge(&paths, OTHER.to_owned());
        }
    }

    /// The paths of all but `kept` groups. Most places go to the busiest groups of the week. A
    /// quarter goes to the busiest of the last minutes, so that a new route can build up a history.
    fn least_used<'r>(
        &self,
        groups: impl Iterator<Item = Vec<&'r str>>,
        kept: usize,
        now: Minute,
    ) -> Vec<String> {
        let mut candidates = Vec::from_iter(groups.map(|paths| self.candidate(paths, now)));
        candidates.sort_by_key(|candidate| Reverse(candidate.requests));
        let by_week = (kept - kept / 4).min(candidates.len());
        candidates[by_week..].sort_by_key(|one| Reverse((one.recent_score, one.last_use)));
        let losers = candidates.into_iter().skip(kept);
        losers.flat_map(|candidate| candidate.paths).map(str::to_owned).collect()
    }

    fn candidate<'r>(&self, paths: Vec<&'r str>, now: Minute) -> Candidate<'r> {
        let mut candidate = Candidate::default();
        let all_series = paths.iter().filter_map(|path| self.0.get(*path));
        for (start, tally) in all_series.flat_map(|series| series.since(0)) {
            candidate.requests += tally.requests();
            candidate.last_use = candidate.last_use.max(Some(start));
            if now.saturating_sub(start) <= RECENT_MINUTES {
                candidate.recent_score += tally.requests() + ERROR_WEIGHT * tally.server_errors;
            }
        }
        Candidate { paths, ..candidate }
    }

    fn merge(&mut self, paths: &[String], target: String) {
        let mut merged = self.0.remove(&target).unwrap_or_default();
        for series in paths.iter().filter_map(|path| self.0.remove(path)) {
            merged.absorb(&series);
        }
        self.0.insert(target, merged);
    }

    pub(super) fn age(&mut self, now: Minute) {
        self.0.values_mut().for_each(|series| series.age(now));
        self.0.retain(|_, series| series.last_start().is_some());
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    pub(super) fn last_use(&self) -> Option<Minute> {
        self.0.values().filter_map(Series::last_start).max()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &Series)> {
        self.0.iter().map(|(path, series)| (path.as_str(), series))
    }
}

fn wildcard(parent: &str) -> String {
    PathPattern::below(parent).as_str().to_owned()
}
