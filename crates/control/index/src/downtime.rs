//! When a stack's sites were down on purpose. Their errors from that time are no failures.

use std::ops::Range;

use pontoon_cache::{Cache, Key};
use pontoon_model::resource::STACKS;
use pontoon_model::stack::StackName;
use pontoon_stack_types::Stack;

use crate::release::Release;

/// More than a stack usually keeps.
const DEPLOYMENTS_MAX: usize = 20;

/// The times in which a stack was stopped or in maintenance mode, in seconds since 1970.
#[must_use]
pub fn planned_downtime(cache: &Cache, stack: &StackName) -> Vec<Range<i64>> {
    let namespace = Some(stack.namespace.as_str());
    let latest = cache.get::<Stack>(namespace, &stack.name).map_or(0, |it| it.status.latest);
    let key = Key::new(STACKS, namespace, &stack.name);
    let numbers = (1..=latest).rev().take(DEPLOYMENTS_MAX);
    periods(numbers.filter_map(|number| Release::of(cache, &key, number)))
}

/// `releases` has the newest first. A period lasts until a deployment has opened the sites again.
fn periods(releases: impl Iterator<Item = Release>) -> Vec<Range<i64>> {
    let mut periods = Vec::new();
    let mut end = i64::MAX;
    for release in releases {
        match (release.at, release.succeeded_at) {
            (Some(began), Some(_)) if release.closes_sites => periods.push(began..end),
            (_, Some(succeeded)) => end = succeeded,
            _ => {}
        }
    }
    periods
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downtime_lasts_until_a_start_has_succeeded() {
        let release = |at: i64, has_succeeded: bool, closes_sites: bool| {
            let mut release = Release::default();
            release.at = Some(at);
            release.succeeded_at = has_succeeded.then_some(at + 5);
            release.closes_sites = closes_sites;
            release
        };
        let history = [
            release(10, true, false),
            release(20, true, true),
            release(30, false, false),
            release(40, true, false),
            release(50, true, true),
        ];
        assert_eq!(periods(history.into_iter().rev()), [50..i64::MAX, 20..45]);
    }
}
