//! Reads what the leader has recorded of each node's writable paths.

use k8s_openapi::api::core::v1::Node;
use pontoon_cache::{Cache, Key};
use pontoon_model::mounted_paths::MountedPath;
use pontoon_model::names::{BACKUP_PATHS_PREFIX, NAMESPACE_SYSTEM};
use pontoon_model::resource::CONFIG_MAPS;
use serde_json::Value;

use crate::cause::BackupCause;
use crate::words::cut;

/// The entry of the paths in their ConfigMap.
pub const PATHS_KEY: &str = "paths.json";
/// The most mistakes that become problems. `pontoon backup status` lists all of them.
const MISTAKES_MAX: usize = 8;

/// The paths in a ConfigMap.
pub fn parse(config_map: &Value) -> Vec<MountedPath> {
    let text = config_map["data"][PATHS_KEY].as_str().unwrap_or_default();
    serde_json::from_str(text).unwrap_or_default()
}

/// The paths that a node has last reported while backups were on.
pub fn recorded(cache: &Cache, node: &str) -> Vec<MountedPath> {
    let name = format!("{BACKUP_PATHS_PREFIX}{node}");
    let entry = cache.entry(&Key::new(CONFIG_MAPS, Some(NAMESPACE_SYSTEM), &name));
    entry.and_then(|entry| Some(parse(&entry.object.value().ok()?))).unwrap_or_default()
}

/// The labels that have no effect. A path without a label is no problem.
pub(super) fn mistakes(cache: &Cache) -> impl Iterator<Item = BackupCause> {
    let nodes = cache.list::<Node>(None).flat_map(|node| &node.metadata.name);
    let describe = |path: MountedPath| {
        Some(format!("{} of {}: {}", cut(&path.target), cut(&path.user), path.mistake?))
    };
    let mut found: Vec<String> =
        nodes.flat_map(|node| recorded(cache, node)).filter_map(describe).collect();

    found.sort();
    found.dedup();
    found.into_iter().take(MISTAKES_MAX).map(BackupCause::InvalidOption)
}
