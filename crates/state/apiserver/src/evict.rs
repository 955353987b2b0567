//! Evicts pods. The deletion and the disruption that it takes from the pod's budget are one
//! transaction, so that two evictions never both take the last one.

use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use pontoon_admission::Operation;
use pontoon_model::conditions::ConditionStatus;
use pontoon_model::disruption;
use pontoon_model::object::Object;
use pontoon_model::pod_state::PodConditionType;
use pontoon_model::resource::{POD_DISRUPTION_BUDGETS, PODS};
use pontoon_model::status::Status;
use pontoon_store::Read;
use serde_json::json;

use crate::additions::TxnAdditions;
use crate::admission::interception::Interception;
use crate::bind::append_condition;
use crate::clock;
use crate::delete::deletion;
use crate::error::object_error;
use crate::object_ref::ObjectRef;
use crate::objects::Objects;
use crate::options::EvictOptions;
use crate::writer::{ObjectWrite, WriteOutcome};

/// Attempts before the client is asked to try again.
const ATTEMPTS: usize = 32;

impl Objects {
    /// Deletes a pod if its PodDisruptionBudget allows that. Returns its new or last state.
    /// To plugins, an eviction that overrides the budget is a deletion, as in Kubernetes.
    ///
    /// # Errors
    /// 429 when the budget does not allow the eviction now, or other writes are always faster.
    pub fn evict<'a>(
        &'a self,
        namespace: &'a str,
        name: &'a str,
        options: &'a EvictOptions,
    ) -> BoxFuture<'a, Result<Object, Status>> {
        Box::pin(async move {
            let target = ObjectRef { resource: PODS, namespace: Some(namespace), name };
            let (options, plugins) = match options.overrides_budget {
                true => (options.clone(), self.caller.intercept_deletion(target, &options.delete)),
                false => (self.admit_eviction(target, options.clone()).await?, None),
            };
            let attempt = |read| self.try_evict(target, &options, plugins.as_ref(), read);
            // This member's copy of the store may be stale.
            if plugins.is_none()
                && let Ok(Some(evicted)) = attempt(Read::Local).await
            {
                return Ok(evicted);
            }
            for _ in 1..ATTEMPTS {
                let evicted = attempt(Read::Linearizable).await?;
                if let Some(evicted) = evicted {
                    return Ok(evicted);
                }
            }
            let message = format!("other requests were faster in each of {ATTEMPTS} attempts");
            let retry_after_seconds = 1;
            Err(Status::too_many_requests(message, retry_after_seconds))
        })
    }

    /// Passes the Eviction to the plugins, which may change its options.
    async fn admit_eviction(
        &self,
        pod: ObjectRef<'_>,
        mut options: EvictOptions,
    ) -> Result<EvictOptions, Status> {
        let (subresource, operation) = ("eviction", Operation::Create);
        if self.caller.intercepts(PODS, subresource, operation) {
            let eviction = json!({"deleteOptions": options.delete.to_value()});
            let dry_run = options.delete.dry_run;
            let eviction = self.admit_subresource(pod, subresource, operation, eviction, dry_run);
            options.delete.take_mutation(&eviction.await?["deleteOptions"]);
        }
        Ok(options)
    }

    /// One attempt. Returns `None` if the pod or a budget was changed meanwhile.
    async fn try_evict(
        &self,
        pod: ObjectRef<'_>,
        options: &EvictOptions,
        plugins: Option<&Interception<'_>>,
        read: Read,
    ) -> Result<Option<Object>, Status> {
        let (namespace, name) = (pod.namespace.unwrap_or_default(), pod.name);
        let current = self.storage.load(PODS, Some(namespace), name, read).await?;
        let write = match deletion(&current, &options.delete)? {
            // A pod that has ended was not disrupted: its Job would ignore the failure.
            ObjectWrite::Put(mut value, managed_fields, allocations)
                if !PODS.strategy.has_ended(&value) =>
            {
                let condition = json!({
                    "type": PodConditionType::DisruptionTarget,
                    "status": ConditionStatus::True,
                    "reason": options.reason,
                    "message": options.message,
                    "lastTransitionTime": clock::now(),
                });
                append_condition(&mut value, condition);
                ObjectWrite::Put(value, managed_fields, allocations)
            }
            write => write,
        };
        if let Some(plugins) = plugins {
            plugins.admit_deletion(&current).await?;
        }
        let additions = self.take_disruption(&current, namespace, options, read).await?;
        let dry_run = options.delete.dry_run;
        match self.writer().write(&current, write, additions, read, dry_run).await? {
            WriteOutcome::Done(evicted) => Ok(Some(evicted)),
            WriteOutcome::Conflict | WriteOutcome::Allocated(..) => Ok(None),
        }
    }

    /// Takes a disruption from the pod's budget, if it has one.
    async fn take_disruption(
        &self,
        pod: &Object,
        namespace: &str,
        options: &EvictOptions,
        read: Read,
    ) -> Result<TxnAdditions<'static>, Status> {
        let budgets = self.storage.load_all(POD_DISRUPTION_BUDGETS, Some(namespace), read).await?;
        let typed = budgets.objects.iter().map(Object::typed::<PodDisruptionBudget>);
        let typed = typed.collect::<Result<Vec<_>, _>>().map_err(|e| object_error(&e))?;
        let pod: Pod = pod.typed().map_err(|e| object_error(&e))?;
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let mut additions =
            TxnAdditions { conditions: vec![budgets.unchanged], ..TxnAdditions::default() };
        let budget = match disruption::check(&pod, &typed) {
            Ok(budget) => budget,
            Err(_) if options.overrides_budget => None,
            Err(status) => return Err(status),
        };
        let Some(budget) = budget else { return Ok(additions) };
        let has_name = |stored: &&Object| Some(&stored.meta.name) == budget.metadata.name.as_ref();
        let Some(stored) = budgets.objects.iter().find(has_name) else { return Ok(additions) };
        let mut budget = budget.clone();
        disruption::take(&mut budget, name, Timestamp::now());
        let (mut value, managed_fields) =
            stored.value_and_managed_fields().map_err(|e| object_error(&e))?;
        value["status"] = json!(budget.status);
        let (resource, revision) = (stored.resource, stored.meta.resource_version);
        let managed_fields = managed_fields.as_deref();
        let changed = Object::with_managed_fields(resource, &value, managed_fields, revision);
        let changed = changed.map_err(|e| object_error(&e))?;
        additions.replace(&changed);
        Ok(additions)
    }
}
