//! The tasks of a stack, and their logs.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BytesMut};
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt};
use http_body_util::BodyExt;
use pontoon_http::percent::encode;
use serde_json::{Value, json};

use crate::app::label_filter;
use crate::deploy::id;
use crate::engine::{AnswerStream, DockerEngine};
use crate::error::{ComposeError, ComposeResult};
use crate::names::SERVICE_LABEL;

/// The length of a frame's header: its kind, three zeros, and the length of its data.
const HEADER_BYTES: usize = 8;
/// The longest line or frame.
const FRAME_BYTES_MAX: usize = 16 << 20;
/// The content type of the output of terminals, which has no frames.
const RAW_STREAM: &str = "application/vnd.docker.raw-stream";

/// The tasks of a stack, each with `service`, `task`, `image`, `node`, `state`, `desired`, `error`
/// and `ports`. Tasks that were replaced by newer ones are only listed if `all` is set.
///
/// # Errors
/// If the cluster does not respond, or the stack does not exist.
pub fn tasks<'t>(
    engine: &'t DockerEngine,
    name: &'t str,
    all: bool,
) -> BoxFuture<'t, Result<Vec<Value>, ComposeError>> {
    Box::pin(async move {
        let services = services(engine, name, &[]).await?;
        let names: BTreeMap<&str, &String> =
            services.iter().map(|(name, service)| (id(service), name)).collect();
        let nodes = engine.list("/nodes", &json!({})).await?;
        let nodes: BTreeMap<&str, &Value> =
            nodes.iter().map(|node| (id(node), &node["Description"]["Hostname"])).collect();
        let text = |task: &Value, name: &str| task[name].as_str().unwrap_or_default().to_owned();
        let mut tasks = engine.list("/tasks", &label_filter(name)).await?;
        tasks.sort_by_key(|task| Reverse(text(task, "CreatedAt")));
        // Global services have a task on each node, and others one for each slot.
        let place = |task: &Value| match task["Slot"].as_u64().unwrap_or(0) {
            0 => (text(task, "ServiceID"), 0, text(task, "NodeID")),
            slot => (text(task, "ServiceID"), slot, String::new()),
        };
        let mut places = BTreeSet::new();
        tasks.retain(|task| places.insert(place(task)) || all);
        tasks.sort_by_key(|task| (names.get(text(task, "ServiceID").as_str()), place(task)));
        let rows = tasks.iter().filter_map(|task| {
            let service = *names.get(task["ServiceID"].as_str()?)?;
            Some(json!({
                "service": service,
                "task": task_name(service, task),
                "image": task["Spec"]["ContainerSpec"]["Image"],
                "node": nodes.get(task["NodeID"].as_str().unwrap_or_default()),
                "state": task["Status"]["State"],
                "desired": task["DesiredState"],
                "error": task["Status"]["Err"].as_str().unwrap_or_default(),
                "ports": ports(&services[service]),
            }))
        });
        Ok(rows.collect())
    })
}

/// The services of a stack by their names in the file. If `wanted` is not empty, only those.
async fn services(
    engine: &DockerEngine,
    name: &str,
    wanted: &[String],
) -> ComposeResult<BTreeMap<String, Value>> {
    let services = engine.list("/services", &label_filter(name)).await?;
    let services: BTreeMap<String, Value> = services
        .into_iter()
        .filter_map(|service| {
            let full = service["Spec"]["Name"].as_str()?;
            let short = full.strip_prefix(name).and_then(|rest| rest.strip_prefix('_'));
            let short = short
                .map(|short| service["Spec"]["Labels"][SERVICE_LABEL].as_str().unwrap_or(short));
            Some((short.unwrap_or(full).to_owned(), service))
        })
        .collect();
    if services.is_empty() {
        return Err(ComposeError::new(format!(
            "{name} has no services here; `pontoon compose up` creates them"
        )));
    }
    if let Some(missing) = wanted.iter().find(|wanted| !services.contains_key(*wanted)) {
        let known: Vec<&str> = services.keys().map(String::as_str).collect();
        return Err(ComposeError::new(format!(
            "service {missing} not found; {name} has {}",
            known.join(", ")
        )));
    }
    let is_wanted = |name: &String| wanted.is_empty() || wanted.contains(name);
    Ok(services.into_iter().filter(|(name, _)| is_wanted(name)).collect())
}

/// The name of a task in tables and before its lines: `web.2`, or `web` for a global service.
fn task_name(service: &str, task: &Value) -> String {
    match task["Slot"].as_u64() {
        Some(slot) if slot > 0 => format!("{service}.{slot}"),
        _ => service.to_owned(),
    }
}

/// The published ports of a service, such as `8080->80/tcp`.
fn ports(service: &Value) -> Vec<String> {
    let ports = service["Endpoint"]["Ports"].as_array().into_iter().flatten();
    let port = |port: &Value| {
        let protocol = port["Protocol"].as_str().unwrap_or("tcp");
        format!("{}->{}/{protocol}", port["PublishedPort"], port["TargetPort"])
    };
    ports.map(port).collect()
}

/// Which output to read.
#[derive(Clone, Debug, Default)]
pub struct StackLogOptions {
    /// The services, by their names in the file; none means all.
    pub services: Vec<String>,
    pub follow: bool,
    /// How many lines to read from the end of each task's log.
    pub tail: Option<u64>,
    pub timestamps: bool,
}

/// Receives the lines of tasks: the name of the task, and the line with its end.
pub type LineReceiver<'r> = dyn Fn(&str, &[u8]) -> std::io::Result<()> + Send + Sync + 'r;

/// Reads the logs of a stack's tasks.
///
/// # Errors
/// If the cluster does not respond, or the receiver returns an error.
pub fn logs<'l>(
    engine: &'l DockerEngine,
    name: &'l str,
    options: &'l StackLogOptions,
    receive: &'l LineReceiver<'l>,
) -> BoxFuture<'l, Result<(), ComposeError>> {
    Box::pin(async move {
        let services = services(engine, name, &options.services).await?;
        let mut query = "stdout=1&stderr=1&details=1".to_owned();
        for (is_set, name) in [(options.follow, "follow"), (options.timestamps, "timestamps")] {
            if is_set {
                query.push_str(&format!("&{name}=1"));
            }
        }
        if let Some(tail) = options.tail {
            query.push_str(&format!("&tail={tail}"));
        }
        let query = query.as_str();
        let logs = services.iter().map(|(short, service)| async move {
            let path = format!("/services/{}/logs?{query}", encode(id(service)));
            let answer = engine.stream(&path).await?;
            StackLogReader { engine, service: short, names: BTreeMap::new() }
                .copy(answer, receive)
                .await
        });
        let logs: Vec<_> = logs.collect();
        // Followed logs never end, so read them concurrently; others one after the other.
        let at_once = if options.follow { services.len() } else { 1 };
        let mut logs = Box::pin(stream::iter(logs).buffer_unordered(at_once));
        while let Some(result) = logs.next().await {
            result?;
        }
        Ok(())
    })
}

struct StackLogReader<'l> {
    engine: &'l DockerEngine,
    service: &'l str,
    /// The names of tasks by their ids.
    names: BTreeMap<String, String>,
}

impl StackLogReader<'_> {
    async fn copy(
        mut self,
        mut answer: AnswerStream,
        receive: &LineReceiver<'_>,
    ) -> ComposeResult<()> {
        let is_raw = answer.content_type == RAW_STREAM;
        let mut buffer = BytesMut::new();
        while let Some(frame) = answer.body.frame().await {
            let Ok(data) = frame.map_err(ComposeError::new)?.into_data() else { continue };
            if is_raw {
                receive(self.service, &data).map_err(ComposeError::new)?;
                continue;
            }
            buffer.extend_from_slice(&data);
            while let Some((kind, line)) = take_frame(&mut buffer)? {
                if kind == 3 {
                    return Err(ComposeError::new(String::from_utf8_lossy(&line).trim()));
                }
                let (task, line) = split_details(&line);
                let name = self.name(task).await;
                receive(&name, &line).map_err(ComposeError::new)?;
            }
        }
        Ok(())
    }

    /// The name of the task with an id.
    async fn name(&mut self, id: &str) -> String {
        if let Some(name) = self.names.get(id) {
            return name.clone();
        }
        let task = self.engine.get(&format!("/tasks/{}", encode(id))).await;
        let name = task.map_or_else(|_| self.service.to_owned(), |t| task_name(self.service, &t));
        self.names.insert(id.to_owned(), name.clone());
        name
    }
}

/// Takes the next frame, with its kind; `None` until it is complete.
fn take_frame(buffer: &mut BytesMut) -> ComposeResult<Option<(u8, Vec<u8>)>> {
    let Some((header, data)) = buffer.split_first_chunk::<HEADER_BYTES>() else { return Ok(None) };
    let [kind, _, _, _, length @ ..] = *header;
    let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
    if length > FRAME_BYTES_MAX {
        return Err(ComposeError::new("the engine's response is not a log stream"));
    }
    let Some(data) = data.get(..length).map(<[u8]>::to_vec) else { return Ok(None) };
    buffer.advance(HEADER_BYTES + length);
    Ok(Some((kind, data)))
}

/// Splits a line into the id of its task and the rest. The details are a word such as
/// `com.docker.swarm.node.id=…,com.docker.swarm.task.id=…`, which follows the time.
fn split_details(line: &[u8]) -> (&str, Vec<u8>) {
    const TASK: &str = "com.docker.swarm.task.id=";
    let mut start = 0;
    for word in line.split_inclusive(|byte| *byte == b' ').take(2) {
        let end = start + word.len();
        let text = std::str::from_utf8(word).unwrap_or_default();
        if let Some(task) = text.trim_end().split(',').find_map(|part| part.strip_prefix(TASK)) {
            return (task, [&line[..start], &line[end..]].concat());
        }
        start = end;
    }
    ("", line.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_name_their_tasks() {
        let details = "com.docker.swarm.node.id=n,com.docker.swarm.task.id=t1 ";
        let line = format!("{details}hello world\n");
        assert_eq!(split_details(line.as_bytes()), ("t1", b"hello world\n".to_vec()));
        let line = format!("2026-01-01T00:00:00Z {details}\n");
        assert_eq!(split_details(line.as_bytes()), ("t1", b"2026-01-01T00:00:00Z \n".to_vec()));
        assert_eq!(split_details(b"a b c"), ("", b"a b c".to_vec()));
    }

    #[test]
    fn frames_are_taken_when_they_are_complete() {
        let mut buffer = BytesMut::from(&b"\x01\0\0\0\0\0\0\x02hi\x02\0\0\0\0\0\0\x01"[..]);
        assert_eq!(take_frame(&mut buffer), Ok(Some((1, b"hi".to_vec()))));
        assert_eq!(take_frame(&mut buffer), Ok(None));
        buffer.extend_from_slice(b"!");
        assert_eq!(take_frame(&mut buffer), Ok(Some((2, b"!".to_vec()))));
        assert!(take_frame(&mut BytesMut::from(&b"HTTP/1.1 500"[..])).is_err());
    }
}
