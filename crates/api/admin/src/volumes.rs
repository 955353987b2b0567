//! Volumes and their copies, on managers.

pub(crate) mod preview;

use std::sync::Arc;

use futures::FutureExt;
use http::{Method, Response, request};
use jiff::Timestamp;
use pontoon_admin_types::data::volumes::{RemovedVolume, ResolvedVolume};
use pontoon_apiserver::ObjectRef;
use pontoon_cluster::rpc::{self, RpcError};
use pontoon_data_wire::ClaimName;
use pontoon_http::{Body, UrlQuery};
use pontoon_model::resource::PERSISTENT_VOLUME_CLAIMS;
use pontoon_volumes::restore::choice::Moment;
use pontoon_volumes::{
    Archives, Claims, DataReplacement, DataSource, DeletedChoice, DeletedVolumes, LostNodes,
    ManualSnapshot, MigrationSnapshots, NameScope, ReplicatedVolumes, ReportStep, RestoreOptions,
    SettingsChange, Snapshots, TypedVolume, UndeleteTarget, VolumeCoordinator, VolumeMove,
    parse_pause, parse_rate,
};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::daemon::Daemon;
use crate::lines::stream_lines;

/// Buffered progress messages. When the buffer is full, messages are dropped.
const PROGRESS_BUFFER: usize = 16;

/// Handles a request. `path` has the segments after `volumes`. Only an upload has a body.
pub(crate) async fn serve(
    daemon: &Arc<dyn Daemon>,
    user: &str,
    parts: &request::Parts,
    path: &[&str],
    query: &UrlQuery,
    body: Body,
) -> Result<Response<Body>, RpcError> {
    let volumes = daemon.member().await?.manager()?.with_quorum()?.volumes.clone();
    let option = |name: &str| query.first(name).cloned();
    if let (path, true) = preview::split(path) {
        return Box::pin(preview::serve(&volumes, path, query)).await.map(|v| rpc::json(&v));
    }
    let (namespace, name, request) = match (&parts.method, path) {
        (&Method::GET, []) => {
            let list = Claims::new(&volumes).list(option("namespace").as_deref()).await?;
            return Ok(rpc::json(&list));
        }
        (&Method::GET, ["resolve"]) => {
            return resolve(&volumes, query, Timestamp::MIN).await.map(|v| rpc::json(&v));
        }
        (_, ["deleted"] | ["deleted", _]) => {
            return serve_deleted(volumes, parts, path, query).await;
        }
        (&Method::POST, [namespace, name, "remove"]) => {
            return remove(volumes, user, namespace, name, query).await;
        }
        (&Method::POST, [namespace, name, request]) => (*namespace, *name, *request),
        (method, _) => return Err(no_such_request(method, path)),
    };
    let claim = volumes.resolve(namespace, name).await?;
    if let "snapshot" | "remove-snapshot" | "set" = request {
        return serve_snapshots(volumes, claim, request, query).await;
    }
    serve_data(volumes, (claim, name), request, query, body).await
}

/// Handles a request that reads or replaces a volume's data. `name` is the claim's, as typed.
async fn serve_data(
    volumes: VolumeCoordinator,
    (claim, name): (ClaimName, &str),
    request: &str,
    query: &UrlQuery,
    body: Body,
) -> Result<Response<Body>, RpcError> {
    let option = |name: &str| query.first(name).cloned();
    let required = |name: &str| required(query, name);
    let rate = parse_option(query, "rate", parse_rate)?;
    let pause = parse_option(query, "pause", parse_pause)?.map(|pause| pause.unsigned_abs());
    let (node, copy) = (option("node"), option("copy"));
    let is_restore = request == "restore";
    if let Some(copy) = copy.filter(|_| is_restore && name.starts_with('/')) {
        return Ok(replace(volumes, DataReplacement::of_former_files(claim, name, copy)));
    }
    if is_restore && option("archive").is_none() {
        let options = restore_options(query)?;
        return Ok(stream_progress(|report| async move {
            options.restore(&volumes, &claim, report).await
        }));
    }
    if request == "upload" && is_set(query, "nodeIsOff") {
        LostNodes::new(&volumes).declare_off(&volumes.node_of(&claim).await?).await?;
    }
    let archives = Archives::new(&volumes);
    match request {
        "backup" => Ok(stream_progress(|report| async move {
            Archives::new(&volumes).prepare_backup(&claim, pause, rate, &*report).await
        })),
        "archive" => archives.archive(&claim, &required("node")?, &required("copy")?, rate).await,
        "remove-copy" => remove_copy(&volumes, &claim, required("node")?, required("copy")?).await,
        "upload" => archives.upload(&claim, node.as_deref(), body).await.map(|v| rpc::json(&v)),
        "restore" => {
            let source = DataSource::Archive {
                node: required("archive")?,
                operation: required("operation")?,
            };
            let replacement = DataReplacement { node, ..DataReplacement::new(claim, source) };
            Ok(stream_progress(|report| async move {
                replacement.perform_and_wait(&volumes, report).await
            }))
        }
        "move" => {
            let node = required("node")?;
            Ok(stream_progress(|report| async move {
                VolumeMove::perform(&volumes, claim, node, rate, report).await
            }))
        }
        "check-copy" => Ok(check_copy(volumes, claim, required("copy")?)),
        _ => serve_replication(volumes, claim, request, node),
    }
}

/// Finds the volume that a typed name means. Nothing from before `since` counts.
pub(crate) async fn resolve(
    volumes: &VolumeCoordinator,
    query: &UrlQuery,
    since: Timestamp,
) -> Result<ResolvedVolume, RpcError> {
    let scope = match (query.first("stack"), query.first("project")) {
        (Some(stack), _) => NameScope::Stack(stack),
        (None, Some(stack)) => NameScope::Project(stack),
        (None, None) => NameScope::Namespace,
    };
    let typed = TypedVolume {
        namespace: &required(query, "namespace")?,
        name: &required(query, "name")?,
        scope,
        includes_backups: is_set(query, "backups"),
        since,
    };
    Box::pin(Claims::new(volumes).resolve_name(typed)).await
}

async fn serve_snapshots(
    volumes: VolumeCoordinator,
    claim: ClaimName,
    request: &str,
    query: &UrlQuery,
) -> Result<Response<Body>, RpcError> {
    let option = |name: &str| query.first(name).cloned();
    Ok(match request {
        "set" => {
            let change =
                SettingsChange { snapshots: option("snapshots"), backup: option("backup") };
            rpc::json(&Box::pin(Claims::new(&volumes).change_settings(&claim, &change)).await?)
        }
        "remove-snapshot" => {
            let name = required(query, "copy")?;
            stream_progress(|_| async move {
                Snapshots::new(&volumes).remove_snapshot(&claim, &name).await
            })
        }
        _ => {
            let node = option("node");
            let pause = parse_option(query, "pause", parse_pause)?.map(|it| it.unsigned_abs());
            stream_progress(|report| async move {
                ManualSnapshot::perform(&volumes, claim, node, pause, report).await
            })
        }
    })
}

fn required(query: &UrlQuery, name: &str) -> Result<String, RpcError> {
    let missing = || RpcError::bad_request(format!("the parameter {name} is missing"));
    query.first(name).cloned().ok_or_else(missing)
}

fn check_removable(name: &str) -> Result<(), RpcError> {
    if !name.starts_with('/') {
        return Ok(());
    }
    Err(RpcError::bad_request(format!(
        "{name} is a host path, not a volume; to stop backing it up, run `pontoon volume set \
         {name} --backup off`"
    )))
}

pub(crate) fn deleted_choice(query: &UrlQuery) -> DeletedChoice {
    let [namespace, name, id] = ["namespace", "name", "id"].map(|key| query.first(key).cloned());
    let since = query.first("since").and_then(|text| text.parse::<Timestamp>().ok());
    DeletedChoice { namespace, name, id, since }
}

fn undelete_target(query: &UrlQuery) -> UndeleteTarget {
    match query.first("as") {
        Some(name) => UndeleteTarget::NewName(name.clone()),
        None if is_set(query, "replace") => UndeleteTarget::Replace,
        None => UndeleteTarget::OwnName,
    }
}

fn replace(volumes: VolumeCoordinator, replacement: DataReplacement) -> Response<Body> {
    stream_progress(|report| async move { replacement.perform(&volumes, report).await })
}

fn parse_option<T>(
    query: &UrlQuery,
    name: &str,
    parse: fn(&str) -> Result<T, String>,
) -> Result<Option<T>, RpcError> {
    query.first(name).map(|text| parse(text)).transpose().map_err(RpcError::bad_request)
}

async fn remove(
    volumes: VolumeCoordinator,
    user: &str,
    namespace: &str,
    name: &str,
    query: &UrlQuery,
) -> Result<Response<Body>, RpcError> {
    check_removable(name)?;
    let claim = volumes.resolve(namespace, name).await?;
    if let Some(reviewed) = query.first("volume") {
        Claims::new(&volumes).check_same_volume(&claim, reviewed).await?;
    }
    let is_forced = is_set(query, "force");
    let user = user.to_owned();
    Ok(stream_progress(|_| async move {
        let namespace = Some(claim.namespace.as_str());
        let target = ObjectRef { resource: PERSISTENT_VOLUME_CLAIMS, namespace, name: &claim.name };
        let removal = Claims::new(&volumes).remove(&claim, is_forced);
        volumes.objects.deleting_for(&user, target, removal).await?;
        Ok(RemovedVolume { namespace: claim.namespace, claim: claim.name })
    }))
}

async fn remove_copy(
    volumes: &VolumeCoordinator,
    claim: &ClaimName,
    node: String,
    copy: String,
) -> Result<Response<Body>, RpcError> {
    Snapshots::new(volumes).remove_copy(claim, &node, &copy).await.map(|v| rpc::json(&v))
}

fn no_such_request(method: &Method, path: &[&str]) -> RpcError {
    RpcError::not_found(format!("{method} {path:?}: no such request"))
}

fn check_copy(volumes: VolumeCoordinator, claim: ClaimName, copy: String) -> Response<Body> {
    stream_progress(
        |_| async move { MigrationSnapshots::new(&volumes).check_copy(&claim, &copy).await },
    )
}

async fn serve_deleted(
    volumes: VolumeCoordinator,
    parts: &request::Parts,
    path: &[&str],
    query: &UrlQuery,
) -> Result<Response<Body>, RpcError> {
    let choice = deleted_choice(query);
    let is_named = choice.namespace.is_some() && choice.name.is_some();

    match (&parts.method, path) {
        (&Method::GET, [_]) => {
            Ok(rpc::json(&DeletedVolumes::new(&volumes).list_deleted(&choice).await))
        }
        (&Method::POST, [_, "erase"]) if is_named || is_set(query, "all") => {
            Ok(stream_progress(|report| async move {
                DeletedVolumes::new(&volumes).erase_deleted(&choice, &*report).await
            }))
        }
        (&Method::POST, [_, "undelete"]) if is_named => {
            let target = undelete_target(query);
            Ok(stream_progress(|report| async move {
                DeletedVolumes::new(&volumes).undelete(&choice, &target, report).await
            }))
        }
        (&Method::POST, [_, "erase" | "undelete"]) => {
            Err(RpcError::bad_request("specify the name and namespace of a deleted volume"))
        }
        (method, _) => Err(no_such_request(method, path)),
    }
}

fn serve_replication(
    volumes: VolumeCoordinator,
    claim: ClaimName,
    request: &str,
    node: Option<String>,
) -> Result<Response<Body>, RpcError> {
    Ok(match (request, node) {
        ("replicate" | "unreplicate", _) => {
            let source = DataSource::Replication { is_on: request == "replicate" };
            replace(volumes, DataReplacement::new(claim, source))
        }
        ("verify" | "repair", _) => {
            let repairs = request == "repair";
            stream_progress(|report| async move {
                ReplicatedVolumes::new(&volumes).verify(&claim, repairs, &*report).await
            })
        }
        ("promote", Some(node)) => stream_progress(|report| async move {
            ReplicatedVolumes::new(&volumes).promote(&claim, &node, &*report).await
        }),
        ("promote", None) => return Err(RpcError::bad_request("the parameter node is missing")),
        _ => return Err(RpcError::not_found(format!("{request}: no such request"))),
    })
}

pub(crate) fn is_set(query: &UrlQuery, name: &str) -> bool {
    query.first(name).is_some_and(|value| value == "true")
}

fn restore_options(query: &UrlQuery) -> Result<RestoreOptions, RpcError> {
    Ok(RestoreOptions {
        copy: query.first("copy").cloned(),
        backup: parse_option(query, "backup", str::parse::<Moment>)?,
        only_dumps: is_set(query, "dump"),
        skips_damaged: is_set(query, "skipDamaged"),
        only: is_set(query, "only"),
        new_name: query.first("as").cloned(),
        node: query.first("node").cloned(),
        node_is_off: is_set(query, "nodeIsOff"),
        overwrites: is_set(query, "overwrite"),
    })
}

/// Runs `work` to its end, even if the client disconnects. The response streams what it reports as
/// JSON lines; the last one has the result or the error.
pub(crate) fn stream_progress<T, F>(work: impl FnOnce(Arc<ReportStep>) -> F) -> Response<Body>
where
    T: Serialize + Send + 'static,
    F: Future<Output = Result<T, RpcError>> + Send + 'static,
{
    let (output, lines) = mpsc::channel::<Value>(PROGRESS_BUFFER);
    let messages = output.clone();
    let work = work(Arc::new(move |message: String| {
        drop(messages.try_send(json!({ "progress": message })));
    }));
    let working = async move {
        let last = match work.await {
            Ok(result) => json!({ "result": result }),
            Err(error) => json!({ "error": error.message }),
        };
        drop(output.send(last).await);
    };
    tokio::spawn(working.boxed());
    stream_lines(lines)
}
