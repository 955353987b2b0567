//! The logs of tasks, which are stored on the tasks' nodes: a manager requests the logs from each
//! node, and sends them to the client as one stream.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures::{FutureExt, StreamExt, stream};
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use jiff::Timestamp;
use pontoon_cache::{Cache, CacheChange};
use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::stream::{FrameKind, StreamFormat};
use pontoon_docker_types::{spec, stream as output};
use pontoon_http::{Body, percent};
use pontoon_model::resource::PODS;
use pontoon_services::tasks::{Task, TaskService, of_service};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, mpsc};
use tokio::task::JoinSet;

use super::view::{container_id, node_id};
use crate::host::{ClusterAccess, SwarmHost};
use crate::server::{Engines, SwarmServer};

/// How many nodes are asked ahead of the log that is being sent.
const READ_AHEAD: usize = 16;
/// How many lines wait for a slow client.
const LINES_WAITING: usize = 256;
/// The largest frame that a node sends.
const FRAME_MAX: usize = 1 << 20;
const HEADER_BYTES: usize = 8;
/// The pause before the tasks of a followed service are looked up again.
const LOOK_UP_PAUSE: Duration = Duration::from_millis(200);
/// The pause before a followed log is requested again, and how often without any new output: for
/// five minutes.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const RETRIES_MAX: u32 = 600;
/// The parameters that are passed on to nodes, and the subset for tasks that start while the logs
/// are followed.
const PARAMETERS: &[&str] = &["follow", "since", "stderr", "stdout", "tail", "timestamps", "until"];
const PARAMETERS_LATE: &[&str] = &["follow", "stderr", "stdout", "timestamps", "until"];

/// The log of one container.
#[derive(Clone, Debug)]
struct TaskLog {
    node: String,
    container: String,
    /// The details that precede each line. Clients read the name of the task from them.
    details: String,
}

impl TaskLog {
    /// `None` for a task without a container.
    fn new(task: &Task, cache: &Cache) -> Option<Self> {
        task.status.exit_code?;
        let (node_id, service, id) = (node_id(task, cache), &task.service.id, &task.id);
        let details = format!(
            "com.docker.swarm.node.id={node_id},com.docker.swarm.service.id={service},com.docker.swarm.task.id={id} "
        );
        Some(Self { node: task.node.clone()?, container: container_id(task), details })
    }
}

/// The logs of these tasks. If the logs are followed and all tasks belong to one `service`, the
/// service's new tasks are followed, too.
pub(crate) fn task_logs(
    server: &SwarmServer,
    access: &ClusterAccess,
    call: &DockerCall,
    mut tasks: Vec<Task>,
    service: Option<Arc<TaskService>>,
) -> DockerResult<Response<Body>> {
    if !call.flag("stdout") && !call.flag("stderr") {
        return Err(DockerError::internal("Bad parameters: you must choose at least one stream"));
    }
    // The logs of ended tasks are older than those of running tasks.
    tasks.sort_by_key(|task| task.status.since);
    let workload = tasks.first().map(|task| &task.service.workload);
    let format = StreamFormat::of_terminal(workload.is_some_and(|w| spec::has_terminal(w)));
    let (lines, receiver) = mpsc::channel(LINES_WAITING);
    let reader = Arc::new(TaskLogReader {
        engines: Arc::clone(&server.engines),
        format,
        has_details: call.flag("details"),
        has_timestamps: call.flag("timestamps"),
        query: query(call, PARAMETERS),
        query_late: query(call, PARAMETERS_LATE),
        lines,
    });
    let sources: Vec<TaskLog> = {
        let cache = access.view.read();
        tasks.iter().filter_map(|task| TaskLog::new(task, &cache)).collect()
    };
    if call.flag("follow") {
        let follower = LogFollower { host: Arc::clone(&server.host), service, reader };
        tokio::spawn(follower.run(sources).boxed());
    } else {
        let reading = async move { reader.read_all(sources).await };
        tokio::spawn(reading.boxed());
    }
    let lines = stream::unfold(receiver, |mut receiver| async move {
        let line: Bytes = receiver.recv().await?;
        Some((Ok(line), receiver))
    });
    Ok(output::output(call, format, lines))
}

impl SwarmServer {
    /// The end of a task's output, up to this number of lines; what has arrived if its node fails.
    pub async fn last_output(&self, access: &ClusterAccess, task: &Task, count: u32) -> Vec<u8> {
        let Some(source) = TaskLog::new(task, &access.view.read()) else { return Vec::new() };
        let format = StreamFormat::of_terminal(spec::has_terminal(&task.service.workload));
        let (lines, mut receiver) = mpsc::channel(LINES_WAITING);
        let reader = TaskLogReader {
            engines: Arc::clone(&self.engines),
            format,
            has_details: false,
            has_timestamps: false,
            query: format!("stdout=1&stderr=1&tail={count}"),
            query_late: String::new(),
            lines,
        };

        let reading = async move {
            if let Ok(Some(body)) = reader.open(&source, &reader.query).await {
                drop(reader.copy(&source, body, &mut None).await);
            }
        };
        let collecting = async move {
            let header = if format == StreamFormat::Raw { 0 } else { HEADER_BYTES };
            let mut output = Vec::new();
            while let Some(line) = receiver.recv().await.filter(|_| output.len() < FRAME_MAX) {
                output.extend_from_slice(line.get(header..).unwrap_or_default());
            }
            output
        };
        futures::join!(reading, collecting).1
    }
}

fn query(call: &DockerCall, names: &[&str]) -> String {
    let parameter =
        |name: &&str| Some(format!("{name}={}", percent::encode(call.parameter(name)?)));
    names.iter().filter_map(parameter).collect::<Vec<_>>().join("&")
}

/// Reads logs from their nodes, and sends the lines to the client.
struct TaskLogReader {
    engines: Arc<dyn Engines>,
    format: StreamFormat,
    has_details: bool,
    has_timestamps: bool,
    query: String,
    query_late: String,
    lines: mpsc::Sender<Bytes>,
}

impl TaskLogReader {
    /// Reads the logs one after the other.
    async fn read_all(&self, sources: Vec<TaskLog>) {
        let opened = stream::iter(sources).map(|source| async move {
            let body = self.open(&source, &self.query).await;
            (source, body)
        });
        let mut opened = Box::pin(opened.buffered(READ_AHEAD));
        let mut failures = Vec::new();
        while let Some((source, body)) = opened.next().await {
            let result = match body {
                Ok(Some(body)) => self.copy(&source, body, &mut None).await,
                Ok(None) => Ok(()),
                Err(error) => Err(error),
            };
            if let Err(error) = result {
                failures.push(format!("node {}: {}", source.node, error.message));
            }
            if self.lines.is_closed() {
                return;
            }
        }
        if !failures.is_empty() {
            let text = format!(
                "warning: incomplete log stream. some logs could not be retrieved for the following reasons: {}",
                failures.join(", ")
            );
            let line = self.format.encode(FrameKind::SystemError, text.as_bytes());
            // The client may have left.
            drop(self.lines.send(line).await);
        }
    }

    /// Asks the node for a log; `None` if the container does not exist any more.
    async fn open(&self, source: &TaskLog, query: &str) -> DockerResult<Option<Body>> {
        let target = format!("/v1.51/containers/{}/logs?{query}", source.container);
        let request = Request::get(target).body(pontoon_http::full(Bytes::new()));
        let request = request.map_err(DockerError::internal)?;
        let response = self.engines.send(&source.node, request).await?;
        match response.status() {
            StatusCode::OK => Ok(Some(response.into_body())),
            StatusCode::NOT_FOUND => Ok(None),
            StatusCode::NOT_IMPLEMENTED => {
                Err(DockerError::unsupported("configured logging driver does not support reading"))
            }
            status => Err(DockerError::new(status, format!("it responds with {status}"))),
        }
    }

    /// Forwards a log to the client, line by line. `received` is when the last part arrived.
    async fn copy(
        &self,
        source: &TaskLog,
        mut body: Body,
        received: &mut Option<Timestamp>,
    ) -> DockerResult<()> {
        let mut frames = LogFrames::default();
        while let Some(frame) = body.frame().await {
            let Ok(data) = frame.map_err(DockerError::internal)?.into_data() else { continue };
            *received = Some(Timestamp::now());
            if self.format == StreamFormat::Raw {
                if self.lines.send(data).await.is_err() {
                    return Ok(());
                }
                continue;
            }
            frames.buffer.extend_from_slice(&data);
            while let Some((kind, text)) = frames.take()? {
                for line in text.split_inclusive(|byte| *byte == b'\n') {
                    let line = self.format.encode(kind, &self.described(source, line));
                    if self.lines.send(line).await.is_err() {
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }

    /// Inserts the details of the task into a line, if the client wants them.
    fn described(&self, source: &TaskLog, line: &[u8]) -> Vec<u8> {
        if self.has_details {
            with_details(line, &source.details, self.has_timestamps)
        } else {
            line.to_vec()
        }
    }
}

/// Inserts details into a line: after the time, if it has one.
fn with_details(line: &[u8], details: &str, has_timestamp: bool) -> Vec<u8> {
    let space = line.iter().position(|byte| *byte == b' ').filter(|_| has_timestamp);
    let (time, text) = line.split_at(space.map_or(0, |space| space + 1));
    [time, details.as_bytes(), text].concat()
}

/// The frames of a node's response.
#[derive(Default)]
struct LogFrames {
    buffer: BytesMut,
}

impl LogFrames {
    /// Takes the next frame; `None` until it is complete.
    fn take(&mut self) -> DockerResult<Option<(FrameKind, Bytes)>> {
        let Some((header, data)) = self.buffer.split_first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let [kind, _, _, _, length @ ..] = *header;
        let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
        if length > FRAME_MAX {
            return Err(DockerError::internal("the node did not send a log"));
        }
        if data.len() < length {
            return Ok(None);
        }
        let kind = match kind {
            2 => FrameKind::Stderr,
            3 => FrameKind::SystemError,
            _ => FrameKind::Stdout,
        };
        self.buffer.advance(HEADER_BYTES);
        Ok(Some((kind, self.buffer.split_to(length).freeze())))
    }
}

/// Follows the logs of tasks until the client disconnects, or the last task ends.
struct LogFollower {
    host: Arc<dyn SwarmHost>,
    /// The service whose new tasks are followed, too.
    service: Option<Arc<TaskService>>,
    reader: Arc<TaskLogReader>,
}

impl LogFollower {
    async fn run(self, sources: Vec<TaskLog>) {
        let mut changes = None;
        let mut followed = BTreeSet::new();
        let mut readers = JoinSet::new();
        for source in sources {
            followed.insert(source.container.clone());
            readers.spawn(follow(Arc::clone(&self.reader), source, false).boxed());
        }
        while self.service.is_some() || !readers.is_empty() {
            tokio::select! {
                () = self.reader.lines.closed() => return,
                Some(_) = readers.join_next() => {}
                () = pod_change(&mut changes), if self.service.is_some() => {
                    tokio::time::sleep(LOOK_UP_PAUSE).await;
                    for source in self.sources(&mut changes).await {
                        if followed.insert(source.container.clone()) {
                            readers.spawn(follow(Arc::clone(&self.reader), source, true).boxed());
                        }
                    }
                }
            }
        }
    }

    /// The logs of the service's tasks; empty while the manager restarts. Subscribes to the changes
    /// of the new view first if `changes` is `None`.
    async fn sources(&self, changes: &mut Option<PodChanges>) -> Vec<TaskLog> {
        let Ok(access) = self.host.cluster().await else { return Vec::new() };
        changes.get_or_insert_with(|| access.view.subscribe());
        let cache = access.view.read();
        let tasks = self.service.as_ref().map(|service| of_service(&cache, service));
        let tasks = tasks.unwrap_or_default();
        tasks.iter().filter_map(|task| TaskLog::new(task, &cache)).collect()
    }
}

/// Follows a log until the container ends. Tries again if the node cannot be reached: containers
/// keep running while their node's daemon restarts.
async fn follow(reader: Arc<TaskLogReader>, source: TaskLog, is_late: bool) {
    let mut query = if is_late { reader.query_late.clone() } else { reader.query.clone() };
    let mut retries = 0;
    while retries <= RETRIES_MAX {
        let mut received = None;
        let error = match reader.open(&source, &query).await {
            Ok(Some(body)) => match reader.copy(&source, body, &mut received).await {
                Ok(()) => return,
                Err(error) => error,
            },
            Ok(None) if retries == 0 => return,
            // A daemon that has just started may not know its containers yet.
            Ok(None) => DockerError::not_found("no such container"),
            // The task has no log.
            Err(error) if error.status == StatusCode::NOT_IMPLEMENTED => return,
            Err(error) => error,
        };
        tracing::debug!(node = source.node, %error, "a followed log is interrupted");
        if let Some(received) = received {
            query = format!("{}&since={}", reader.query_late, unix_time(received));
            retries = 0;
        }
        retries += 1;
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// A time as in the parameter `since`.
fn unix_time(time: Timestamp) -> String {
    format!("{}.{:09}", time.as_second(), time.subsec_nanosecond())
}

type PodChanges = broadcast::Receiver<Arc<CacheChange>>;

/// Waits until a pod has changed. Returns at once if the manager has stopped.
async fn pod_change(changes: &mut Option<PodChanges>) {
    while let Some(receiver) = changes {
        match receiver.recv().await {
            Ok(change) if change.key.is(PODS) => return,
            Ok(_) => {}
            Err(RecvError::Lagged(_)) => return,
            Err(RecvError::Closed) => *changes = None,
        }
    }
}

#[cfg(test)]
mod tests {
    use pontoon_docker_types::error::HostFuture;
    use tokio::sync::watch;

    use super::*;

    /// Counts the requests for nodes, none of which can be reached.
    struct Unreachable(watch::Sender<u32>);

    impl Engines for Unreachable {
        fn bridge_name(&self, _: &str) -> Option<String> {
            None
        }

        fn send<'a>(&'a self, _: &'a str, _: Request<Body>) -> HostFuture<'a, Response<Body>> {
            self.0.send_modify(|count| *count += 1);
            Box::pin(async { Err(DockerError::unavailable("this test has no other nodes")) })
        }
    }

    #[tokio::test]
    async fn a_manager_that_has_stopped_is_left() {
        let (sender, receiver) = broadcast::channel(1);
        drop(sender);
        let mut changes = Some(receiver);
        pod_change(&mut changes).await;
        assert!(changes.is_none());
    }

    #[tokio::test]
    async fn a_followed_log_is_requested_until_its_node_responds() {
        let engines = Arc::new(Unreachable(watch::Sender::new(0)));
        let (lines, _receiver) = mpsc::channel(1);
        let reader = TaskLogReader {
            engines: engines.clone(),
            format: StreamFormat::Raw,
            has_details: false,
            has_timestamps: false,
            query: "follow=1&stdout=1".to_owned(),
            query_late: "follow=1&stdout=1".to_owned(),
            lines,
        };
        let text = str::to_owned;
        let source = TaskLog { node: text("n2"), container: text("c"), details: text("") };
        let mut forwarded = engines.0.subscribe();
        let is_repeated = forwarded.wait_for(|count| *count > 1);
        tokio::select! {
            () = follow(Arc::new(reader), source, false) => panic!("it gives up"),
            _ = tokio::time::timeout(Duration::from_secs(30), is_repeated) => {}
        }
        assert!(*engines.0.borrow() > 1);
    }

    #[test]
    fn the_details_of_a_line_follow_its_time() {
        let line = b"2026-01-02T03:04:05Z one two\n";
        let described = with_details(line, "a=b ", true);
        assert_eq!(described, b"2026-01-02T03:04:05Z a=b one two\n");
        assert_eq!(with_details(b"one two\n", "a=b ", false), b"a=b one two\n");
    }

    #[test]
    fn frames_are_read_as_they_arrive() {
        let mut frames = LogFrames::default();
        let bytes = [
            output::frame(FrameKind::Stdout, b"one\n"),
            output::frame(FrameKind::Stderr, b"two\n"),
        ]
        .concat();
        let mut read = Vec::new();
        for byte in bytes {
            frames.buffer.extend_from_slice(&[byte]);
            read.extend(frames.take().unwrap());
        }
        let expected = [(FrameKind::Stdout, "one\n"), (FrameKind::Stderr, "two\n")];
        assert_eq!(read, expected.map(|(kind, text)| (kind, Bytes::from(text))));
        frames.buffer.extend_from_slice(b"HTTP/1.1 500");
        assert!(frames.take().is_err());
    }
}
