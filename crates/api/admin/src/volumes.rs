//! Volumes and their copies, on managers.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use http::{Method, Response, request};
use pontoon_admin_types::data::volumes::RemovedVolume;
use pontoon_cluster::rpc::{self, RpcError};
use pontoon_data_wire::ClaimName;
use pontoon_http::{Body, UrlQuery};
use pontoon_volumes::restore::choice::Moment;
use pontoon_volumes::{
    Archives, Claims, DataReplacement, DataSource, DeletedChoice, DeletedVolumes, LostNodes,
    MigrationSnapshots, ReplicatedVolumes, ReportStep, RestoreOptions, Snapshots, UndeleteTarget,
    VolumeCoordinator, VolumeMove, parse_pause, parse_rate,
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
    parts: &request::Parts,
    path: &[&str],
    query: &UrlQuery,
    body: Body,
) -> Result<Response<Body>, RpcError> {
    let volumes = daemon.member().await?.manager()?.with_quorum()?.volumes.clone();
    let option = |name: &str| query.first(name).cloned();
    let missing = |name: &str| RpcError::bad_request(format!("the parameter {name} is missing"));
    let required = |name: &str| option(name).ok_or_else(|| missing(name));
    let rate = parse_option(query, "rate", parse_rate)?;
    let pause = parse_option(query, "pause", parse_pause)?;
    let (namespace, name, request) = match (&parts.method, path) {
        (&Method::GET, []) => {
            let list = Claims::new(&volumes).list(option("namespace").as_deref()).await?;
            return Ok(rpc::json(&list));
        }
        (_, ["deleted"] | ["deleted", _]) => {
            return serve_deleted(volumes, parts, path, query).await;
        }
        (&Method::POST, [namespace, name, "remove"]) => {
            return remove(volumes, namespace, name, query).await;
        }
        (&Method::POST, [namespace, name, request]) => (*namespace, *name, *request),
        (method, _) => return Err(no_such_request(method, path)),
    };
    let claim = volumes.resolve(namespace, name).await?;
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
            let pause = pause.map(|pause| Duration::try_from(pause).unwrap_or_default());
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
            Ok(replace(volumes, DataReplacement { node, ..DataReplacement::new(claim, source) }))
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
    namespace: &str,
    name: &str,
    query: &UrlQuery,
) -> Result<Response<Body>, RpcError> {
    if name.starts_with('/') {
        return Err(RpcError::bad_request(format!("{name} is a host path, not a volume")));
    }
    let claim = volumes.resolve(namespace, name).await?;
    let is_forced = query.first("force").is_some_and(|value| value == "true");
    Ok(stream_progress(|_| async move {
        Claims::new(&volumes).remove(&claim, is_forced).await?;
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
    let [namespace, name, id] = ["namespace", "name", "id"].map(|key| query.first(key).cloned());
    let choice = DeletedChoice { namespace, name, id };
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
            let target = match query.first("as") {
                Some(name) => UndeleteTarget::NewName(name.clone()),
                None if is_set(query, "replace") => UndeleteTarget::Replace,
                None => UndeleteTarget::OwnName,
            };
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
