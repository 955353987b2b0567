//! ResourceQuotas. The transaction that writes an object also updates the usage, so that concurrent
//! writes cannot exceed a quota.

use futures::future::BoxFuture;
use pontoon_model::names::ANNOTATION_QUOTA_COUNTED;
use pontoon_model::object::Object;
use pontoon_model::pod_resources::{Amounts, format};
use pontoon_model::quota::{ObjectUsage, QuotaRules, can_count, changes_with_updates};
use pontoon_model::resource::{RESOURCE_QUOTAS, Resource};
use pontoon_model::status::Status;
use pontoon_store::{Compare, Put, Range, Read, Txn};
use serde_json::{Map, Value, json};

use crate::additions::TxnAdditions;
use crate::clock;
use crate::error::{object_error, read_error};
use crate::object_ref::ObjectRef;
use crate::options::{ListOptions, VersionMatch};
use crate::quota_locks::QuotaLocks;
use crate::storage::Storage;
use crate::storage::record::check_size;

/// How often a quota is counted before the conflict is returned.
const COUNT_ATTEMPTS: usize = 32;

/// What an object uses before and after a write; `None` if it does not exist.
struct UsageChange {
    old: Option<ObjectUsage>,
    new: Option<ObjectUsage>,
}

/// Charges writes to the ResourceQuotas of their namespace, and counts what is used.
#[derive(Clone, Copy)]
pub struct Quotas<'s> {
    pub(crate) storage: &'s Storage,
    pub(crate) locks: &'s QuotaLocks,
}

impl<'s> Quotas<'s> {
    /// Checks the quotas for a write that replaces the object `old` by `new`, and returns their new
    /// versions. `None` means that there is no such version. The first attempt of a write reads
    /// this member's copy of the quotas.
    pub(crate) fn charge<'a>(
        &'a self,
        target: ObjectRef<'a>,
        old: Option<&'a Object>,
        new: Option<&'a Value>,
        read: Read,
    ) -> BoxFuture<'a, Result<TxnAdditions<'s>, Status>> {
        Box::pin(async move {
            let ObjectRef { resource, namespace, .. } = target;
            let is_update = old.is_some() && new.is_some();
            let may_charge =
                if is_update { changes_with_updates(resource) } else { can_count(resource) };
            let Some(namespace) = namespace.filter(|_| may_charge) else {
                return Ok(TxnAdditions::default());
            };
            let quotas = self.storage.load_all(RESOURCE_QUOTAS, Some(namespace), read).await?;
            if quotas.objects.is_empty() {
                // An update is counted when the new quota is counted next.
                let conditions = if is_update { Vec::new() } else { vec![quotas.unchanged] };
                return Ok(TxnAdditions { conditions, ..TxnAdditions::default() });
            }
            let old = old.map(Object::value).transpose().map_err(|e| object_error(&e))?;
            if let (Some(old), Some(new)) = (&old, new)
                && !may_change_usage(old, new)
            {
                return Ok(TxnAdditions::default());
            }
            let usage = |object: &Value| ObjectUsage::of(resource, object);
            let change =
                UsageChange { old: old.as_ref().and_then(usage), new: new.and_then(usage) };
            if is_update && !change.is_counted_by(&quotas.objects)? {
                return Ok(TxnAdditions::default());
            }
            let guard = self.locks.lock(namespace).await;
            let charged = match self.charge_quotas(target, namespace, &change, read).await {
                // This member's copy may be stale.
                Err(_) if read == Read::Local => {
                    self.charge_quotas(target, namespace, &change, Read::Linearizable).await
                }
                charged => charged,
            };
            let TxnAdditions { conditions, writes, .. } = charged?;
            Ok(TxnAdditions { conditions, writes, _guard: Some(guard) })
        })
    }

    async fn charge_quotas(
        &self,
        target: ObjectRef<'_>,
        namespace: &str,
        change: &UsageChange,
        read: Read,
    ) -> Result<TxnAdditions<'static>, Status> {
        let load = |read| self.storage.load_all(RESOURCE_QUOTAS, Some(namespace), read);
        let mut quotas = load(read).await?;
        if change.new.is_some() && self.count_new(&quotas.objects).await? {
            quotas = load(Read::Linearizable).await?;
        }
        let own_key = target.resource.key(target.namespace, target.name);
        let mut additions =
            TxnAdditions { conditions: vec![quotas.unchanged], ..TxnAdditions::default() };
        for quota in quotas.objects.iter().filter(|quota| quota.key() != own_key) {
            if let Some(charged) = change.charge(target, quota)? {
                additions.replace(&charged);
            }
        }
        Ok(additions)
    }

    /// Counts the quotas whose resources were not counted yet. Returns whether there were any.
    async fn count_new(&self, quotas: &[Object]) -> Result<bool, Status> {
        let mut has_counted = false;
        for quota in quotas {
            if !rules(quota)?.is_counted() {
                let namespace = quota.meta.namespace.as_deref().unwrap_or_default();
                self.count_locked(namespace, &quota.meta.name).await?;
                has_counted = true;
            }
        }
        Ok(has_counted)
    }

    /// Counts what the objects of the namespace use of a quota, and sets the quota's status.
    ///
    /// # Errors
    /// When the store cannot be read or written, or other writes of the quota are always faster.
    pub fn count<'a>(
        &'a self,
        namespace: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let _guard = self.locks.lock(namespace).await;
            self.count_locked(namespace, name).await
        })
    }

    /// [`Quotas::count`] for a caller that holds the lock of the namespace.
    async fn count_locked(&self, namespace: &str, name: &str) -> Result<(), Status> {
        let mut read = Read::Local;
        for _ in 0..COUNT_ATTEMPTS {
            let revision = self.storage.store().revision();
            let quota = self.storage.load(RESOURCE_QUOTAS, Some(namespace), name, read).await?;
            read = Read::Linearizable;
            // The objects are read as they were when the quota was, or later.
            let revision = revision.max(quota.meta.resource_version);
            let rules = rules(&quota)?;
            let mut usages = Vec::new();
            let limited: Vec<&'static Resource> = self
                .storage
                .kinds()
                .registry()
                .stored()
                .filter(|resource| rules.limits(resource))
                .collect();
            for resource in limited {
                usages.extend(self.usages(resource, namespace, revision).await?);
            }
            let used = rules.total(usages);
            let counted = with_used(&quota, &used, Some(&clock::now()))?;
            let unchanged = Compare::unchanged(quota.key(), quota.meta.resource_version);
            let put = Put::new(quota.key(), counted.stored());
            if self.storage.commit(Txn::new().when(unchanged).then(put)).await?.succeeded {
                return Ok(());
            }
        }
        Err(Status::stale(RESOURCE_QUOTAS, name))
    }

    /// What the objects of a kind use, each with the number of objects that use the same.
    async fn usages(
        &self,
        resource: &'static Resource,
        namespace: &str,
        revision: u64,
    ) -> Result<Vec<(ObjectUsage, u64)>, Status> {
        if !changes_with_updates(resource) {
            // All objects of this kind have the same usage, so they need not be read.
            let prefix = resource.prefix(Some(namespace));
            let range = Range { count_only: true, ..Range::prefix(prefix).at(revision) };
            let response = self.storage.store().range(range, Read::Local).await;
            let count = response.map_err(|e| read_error(&e))?.count;
            let usage = ObjectUsage::of(resource, &Value::Null);
            return Ok(usage.map(|usage| (usage, count)).into_iter().collect());
        }
        let options = ListOptions {
            resource_version: Some(revision),
            resource_version_match: Some(VersionMatch::Exact),
            ..ListOptions::default()
        };
        let items = self.storage.list(resource, Some(namespace), &options).await?.items;
        let mut usages = Vec::with_capacity(items.len());
        for object in &items {
            let object = object.value().map_err(|e| object_error(&e))?;
            usages.extend(ObjectUsage::of(resource, &object).map(|usage| (usage, 1)));
        }
        Ok(usages)
    }
}

impl UsageChange {
    /// Whether one of the quotas counts a difference.
    fn is_counted_by(&self, quotas: &[Object]) -> Result<bool, Status> {
        for quota in quotas {
            let (old, new) = self.usages(&rules(quota)?);
            if old != new {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// What is used of a quota before and after the change.
    fn usages(&self, rules: &QuotaRules) -> (Amounts, Amounts) {
        let usage = |object: &Option<ObjectUsage>| {
            object.as_ref().map(|object| rules.usage(object)).unwrap_or_default()
        };
        (usage(&self.old), usage(&self.new))
    }

    /// The quota after the change; `None` if it stays as it is.
    fn charge(&self, target: ObjectRef<'_>, quota: &Object) -> Result<Option<Object>, Status> {
        let rules = rules(quota)?;
        let forbidden = |why: String| Status::forbidden(target.resource, target.name, &why);
        if let (None, Some(created)) = (&self.old, &self.new) {
            rules.check_specified(created).map_err(forbidden)?;
        }
        let (old, new) = self.usages(&rules);
        if old == new {
            return Ok(None);
        }
        let used = rules.used_after(&old, &new).map_err(forbidden)?;
        // A quota that is being counted is written, too, so that the count starts again.
        with_used(quota, &used, None).map(Some)
    }
}

/// Whether quotas may count an update. Most are reports of a pod's status, which they do not.
fn may_change_usage(old: &Value, new: &Value) -> bool {
    old["spec"] != new["spec"] || old["status"]["phase"] != new["status"]["phase"]
}

fn rules(quota: &Object) -> Result<QuotaRules, Status> {
    quota.typed().map(|quota| QuotaRules::of(&quota)).map_err(|e| object_error(&e))
}

/// The quota with what is used. `counted` is the time, if everything was counted.
fn with_used(quota: &Object, used: &Amounts, counted: Option<&str>) -> Result<Object, Status> {
    let (mut value, managed_fields) =
        quota.value_and_managed_fields().map_err(|e| object_error(&e))?;
    let amounts = used.iter().map(|(name, amount)| (name.clone(), json!(format(name, *amount))));
    value["status"]["used"] = Value::Object(amounts.collect::<Map<String, Value>>());
    if let Some(now) = counted {
        value["status"]["hard"] = value["spec"].get("hard").cloned().unwrap_or_else(|| json!({}));
        value["metadata"]["annotations"][ANNOTATION_QUOTA_COUNTED] = json!(now);
    }
    let (resource, managed_fields) = (quota.resource, managed_fields.as_deref());
    let revision = quota.meta.resource_version;
    let object = Object::with_managed_fields(resource, &value, managed_fields, revision);
    check_size(object.map_err(|e| object_error(&e))?)
}
