//! Volumes and their copies, on managers.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use http::{Method, Response, request};
use hyper::body::Incoming;
use pontoon_cluster::rpc::{self, RpcError};
use pontoon_http::{Body, UrlQuery};
use pontoon_volumes::restore_choice::Moment;
use pontoon_volumes::{ClaimName, ReportStep, RestoreSource, VolumeCoordinator};
use pontoon_volumes::{parse_pause, parse_rate};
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
    body: Option<Incoming>,
) -> Result<Response<Body>, RpcError> {
    let volumes = daemon.member().await?.manager()?.with_quorum()?.volumes.clone();
    let option = |name: &str| query.first(name).cloned();
    let missing = |name: &str| RpcError::bad_request(format!("the parameter {name} is missing"));
    let required = |name: &str| option(name).ok_or_else(|| missing(name));
    let rate = option("rate").map(|rate| parse_rate(&rate)).transpose();
    let rate = rate.map_err(RpcError::bad_request)?;
    let pause = option("pause").map(|pause| parse_pause(&pause)).transpose();
    let pause = pause.map_err(RpcError::bad_request)?;
    let (namespace, name, request) = match (&parts.method, path) {
        (&Method::GET, []) => {
            return volumes.list(option("namespace").as_deref()).await.map(|v| rpc::json(&v));
        }
        (&Method::POST, [namespace, name, request]) => (*namespace, *name, *request),
        (method, _) => {
            return Err(RpcError::not_found(format!("{method} {path:?}: no such request")));
        }
    };
    let claim = volumes.resolve(namespace, name).await?;
    let (node, copy) = (option("node"), option("copy"));
    let is_set = |name: &str| option(name).is_some_and(|value| value == "true");
    if let Some(moment) = option("backup").filter(|_| request == "restore") {
        let moment = moment.parse().map_err(RpcError::bad_request)?;
        let (name, only, is_off) = (option("as"), is_set("only"), is_set("nodeIsOff"));
        let wanted = BackupRestore { claim, moment, name, node, only, is_off };
        return Ok(stream_progress(|report| async move { wanted.run(&volumes, &*report).await }));
    }
    if is_set("nodeIsOff") {
        if request == "restore"
            && copy.is_none()
            && let Some(result) = volumes.restored_with_set(&claim).await
        {
            return Ok(stream_progress(|_| async { Ok(result) }));
        }
        if request == "restore" && option("archive").is_none() {
            // A restore that cannot begin must change nothing.
            volumes.choose_copy(&claim, copy.as_deref(), is_set("only")).await?;
        }
        volumes.declare_node_off(&claim).await?;
    }
    match request {
        "backup" => Ok(stream_progress(|report| async move {
            let pause = pause.map(|pause| Duration::try_from(pause).unwrap_or_default());
            volumes.prepare_backup(&claim, pause, rate, &*report).await
        })),
        "archive" => volumes.archive(&claim, &required("node")?, &required("copy")?, rate).await,
        "remove-copy" => {
            let (node, copy) = (required("node")?, required("copy")?);
            volumes.remove_copy(&claim, &node, &copy).await.map(|v| rpc::json(&v))
        }
        "upload" if let Some(body) = body => {
            volumes.upload(&claim, node.as_deref(), body).await.map(|v| rpc::json(&v))
        }
        "restore" => {
            let from = match option("archive") {
                Some(node) => RestoreSource::Archive { node, operation: required("operation")? },
                None => RestoreSource::Copy { name: copy, only: is_set("only") },
            };
            Ok(stream_progress(|report| async move {
                volumes.restore(&claim, from, node.as_deref(), &*report).await
            }))
        }
        "move" => {
            let node = required("node")?;
            Ok(stream_progress(|report| async move {
                volumes.move_volume(&claim, &node, rate, &*report).await
            }))
        }
        _ => serve_replication(volumes, claim, request, node),
    }
}

fn serve_replication(
    volumes: VolumeCoordinator,
    claim: ClaimName,
    request: &str,
    node: Option<String>,
) -> Result<Response<Body>, RpcError> {
    Ok(match (request, node) {
        ("replicate", _) => {
            stream_progress(|report| async move { volumes.replicate(&claim, &*report).await })
        }
        ("unreplicate", _) => {
            stream_progress(|report| async move { volumes.unreplicate(&claim, &*report).await })
        }
        ("verify" | "repair", _) => {
            let repairs = request == "repair";
            stream_progress(|report| async move { volumes.verify(&claim, repairs, &*report).await })
        }
        ("promote", Some(node)) => {
            stream_progress(|report| async move { volumes.promote(&claim, &node, &*report).await })
        }
        ("promote", None) => return Err(RpcError::bad_request("the parameter node is missing")),
        _ => return Err(RpcError::not_found(format!("{request}: no such request"))),
    })
}

/// The restore of one volume from a backup off the cluster.
struct BackupRestore {
    claim: ClaimName,
    moment: Moment,
    /// The name of a new volume that gets the data.
    name: Option<String>,
    node: Option<String>,
    only: bool,
    is_off: bool,
}

impl BackupRestore {
    async fn run(
        self,
        volumes: &VolumeCoordinator,
        report: &ReportStep,
    ) -> Result<Value, RpcError> {
        report("reading the list of backups".to_owned());
        let backup = volumes.find_backup(&self.claim, &self.moment).await?;
        let (name, node) = (self.name.as_deref(), self.node.as_deref());
        if name.is_some() || !volumes.has_volume(&self.claim).await? {
            return volumes.restore_as_new(&backup, name, node, report).await;
        }

        if self.is_off {
            volumes.declare_node_off(&self.claim).await?;
        }
        let from = RestoreSource::Backup { backup: Box::new(backup), only: self.only };
        volumes.restore(&self.claim, from, node, report).await
    }
}

/// Runs `work` to its end, even if the client disconnects. The response streams what it reports as
/// JSON lines; the last one has the result or the error.
pub(crate) fn stream_progress<F>(work: impl FnOnce(Arc<ReportStep>) -> F) -> Response<Body>
where
    F: Future<Output = Result<Value, RpcError>> + Send + 'static,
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
