//! Restores a whole cluster on this server, from backups off the cluster. The response ends when
//! this node runs as the manager; the leader then restores the volumes.

use std::sync::Arc;

use http::Response;
use hyper::body::Incoming;
use pontoon_backup::restore_cluster::{ChosenBackup, RestoreRequest};
use pontoon_cluster::rpc::{RpcError, read_json};
use pontoon_http::Body;
use pontoon_volumes::ReportStep;
use serde_json::Value;
use tokio::sync::Mutex;

use crate::daemon::Daemon;
use crate::volumes::stream_progress;

pub(crate) async fn serve(
    daemon: &Arc<dyn Daemon>,
    body: Incoming,
) -> Result<Response<Body>, RpcError> {
    let (daemon, request) = (Arc::clone(daemon), read_json(body).await?);
    Ok(stream_progress(|report| async move { restore(&*daemon, request, report).await }))
}

async fn restore(
    daemon: &dyn Daemon,
    request: RestoreRequest,
    report: Arc<ReportStep>,
) -> Result<Value, RpcError> {
    // The work of an interrupted command goes on, and the next one continues after it.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());
    report("waiting for an earlier restore to finish".to_owned());
    let _turn = ONE_AT_A_TIME.lock().await;

    let (membership, may_replace) = (daemon.status().await.membership, request.replace);
    let refusal = membership.filter(|_| !may_replace).map(|it| {
        RpcError::conflict(format!(
            "this node is a {} of cluster {}. To restore here anyway, add --replace, which stops \
             the pods on this node and moves the existing cluster state aside",
            it.role, it.cluster
        ))
    });

    let manager = daemon.member().await.and_then(|member| member.manager).ok();
    let restored = match manager.map(|manager| manager.objects.without_plugins()) {
        Some(objects) => match ChosenBackup::was_restored(&objects).await {
            // A manager that has just started may need a moment.
            Err(error) if !may_replace => return Err(error),
            found => found.is_ok_and(|was_restored| was_restored).then_some(objects),
        },
        None => None,
    };
    if let Some(refusal) = refusal.clone().filter(|_| restored.is_none()) {
        return Err(refusal);
    }

    let backup = ChosenBackup::open(request, &*report).await?;
    let node = daemon.image_node();
    let images =
        node.image_member().await.map_or_else(|| node.images().clone(), |member| member.images);
    if let Some(objects) = restored
        && let Some(resumed) = backup.resume(&objects, &images).await?
    {
        return Ok(resumed);
    }
    refusal.map_or(Ok(()), Err)?;

    let download = backup.download(&daemon.config().data_dir, &report).await?;
    daemon.restore(download, report).await
}
