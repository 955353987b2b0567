//! Reads the audit log of this node, and merges those of all managers. Neither needs a quorum.

mod reader;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use http::{Method, Response, StatusCode};
use hyper::body::Incoming;
use pontoon_admin_types::cluster::audit::{AuditFilter, AuditLine, event_time};
use pontoon_cluster::dialer::{NodeDialer, Reader};
use pontoon_cluster::rpc::lines::{JsonLines, KEEPALIVE_INTERVAL, stream_response};
use pontoon_cluster::rpc::{RpcError, read_json};
use pontoon_config::DaemonConfig;
use pontoon_http::{Body, full};
use tokio::sync::mpsc::{self, Receiver, Sender};

use self::reader::LogReader;
use crate::daemon::Daemon;

/// The path in the node API.
pub const PATH: &str = "/audit";
/// How often a followed log is read again.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(250);
/// How long another manager may take to start its response.
const MANAGER_TIMEOUT: Duration = Duration::from_secs(5);
const QUEUED_LINES: usize = 64;

/// Reads a log until the receiver is dropped. Without `follow`, the last line is
/// [`AuditLine::Current`] or [`AuditLine::Gap`]. `path` is `None` if the node writes no file.
pub fn read(node: String, path: Option<PathBuf>, filter: AuditFilter) -> Receiver<AuditLine> {
    produce(move |lines| async move {
        if let Err(error) = send_events(&node, path, &filter, &lines).await {
            lines.send(AuditLine::Gap { node, error }).await.ok();
        }
    })
}

/// Serves a manager, on the node API.
pub async fn serve(config: &DaemonConfig, body: Incoming) -> Response<Body> {
    let filter: Result<AuditFilter, RpcError> = read_json(body).await;
    filter.map_or_else(RpcError::into_response, |filter| {
        respond(read(config.node_name.clone(), config.audit.path.clone(), filter))
    })
}

/// Streams the past events of all managers in the order of their times, and then any new events.
pub(crate) async fn of_managers(
    daemon: &Arc<dyn Daemon>,
    filter: AuditFilter,
) -> Result<Response<Body>, RpcError> {
    let member = daemon.member().await?;
    let dialer = &member.manager()?.dialer;
    let own = &member.membership.node;

    let mut logs = vec![read(own.clone(), daemon.config().audit.path.clone(), filter.clone())];
    for other in member.membership.managers.iter().filter(|other| other.name != *own) {
        logs.push(read_manager(dialer.clone(), other.name.clone(), filter.clone()));
    }
    Ok(respond(produce(move |lines| merge(logs, lines).map(drop))))
}

/// Runs a task that sends lines, until it ends or nobody reads them.
fn produce<F>(task: impl FnOnce(Sender<AuditLine>) -> F) -> Receiver<AuditLine>
where
    F: Future<Output = ()> + Send + 'static,
{
    let (lines, receiver) = mpsc::channel(QUEUED_LINES);
    let task = task(lines.clone()).boxed();
    tokio::spawn(async move {
        tokio::select! {
            () = task => {}
            () = lines.closed() => {}
        }
    });
    receiver
}

fn respond(mut log: Receiver<AuditLine>) -> Response<Body> {
    let with_keepalives = produce(move |lines| async move {
        loop {
            let next = tokio::time::timeout(KEEPALIVE_INTERVAL, log.recv()).await;
            let Some(line) = next.unwrap_or(Some(AuditLine::Idle)) else { return };
            lines.send(line).await.ok();
        }
    });
    stream_response(with_keepalives, std::future::pending())
}

/// The error is the text of a gap.
async fn send_events(
    node: &str,
    path: Option<PathBuf>,
    filter: &AuditFilter,
    lines: &Sender<AuditLine>,
) -> Result<(), String> {
    const ADVICE: &str = "check the daemon's --audit-level and --audit-log-path options";
    let path = path.ok_or_else(|| format!("the audit log isn't written to a file; {ADVICE}"))?;
    let name = path.display().to_string();
    let failed = |error: std::io::Error| format!("read {name}: {error}");
    let opened = pontoon_blocking::spawn(move || LogReader::open(&path)).await;
    let opened = opened.map_err(|error| failed(error.into()))?.map_err(failed)?;
    let mut reader = opened.ok_or_else(|| format!("{name} does not exist; {ADVICE}"))?;

    let mut is_current = false;
    loop {
        let read = pontoon_blocking::spawn(move || (reader.read(), reader)).await;
        let batch;
        (batch, reader) = read.map_err(|error| failed(error.into()))?;
        let batch = batch.map_err(failed)?;
        for event in batch.events {
            if filter.selects(&event) {
                lines.send(AuditLine::Event { node: node.to_owned(), event }).await.ok();
            }
        }

        if !batch.is_last {
            continue;
        }
        if !std::mem::replace(&mut is_current, true) {
            lines.send(AuditLine::Current).await.ok();
        }
        if !filter.follow {
            return Ok(());
        }
        tokio::time::sleep(FOLLOW_INTERVAL).await;
    }
}

/// Like [`read`], for another manager's log.
fn read_manager(dialer: NodeDialer, node: String, filter: AuditFilter) -> Receiver<AuditLine> {
    produce(move |lines| async move {
        if let Err(error) = relay(&dialer, &node, &filter, &lines).await {
            lines.send(AuditLine::Gap { node, error: error.message }).await.ok();
        }
    })
}

async fn relay(
    dialer: &NodeDialer,
    node: &str,
    filter: &AuditFilter,
    lines: &Sender<AuditLine>,
) -> Result<(), RpcError> {
    let body = full(serde_json::to_vec(filter).map_err(|error| RpcError::internal(&error))?);
    let request = dialer.send(node, Method::POST, PATH, body, Reader::Prompt);
    let response = tokio::time::timeout(MANAGER_TIMEOUT, request).await;
    let response = response.map_err(|_| RpcError::unavailable("it does not respond"))??;
    match response.status() {
        StatusCode::OK => {}
        StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => {
            return Err(RpcError::unavailable("it runs an older version of Pontoon; upgrade it"));
        }
        status => return Err(RpcError::unavailable(format!("it returned {status}"))),
    }

    let mut received = JsonLines::new(response.into_body());
    while let Some(line) = received.next::<AuditLine>().await? {
        let is_last = match line {
            AuditLine::Idle => continue,
            AuditLine::Event { .. } => false,
            AuditLine::Current => !filter.follow,
            AuditLine::Gap { .. } => true,
        };
        lines.send(line).await.ok();
        if is_last {
            return Ok(());
        }
    }
    Err(RpcError::unavailable("the connection was lost"))
}

/// Returns `None` if nobody reads the lines.
async fn merge(mut logs: Vec<Receiver<AuditLine>>, lines: Sender<AuditLine>) -> Option<()> {
    // The oldest unsent event of each log that has past events left.
    let mut heads = Vec::new();
    let mut to_read = Vec::from_iter(0..logs.len());
    loop {
        for index in std::mem::take(&mut to_read) {
            match logs[index].recv().await {
                Some(AuditLine::Event { node, event }) => {
                    heads.push((event_time(&event), index, AuditLine::Event { node, event }));
                }
                Some(gap @ AuditLine::Gap { .. }) => lines.send(gap).await.ok()?,
                Some(AuditLine::Current | AuditLine::Idle) | None => {}
            }
        }
        let Some(oldest) = (0..heads.len()).min_by_key(|&at| heads[at].0) else { break };
        let (_, index, line) = heads.swap_remove(oldest);
        lines.send(line).await.ok()?;
        to_read.push(index);
    }
    lines.send(AuditLine::Current).await.ok()?;

    let mut new_lines = stream::select_all(logs.into_iter().map(into_stream));
    while let Some(line) = new_lines.next().await {
        lines.send(line).await.ok()?;
    }
    Some(())
}

fn into_stream(mut log: Receiver<AuditLine>) -> BoxStream<'static, AuditLine> {
    stream::poll_fn(move |context| log.poll_recv(context)).boxed()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn event(node: &str, second: u8) -> AuditLine {
        let event = json!({"stageTimestamp": format!("2026-01-02T10:00:{second:02}Z")});
        AuditLine::Event { node: node.to_owned(), event }
    }

    fn gap() -> AuditLine {
        AuditLine::Gap { node: "c".to_owned(), error: "it does not respond".to_owned() }
    }

    #[tokio::test]
    async fn past_events_are_sorted_and_a_missing_manager_is_named() {
        let logs = [
            vec![event("a", 1), event("a", 4), AuditLine::Current, event("a", 9)],
            vec![event("b", 2), event("b", 3), AuditLine::Current],
            vec![gap()],
        ];
        let logs = logs.map(|log| {
            let (lines, receiver) = mpsc::channel(QUEUED_LINES);
            log.into_iter().for_each(|line| lines.try_send(line).unwrap());
            receiver
        });

        let merged = produce(move |lines| merge(logs.into(), lines).map(drop));
        let past = [gap(), event("a", 1), event("b", 2), event("b", 3), event("a", 4)];
        let expected = Vec::from_iter(past.into_iter().chain([AuditLine::Current, event("a", 9)]));
        assert_eq!(into_stream(merged).collect::<Vec<_>>().await, expected);
    }
}
