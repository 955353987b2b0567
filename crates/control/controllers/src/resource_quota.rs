//! The resource quota controller: plans the recount of new and changed quotas, and periodically of
//! all others. In between, each write of an object updates the usage of its quotas.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::ResourceQuota;
use pontoon_cache::{Cache, CacheChange, Key, time};
use pontoon_model::names::ANNOTATION_QUOTA_COUNTED;
use pontoon_model::quota::QuotaRules;

use crate::plan::{Plan, PlanAction};

/// The interval between recounts.
const COUNT_INTERVAL: SignedDuration = SignedDuration::from_hours(1);

pub(crate) fn keys(change: &CacheChange, _cache: &Cache) -> Vec<Key> {
    if change.new.is_some() { vec![change.key.clone()] } else { Vec::new() }
}

pub(crate) fn reconcile(now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let Some(quota) = cache.get::<ResourceQuota>(key.namespace.as_deref(), &key.name) else {
        return plan;
    };
    let annotations = quota.metadata.annotations.as_ref();
    let counted = annotations.and_then(|annotations| annotations.get(ANNOTATION_QUOTA_COUNTED));
    let counted: Option<Timestamp> = counted.and_then(|time| time.parse().ok());
    let is_recent = counted.is_some_and(|at| time::age(at, now) < COUNT_INTERVAL);
    let hard = quota.spec.as_ref().and_then(|spec| spec.hard.clone()).unwrap_or_default();
    let shown = quota.status.as_ref().and_then(|status| status.hard.clone()).unwrap_or_default();
    if !is_recent || hard != shown || !QuotaRules::of(quota).is_counted() {
        plan.push(PlanAction::CountQuota { key: key.clone() });
    }
    plan
}
