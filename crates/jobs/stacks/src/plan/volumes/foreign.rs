//! Finds the volumes of other stacks that a deployment would take for its own, as when a file with
//! a volume's `name` is deployed under a second name.

use std::collections::BTreeMap;

use pontoon_cache::Cache;
use pontoon_compose::DesiredStack;
use pontoon_docker_types::app::AppService;
use pontoon_model::names::LABEL_DOCKER_STACK;
use pontoon_services::workloads_in;
use pontoon_stack_types::plan::DestructiveChange;

use pontoon_services::mounted::Mounted;

use crate::shared::workloads::spec_of;

/// The stack whose file declares a volume; `None` where it is external.
fn declared_by(volume: &Mounted) -> Option<&String> {
    volume.mount.volume_options.labels.get(LABEL_DOCKER_STACK)
}

pub(super) fn find(
    desired: &DesiredStack,
    present: &[AppService],
    cache: &Cache,
) -> Vec<DestructiveChange> {
    let (known, prefix) = (Mounted::by_id(present), format!("{}_", desired.name.name));
    let is_suspect = |volume: &Mounted| {
        declared_by(volume).is_some()
            && !volume.mount.read_only
            && !volume.name().starts_with(&prefix)
            && !known.contains_key(&volume.id())
    };
    let mounts = desired.services.iter().flat_map(|service| Mounted::all(&service.spec));
    let suspects = Vec::from_iter(mounts.filter(is_suspect).map(|volume| volume.id()));
    if suspects.is_empty() {
        return Vec::new();
    }

    let workloads = workloads_in(cache, Some(&desired.name.namespace));
    let specs = workloads.filter_map(|workload| spec_of(workload, cache));
    let mut owners = BTreeMap::new();
    for volume in specs.flat_map(|spec| Mounted::all(&spec)) {
        let owner = declared_by(&volume).filter(|owner| **owner != desired.name.label());
        if let Some(owner) = owner.filter(|_| suspects.contains(&volume.id())) {
            owners.insert(volume.name(), owner.clone());
        }
    }

    let change = |(name, owner)| {
        let message = format!(
            "this stack would write into the volume {name} of the stack {owner}; give your volume \
             a different `name`, or set `external: true` to share the volume"
        );
        DestructiveChange::new(format!("shared-volume={name}"), message)
    };
    owners.into_iter().map(change).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read::needs::tests::{cache_with, desired};

    #[test]
    fn a_second_stack_shares_a_volume_only_on_purpose() {
        let stack = |name: &str, fields: &str| {
            let services = "services: {db: {image: a, volumes: ['x:/x']}}";
            desired("default", name, &format!("{services}\nvolumes: {{x: {{{fields}}}}}"))
        };
        let cache = cache_with(&[&stack("shop", "name: rows")]);

        for (name, fields, count) in [
            ("copy", "name: rows", 1),
            ("copy", "name: rows, external: true", 0),
            ("copy", "name: other", 0),
            ("shop", "name: rows", 0),
        ] {
            assert_eq!(find(&stack(name, fields), &[], &cache).len(), count, "{name} {fields}");
        }
    }
}
