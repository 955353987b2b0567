//! Remote upgrade of a node: a manager uploads the new binary, and the node runs `pontoon upgrade`
//! with it in a process that survives the daemon's restart.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::process::Stdio;

use futures::FutureExt;
use http::{Method, Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use pontoon_admin_types::cluster::nodes::UpgradeProgress;
use pontoon_cluster::dialer::Reader;
use pontoon_cluster::rpc::{RpcError, json as json_response};
use pontoon_http::Body;
use tokio::io::{AsyncWriteExt, BufWriter};
use tokio::process::Command;

use crate::member::Member;

/// The path in the node API.
pub const PATH: &str = "/upgrade";
/// The maximum size of the binary, in bytes.
const BINARY_BYTES_MAX: u64 = 1 << 30;
/// Size of the write buffer, in bytes.
const WRITE_BUFFER_BYTES: usize = 1 << 20;
/// How much of the end of the upgrade's output is returned, in bytes.
const OUTPUT_BYTES_MAX: u64 = 4096;

/// Serves a manager: `POST` uploads a binary and starts the upgrade, `GET` returns its
/// progress.
pub async fn serve(data_dir: &Path, request: Request<Incoming>) -> Response<Body> {
    let dir = data_dir.join("upgrade");
    let result = match *request.method() {
        Method::POST => start(&dir, request.into_body()).await,
        _ => progress(&dir),
    };
    result.map_or_else(RpcError::into_response, |value| json_response(&value))
}

/// Forwards an upgrade request to another node.
///
/// # Errors
/// When there is no such node, or it does not answer.
pub(crate) async fn forward(
    member: &Member,
    name: &str,
    method: Method,
    body: Incoming,
) -> Result<Response<Body>, RpcError> {
    let body = body.map_err(io::Error::other).boxed_unsync();
    let response = member.manager()?.dialer.send(name, method, PATH, body, Reader::Prompt).await?;
    Ok(response.map(|body| body.map_err(io::Error::other).boxed_unsync()))
}

/// Opens the file with the upgrade's output. It is locked while the upgrade runs: the lock belongs
/// to the open file, which the process of the upgrade inherits as its output.
fn open_log(dir: &Path) -> io::Result<File> {
    File::options().read(true).append(true).create(true).open(dir.join("log"))
}

/// The progress of the upgrade: whether it is running, and the end of its output.
fn progress(dir: &Path) -> Result<UpgradeProgress, RpcError> {
    let failed =
        |e: io::Error| RpcError::not_found(format!("no upgrade was started on this node: {e}"));
    let mut log = open_log(dir).map_err(failed)?;
    let is_running = matches!(log.try_lock(), Err(TryLockError::WouldBlock));
    let length = log.metadata().map_err(failed)?.len();
    log.seek(SeekFrom::Start(length.saturating_sub(OUTPUT_BYTES_MAX))).map_err(failed)?;
    let mut output = Vec::new();
    log.take(OUTPUT_BYTES_MAX).read_to_end(&mut output).map_err(failed)?;
    Ok(UpgradeProgress {
        running: is_running,
        said: Some(String::from_utf8_lossy(&output).into_owned()),
    })
}

/// Stores the uploaded binary, and starts the upgrade.
async fn start(dir: &Path, body: Incoming) -> Result<UpgradeProgress, RpcError> {
    let failed = |e: io::Error| RpcError::unavailable(format!("receive the new binary: {e}"));
    fs::create_dir_all(dir).map_err(failed)?;
    let log = open_log(dir).map_err(failed)?;
    if log.try_lock().is_err() {
        return Err(RpcError::conflict("an upgrade is already running on this node"));
    }
    log.set_len(0).map_err(failed)?;
    let binary = receive(dir, body).await.map_err(failed)?;
    let output = || log.try_clone().map(Stdio::from).map_err(failed);
    // The new binary is the child's standard input, so it has a path there although it was
    // unlinked.
    let mut child = Command::new("/proc/self/exe")
        .args(["--output", "json", "upgrade", "/proc/self/fd/0"])
        .stdin(binary)
        .stdout(output()?)
        .stderr(output()?)
        .spawn()
        .map_err(failed)?;
    // The child outlives this daemon, which it restarts. Reap it if it ends earlier.
    tokio::spawn(async move { drop(child.wait().await) }.boxed());
    Ok(UpgradeProgress { running: true, said: None })
}

/// Receives a binary into an unlinked file, which disappears with the last process that has it
/// open.
async fn receive(dir: &Path, mut body: Incoming) -> io::Result<File> {
    let path = dir.join("program");
    let file = File::options().read(true).write(true).create(true).truncate(true).open(&path)?;
    fs::remove_file(&path)?;
    // Buffered, because frames are small and each write runs on a blocking thread.
    let mut file = BufWriter::with_capacity(WRITE_BUFFER_BYTES, tokio::fs::File::from_std(file));
    let mut remaining_bytes = BINARY_BYTES_MAX;
    while let Some(frame) = body.frame().await {
        let Ok(bytes) = frame.map_err(io::Error::other)?.into_data() else { continue };
        let rest = remaining_bytes.checked_sub(bytes.len() as u64);
        remaining_bytes =
            rest.ok_or_else(|| io::Error::other("the binary is larger than 1 GiB"))?;
        file.write_all(&bytes).await?;
    }
    file.flush().await?;
    Ok(file.into_inner().into_std().await)
}
