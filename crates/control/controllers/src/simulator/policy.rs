//! What the simulated API server does for disruption budgets and quotas.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, ResourceQuota};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use pontoon_cache::Key;
use pontoon_model::disruption;
use pontoon_model::names::ANNOTATION_QUOTA_COUNTED;
use pontoon_model::object::timestamp;
use pontoon_model::pod_resources::format;
use pontoon_model::pod_state::PodConditionType;
use pontoon_model::quota::{ObjectUsage, QuotaRules};
use pontoon_model::resource;
use serde_json::{Map, Value, json};

use super::api::{Conflict, InformerChanges, SimulatedApi};
use crate::{PatchedPart, Propagation};

impl SimulatedApi {
    /// Deletes the pod with this uid, whatever its budget says.
    pub(super) fn evict(
        &mut self,
        now: Timestamp,
        key: &Key,
        uid: &str,
        grace_seconds: Option<i64>,
        reason: &str,
    ) -> InformerChanges {
        let Some(pod) = self.objects.get(key).filter(|pod| pod["metadata"]["uid"] == uid) else {
            return Vec::new();
        };
        let is_forced = grace_seconds == Some(0);
        if !is_forced && !pod["metadata"]["deletionTimestamp"].is_null() {
            return Vec::new();
        }
        let is_finished =
            ["Succeeded", "Failed"].iter().any(|phase| pod["status"]["phase"] == *phase);
        let mut conditions = pod["status"]["conditions"].as_array().cloned().unwrap_or_default();
        let mut changes = Vec::new();
        let target = PodConditionType::DisruptionTarget;
        if !is_finished && conditions.iter().all(|condition| condition["type"] != target.as_str()) {
            conditions.push(json!({"type": target, "status": "True", "reason": reason}));
            let status = json!({"status": {"conditions": conditions}});
            changes = self.patch(key, PatchedPart::Status, &status).unwrap();
        }
        changes.extend(if is_forced {
            self.delete_at_once(now, key, Propagation::Background)
        } else {
            self.delete(now, key, Propagation::Background)
        });
        changes
    }

    /// Evicts a pod if its budget allows that, as `Objects::evict` does.
    pub(crate) fn try_evict(
        &mut self,
        now: Timestamp,
        key: &Key,
    ) -> Result<InformerChanges, Conflict> {
        let pod = self.objects.get(key).ok_or(Conflict)?;
        let typed: Pod = serde_json::from_value(pod.clone()).unwrap();
        let uid = typed.metadata.uid.clone().unwrap_or_default();
        let first = Key::new(resource::POD_DISRUPTION_BUDGETS, key.namespace.as_deref(), "");
        let budgets = self.objects.range(first..).take_while(|(budget, _)| {
            budget.is(resource::POD_DISRUPTION_BUDGETS) && budget.namespace == key.namespace
        });
        let budgets: Vec<PodDisruptionBudget> =
            budgets.map(|(_, budget)| serde_json::from_value(budget.clone()).unwrap()).collect();
        let budget = disruption::check(&typed, &budgets).map_err(|_| Conflict)?;
        let mut changes = Vec::new();
        if let Some(mut budget) = budget.cloned() {
            disruption::take(&mut budget, &key.name, now);
            let name = budget.metadata.name.as_deref().unwrap();
            let budget_key =
                Key::new(resource::POD_DISRUPTION_BUDGETS, key.namespace.as_deref(), name);
            changes =
                self.patch(&budget_key, PatchedPart::Status, &json!({"status": budget.status}))?;
        }
        changes.extend(self.evict(now, key, &uid, None, "EvictionByEvictionAPI"));
        Ok(changes)
    }

    /// Counts the objects of the namespace for a quota.
    pub(super) fn count_quota(
        &mut self,
        now: Timestamp,
        key: &Key,
    ) -> Result<InformerChanges, Conflict> {
        let quota = self.objects.get(key).ok_or(Conflict)?.clone();
        let typed: ResourceQuota = serde_json::from_value(quota.clone()).unwrap();
        let in_namespace = self.objects.iter().filter(|(k, _)| k.namespace == key.namespace);
        let usages = in_namespace.filter_map(|(k, object)| ObjectUsage::of(k.resource, object));
        let used = QuotaRules::of(&typed).total(usages.map(|usage| (usage, 1)));
        let used: Map<String, Value> = used
            .iter()
            .map(|(name, amount)| (name.clone(), json!(format(name, *amount))))
            .collect();
        let counted = json!({ANNOTATION_QUOTA_COUNTED: timestamp(now)});
        let mut changes =
            self.patch(key, PatchedPart::Whole, &json!({"metadata": {"annotations": counted}}))?;
        let status = json!({"hard": quota["spec"]["hard"], "used": used});
        changes.extend(self.patch(key, PatchedPart::Status, &json!({"status": status}))?);
        Ok(changes)
    }
}
