//! Requests with options, and archives on their way to and from the daemon.

use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use futures::TryStreamExt;
use http::Method;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use indicatif::ProgressBar;
use pontoon_http::percent::encode;
use pontoon_http::{Body, full};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::AsyncRead;
use tokio_util::io::ReaderStream;

use crate::client::{DaemonClient, Whole, error_for_status, follow_progress, request};
use crate::output;

/// What a shell returns after Ctrl-C.
const INTERRUPTED: i32 = 130;

/// How to get bytes into a file. Windows PowerShell re-encodes what `>` redirects.
pub(super) const TO_FILE: &str =
    if cfg!(windows) { "--file FILE" } else { "`> FILE` or --file FILE" };

/// Adds a query with the options that are given.
pub(super) fn with_options(mut path: String, options: &[(&str, Option<String>)]) -> String {
    let given = options.iter().filter_map(|(key, value)| Some((key, value.as_ref()?)));
    for (index, (key, value)) in given.enumerate() {
        let separator = if index == 0 { '?' } else { '&' };
        path.push_str(&format!("{separator}{key}={}", encode(value)));
    }
    path
}

/// Starts a long operation, shows its progress and returns its result.
pub(super) async fn run_operation<T: Serialize + DeserializeOwned>(
    client: &DaemonClient,
    path: &str,
    body: String,
) -> anyhow::Result<Whole<T>> {
    let request = request(Method::POST, path, full(body))?;
    let response = error_for_status(client.send(request).await?).await?;
    let result = follow_progress(response).await?["result"].take();
    ensure!(!result.is_null(), "the daemon stopped before the operation finished");
    Whole::new(result).context("read the daemon's response")
}

/// Waits for an operation that the leader finishes without this client, and says so if the wait
/// ends early.
pub(super) async fn watch_stored<T>(
    operation: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    const ADVICE: &str = "the operation may still finish, so check `pontoon operations` and \
                          `pontoon volume ls` before you try again";
    let result = tokio::select! {
        result = operation => result,
        Ok(()) = tokio::signal::ctrl_c() => {
            output::note(&format!("stopped waiting; {ADVICE}"));
            std::process::exit(INTERRUPTED);
        }
    };
    match result {
        Err(error) if error.is::<hyper::Error>() => {
            bail!("lost the connection to the manager; {ADVICE}")
        }
        result => result,
    }
}

/// Uploads a file or standard input to the daemon, with a progress bar.
///
/// # Errors
/// When the file cannot be read, or the daemon's error.
pub async fn upload(client: &DaemonClient, path: &str, file: &Path) -> anyhow::Result<Value> {
    let (reader, size): (Box<dyn AsyncRead + Send + Unpin>, Option<u64>) = if file == Path::new("-")
    {
        (Box::new(tokio::io::stdin()), None)
    } else {
        let opened = tokio::fs::File::open(file).await;
        let opened = opened.with_context(|| format!("open {}", file.display()))?;
        let metadata = opened.metadata().await?;
        if metadata.is_dir() {
            bail!("{} is a directory, not an archive", file.display());
        }
        let size = metadata.len();
        (Box::new(opened), Some(size))
    };
    let bar = size.map_or_else(ProgressBar::new_spinner, ProgressBar::new);
    bar.enable_steady_tick(Duration::from_millis(100));
    let progress_bar = bar.clone();
    let stream = ReaderStream::with_capacity(reader, 256 << 10).map_ok(move |chunk: Bytes| {
        progress_bar.inc(chunk.len() as u64);
        Frame::data(chunk)
    });
    let body: Body = BodyExt::boxed_unsync(StreamBody::new(stream.map_err(io::Error::other)));
    let response = error_for_status(client.send(request(Method::POST, path, body)?).await?).await?;
    let bytes = response.into_body().collect().await?.to_bytes();
    bar.finish_and_clear();
    Ok(serde_json::from_slice(&bytes)?)
}

/// Copies an archive from a response, with a spinner.
///
/// # Errors
/// When the response is cut off, or `out` fails.
pub async fn copy_archive(mut body: Incoming, out: &mut impl Write) -> anyhow::Result<()> {
    let bar = ProgressBar::new_spinner();
    bar.enable_steady_tick(Duration::from_millis(100));
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame.context("read the archive from the daemon")?.into_data() {
            out.write_all(&data)?;
            bar.inc(data.len() as u64);
        }
    }
    bar.finish_and_clear();
    Ok(out.flush()?)
}
