//! What users may do with backups and volumes. Whatever is not named here needs `cluster-admin`:
//! the backups hold all Secrets, and a target or a bind is a path on the servers.
//!
//! A namespace's name may have been another team's, so its users get nothing from before its start.

mod stack_volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use http::{Method, Response, request};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Namespace;
use pontoon_admin_types::data::backups::{Backup, BackupList, VolumeSelection};
use pontoon_admin_types::data::volumes::{DeletedList, Volume, VolumeList};
use pontoon_backup::offsite::partial_status;
use pontoon_backup_types::moment::Moment;
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_data_wire::CopyPurpose;
use pontoon_http::{Body, UrlQuery};
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::resource::{NAMESPACES, PERSISTENT_VOLUME_CLAIMS, PODS, STACKS};
use pontoon_volumes::{Claims, DeletedChoice, DeletedVolumes, Snapshots};

use crate::caller::Caller;
use crate::daemon::Daemon;
use crate::{backups, volumes};

/// The options of a restore that concern only the volume's namespace.
const RESTORE_OPTIONS: [&str; 5] = ["as", "backup", "copy", "only", "skipDamaged"];
/// Each list of snapshots is a process that reads the target.
const USER_LISTS_MAX: usize = 4;

/// `path` has the segments after `backups`.
pub(crate) async fn serve_backups(
    daemon: &Arc<dyn Daemon>,
    caller: Caller<'_>,
    (method, path, query): (&Method, &[&str], &UrlQuery),
    body: Body,
) -> Result<Response<Body>, RpcError> {
    let option = |name: &str| query.first(name).map(String::as_str);
    let namespace = option("namespace").unwrap_or(NAMESPACE_DEFAULT);

    match (method, path) {
        _ if caller.is_administrator() => {}
        (&Method::GET, []) if option("partial") == Some("true") => {
            let own = own_namespaces(caller)?;
            return Ok(json(&partial_status(&caller.manager.view.read(), &own, option("node"))));
        }
        (&Method::GET, ["snapshots"]) => {
            let snapshots = own_snapshots(caller, namespace, option("volume")).await?;
            return Ok(json(&BackupList { snapshots }));
        }
        (&Method::POST, ["now"]) => {
            let request = named_volumes(caller, body).await?;
            for name in &request.volumes {
                if is_only_deployer(caller, &request.namespace) {
                    stack_volumes::require_own(daemon, caller, &request.namespace, name).await?;
                } else {
                    require_data(caller, &request.namespace, name)?;
                }
            }
            let turn = caller.take_turn("backups", 1)?;
            return backups::back_up(caller.manager, request, Some(turn));
        }
        (&Method::POST, ["verify"]) => {
            let request = named_volumes(caller, body).await?;
            for name in &request.volumes {
                require_data(caller, &request.namespace, name)?;
            }
            let turn = caller.take_common_turn("test restores")?;
            return backups::verify(caller.manager, request, Some(turn));
        }
        _ => caller.require_everything()?,
    }
    backups::serve(daemon, method, path, query, body).await
}

/// `path` has the segments after `volumes`.
pub(crate) async fn serve_volumes(
    daemon: &Arc<dyn Daemon>,
    caller: Caller<'_>,
    (parts, path, query): (&request::Parts, &[&str], &UrlQuery),
    body: Body,
) -> Result<Response<Body>, RpcError> {
    let namespace = query.first("namespace").map(String::as_str);

    // A preview needs the permissions of its request.
    match (&parts.method, volumes::preview::split(path).0) {
        _ if caller.is_administrator() => {}
        (&Method::GET, ["resolve"]) => return resolve(caller, namespace, query).await,
        (&Method::POST, [namespace, name, request @ ("snapshot" | "remove-snapshot")]) => {
            require_manual_snapshot(daemon, caller, (*namespace, *name, *request), query).await?;
        }
        (&Method::POST, [namespace, name, "set"]) => require_data(caller, namespace, name)?,
        (&Method::GET, []) => return Ok(json(&list(caller, namespace).await?)),
        (&Method::GET, ["deleted"]) => return Ok(json(&list_deleted(caller, namespace).await?)),
        (&Method::POST, ["deleted", "undelete"]) => {
            let query = restrict_undelete(caller, query)?;
            return volumes::serve(daemon, &caller.user.user, parts, path, &query, body).await;
        }
        (&Method::POST, [namespace, name, "remove"]) => {
            require_data(caller, namespace, name)?;
            require_claim(caller, "delete", namespace, name)?;
        }
        // A rollback with data starts with this check, which changes nothing.
        (&Method::POST, [namespace, name, "check-copy"])
            if caller.may("update", STACKS, namespace) =>
        {
            require_claim(caller, "get", namespace, name)?;
            require_own_copy(caller, namespace, name, query).await?;
        }
        (&Method::POST, [namespace, name, "restore"]) if is_only_deployer(caller, namespace) => {
            stack_volumes::require_own_snapshot(daemon, caller, namespace, name, query).await?;
        }
        (&Method::POST, [namespace, name, "restore" | "check-copy"]) => {
            require_restore(caller, namespace, name, query).await?;
        }
        _ => caller.require_everything()?,
    }
    volumes::serve(daemon, &caller.user.user, parts, path, query, body).await
}

async fn resolve(
    caller: Caller<'_>,
    namespace: Option<&str>,
    query: &UrlQuery,
) -> Result<Response<Body>, RpcError> {
    let namespace = namespace.unwrap_or_default();
    caller.require("list", PERSISTENT_VOLUME_CLAIMS, namespace)?;
    let _turn = caller.take_turn("lists of backups", USER_LISTS_MAX)?;
    let coordinator = &caller.manager.with_quorum()?.volumes;
    Ok(json(&volumes::resolve(coordinator, query, caller.past_begins(namespace)).await?))
}

/// Users take snapshots on the volume's own node, and only delete those that were taken on request.
/// The others are how an administrator undoes a user's mistake.
async fn require_manual_snapshot(
    daemon: &Arc<dyn Daemon>,
    caller: Caller<'_>,
    (namespace, name, request): (&str, &str, &str),
    query: &UrlQuery,
) -> Result<(), RpcError> {
    if query.first("node").is_some() {
        caller.require_everything()?;
    }
    let is_deployer = is_only_deployer(caller, namespace);
    if is_deployer {
        stack_volumes::require_own(daemon, caller, namespace, name).await?;
    } else {
        require_data(caller, namespace, name)?;
    }
    if request == "snapshot" {
        return Ok(());
    }

    if query.pairs().iter().any(|(option, _)| option != "copy") {
        caller.require_everything()?;
    }
    if is_deployer {
        stack_volumes::require_own_snapshot(daemon, caller, namespace, name, query).await?;
    }
    let volumes = &caller.manager.with_quorum()?.volumes;
    let claim = volumes.resolve(namespace, name).await?;
    let wanted = query.first("copy").map(String::as_str);
    let (_, copy) = Snapshots::new(volumes).choose_copy(&claim, wanted, true).await?;
    if copy.created < caller.past_begins(namespace) {
        return Err(no_such_source(name));
    }
    if copy.purpose != CopyPurpose::Manual {
        caller.require_everything()?;
    }
    Ok(())
}

/// The namespaces whose volumes the caller may list. Fails if there are none.
fn own_namespaces(caller: Caller<'_>) -> Result<BTreeSet<String>, RpcError> {
    let own = caller.namespaces(PERSISTENT_VOLUME_CLAIMS);
    if own.is_empty() {
        caller.require("list", PERSISTENT_VOLUME_CLAIMS, NAMESPACE_DEFAULT)?;
    }
    Ok(own)
}

fn require_claim(
    caller: Caller<'_>,
    verb: &str,
    namespace: &str,
    name: &str,
) -> Result<(), RpcError> {
    // `NAMESPACE/NAME` names a volume of any namespace, and `/PATH` a bind.
    if name.contains('/') || namespace.is_empty() {
        caller.require_everything()?;
    }
    caller.require(verb, PERSISTENT_VOLUME_CLAIMS, namespace)
}

/// Whoever can mount a claim in a pod can read and replace its data anyway.
fn require_data(caller: Caller<'_>, namespace: &str, name: &str) -> Result<(), RpcError> {
    require_claim(caller, "update", namespace, name)?;
    caller.require("create", PODS, namespace)
}

/// Whether the caller may change stacks, but can't mount any claim of the namespace.
fn is_only_deployer(caller: Caller<'_>, namespace: &str) -> bool {
    let mounts_claims = caller.may("update", PERSISTENT_VOLUME_CLAIMS, namespace)
        && caller.may("create", PODS, namespace);
    !mounts_claims && caller.may("update", STACKS, namespace)
}

/// Reads a request, which must name volumes.
async fn named_volumes(caller: Caller<'_>, body: Body) -> Result<VolumeSelection, RpcError> {
    let request: VolumeSelection = read_json(body).await?;
    if request.volumes.is_empty() {
        return Err(RpcError::forbidden(format!(
            "{} needs the role cluster-admin to run this command on all volumes; specify volumes \
             by name (see `pontoon volume ls`)",
            caller.user.user
        )));
    }
    Ok(request)
}

async fn require_restore(
    caller: Caller<'_>,
    namespace: &str,
    name: &str,
    query: &UrlQuery,
) -> Result<(), RpcError> {
    require_data(caller, namespace, name)?;
    if query.pairs().iter().any(|(name, _)| !RESTORE_OPTIONS.contains(&name.as_str())) {
        caller.require_everything()?;
    }
    if let Some(new_name) = query.first("as") {
        require_data(caller, namespace, new_name)?;
        caller.require("create", PERSISTENT_VOLUME_CLAIMS, namespace)?;
    }

    match query.first("backup") {
        Some(moment) => require_own_backup(caller, namespace, name, moment).await,
        None => require_own_copy(caller, namespace, name, query).await,
    }
}

/// A user who may create and mount claims may also undelete the volumes of that namespace.
/// Returns the query with a limit that excludes the volumes of a former namespace of that name.
fn restrict_undelete(caller: Caller<'_>, query: &UrlQuery) -> Result<UrlQuery, RpcError> {
    let choice = volumes::deleted_choice(query);
    let namespace = choice.namespace.as_deref().unwrap_or_default();
    let name = choice.name.as_deref().unwrap_or_default();
    require_data(caller, namespace, name)?;
    require_claim(caller, "create", namespace, query.first("as").map_or(name, String::as_str))?;
    if caller.manager.view.read().get::<Namespace>(None, namespace).is_none() {
        caller.require("create", NAMESPACES, "")?;
    }

    // The first value of a parameter counts, so the user can't override this one.
    let since = ("since".to_owned(), caller.past_begins(namespace).to_string());
    Ok(std::iter::once(since).chain(query.pairs().iter().cloned()).collect())
}

async fn require_own_backup(
    caller: Caller<'_>,
    namespace: &str,
    name: &str,
    moment: &str,
) -> Result<(), RpcError> {
    if caller.past_begins(namespace) == Timestamp::MIN {
        return Ok(());
    }

    let claim = caller.manager.with_quorum()?.volumes.resolve(namespace, name).await?;
    let own = own_snapshots(caller, namespace, Some(&claim.name)).await?;
    let mut ids = own.iter().map(|snapshot| &snapshot.id);
    let is_own = match moment.parse().map_err(RpcError::bad_request)? {
        Moment::Newest => ids.next().is_some(),
        Moment::Snapshot(start) => ids.any(|id| id.starts_with(&start)),
        Moment::Until(_) => return caller.require_everything(),
    };
    is_own.then_some(()).ok_or_else(|| no_such_source(name))
}

async fn require_own_copy(
    caller: Caller<'_>,
    namespace: &str,
    name: &str,
    query: &UrlQuery,
) -> Result<(), RpcError> {
    let begin = caller.past_begins(namespace);
    if begin == Timestamp::MIN {
        return Ok(());
    }

    let volumes = &caller.manager.with_quorum()?.volumes;
    let claim = volumes.resolve(namespace, name).await?;
    let copy = query.first("copy").map(String::as_str);
    let only = query.first("only").is_some_and(|value| value == "true");
    let is_own = Snapshots::new(volumes).choose_copy(&claim, copy, only).await?.1.created >= begin;
    is_own.then_some(()).ok_or_else(|| no_such_source(name))
}

fn no_such_source(name: &str) -> RpcError {
    RpcError::not_found(format!("{name:.253} has no such backup or snapshot"))
}

/// The backups of one volume, or of all that the caller may list.
async fn own_snapshots(
    caller: Caller<'_>,
    namespace: &str,
    name: Option<&str>,
) -> Result<Vec<Backup>, RpcError> {
    let own = match name {
        Some(name) => {
            require_data(caller, namespace, name)
                .or_else(|_| require_claim(caller, "list", namespace, name))?;
            BTreeSet::from([namespace.to_owned()])
        }
        None => own_namespaces(caller)?,
    };
    let begins =
        own.iter().map(|namespace| (namespace.as_str(), caller.past_begins(namespace))).collect();

    let _turn = caller.take_turn("lists of backups", USER_LISTS_MAX)?;
    let BackupList { mut snapshots } =
        caller.manager.with_quorum()?.backups.list(namespace, name).await?;
    keep_own_snapshots(&mut snapshots, &begins);

    if name.is_none_or(|name| require_data(caller, namespace, name).is_err()) {
        // Users with read-only access don't learn where a snapshot is stored.
        for snapshot in &mut snapshots {
            snapshot.repository = None;
            snapshot.paths = None;
        }
    }
    Ok(snapshots)
}

async fn list(caller: Caller<'_>, namespace: Option<&str>) -> Result<VolumeList, RpcError> {
    caller.require("list", PERSISTENT_VOLUME_CLAIMS, namespace.unwrap_or_default())?;
    let mut list = Claims::new(&caller.manager.with_quorum()?.volumes).list(namespace).await?;
    keep_own_copies(&mut list.volumes, caller.past_begins(namespace.unwrap_or_default()));
    Ok(list)
}

async fn list_deleted(
    caller: Caller<'_>,
    namespace: Option<&str>,
) -> Result<DeletedList, RpcError> {
    caller.require("list", PERSISTENT_VOLUME_CLAIMS, namespace.unwrap_or_default())?;
    let choice =
        DeletedChoice { namespace: namespace.map(str::to_owned), ..DeletedChoice::default() };
    let mut list =
        DeletedVolumes::new(&caller.manager.with_quorum()?.volumes).list_deleted(&choice).await;

    let begin = caller.past_begins(namespace.unwrap_or_default());
    list.deleted.retain(|volume| volume.deleted >= begin);
    Ok(list)
}

/// Keeps the snapshots of volumes in these namespaces, from each one's beginning on.
fn keep_own_snapshots(snapshots: &mut Vec<Backup>, begins: &BTreeMap<&str, Timestamp>) {
    snapshots.retain_mut(|snapshot| {
        snapshot.volumes.retain(|volume| {
            let begin = begins.get(volume.claim.namespace.as_str());
            begin.is_some_and(|begin| snapshot.time >= *begin)
        });
        !snapshot.volumes.is_empty()
    });
}

/// Drops the earlier copies, and the entries that have no claim and only such copies.
fn keep_own_copies(volumes: &mut Vec<Volume>, begin: Timestamp) {
    volumes.retain_mut(|volume| {
        volume.copies.retain(|copy| copy.created >= begin);
        volume.name.is_some() || !volume.copies.is_empty()
    });
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    const BEFORE: &str = "2026-01-01T00:00:00Z";
    const BEGIN: &str = "2026-01-02T00:00:00Z";

    #[test]
    fn snapshots_show_nothing_of_other_or_earlier_namespaces() {
        let snapshot = |time: &str, namespaces: &[&str]| {
            let volumes = namespaces.iter().map(|name| json!({"claim": {"namespace": name}}));
            from_value::<Backup>(json!({"time": time, "volumes": Vec::from_iter(volumes)})).unwrap()
        };
        let mut snapshots = Vec::from([
            snapshot(BEFORE, &["shop"]),
            snapshot(BEGIN, &[]),
            snapshot(BEGIN, &["blog"]),
            snapshot(BEGIN, &["blog", "shop"]),
        ]);

        keep_own_snapshots(&mut snapshots, &BTreeMap::from([("shop", BEGIN.parse().unwrap())]));
        assert_eq!(snapshots, [snapshot(BEGIN, &["shop"])]);
    }

    #[test]
    fn copies_of_an_earlier_namespace_are_hidden() {
        let deleted = |time: &str| json!({"claim": "old", "copies": [{"created": time}]});
        let present = json!({"name": "db", "copies": [{"created": BEFORE}]});
        let parse = |list| from_value::<Vec<Volume>>(list).unwrap();
        let mut volumes = parse(json!([present, deleted(BEFORE), deleted(BEGIN)]));

        keep_own_copies(&mut volumes, BEGIN.parse().unwrap());
        assert_eq!(volumes, parse(json!([{"name": "db", "copies": []}, deleted(BEGIN)])));
    }
}
