//! Compares MetalLB's address pools with the cluster's settings.

use std::collections::BTreeMap;

use pontoon_apiserver::{ListOptions, Objects};
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::object::Object;
use pontoon_model::resource::NAMESPACES;
use pontoon_model::settings::{
    AddressRange, DEFER_TO_METALLB, EXTERNAL_IP_RANGES, LOAD_BALANCER, LOAD_BALANCER_POOL, Setting,
    address_ranges,
};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::kinds::IP_ADDRESS_POOL;

/// The most ranges that are compared.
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
#[serde(rename_all = "camelCase")]
struct PoolSpec {
    addresses: Vec<String>,
    auto_assign: Option<bool>,
    service_allocation: Option<IgnoredAny>,
}

impl PoolSpec {
    fn of(pool: &Object) -> Option<Self> {
        Self::deserialize(&pool.value().ok()?["spec"]).ok()
    }

    /// The field that reserves the addresses for certain Services.
    fn reservation(&self) -> Option<&'static str> {
        if self.auto_assign == Some(false) {
            return Some("autoAssign");
        }
        self.service_allocation.map(|_| "serviceAllocation")
    }
}

pub(super) async fn settings(objects: &Objects) -> Option<Settings> {
    let system = objects.get_local(NAMESPACES, None, NAMESPACE_SYSTEM).await.ok()?;
    Some(system.meta.annotations.clone())
}

/// The problem of an IPAddressPool, with the value of the setting to mention.
pub(super) async fn check_pool(objects: &Objects, pool: &Object) -> Option<(PoolProblem, String)> {
    let is_installed = IP_ADDRESS_POOL.is_installed(objects).await;
    let settings = settings(objects).await?;
    let mut addresses = PoolSpec::of(pool)?.addresses;
    let (found, value) = problem(&addresses, &settings, is_installed)?;

    // The suggested command replaces the setting, so it must cover the other pools too.
    let local = ListOptions { resource_version: Some(0), ..ListOptions::default() };
    let pools = objects.list(pool.resource, None, &local).await.ok()?;
    let others = pools.items.iter().filter(|other| other.meta.name != pool.meta.name);
    addresses.extend(others.filter_map(PoolSpec::of).flat_map(|spec| spec.addresses));
    let for_all = problem(&addresses, &settings, is_installed).filter(|(same, _)| *same == found);
    Some(for_all.unwrap_or((found, value)))
}

/// The field of an IPAddressPool that reserves its addresses, if MetalLB isn't there to honor it.
pub(super) async fn ignored_reservation(objects: &Objects, pool: &Object) -> Option<String> {
    let field = PoolSpec::of(pool)?.reservation()?;
    (!IP_ADDRESS_POOL.is_installed(objects).await).then(|| field.to_owned())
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
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn two_fields_reserve_a_pool() {
        let reservation = |field: &str, value: Value| {
            PoolSpec::deserialize(&json!({"addresses": [], field: value})).unwrap().reservation()
        };
        assert_eq!(reservation("autoAssign", json!(true)), None);
        assert_eq!(reservation("autoAssign", json!(false)), Some("autoAssign"));
        let allocation = json!({"namespaces": ["shop"]});
        assert_eq!(reservation("serviceAllocation", allocation), Some("serviceAllocation"));
    }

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
