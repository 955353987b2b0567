//! Reads what the leader has recorded of each node's writable paths.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Node;
use pontoon_cache::{Cache, Key};
use pontoon_model::mounted_paths::{MountedPath, Wish};
use pontoon_model::names::{BACKUP_PATHS_PREFIX, NAMESPACE_SYSTEM};
use pontoon_model::resource::CONFIG_MAPS;
use serde_json::Value;

use crate::cause::BackupCause;
use crate::words::cut;

/// The entry of the paths in their ConfigMap.
pub const PATHS_KEY: &str = "paths.json";
/// The most paths of each kind that become problems. `pontoon backup status` lists all of them.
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

/// The labels that have no effect, and the paths that need a label.
pub(super) fn problems(cache: &Cache) -> impl Iterator<Item = BackupCause> {
    let (mut ignored, mut undecided) = (BTreeSet::new(), BTreeSet::new());
    for node in cache.list::<Node>(None).flat_map(|node| &node.metadata.name) {
        for path in recorded(cache, node) {
            let Some(why) = &path.mistake else { continue };
            let user = cut(&path.user);
            if path.wish == Wish::Unstated {
                undecided.insert(format!("{} of {user} on node {node}: {why}", cut(&path.source)));
            } else {
                ignored.insert(format!("{} of {user}: {why}", cut(&path.target)));
            }
        }
    }

    let undecided = undecided.into_iter().take(MISTAKES_MAX).map(BackupCause::Undecided);
    undecided.chain(ignored.into_iter().take(MISTAKES_MAX).map(BackupCause::InvalidOption))
}
