//! Compares MetalLB's address pools with the cluster's settings.

use std::collections::BTreeMap;

use pontoon_apiserver::Objects;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::object::Object;
use pontoon_model::resource::NAMESPACES;
use pontoon_model::settings::{
    AddressRange, DEFER_TO_METALLB, EXTERNAL_IP_RANGES, LOAD_BALANCER, LOAD_BALANCER_POOL, Setting,
    address_ranges,
};
use serde::Deserialize;

use super::kinds::IP_ADDRESS_POOL;

/// The most ranges of a pool that are compared.
const RANGES_MAX: usize = 16;

/// The annotations of `kube-system`.
pub(super) type Settings = BTreeMap<String, String>;

/// Why Services won't work at the addresses of an IPAddressPool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PoolProblem {
    /// Pontoon assigns addresses, and its pool lacks these.
    Unused,
    /// MetalLB assigns them, but nodes don't serve them.
    NotForwarded,
    /// MetalLB assigns them, but they are in Pontoon's pool.
    Overlaps,
}

#[derive(Deserialize)]
struct PoolSpec {
    addresses: Vec<String>,
}

pub(super) async fn settings(objects: &Objects) -> Option<Settings> {
    let system = objects.get_local(NAMESPACES, None, NAMESPACE_SYSTEM).await.ok()?;
    Some(system.meta.annotations.clone())
}

/// The problem of an IPAddressPool, with the value of the setting to mention.
pub(super) async fn check_pool(objects: &Objects, pool: &Object) -> Option<(PoolProblem, String)> {
    let is_installed = IP_ADDRESS_POOL.is_installed(objects).await;
    let settings = settings(objects).await?;
    let spec = PoolSpec::deserialize(&pool.value().ok()?["spec"]).ok()?;
    problem(&spec.addresses, &settings, is_installed)
}

fn problem(
    addresses: &[String],
    settings: &Settings,
    is_installed: bool,
) -> Option<(PoolProblem, String)> {
    let ranges = addresses.iter().take(RANGES_MAX).filter_map(|text| address_ranges(text)?.pop());
    let ranges = Vec::from_iter(ranges.filter(|range| range.start().is_ipv4()));
    let with_ranges = |setting: Setting| widened(setting.ranges(Some(settings)), &ranges);
    let is_on = |setting: Setting| setting.is_on(Some(settings));

    if !is_installed && ranges.is_empty() {
        return Some((PoolProblem::Unused, "FIRST-LAST".to_owned()));
    }
    if !is_installed {
        return Some((PoolProblem::Unused, with_ranges(LOAD_BALANCER_POOL)?));
    }
    // MetalLB may still serve a class of its own.
    if is_on(LOAD_BALANCER) && !is_on(DEFER_TO_METALLB) {
        with_ranges(EXTERNAL_IP_RANGES)?;
        return Some((PoolProblem::Unused, with_ranges(LOAD_BALANCER_POOL)?));
    }
    let own = LOAD_BALANCER_POOL.ranges(Some(settings));
    let overlaps =
        |a: &AddressRange| ranges.iter().any(|b| a.start() <= b.end() && b.start() <= a.end());
    if own.iter().any(overlaps) {
        return Some((PoolProblem::Overlaps, text(&own)));
    }
    Some((PoolProblem::NotForwarded, with_ranges(EXTERNAL_IP_RANGES)?))
}

/// The value of a setting that has `present` and `wanted`; `None` if `present` is enough.
pub(super) fn widened(mut present: Vec<AddressRange>, wanted: &[AddressRange]) -> Option<String> {
    let before = present.len();
    for range in wanted {
        if !present.iter().any(|one| one.contains(range.start()) && one.contains(range.end())) {
            present.push(range.clone());
        }
    }
    (present.len() > before).then(|| text(&present))
}

fn text(ranges: &[AddressRange]) -> String {
    let one = |range: &AddressRange| match range.start() == range.end() {
        true => range.start().to_string(),
        false => format!("{}-{}", range.start(), range.end()),
    };
    ranges.iter().map(one).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_must_be_in_the_setting_of_whoever_assigns_addresses() {
        let check = |is_installed: bool, setting: Setting, value: &str| {
            let addresses = ["192.0.2.8/29".to_owned(), "2001:db8::/120".to_owned()];
            let settings = Settings::from([(setting.annotation(), value.to_owned())]);
            let found = problem(&addresses, &settings, is_installed);
            found.map(|(problem, value)| format!("{problem:?} {value}")).unwrap_or_default()
        };
        let (pool, external) = (LOAD_BALANCER_POOL, EXTERNAL_IP_RANGES);
        assert_eq!(check(false, pool, "192.0.2.1"), "Unused 192.0.2.1,192.0.2.8-192.0.2.15");
        assert_eq!(check(false, pool, "192.0.2.0/24"), "");
        assert_eq!(check(true, pool, "192.0.2.1"), "NotForwarded 192.0.2.8-192.0.2.15");
        assert_eq!(check(true, pool, "192.0.2.9"), "Overlaps 192.0.2.9");
        assert_eq!(check(true, external, "192.0.2.0/24"), "");
        assert_eq!(check(true, DEFER_TO_METALLB, "false"), "Unused 192.0.2.8-192.0.2.15");
    }
}
