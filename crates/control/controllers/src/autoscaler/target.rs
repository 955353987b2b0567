//! The workload that an autoscaler scales, and its pods.

use std::sync::Arc;

use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_crd::ScalePaths;
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::{DEPLOYMENTS, PODS, REPLICA_SETS, Resource, SCALE};
use pontoon_model::selector::ParsedLabelSelector;
use serde_json::json;

use crate::plan::{PatchedPart, PlanAction};

pub(super) struct ScaleTarget<'c> {
    pub key: Key,
    pub entry: &'c CachedObject,
    pub replicas: i32,
    custom: Option<CustomScale<'c>>,
}

/// The scale of a custom object, in a version that reads it as it is stored.
struct CustomScale<'c> {
    resource: &'static Resource,
    paths: &'c ScalePaths,
    selector: ParsedLabelSelector,
}

impl<'c> CustomScale<'c> {
    /// Returns it with the number of replicas.
    fn read(entry: &CachedObject, cache: &'c Cache) -> Result<(Self, i32), String> {
        let (object, version) = (&entry.object, entry.object.api_version());
        let served = cache.scale_paths(entry).and_then(|(version, paths)| {
            let (group, plural) = (object.resource.group, object.resource.plural);
            Some((cache.registry.find_version(group, version, plural)?, paths))
        });
        let (resource, paths) = served.ok_or_else(|| {
            format!("it is stored as {version}, which is not served with a scale")
        })?;
        let scale = paths.read(&object.value().map_err(|e| e.to_string())?)?;
        if scale.selector.is_empty() {
            return Err("its scale has no selector; see labelSelectorPath in its definition".into());
        }
        let selector = ParsedLabelSelector::parse(&scale.selector).map_err(|e| e.to_string())?;
        let replicas = scale.replicas.and_then(|replicas| i32::try_from(replicas).ok());
        let replicas = replicas.ok_or_else(|| format!("it has no {}", paths.spec_replicas))?;
        Ok((Self { resource, paths, selector }, replicas))
    }
}

/// The key of an autoscaler's target, or why no object can be that.
fn target_key(autoscaler: &HorizontalPodAutoscaler, cache: &Cache) -> Result<Key, String> {
    let reference = &autoscaler.spec.scale_target_ref;
    let version = reference.api_version.as_deref().unwrap_or_default();
    let group = version.split_once('/').map_or("", |(group, _)| group);
    let mut scalable = cache.registry.iter().filter(|kind| kind.subresource(SCALE.name).is_some());
    let resource = scalable
        .find(|kind| kind.kind == reference.kind && (version.is_empty() || kind.group == group));
    let resource = resource.ok_or_else(|| {
        format!(
            "{} of {version:?} cannot be scaled; name a Deployment or StatefulSet of apps/v1",
            reference.kind
        )
    })?;
    let resource = resource.stored_as.unwrap_or(resource);
    Ok(Key::new(resource, autoscaler.metadata.namespace.as_deref(), &reference.name))
}

impl<'c> ScaleTarget<'c> {
    pub(super) fn find(
        autoscaler: &HorizontalPodAutoscaler,
        cache: &'c Cache,
    ) -> Result<Self, String> {
        let key = target_key(autoscaler, cache)?;
        let entry = cache.entry(&key).filter(|entry| !entry.meta().is_terminating());
        let entry = entry.ok_or_else(|| format!("{} {:?} not found", key.resource, key.name))?;
        let owner = entry.meta().controller();
        if let Some(owner) = owner.filter(|of| DEPLOYMENTS.is_meant_by(&of.api_version, &of.kind)) {
            return Err(format!("the Deployment {} sets it; make that the target", owner.name));
        }
        if key.resource.is_custom {
            let (scale, replicas) = CustomScale::read(entry, cache)?;
            return Ok(Self { key, entry, replicas, custom: Some(scale) });
        }
        let replicas = entry.object.field("spec.replicas").parse().unwrap_or(0);
        Ok(Self { key, entry, replicas, custom: None })
    }

    /// The patch that sets the number of replicas.
    pub(super) fn resize(&self, replicas: i32) -> PlanAction {
        let version = self.entry.meta().resource_version.to_string();
        let (mut key, mut patch) =
            (self.key.clone(), json!({"metadata": {"resourceVersion": version}}));
        match &self.custom {
            None => patch["spec"] = json!({"replicas": replicas}),
            Some(scale) => {
                key.resource = scale.resource;
                // It fails only if the patch has something else on that path.
                scale.paths.set_replicas(&mut patch, replicas.into()).ok();
            }
        }
        PlanAction::Patch { key, sub: PatchedPart::Whole, patch }
    }

    /// The selector of its pods.
    pub(super) fn selector(&self) -> ParsedLabelSelector {
        if let Some(scale) = &self.custom {
            return scale.selector.clone();
        }
        let object = self.entry.object.value().unwrap_or_default();
        (self.key.resource.pod_selector)(&object["spec"]["selector"]).unwrap_or_default()
    }

    /// The pods that count as replicas.
    pub(super) fn pods(&self, cache: &'c Cache) -> Vec<&'c Arc<Pod>> {
        if let Some(scale) = &self.custom {
            let all = cache.entries(PODS, self.key.namespace.as_deref()).map(|(_, pod)| pod);
            let selected = all.filter(|pod| scale.selector.matches(&pod.meta().labels));
            let pods = selected.filter_map(|pod| pod.get::<Pod>());
            return pods.filter(|pod| pod.is_active()).collect();
        }
        let uid = self.entry.meta().uid.as_str();
        let sets = cache
            .dependents(uid)
            .filter(|(key, set)| key.is(REPLICA_SETS) && set.controller() == Some(uid));
        let owners = sets.map(|(_, set)| set.meta().uid.as_str()).chain([uid]);
        let pods = owners.flat_map(|owner| cache.controlled::<Pod>(owner));
        pods.filter(|pod| pod.is_active()).collect()
    }

    /// The names of the other autoscalers with this target.
    pub(super) fn other_autoscalers(&self, own: &Key, cache: &Cache) -> Vec<String> {
        let is_rival = |other: &&Arc<HorizontalPodAutoscaler>| {
            other.metadata.deletion_timestamp.is_none()
                && target_key(other, cache).is_ok_and(|key| key == self.key)
        };
        let namespace = own.namespace.clone().unwrap_or_default();
        let rivals = cache.related(&Relation::Scales(namespace, self.key.name.clone()));
        let names = rivals.filter(is_rival).filter_map(|other| other.metadata.name.clone());
        names.filter(|name| *name != own.name).take(10).collect()
    }
}
