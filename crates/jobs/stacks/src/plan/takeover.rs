//! Matches the mounts of plain containers with those of a stack. Pure.

pub(crate) mod closed;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_cache::Cache;
use pontoon_compose::{DesiredStack, ProjectPath};
use pontoon_controllers::volumes::{nodes_meeting, pods_using_claim, records_named};
use pontoon_data_wire::host::{ImportedPath, LABEL_IMPORT, VolumeImport};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::spec::TaskMount;
use pontoon_image::ImageReference;
use pontoon_model::docker::ComposeSettings;
use pontoon_model::docker_volumes::{VolumeUse, recorded_name};
use pontoon_model::names::{ANNOTATION_ABANDONED_IMPORT_PREFIX, NAMESPACE_DEFAULT};
use pontoon_model::stack::{ContainerEngine, OriginalContainer, OriginalMount};
use pontoon_model::stack_volumes::is_system_path;
use pontoon_model::volumes::only_node;
use pontoon_services::mounted::{Mounted, Storage, constraints};
use pontoon_stack_types::Takeover;
use pontoon_stack_types::plan::{DestructiveChange, PlannedAction, PlannedChange, PlannedKind};

use crate::plan::host_needs::Facts;
use crate::read::takeover::{mounts, new_data, original, still_writes};
use crate::shared::lines::list;

/// The volumes to fill. A named volume of Pontoon's own engine is used in place.
pub(crate) fn imports(desired: &DesiredStack, takeover: &Takeover, id: &str) -> Vec<VolumeImport> {
    let import = |(service, _, mount): (&String, _, &TaskMount)| {
        let volume = Mounted { container: 0, mount: mount.clone() };
        let name = volume.name();
        let project = desired.project_paths.iter().find(|path| path.mount.source == name);
        let is_part = project.is_some_and(|path| path.top() != mount.volume_options.subpath);
        if !mount.is_volume() || name.is_empty() || volume.storage() != Storage::Node || is_part {
            return None;
        }
        let from = match original(takeover, service, &mount.target) {
            Some((container, from))
                if container.engine == ContainerEngine::Pontoon && from.volume == name =>
            {
                return None;
            }
            Some((_, from)) if !from.source.is_empty() => from,
            _ => takeover.volumes.iter().find(|it| it.volume == name)?,
        };
        let top = project.map_or("", ProjectPath::top).to_owned();
        let path = ImportedPath {
            source: from.source.clone(),
            is_baseline: from.is_in_project && !top.is_empty(),
            top,
        };
        let labels = mount.volume_options.labels.clone();
        Some((name.clone(), VolumeImport { id: id.to_owned(), volume: name, labels, path }))
    };
    BTreeMap::from_iter(mounts(desired).filter_map(import)).into_values().collect()
}

pub(crate) fn is_imported_by(id: &str, record: &PersistentVolume) -> bool {
    VolumeUse::of(record).labels.get(LABEL_IMPORT).is_some_and(|own| own == id)
}

/// The IDs of a stack's failed takeovers whose copies may still be on a node. The node's object has
/// them, because the copies outlive the stack and its history.
pub(crate) fn abandoned_imports(node: &str, stack: &str, cache: &Cache) -> Vec<String> {
    let annotations = cache.node(node).and_then(|node| node.metadata.annotations.as_ref());
    let own = annotations.into_iter().flatten().filter(|(_, name)| *name == stack);
    let ids = own.filter_map(|(key, _)| key.strip_prefix(ANNOTATION_ABANDONED_IMPORT_PREFIX));
    ids.map(str::to_owned).collect()
}

/// Whether a container, or a service that no stack has created, uses one of the copies with this
/// ID. They may have the newest data then.
pub(crate) fn are_in_use(id: &str, cache: &Cache) -> bool {
    let is_used = |record: &PersistentVolume| {
        let claim = record.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.name.as_ref());
        let pods = claim.map(|claim| pods_using_claim(cache, NAMESPACE_DEFAULT, claim));
        !VolumeUse::of(record).containers.is_empty()
            || pods.iter().flatten().any(|pod| ComposeSettings::of(&pod.metadata).is_none())
    };
    cache.list::<PersistentVolume>(None).any(|record| is_imported_by(id, record) && is_used(record))
}

/// A volume that a failed takeover has left behind. The original may have newer data.
pub(crate) struct AbandonedCopy {
    volume: String,
    pub node: String,
    pub id: String,
}

impl AbandonedCopy {
    fn of(record: &PersistentVolume, cache: &Cache) -> Option<Self> {
        let (id, node) = (VolumeUse::of(record).labels.remove(LABEL_IMPORT)?, only_node(record)?);
        let annotations = cache.node(node)?.metadata.annotations.as_ref()?;
        annotations.get(&format!("{ANNOTATION_ABANDONED_IMPORT_PREFIX}{id}"))?;
        let volume = recorded_name(record)?.to_owned();
        (!are_in_use(&id, cache)).then(|| Self { volume, node: node.to_owned(), id })
    }

    /// Those that a version would start on, unless a takeover replaces them. The copies of one
    /// takeover are accepted together, so this has the others as well.
    pub(crate) fn mounted_by(desired: &DesiredStack, cache: &Cache) -> Vec<Self> {
        let volumes = Mounted::by_id(desired.services.iter().map(|service| &service.spec));
        let local = volumes.into_keys().filter(|(_, storage)| *storage == Storage::Node);
        let records = local.flat_map(|(name, _)| records_named(cache, &name));
        let mounted = records.filter_map(|record| Self::of(&record, cache));
        let ids = BTreeSet::from_iter(mounted.map(|copy| copy.id));
        let of_takeover = |id: &String| {
            let all = cache.list::<PersistentVolume>(None);
            let own = all.filter(|record| is_imported_by(id, record));
            Vec::from_iter(own.filter_map(|record| Self::of(record, cache)))
        };
        ids.iter().flat_map(of_takeover).collect()
    }

    pub(crate) fn destructive_change(&self) -> DestructiveChange {
        let Self { volume, node, .. } = self;
        let message = format!(
            "the volume {volume} on node {node} is a copy from a failed takeover, so it lacks what \
             the original project has written since; to copy the data again, have a cluster admin \
             run `pontoon deploy` in the project's directory while node {node} is up"
        );
        DestructiveChange::new(format!("outdated-copy={volume}"), message)
    }
}

/// Whether the volume has data from before this deployment, as when a removed stack is deployed
/// again. A copy that was abandoned or interrupted doesn't count, and is made again.
pub(crate) fn exists_already(import: &VolumeImport, cache: &Cache) -> bool {
    let is_replaced = |record: &PersistentVolume| {
        let used = VolumeUse::of(record);
        used.labels.get(LABEL_IMPORT).is_some_and(|id| *id == import.id || used.bytes == Some(0))
            || AbandonedCopy::of(record, cache).is_some()
    };
    records_named(cache, &import.volume).iter().any(|record| !is_replaced(record))
}

pub(crate) fn has_imports(id: &str, cache: &Cache) -> bool {
    cache.list::<PersistentVolume>(None).any(|record| is_imported_by(id, record))
}

/// The lines of the plan, the question to the user, and what makes the takeover impossible.
pub(crate) fn describe(
    desired: &DesiredStack,
    takeover: &Takeover,
    cache: &Cache,
) -> (Vec<PlannedChange>, Vec<DestructiveChange>) {
    let node = &takeover.node;
    let running =
        Vec::from_iter(takeover.containers.iter().filter(|it| it.is_running).map(|it| &it.name));
    let stop = |name: &&String| {
        PlannedChange::new(
            PlannedAction::Remove,
            PlannedKind::Service,
            name,
            &match takeover.services.is_empty() {
                true => format!("a container on node {node}; it is stopped, not deleted"),
                false => format!("a Swarm service on node {node}; it is stopped, then replaced"),
            },
        )
    };
    let mut lines = Vec::from_iter(running.iter().map(stop));
    let mut conflicts = mismatches(desired, takeover, cache);
    for import in imports(desired, takeover, "") {
        let VolumeImport { volume, path, .. } = &import;
        if !exists_already(&import, cache) {
            lines.push(PlannedChange::new(
                PlannedAction::Add,
                PlannedKind::Volume,
                volume,
                &format!("copied from {}", path.source),
            ));
        } else if running.is_empty() {
            let detail = format!("already in the cluster; {} is not copied", path.source);
            lines.push(PlannedChange::new(
                PlannedAction::Keep,
                PlannedKind::Volume,
                volume,
                &detail,
            ));
        } else {
            conflicts.push(format!(
                "the cluster already has a volume {volume}, but the containers have different data \
                 in {}; remove the volume to use the containers' data, or stop the containers to \
                 use the volume",
                path.source
            ));
        }
    }

    let mut destructive_changes = Vec::from_iter(
        conflicts.into_iter().map(|why| DestructiveChange::conflict("takeover".to_owned(), why)),
    );
    if !lines.is_empty() {
        let stops =
            if running.is_empty() { String::new() } else { format!("stops {}, ", list(running)) };
        let message = format!(
            "this takes over the Compose project {} on node {node}: it {stops}copies the data as \
             shown, and starts the stack",
            desired.name.name
        );
        destructive_changes.push(DestructiveChange::new("takeover".to_owned(), message));
        lines.extend(left_out(desired, takeover));
    }
    (lines, destructive_changes)
}

/// The mounts that would start without the data that the originals have there.
fn mismatches(desired: &DesiredStack, takeover: &Takeover, cache: &Cache) -> Vec<String> {
    let mismatch = |(name, service, mount): (&String, &AppService, &TaskMount)| {
        let (container, from) = original(takeover, name, &mount.target).filter(|(_, it)| {
            it.is_writable && !it.source.is_empty() && !is_system_path(&it.source)
        })?;
        let why = if mount.is_bind() && Path::new(&mount.source) != Path::new(&from.source) {
            format!("the file mounts {} there", mount.source)
        } else if mount.storage_class().is_some() {
            "data can only be copied to a volume with the `local` driver".to_owned()
        } else if !service.fits_one_node()
            && mount.is_volume()
            && nodes_meeting(cache, constraints(service)).len() > 1
        {
            format!("{name} would run on several nodes")
        } else if !nodes_meeting(cache, constraints(service)).contains(&takeover.node) {
            format!("the constraints of {name} exclude node {}", takeover.node)
        } else {
            return None;
        };
        Some(format!(
            "the container {} has {} at {}, but {why}",
            container.name, from.source, from.target
        ))
    };
    mounts(desired).filter_map(mismatch).collect()
}

/// A line for each writable mount of the originals that the stack doesn't have.
fn left_out(desired: &DesiredStack, takeover: &Takeover) -> Vec<PlannedChange> {
    let kept = mounts(desired).filter(|(_, _, mount)| !mount.source.is_empty());
    let kept =
        BTreeSet::from_iter(kept.filter_map(|(name, _, mount)| {
            Some(&original(takeover, name, &mount.target)?.1.source)
        }));
    let mut lines = Vec::new();
    for container in &takeover.containers {
        for mount in container
            .mounts
            .iter()
            .filter(|it| it.is_writable && !it.source.is_empty() && !kept.contains(&it.source))
        {
            let name = format!("{}:{}", container.name, mount.target);
            lines.push(PlannedChange::new(
                PlannedAction::Keep,
                PlannedKind::Volume,
                &name,
                "not copied: the stack mounts no volume at this path",
            ));
        }
    }
    lines
}

/// Fails if a service would start beside a container that is the same program on the same data.
/// Other programs often share a directory on purpose, such as one with media.
pub(crate) fn check_writers(
    desired: &DesiredStack,
    present: &[AppService],
    takeover: Option<&Takeover>,
    facts: &Facts,
) -> Result<(), String> {
    let new = new_data(desired, present);
    let repository = |image: &str| image.parse::<ImageReference>().ok().map(|image| image.name());
    for (node, facts) in facts.iter().filter(|_| !new.is_empty()) {
        if let Some(why) = &facts.engine_error {
            return Err(format!(
                "cannot list the containers on node {node}, which may have this data: {why}"
            ));
        }
        let is_replaced = |container: &OriginalContainer| {
            takeover.iter().flat_map(|it| &it.containers).any(|it| it.id == container.id)
        };
        for container in facts
            .containers
            .iter()
            .filter(|it| (it.is_running || it.restart_policy == "always") && !is_replaced(it))
        {
            let is_same_project = container.project == desired.name.name
                && desired.name.namespace == NAMESPACE_DEFAULT;
            let shares = |from: &&OriginalMount| {
                new.iter().any(|(service, mount)| {
                    let is_same_program = service
                        .configs()
                        .any(|it| repository(&it.image) == repository(&container.image));
                    let is_same_data = [&from.source, &from.volume].contains(&&mount.source);
                    (is_same_project && (is_same_data || from.target == mount.target))
                        || (is_same_program && is_same_data)
                })
            };
            if let Some(from) = container.mounts.iter().filter(|it| it.is_writable).find(shares) {
                return Err(still_writes(
                    container,
                    node,
                    if from.volume.is_empty() { &from.source } else { &from.volume },
                ));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::{
        ANNOTATION_DOCKER_VOLUME, ANNOTATION_DOCKER_VOLUME_USE, ANNOTATION_PROVISIONED_BY,
        LABEL_HOSTNAME, PROVISIONER_DOCKER,
    };
    use pontoon_model::resource::{NODES, PERSISTENT_VOLUMES};
    use serde_json::json;

    use super::*;
    use crate::read::needs::tests::{cache_with, desired, insert};

    #[test]
    fn only_a_copy_that_its_node_lists_as_abandoned_is_replaced_or_asked_about() {
        let file = "services: {db: {image: a, volumes: ['data:/data']}}\nvolumes: {data: {}}";
        let import = VolumeImport { volume: "shop_data".to_owned(), ..VolumeImport::default() };
        for (listed, containers, is_abandoned) in [
            ("first", json!([]), true),
            ("other", json!([]), false),
            ("first", json!(["c"]), false),
        ] {
            let mut cache = cache_with(&[]);
            let marks = json!({format!("{ANNOTATION_ABANDONED_IMPORT_PREFIX}{listed}"): "shop"});
            insert(&mut cache, NODES, json!({"metadata": {"name": "a", "annotations": marks}}));
            let used =
                json!({"labels": {LABEL_IMPORT: "first"}, "bytes": 9, "containers": containers});
            let annotations = json!({
                ANNOTATION_PROVISIONED_BY: PROVISIONER_DOCKER, ANNOTATION_DOCKER_VOLUME: "shop_data",
                ANNOTATION_DOCKER_VOLUME_USE: used.to_string(),
            });
            let host = json!({"key": LABEL_HOSTNAME, "operator": "In", "values": ["a"]});
            let terms = json!({"nodeSelectorTerms": [{"matchExpressions": [host]}]});
            let record = json!({
                "metadata": {"name": "record", "annotations": annotations},
                "spec": {"local": {"path": "/v"}, "nodeAffinity": {"required": terms}},
            });
            insert(&mut cache, PERSISTENT_VOLUMES, record);

            assert_eq!(exists_already(&import, &cache), !is_abandoned);
            let copies = AbandonedCopy::mounted_by(&desired("default", "shop", file), &cache);
            assert_eq!(copies.len(), usize::from(is_abandoned));
            assert_eq!(abandoned_imports("a", "shop", &cache), [listed]);
            assert!(abandoned_imports("a", "blog", &cache).is_empty());
        }
    }
}
