//! What a destructive request would do. A preview has a path of its own, because a manager that
//! doesn't know a parameter would ignore it, and carry out the request.

use pontoon_admin_types::data::volumes::Preview;
use pontoon_cluster::rpc::RpcError;
use pontoon_http::UrlQuery;
use pontoon_volumes::{
    Claims, DataReplacement, DataSource, DeletedVolumes, ReplicatedVolumes, Snapshots,
    VolumeCoordinator,
};

use super::{deleted_choice, is_set, required, restore_options, undelete_target};

/// Returns the path of the request itself, and whether only its preview is wanted.
pub(crate) fn split<'p, 's>(path: &'p [&'s str]) -> (&'p [&'s str], bool) {
    match path {
        [request @ .., "preview"] => (request, true),
        _ => (path, false),
    }
}

/// `path` is that of the request itself.
pub(super) async fn serve(
    volumes: &VolumeCoordinator,
    path: &[&str],
    query: &UrlQuery,
) -> Result<Preview, RpcError> {
    let unknown = || RpcError::not_found(format!("{path:?}: no such request"));
    let deleted = DeletedVolumes::new(volumes);
    let (namespace, name, request) = match path {
        ["deleted", "erase"] => return deleted.preview_erasure(&deleted_choice(query)).await,
        ["deleted", "undelete"] => {
            let (choice, target) = (deleted_choice(query), undelete_target(query));
            return Box::pin(deleted.preview_undelete(&choice, &target)).await;
        }
        [namespace, name, request] => (*namespace, *name, *request),
        _ => return Err(unknown()),
    };

    let claim = volumes.resolve(namespace, name).await?;
    let replicated = ReplicatedVolumes::new(volumes);
    let copy = query.first("copy").cloned();
    let replacement = match (request, copy) {
        ("remove", _) => {
            super::check_removable(name)?;
            return Claims::new(volumes).preview_removal(&claim, is_set(query, "force")).await;
        }
        ("remove-snapshot", Some(copy)) => {
            return Snapshots::new(volumes).preview_removal(&claim, &copy).await;
        }
        ("unreplicate", _) => return replicated.preview_unreplicate(&claim).await,
        ("repair", _) => return replicated.preview_repair(&claim).await,
        ("promote", _) => {
            return replicated.preview_promote(&claim, &required(query, "node")?).await;
        }
        ("restore", Some(copy)) if name.starts_with('/') => {
            DataReplacement::of_former_files(claim, name, copy)
        }
        ("restore", _) => return Box::pin(restore_options(query)?.preview(volumes, &claim)).await,
        ("upload", _) => {
            let node = query.first("node").cloned().unwrap_or_default();
            DataReplacement::new(claim, DataSource::Archive { node, operation: String::new() })
        }
        _ => return Err(unknown()),
    };
    Box::pin(replacement.preview(volumes, is_set(query, "nodeIsOff"))).await
}
