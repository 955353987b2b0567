//! Receives what has changed in the paths of a project that are volumes. The rules are in
//! `pontoon-uploads`, and a volume gets its upload when the next task starts.

mod uploader;

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use pontoon_compose::ProjectPath;
use pontoon_data_wire::ClaimName;
use pontoon_model::node_state::NodeExt;
use pontoon_services::mounted::Mounted;
use pontoon_stack_types::StackVersion;

use self::uploader::Uploader;
use super::Source;
use crate::read::host::{DataOptions, StackHost};
use crate::read::takeover;
use crate::shared::workloads::claims_of;

type Note<'n> = &'n mut (dyn FnMut(&str) + Send);

/// The claim of a path's volume, if that exists, and on a single node.
pub(crate) fn claim_of(
    host: &StackHost,
    namespace: &str,
    path: &ProjectPath,
) -> Result<Option<ClaimName>, String> {
    let volume = Mounted { container: 0, mount: path.mount.clone() };
    let cache = host.view.read();
    if volume.nodes(namespace, &cache).is_none() {
        return Ok(None);
    }
    match &claims_of(&volume, namespace, &cache)[..] {
        [name] => Ok(Some(ClaimName { namespace: namespace.to_owned(), name: name.clone() })),
        _ => Err(format!(
            "the volume {} must be on exactly one node; check where it is with `pontoon volume ls`",
            volume.name()
        )),
    }
}

/// The node of a path's volume, if that is not ready.
pub(crate) fn offline_node(
    host: &StackHost,
    namespace: &str,
    path: &ProjectPath,
) -> Option<String> {
    let cache = host.view.read();
    let nodes = Mounted { container: 0, mount: path.mount.clone() }.nodes(namespace, &cache)?;
    nodes.into_iter().find(|node| !cache.node(node).is_some_and(|node| node.is_ready()))
}

/// Sorts the paths of `--overwrite` by their volumes, and makes them relative to those.
fn overwritten(
    paths: &[ProjectPath],
    chosen: &[String],
) -> Result<BTreeMap<String, Vec<String>>, String> {
    let clean = |path: &str| {
        PathBuf::from_iter(Path::new(path).components().filter(|it| *it != Component::CurDir))
    };
    let mut all: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for text in chosen {
        let inside = |path: &ProjectPath| {
            let rest = clean(text).strip_prefix(clean(&path.key)).ok()?.to_owned();
            let is_plain = rest.components().all(|it| matches!(it, Component::Normal(_)));
            is_plain.then(|| (path.key.clone(), rest.display().to_string()))
        };
        let (key, rest) =
            paths.iter().rev().find_map(inside).filter(|_| !text.is_empty()).ok_or_else(|| {
                format!(
                    "--overwrite {text}: no service writes to this path; use the path as it \
                     appears in the Compose file"
                )
            })?;
        all.entry(key).or_default().push(rest);
    }
    Ok(all)
}

/// Completes the records of a new version's project volumes.
pub(crate) async fn receive(
    source: &Source<'_>,
    options: &DataOptions,
    paths: &[ProjectPath],
    version: &mut StackVersion,
    note: Note<'_>,
) -> Result<(), String> {
    let mut overwritten = overwritten(paths, &options.overwrite)?;
    if !paths.is_empty() && !options.may_upload {
        return Err(format!("you don't have permission to deploy the stack {}", source.stack.name));
    }
    for path in paths {
        let overwrite = overwritten.remove(&path.key).unwrap_or_default();
        let is_copied = version.takeover.as_ref().is_some_and(|it| takeover::has_path(it, path));
        let uploader = Uploader { source, host: &options.host, path, overwrite, is_copied };
        let record = version.project_volumes.entry(path.key.clone()).or_default();
        *record = uploader
            .run(record, note)
            .await
            .map_err(|why| format!("upload {}: {why}", path.shown()))?;
    }
    Ok(())
}
