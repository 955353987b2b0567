//! What an object uses of the resources that quotas can limit.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container, PodSpec};
use serde_json::Value;

use crate::pod_resources::{Amounts, ONE, RequestsOrLimits};
use crate::resource::Resource;

/// What all containers must specify if a quota limits it.
const MUST_BE_SPECIFIED: [&str; 6] =
    ["cpu", "memory", "requests.cpu", "requests.memory", "limits.cpu", "limits.memory"];

/// What quotas count of the objects of a kind. Kubernetes has an evaluator for each kind.
#[derive(Clone, Copy)]
pub enum QuotaUsage {
    /// Nothing.
    Nothing,
    /// Their number, as `count/jobs.batch`.
    Number,
    /// Their number, also as the plural name alone: `configmaps`.
    NamedNumber,
    /// The same, and amounts that differ from object to object.
    Amounts(&'static QuotaAmounts),
}

/// The quota resources that only the objects of one kind use.
pub struct QuotaAmounts {
    /// Whether an object can use the quota resource with this name.
    pub include: fn(&str) -> bool,
    /// Adds what an object uses.
    pub add: fn(&Value, &mut ObjectUsage),
}

impl QuotaUsage {
    fn amounts(self) -> Option<&'static QuotaAmounts> {
        if let Self::Amounts(amounts) = self { Some(amounts) } else { None }
    }
}

impl Resource {
    /// Whether the plural name alone is a quota resource. That is so only in the core group.
    pub(crate) fn has_plain_quota_name(&self) -> bool {
        self.group.is_empty()
            && matches!(self.quota, QuotaUsage::NamedNumber | QuotaUsage::Amounts(_))
    }
}

/// What an object uses, and what decides whether a quota counts it.
#[derive(Clone, Debug, Default)]
pub struct ObjectUsage {
    /// By the names of quota resources, such as `requests.cpu`.
    pub(crate) amounts: Amounts,
    pub(crate) pod: Option<PodSpec>,
    pub(crate) is_best_effort: bool,
}

/// Whether quotas count objects of this kind.
#[must_use]
pub fn can_count(resource: &Resource) -> bool {
    resource.namespaced && !matches!(resource.quota, QuotaUsage::Nothing)
}

/// Whether an update of an object of this kind can change what it uses.
#[must_use]
pub fn changes_with_updates(resource: &Resource) -> bool {
    resource.quota.amounts().is_some()
}

/// Whether objects of this kind can use a quota resource.
pub(super) fn can_use(resource: &Resource, name: &str) -> bool {
    if let Some(counted) = name.strip_prefix("count/") {
        return counted == resource.qualified();
    }
    (resource.has_plain_quota_name() && name == resource.plural)
        || resource.quota.amounts().is_some_and(|amounts| (amounts.include)(name))
}

impl ObjectUsage {
    /// `None` for objects that no quota counts.
    #[must_use]
    pub fn of(resource: &Resource, object: &Value) -> Option<Self> {
        let is_claim = *resource == *crate::resource::PERSISTENT_VOLUME_CLAIMS;
        if !can_count(resource) || (is_claim && crate::docker_volumes::is_exempt_claim(object)) {
            return None;
        }
        let amounts = Amounts::from([(format!("count/{}", resource.qualified()), ONE)]);
        let mut usage = Self { amounts, ..Self::default() };
        // One that has ended only counts as an object.
        if resource.has_plain_quota_name() && !resource.strategy.has_ended(object) {
            usage.amounts.insert(resource.plural.to_owned(), ONE);
        }
        if let Some(amounts) = resource.quota.amounts() {
            (amounts.add)(object, &mut usage);
        }
        Some(usage)
    }

    /// Which of the limited requests and limits containers lack: `limits.cpu for: a,b`.
    pub(super) fn unspecified<'n>(&self, limited: impl Iterator<Item = &'n str>) -> Vec<String> {
        let Some(pod) = &self.pod else { return Vec::new() };
        let mut missing: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for name in limited.filter(|name| MUST_BE_SPECIFIED.contains(name)) {
            let containers = pod.containers.iter().chain(pod.init_containers.iter().flatten());
            for container in containers.filter(|container| !specifies(container, name)) {
                missing.entry(name).or_default().insert(&container.name);
            }
        }
        let describe = |(name, containers): (&str, BTreeSet<&str>)| {
            let containers: Vec<&str> = containers.into_iter().collect();
            format!("{name} for: {}", containers.join(","))
        };
        missing.into_iter().map(describe).collect()
    }
}

/// Whether a container has the request or limit of a quota resource.
fn specifies(container: &Container, name: &str) -> bool {
    let (list, resource) = match name.split_once('.') {
        Some(("limits", resource)) => (RequestsOrLimits::Limits, resource),
        Some((_, resource)) => (RequestsOrLimits::Requests, resource),
        None => (RequestsOrLimits::Requests, name),
    };
    let amounts = container.resources.as_ref().and_then(|resources| list.of(resources));
    amounts.is_some_and(|amounts| amounts.contains_key(resource))
}
