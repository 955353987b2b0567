//! Describes the change of a pod template. Pure.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container, PodTemplateSpec};
use pontoon_codec::Codec;
use pontoon_model::names::{ANNOTATION_CONFIG_HASH, ANNOTATION_FORCE_UPDATE};
use serde_json::Value;

/// The most variables that a change names.
const VARIABLES_MAX: usize = 5;

/// What differs between two templates. Of variables it has only the names.
pub(super) fn difference(old: &Value, new: &Value) -> String {
    let [old, new] =
        [old, new].map(|one| PodTemplateSpec::from_json_value(one).unwrap_or_default());
    let (old, new) = (&old, &new);
    let [before, after] =
        [old, new].map(|one| one.spec.as_ref().map_or(&[][..], |s| &s.containers));
    let mut parts = Vec::new();
    for container in after {
        match before.iter().find(|old| old.name == container.name) {
            Some(old) => parts.extend(container_difference(old, container)),
            None => parts.push(format!("container {} added", container.name)),
        }
    }
    let removed = before.iter().filter(|old| after.iter().all(|new| new.name != old.name));
    parts.extend(removed.map(|old| format!("container {} removed", old.name)));
    let differs = |name: &str| {
        let [old, new] =
            [old, new].map(|one| one.metadata.as_ref()?.annotations.as_ref()?.get(name));
        old != new
    };
    if differs("kubectl.kubernetes.io/restartedAt") || differs(ANNOTATION_FORCE_UPDATE) {
        parts.push("restarted".to_owned());
    }
    if differs(ANNOTATION_CONFIG_HASH) {
        parts.push("a ConfigMap or Secret changed".to_owned());
    }
    if parts.is_empty() { "settings changed".to_owned() } else { parts.join(", ") }
}

fn container_difference(old: &Container, new: &Container) -> Vec<String> {
    let mut parts = Vec::new();
    if old.image != new.image {
        let [old, new] = [old, new].map(|one| one.image.as_deref().unwrap_or_default());
        parts.push(format!("image {old} → {new}"));
    }
    let [before, after] = [old, new].map(|container| container.env.as_deref().unwrap_or_default());
    let removed = before.iter().filter(|variable| !after.contains(variable));
    let changed = removed.chain(after.iter().filter(|variable| !before.contains(variable)));
    let names = BTreeSet::from_iter(changed.take(2 * VARIABLES_MAX).map(|one| one.name.as_str()));
    if !names.is_empty() {
        let more = if names.len() > VARIABLES_MAX { " and more" } else { "" };
        let names = Vec::from_iter(names.into_iter().take(VARIABLES_MAX)).join(", ");
        parts.push(format!("env {names}{more} changed"));
    }
    if (&old.command, &old.args) != (&new.command, &new.args) {
        parts.push("command changed".to_owned());
    }
    let [before, after] = [old, new].map(amounts);
    for name in BTreeSet::from_iter(before.keys().chain(after.keys())) {
        let [old, new] = [&before, &after].map(|all| all.get(name).copied().unwrap_or("none"));
        parts.extend((old != new).then(|| format!("{name} {old} → {new}")));
    }
    parts
}

/// A container's requests and limits, by names such as `cpu request`.
fn amounts(container: &Container) -> BTreeMap<String, &str> {
    let mut amounts = BTreeMap::new();
    if let Some(resources) = &container.resources {
        for (kind, all) in [("request", &resources.requests), ("limit", &resources.limits)] {
            for (name, amount) in all.iter().flatten() {
                amounts.insert(format!("{name} {kind}"), amount.0.as_str());
            }
        }
    }
    amounts
}
