//! The sites that were live when the cluster was upgraded. They are exempt from the rules that
//! could close them or end their certificates: Traefik's static configuration, and the rule about
//! wildcards that cover other namespaces.
//!
//! A migration records the time of the newest site. Until then, all sites are exempt. A rule that
//! is written after the upgrade applies to these sites too.

use jiff::Timestamp;
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_cache::{Cache, CacheChange, CachedObject};
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::resource::NAMESPACES;
use pontoon_routes::ingress::{References, age, age_on};

/// On the namespace `kube-system`: the time of the newest exempt site, or [`NO_SITES`].
pub const ANNOTATION: &str = "pontoon.io/sites-exempt-until";
/// Beside it: the store's revision at the upgrade.
pub const REVISION_ANNOTATION: &str = "pontoon.io/sites-exempt-revision";
const NO_SITES: &str = "none";

/// The value of [`ANNOTATION`] for a cluster that has these Ingresses.
#[must_use]
pub fn record(ingresses: impl Iterator<Item = Ingress>) -> String {
    let last_host_added = |ingress: Ingress| {
        let hosts = References::of(&ingress).hosts;
        let added = hosts.keys().filter_map(|host| age_on(&ingress, host).0).max();
        added.or(age(&ingress).0)
    };
    let newest = ingresses.filter_map(last_host_added).max();
    newest.map_or(NO_SITES.to_owned(), |time| time.to_string())
}

/// Whether a site that exists since this time is exempt.
pub(crate) fn is_exempt(cache: &Cache, since: Option<Timestamp>) -> bool {
    let record = cache.setting_annotations().and_then(|all| all.get(ANNOTATION));
    record.is_none_or(|record| {
        record.parse::<Timestamp>().is_ok_and(|newest| since.is_some_and(|since| since <= newest))
    })
}

/// Whether an object with a rule was written after the upgrade, so that no site is exempt from it.
pub(crate) fn is_new_rule(cache: &Cache, rule: &CachedObject) -> bool {
    let record = cache.setting_annotations().and_then(|all| all.get(REVISION_ANNOTATION));
    let revision = record.and_then(|text| text.parse::<u64>().ok());
    revision.is_some_and(|revision| rule.meta().resource_version > revision)
}

/// Whether a change may alter [`is_exempt`].
pub(crate) fn is_changed_by(change: &CacheChange) -> bool {
    if !change.key.is(NAMESPACES) || change.key.name != NAMESPACE_SYSTEM {
        return false;
    }
    let [old, new] = [&change.old, &change.new]
        .map(|state| state.as_ref().and_then(|entry| entry.meta().annotations.get(ANNOTATION)));
    old != new
}
