//! Finds the project volumes that a stack's last version doesn't know, as after `stack rm`.
//! Without them, a path could move to the volume of its parent directory, and start empty.

use std::path::{Component, Path};

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_cache::Cache;
use pontoon_compose::ProjectPath;
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::spec::TaskMount;
use pontoon_model::docker_volumes::VolumeUse;
use pontoon_model::names::{LABEL_DOCKER_STACK, LABEL_PROJECT_PATH};
use pontoon_model::stack::StackName;

use crate::shared::workloads::specs_of;

/// The keys of the stack's volumes that are at, above or below one of these paths.
pub(crate) fn overlapping(stack: &StackName, paths: &[ProjectPath], cache: &Cache) -> Vec<String> {
    let label = stack.label();
    let of_nodes = cache.list::<PersistentVolume>(None).filter_map(|record| {
        let mut labels = VolumeUse::of(record).labels;
        labels.remove(LABEL_PROJECT_PATH).filter(|_| labels.get(LABEL_DOCKER_STACK) == Some(&label))
    });
    let claims = cache.list::<PersistentVolumeClaim>(Some(&stack.namespace));
    let of_claims = claims.filter_map(|claim| {
        claim.metadata.labels.as_ref()?.get(LABEL_DOCKER_STACK).filter(|own| **own == label)?;
        claim.metadata.annotations.as_ref()?.get(LABEL_PROJECT_PATH).cloned()
    });

    let mut keys = Vec::from_iter(of_nodes.chain(of_claims));
    // What a running service sees stays, even if an old volume for a part of it is undeleted.
    let mounted = mounted_paths(stack, cache);
    keys.retain(|key| {
        mounted.iter().any(|(own, _)| own == key)
            || !mounted.iter().any(|(_, path)| contains(path, key))
    });
    keys.retain(|key| {
        // Other users can label volumes, which must not make a client upload from outside its
        // project.
        let overlaps = |path: &ProjectPath| {
            contains(&path.key, key) || (contains(key, &path.key) && contains(".", key))
        };
        paths.iter().any(overlaps)
    });
    keys
}

/// The project paths that the stack's services have now, each after the key of its volume.
fn mounted_paths(stack: &StackName, cache: &Cache) -> Vec<(String, String)> {
    specs_of(stack, cache).iter().flat_map(AppService::mounts).filter_map(project_path).collect()
}

/// The key of a mount's volume and the mounted path, if the volume stands for a path of a project.
pub(crate) fn project_path(mount: &TaskMount) -> Option<(String, String)> {
    let options = &mount.volume_options;
    let rest = options.subpath.split_once('/').map_or("", |(_, rest)| rest);
    let key = options.labels.get(LABEL_PROJECT_PATH)?;
    Some((key.clone(), format!("{key}/{rest}")))
}

fn contains(outer: &str, inner: &str) -> bool {
    let inner = Path::new(".").join(inner);
    let rest = inner.strip_prefix(Path::new(".").join(outer));
    rest.is_ok_and(|rest| rest.components().all(|part| matches!(part, Component::Normal(_))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_contains_only_what_is_below_it() {
        for (outer, inner) in [(".", "."), (".", "data"), ("data", "data/db"), ("../a", "../a/b")] {
            assert!(contains(outer, inner), "{outer} {inner}");
        }
        for (outer, inner) in [(".", ".."), (".", "/etc"), ("data", "data2"), ("a", "a/../..")] {
            assert!(!contains(outer, inner), "{outer} {inner}");
        }
    }
}
