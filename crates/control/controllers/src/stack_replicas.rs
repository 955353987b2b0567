//! Annotates the pods of stacks with what only the Stack knows: see [`StackReplica`].

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_model::docker::ComposeSettings;
use pontoon_model::names::LABEL_DOCKER_SERVICE;
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource;
use pontoon_model::stack::{ANNOTATION_STACK_REPLICA, StackReplica, is_generated_recipe};
use pontoon_model::stack_entry::named_stack;
use serde_json::json;

use crate::edit;
use crate::plan::{PatchedPart, Plan};

/// The pods that lack their annotation after a change.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let needs_annotation = |pod: &Pod| missing_annotation(pod, cache).is_some();
    if change.key.is(resource::PODS) {
        let pod = change.new.as_ref().and_then(|entry| entry.get::<Pod>());
        return Vec::from_iter(pod.filter(|pod| needs_annotation(pod)).map(|_| change.key.clone()));
    }

    // Most changes of a stack are to its status.
    let [old, new] =
        [&change.old, &change.new].map(|entry| Some(entry.as_ref()?.stack_summary()?.builds()));
    if old == new {
        return Vec::new();
    }
    let pods = cache.list::<Pod>(change.key.namespace.as_deref());
    pods.filter(|pod| needs_annotation(pod)).map(|pod| Key::of_pod(pod)).collect()
}

pub(crate) fn reconcile(_now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let Some(pod) = cache.get::<Pod>(key.namespace.as_deref(), &key.name) else { return plan };
    if let Some(replica) = missing_annotation(pod, cache) {
        let annotations = json!({ANNOTATION_STACK_REPLICA: edit::to_json(&replica).to_string()});
        let patch = json!({"metadata": {"annotations": annotations}});
        plan.push(edit::conditional_patch(key, &pod.metadata, PatchedPart::Whole, patch));
    }
    plan
}

/// An annotation is never changed: a later version of the stack says nothing about an older pod.
fn missing_annotation(pod: &Pod, cache: &Cache) -> Option<StackReplica> {
    pod.metadata.labels.as_ref()?.get(LABEL_DOCKER_SERVICE)?;
    if !pod.is_active() || StackReplica::of(pod).is_some() {
        return None;
    }
    let name = named_stack(pod)?;
    let key = Key::new(resource::STACKS, Some(&name.namespace), &name.name);
    let stack = cache.entry(&key)?.stack_summary()?;

    let builds = || stack.builds().values();
    // After a failed deploy, the pods have an earlier tag than the stack's version.
    let is_generated = |image: &str| {
        builds().any(|build| {
            is_generated_recipe(&build.recipe) && repository(&build.image) == repository(image)
        })
    };
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    let fresh = containers.filter(|container| container.image.as_deref().is_some_and(is_generated));
    let replica = StackReplica { starts_fresh: fresh.map(|it| it.name.clone()).collect() };

    let is_evident =
        replica == StackReplica::default() && ComposeSettings::of(&pod.metadata).is_some();
    (!is_evident).then_some(replica)
}

/// The name of a stack's build without its tag and digest. Its registry has no port.
fn repository(image: &str) -> &str {
    image.split([':', '@']).next().unwrap_or(image)
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::{ANNOTATION_CONTAINER, LABEL_DOCKER_STACK};
    use serde_json::Value;

    use super::*;
    use crate::cases::{add_object, now};
    use crate::plan::PlanAction;

    /// The annotation that a task with this image gets if the stack `shop` has built `web`.
    fn annotation(stack: &str, compose: Option<Value>, image: &str, recipe: &str) -> Value {
        let mut cache = Cache::default();
        let build = json!({"image": "stack.local/shop/web:2", "recipe": recipe});
        let shop = json!({"metadata": {"name": "shop", "namespace": "default", "uid": "shop"},
            "spec": {"version": {"builds": {"web": build}}}});
        add_object(&mut cache, resource::STACKS, shop);
        let settings = json!({"labels": {LABEL_DOCKER_STACK: stack}, "compose": compose});
        let pod = json!({"metadata": {"name": "p", "namespace": "default", "uid": "p",
                "labels": {LABEL_DOCKER_SERVICE: "web"},
                "annotations": {ANNOTATION_CONTAINER: settings.to_string()}},
            "spec": {"containers": [{"name": "web", "image": image}]}});
        add_object(&mut cache, resource::PODS, pod);

        let key = Key::new(resource::PODS, Some("default"), "p");
        let actions = reconcile(now(), &key, &cache).actions;
        for change in cache.changes() {
            assert_eq!(keys(&change, &cache).len(), actions.len(), "{:?}", change.key);
        }
        match &actions[..] {
            [PlanAction::Patch { patch, .. }] => {
                patch["metadata"]["annotations"][ANNOTATION_STACK_REPLICA].clone()
            }
            _ => Value::Null,
        }
    }

    #[test]
    fn only_builds_without_a_dockerfile_start_fresh() {
        let fresh = json!(r#"{"startsFresh":["web"]}"#);
        for (image, recipe, expected) in [
            ("stack.local/shop/web:2", "node 24", &fresh),
            ("stack.local/shop/web:1@sha256:0", "node 24", &fresh),
            ("stack.local/shop/web:2", "kept", &Value::Null),
            ("stack.local/shop/web:2", "", &Value::Null),
            ("postgres:17", "node 24", &Value::Null),
        ] {
            let found = annotation("shop", Some(json!({})), image, recipe);
            assert_eq!(found, *expected, "{image} {recipe}");
        }
    }

    #[test]
    fn a_stack_with_swarm_semantics_is_told_from_docker_stack_deploy() {
        assert_eq!(annotation("shop", None, "postgres:17", ""), "{}");
        assert_eq!(annotation("of-docker", None, "postgres:17", ""), Value::Null);
    }
}
