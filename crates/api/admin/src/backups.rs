//! Backups off the cluster, on managers.

use std::sync::Arc;

use http::{Method, Response};
use http_body_util::BodyExt;
use pontoon_admin_types::data::backups::{CheckRequest, VolumeSelection};
use pontoon_backup::offsite::{BackupCoordinator, ManualBackup, SetupClient, SetupRequest};
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_http::{Body, UrlQuery};
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_operations::perform;
use pontoon_volumes::{BackupReader, VolumeCoordinator};
use serde::Serialize;
use serde_json::Value;

use crate::caller::Turn;
use crate::daemon::Daemon;
use crate::member::Manager;
use crate::volumes::stream_progress;

/// Handles a request. `path` has the segments after `backups`.
pub(crate) async fn serve(
    daemon: &Arc<dyn Daemon>,
    method: &Method,
    path: &[&str],
    query: &UrlQuery,
    body: Body,
) -> Result<Response<Body>, RpcError> {
    let member = daemon.member().await?;
    if method == Method::GET && path.is_empty() {
        let backups = member.manager()?.backups.clone();
        return backups.status(query.first("node").map(String::as_str)).await.map(|v| json(&v));
    }

    let backups = member.manager()?.with_quorum()?.backups.clone();
    match (method, path) {
        (&Method::GET, ["snapshots"]) => {
            let option = |name: &str| query.first(name).map(String::as_str);
            let namespace = option("namespace").unwrap_or(NAMESPACE_DEFAULT);
            backups.list(namespace, option("volume")).await.map(|v| json(&v))
        }
        (&Method::GET, [form @ ("files" | "file" | "archive")]) => {
            read_files(&backups.volumes, form, query).await
        }
        (&Method::POST, ["setup"]) => {
            let request = setup_request(read_json(body).await?)?;
            Ok(set_up(backups, request, query.first("form").is_some()))
        }
        (&Method::POST, ["setup", "password"]) => {
            Ok(json(&ProposedPassword { password: backups.propose_password().await? }))
        }
        (&Method::POST, ["now"]) => back_up(member.manager()?, read_json(body).await?, None),
        (&Method::POST, ["check"]) => {
            let CheckRequest { read_data } = read_json(body).await?;
            Ok(stream_progress(|report| async move { backups.check(read_data, report).await }))
        }
        (&Method::POST, ["verify"]) => verify(member.manager()?, read_json(body).await?, None),
        (&Method::POST, ["prune"]) => {
            Ok(stream_progress(|report| async move { backups.prune(report).await }))
        }
        (&Method::POST, ["password"]) => {
            let request = read_json(body).await?;
            Ok(stream_progress(
                |report| async move { backups.change_password(request, report).await },
            ))
        }
        (&Method::POST, ["prune", "preview"]) => backups.preview_prune().await.map(|v| json(&v)),
        (&Method::POST, ["password", "preview"]) => {
            backups.preview_password(read_json(body).await?).await.map(|v| json(&v))
        }
        (&Method::POST, ["off", "preview"]) => backups.preview_off().await.map(|v| json(&v)),
        (&Method::POST, ["off"]) => backups.turn_off().await.map(|v| json(&v)),
        _ => Err(RpcError::not_found(format!("{method} {path:?}: no such request"))),
    }
}

#[derive(Serialize)]
struct ProposedPassword {
    password: Option<String>,
}

/// Starts a setup, and streams its progress. The setup notices when the response is dropped.
fn set_up(backups: BackupCoordinator, request: SetupRequest, is_form: bool) -> Response<Body> {
    let client = SetupClient { is_form, ..SetupClient::default() };
    let connected = client.left.clone().drop_guard();
    let response =
        stream_progress(|report| async move { backups.set_up(request, client, report).await });
    let hold = move |frame| {
        let _connected = &connected;
        frame
    };
    response.map(|body| body.map_frame(hold).boxed_unsync())
}

/// Decoded from a value, an invalid target has an error without a position in the JSON.
fn setup_request(body: Value) -> Result<SetupRequest, RpcError> {
    serde_json::from_value(body).map_err(|error| RpcError::bad_request(error.to_string()))
}

/// Starts test restores, and streams their progress.
pub(crate) fn verify(
    manager: &Manager,
    request: VolumeSelection,
    tenant: Option<Turn>,
) -> Result<Response<Body>, RpcError> {
    let backups = manager.with_quorum()?.backups.clone();
    Ok(stream_progress(|report| async move {
        let result = backups.verify(&request.namespace, &request.volumes, report).await;
        drop(tenant);
        result
    }))
}

/// Answers with a path of a volume's backup: its listing, its content, or an archive of it.
async fn read_files(
    volumes: &VolumeCoordinator,
    form: &str,
    query: &UrlQuery,
) -> Result<Response<Body>, RpcError> {
    let option = |name: &str| query.first(name).map(String::as_str);
    let missing = || RpcError::bad_request("the parameter volume is missing");
    let (name, path) = (option("volume").ok_or_else(missing)?, option("path").unwrap_or("/"));
    let moment = option("time").unwrap_or("latest").parse().map_err(RpcError::bad_request)?;

    let claim = volumes.resolve(option("namespace").unwrap_or(NAMESPACE_DEFAULT), name).await?;
    let backup = BackupReader::new(volumes).find_backup(&claim, &moment).await?;
    match form {
        "files" => backup.list_files(path).await.map(|listed| json(&listed)),
        _ => backup.send_files(path, form == "archive").await,
    }
}

/// Starts a backup, and streams its progress. A tenant's saves only the volumes: its rounds would
/// push the cluster's states out of the retention.
pub(crate) fn back_up(
    manager: &Manager,
    request: VolumeSelection,
    tenant: Option<Turn>,
) -> Result<Response<Body>, RpcError> {
    let (backups, VolumeSelection { namespace, volumes }) =
        (manager.with_quorum()?.backups.clone(), request);
    Ok(stream_progress(|report| async move {
        let backup = ManualBackup { namespace, volumes, saves_state: tenant.is_none() };
        let result = perform(backups.volumes.objects.store(), &backups, backup, report).await;
        drop(tenant);
        result
    }))
}
