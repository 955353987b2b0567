//! A minimal API server: unique names, conditional writes, finalizers and grace periods.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pontoon_cache::Key;
use pontoon_model::object::{Object, timestamp};
use pontoon_model::resource::{self, Resource};
use serde_json::{Value, json};

use crate::plan::{Absent, ObjectPatch, PatchedPart, PlanAction, Propagation};

/// The changes that informers have to deliver; `None` if the object was removed.
pub(crate) type InformerChanges = Vec<(Key, Option<Object>)>;

/// A rejected write: the object has changed or does not exist, or its namespace is not active.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Conflict;

/// The simulated API server with its objects.
#[derive(Clone, Default)]
pub(crate) struct SimulatedApi {
    pub(crate) objects: BTreeMap<Key, Value>,
    pub(crate) revision: u64,
    /// The reasons and messages of all Events.
    pub(crate) events: Vec<(String, String)>,
    /// The number of objects of each resource that were ever created.
    pub(crate) created: BTreeMap<&'static str, usize>,
}

impl SimulatedApi {
    pub(crate) fn pods(&self) -> impl Iterator<Item = (&Key, &Value)> {
        self.list(resource::PODS)
    }

    /// All objects of a resource.
    pub(crate) fn list(&self, resource: &'static Resource) -> impl Iterator<Item = (&Key, &Value)> {
        let first = Key::new(resource, None, "");
        self.objects.range(first..).take_while(|(key, _)| key.is(resource))
    }

    /// Carries out an action of a plan. If there is nothing to do, it returns no changes.
    pub(crate) fn carry_out(
        &mut self,
        now: Timestamp,
        action: &PlanAction,
    ) -> Result<InformerChanges, Conflict> {
        match action {
            PlanAction::Create { resource, namespace, body } => {
                let name = body["metadata"]["name"].as_str().unwrap();
                let key = Key::new(resource, namespace.as_deref(), name);
                if self.objects.contains_key(&key) || self.is_terminating_namespace(key.namespace())
                {
                    return Ok(Vec::new());
                }
                self.create(now, resource, namespace.as_deref(), body.clone())
            }
            PlanAction::Update { key, body } => self.update(key, body),
            PlanAction::Patch { key, sub, patch } => self.patch(key, *sub, patch),
            PlanAction::PatchTogether(patches) => self.patch_together(patches),
            PlanAction::IssueToken { key, patch, .. } | PlanAction::Relocate { key, patch } => {
                self.patch(key, PatchedPart::Whole, patch)
            }
            PlanAction::Delete { key, uid, grace_seconds, propagation, only_if_absent } => {
                let must_be_kept = only_if_absent.iter().any(|absent| self.exists(absent));
                let is_same_uid =
                    self.objects.get(key).is_some_and(|o| o["metadata"]["uid"] == **uid);
                if must_be_kept || !is_same_uid {
                    return Ok(Vec::new());
                }
                let default = key.resource.orphans_by_default.then_some(Propagation::Orphan);
                let propagation = propagation.or(default).unwrap_or(Propagation::Background);
                Ok(match grace_seconds {
                    Some(0) => self.delete_at_once(now, key, propagation),
                    _ => self.delete(now, key, propagation),
                })
            }
            PlanAction::DeleteFenced { key, uid, node, node_version } => {
                if !self.has_version(node, &json!(node_version.to_string())) {
                    return Err(Conflict);
                }
                let is_same_uid =
                    self.objects.get(key).is_some_and(|o| o["metadata"]["uid"] == **uid);
                Ok(match is_same_uid {
                    true => self.delete_at_once(now, key, Propagation::Background),
                    false => Vec::new(),
                })
            }
            PlanAction::CheckAbsent(absent) if self.exists(absent) => Err(Conflict),
            PlanAction::CheckUnchanged { key, resource_version }
                if !self.has_version(key, &json!(resource_version.to_string())) =>
            {
                Err(Conflict)
            }
            // The simulated manager loads time zones itself.
            PlanAction::CheckAbsent(_)
            | PlanAction::CheckNoObjects { .. }
            | PlanAction::CheckUnchanged { .. }
            | PlanAction::LoadTimeZone { .. } => Ok(Vec::new()),
            PlanAction::Evict { key, uid, grace_seconds, reason, .. } => {
                Ok(self.evict(now, key, uid, *grace_seconds, reason))
            }
            PlanAction::CountQuota { key } => self.count_quota(now, key),
            PlanAction::DeleteAll { namespace } => {
                let all = self.objects.keys();
                let is_in_namespace = |k: &&Key| k.namespace.as_ref() == Some(namespace);
                let keys: Vec<Key> = all.filter(is_in_namespace).cloned().collect();
                let mut changes = Vec::new();
                for key in keys {
                    changes.extend(self.delete(now, &key, Propagation::Background));
                }
                Ok(changes)
            }
            PlanAction::Event { reason, message, .. } => {
                self.events.push(((*reason).to_owned(), message.clone()));
                Ok(Vec::new())
            }
        }
    }

    fn exists(&self, absent: &Absent) -> bool {
        self.objects.get(&absent.key).is_some_and(|object| {
            absent.uid.as_ref().is_none_or(|uid| object["metadata"]["uid"] == **uid)
        })
    }

    fn has_version(&self, key: &Key, resource_version: &Value) -> bool {
        let object = self.objects.get(key);
        object.is_some_and(|object| object["metadata"]["resourceVersion"] == *resource_version)
    }

    /// Applies all patches, or none if an object has changed.
    fn patch_together(&mut self, patches: &[ObjectPatch]) -> Result<InformerChanges, Conflict> {
        let is_current = |patch: &ObjectPatch| {
            self.has_version(&patch.key, &patch.patch["metadata"]["resourceVersion"])
        };
        if !patches.iter().all(is_current) {
            return Err(Conflict);
        }
        let mut changes = Vec::new();
        for ObjectPatch { key, sub, patch } in patches {
            changes.extend(self.patch(key, *sub, patch)?);
        }
        Ok(changes)
    }

    /// Whether the namespace is terminating: creations in it are rejected and not retried.
    pub(crate) fn is_terminating_namespace(&self, namespace: &str) -> bool {
        let namespace = self.objects.get(&Key::new(resource::NAMESPACES, None, namespace));
        namespace.is_some_and(is_terminating)
    }

    pub(crate) fn create(
        &mut self,
        now: Timestamp,
        resource: &'static Resource,
        namespace: Option<&str>,
        mut body: Value,
    ) -> Result<InformerChanges, Conflict> {
        if let Some(namespace) = namespace {
            let namespace_key = Key::new(resource::NAMESPACES, None, namespace);
            if !self.objects.contains_key(&namespace_key)
                || self.is_terminating_namespace(namespace)
            {
                return Err(Conflict);
            }
            body["metadata"]["namespace"] = json!(namespace);
        }
        let name = body["metadata"]["name"].as_str().unwrap().to_owned();
        body["metadata"]["uid"] = json!(format!("uid-{}", self.revision + 1));
        body["metadata"]["creationTimestamp"] = json!(timestamp(now));
        body["metadata"]["generation"] = json!(1);
        if [resource::JOBS, resource::CRON_JOBS].contains(&resource) {
            // Their controllers need the defaults, and the selector that is generated.
            resource.strategy.set_defaults(&mut body);
            resource.strategy.prepare_for_create(&mut body);
        }
        *self.created.entry(resource.plural).or_default() += 1;
        Ok(self.write(Key::new(resource, namespace, &name), body))
    }

    fn update(&mut self, key: &Key, body: &Value) -> Result<InformerChanges, Conflict> {
        let current = self.objects.get(key).ok_or(Conflict)?;
        if body["metadata"]["resourceVersion"] != current["metadata"]["resourceVersion"] {
            return Err(Conflict);
        }
        Ok(self.write(key.clone(), body.clone()))
    }

    pub(crate) fn patch(
        &mut self,
        key: &Key,
        sub: PatchedPart,
        patch: &Value,
    ) -> Result<InformerChanges, Conflict> {
        let current = self.objects.get(key).ok_or(Conflict)?;
        // Only the patches of controllers name the version that they were made for.
        let version = &patch["metadata"]["resourceVersion"];
        if !version.is_null() && *version != current["metadata"]["resourceVersion"] {
            return Err(Conflict);
        }
        let mut changed = current.clone();
        if sub == PatchedPart::Status {
            merge(&mut changed["status"], &patch["status"]);
        } else {
            let mut patch = patch.clone();
            if sub != PatchedPart::StatusAndMetadata {
                patch.as_object_mut().unwrap().remove("status");
            }
            merge(&mut changed, &patch);
            if changed["spec"] != current["spec"] {
                let generation = current["metadata"]["generation"].as_i64().unwrap();
                changed["metadata"]["generation"] = json!(generation + 1);
            }
        }
        // A terminating pod is removed by its node, not by a patch, unless it was deleted by force.
        let is_force_deleted = changed["metadata"]["deletionGracePeriodSeconds"] == 0;
        Ok(if key.is(resource::PODS) && !is_force_deleted {
            self.write(key.clone(), changed)
        } else {
            self.write_or_remove(key, changed)
        })
    }

    pub(crate) fn bind(&mut self, key: &Key, node: &str) -> InformerChanges {
        self.patch(key, PatchedPart::Whole, &json!({"spec": {"nodeName": node}}))
            .unwrap_or_default()
    }

    /// Deletes an object. A pod on a node is only marked as terminating: its node stops it, and
    /// then deletes it at once.
    pub(crate) fn delete(
        &mut self,
        now: Timestamp,
        key: &Key,
        propagation: Propagation,
    ) -> InformerChanges {
        let Some(current) = self.objects.get(key) else { return Vec::new() };
        if !key.is(resource::PODS) || current["spec"]["nodeName"].is_null() {
            return self.delete_at_once(now, key, propagation);
        }
        if is_terminating(current) {
            return Vec::new();
        }
        let marked = mark_as_terminating(now, current, propagation);
        self.write(key.clone(), marked)
    }

    /// Deletes an object without a grace period, as soon as it has no finalizers.
    pub(crate) fn delete_at_once(
        &mut self,
        now: Timestamp,
        key: &Key,
        propagation: Propagation,
    ) -> InformerChanges {
        let Some(current) = self.objects.get(key) else { return Vec::new() };
        let mut marked = mark_as_terminating(now, current, propagation);
        marked["metadata"]["deletionGracePeriodSeconds"] = json!(0);
        // Finalizers may keep an object that was deleted before.
        if marked == *current { Vec::new() } else { self.write_or_remove(key, marked) }
    }

    /// Removes the object if it is terminating and has no finalizers, else writes it.
    fn write_or_remove(&mut self, key: &Key, object: Value) -> InformerChanges {
        let is_empty = |v: &Value| v.as_array().is_none_or(Vec::is_empty);
        let has_finalizers = !is_empty(&object["metadata"]["finalizers"])
            || (key.is(resource::NAMESPACES) && !is_empty(&object["spec"]["finalizers"]));
        if !is_terminating(&object) || has_finalizers {
            return self.write(key.clone(), object);
        }
        self.objects.remove(key);
        self.revision += 1;
        vec![(key.clone(), None)]
    }

    fn write(&mut self, key: Key, mut object: Value) -> InformerChanges {
        self.revision += 1;
        object["metadata"]["resourceVersion"] = json!(self.revision.to_string());
        let stored = Object::from_value(key.resource, object.clone(), self.revision).unwrap();
        self.objects.insert(key.clone(), object);
        vec![(key, Some(stored))]
    }
}

fn is_terminating(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

/// The object with a deletion timestamp, and the finalizer of the propagation policy.
fn mark_as_terminating(now: Timestamp, object: &Value, propagation: Propagation) -> Value {
    let mut marked = object.clone();
    let finalizer = match propagation {
        Propagation::Background => None,
        Propagation::Foreground => Some("foregroundDeletion"),
        Propagation::Orphan => Some("orphan"),
    };
    if let Some(finalizer) = finalizer {
        let finalizers = &mut marked["metadata"]["finalizers"];
        match finalizers.as_array_mut() {
            Some(finalizers) if finalizers.iter().any(|other| other == finalizer) => {}
            Some(finalizers) => finalizers.push(json!(finalizer)),
            None => *finalizers = json!([finalizer]),
        }
    }
    if !is_terminating(object) {
        marked["metadata"]["deletionTimestamp"] = json!(timestamp(now));
    }
    marked
}

/// Applies a merge patch (RFC 7386).
fn merge(target: &mut Value, patch: &Value) {
    let Some(patch) = patch.as_object() else {
        *target = patch.clone();
        return;
    };
    if !target.is_object() {
        *target = json!({});
    }
    for (field, value) in patch {
        if value.is_null() {
            target.as_object_mut().unwrap().remove(field);
        } else {
            merge(&mut target[field], value);
        }
    }
}
