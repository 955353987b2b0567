//! Finds the pod of a database, and identifies the data that it runs on. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use pontoon_cache::Cache;
use pontoon_compose::databases::service_name;
use pontoon_controllers::volumes::claims_used_by;
use pontoon_docker_types::names::object_name;
use pontoon_model::names::{ANNOTATION_RESTORED_AT, LABEL_DOCKER_SERVICE};
use pontoon_model::pod_state::PodExt;
use pontoon_model::stack::StackName;

use super::pair::primary_service;
use crate::shared::workloads::present_spec;

/// The pods of a stack's service, also after the service was removed.
pub(crate) fn pods(stack: &StackName, service: &str, cache: &Cache) -> Vec<Arc<Pod>> {
    let workload = object_name(&service_name(&stack.name, service));
    let labels = BTreeMap::from([(LABEL_DOCKER_SERVICE.to_owned(), workload)]);
    cache.pods_labelled(&stack.namespace, &labels).cloned().collect()
}

/// Whether a replaced pod of a service is still running.
pub(crate) fn is_stopping(stack: &StackName, service: &str, cache: &Cache) -> bool {
    pods(stack, service, cache).iter().any(|pod| pod.is_terminating() && pod.may_run())
}

pub(crate) struct RunningServer {
    pub pod: Arc<Pod>,
    /// The volumes, and then their claims with the time of each one's last restore. A node registers
    /// a claim a moment after it has started the pod, so that part can still be missing.
    pub data: String,
}

impl RunningServer {
    /// A server that isn't ready counts too, because a health check may fail for a wrong password.
    /// Of a database with a standby, this finds the primary.
    pub(crate) fn find(stack: &StackName, service: &str, cache: &Cache) -> Option<Self> {
        let service = &primary_service(stack, service, cache);
        let pods = pods(stack, service, cache).into_iter();
        let started = pods.filter(|pod| pod.is_active() && pod.address().is_some());
        let pod = started.max_by_key(|pod| pod.is_ready())?;

        let spec = present_spec(&stack.namespace, &service_name(&stack.name, service), cache)?;
        let volumes = spec.mounts().filter(|mount| mount.is_volume() && !mount.read_only);
        let volumes = Vec::from_iter(volumes.map(|mount| mount.source.as_str())).join(",");
        let describe = |name: &String| {
            let claim = cache.get::<PersistentVolumeClaim>(Some(&stack.namespace), name)?;
            let annotations = claim.metadata.annotations.as_ref();
            let restored = annotations.and_then(|all| all.get(ANNOTATION_RESTORED_AT));
            let uid = claim.metadata.uid.as_deref()?;
            Some(format!("{uid}@{};", restored.map_or("", String::as_str)))
        };
        let claims: Option<String> = claims_used_by(cache, &pod).iter().map(describe).collect();
        Some(Self { pod, data: format!("{volumes};{}", claims.unwrap_or_default()) })
    }
}

/// Whether two values of [`RunningServer::data`] are about different data.
pub(crate) fn is_other_data(first: &str, second: &str) -> bool {
    !first.starts_with(second) && !second.starts_with(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_that_appears_late_is_no_restore() {
        assert!(!is_other_data("db;", "db;1@;"));
        for other in ["db;1@2027-01-03T14:02:00Z;", "db;2@;", "db-18;"] {
            assert!(is_other_data("db;1@;", other), "{other}");
        }
    }
}
