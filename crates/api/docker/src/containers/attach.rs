//! `POST /containers/{id}/attach`: a client's terminal or pipes become those of a container.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use http::Response;
use pontoon_container::{AttachStdin, AttachedStreams};
use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::stream::{FrameKind, RawConnection, RawOutput, StreamFormat, hijack};
use pontoon_engine::containers::{DockerContainer, FoundContainer, access_error, running_key};
use pontoon_engine::events::record_event;
use pontoon_http::Body;
use pontoon_logs::LogOptions;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::oneshot;

use super::detach::DetachKeys;
use super::logs::{self, LogFile, LogSelection, has_terminal};
use crate::server::DockerServer;

const BUFFER: usize = 32 << 10;
/// What the two pipes of a program can have when it exits, if they are as large as possible.
const REST_BYTES_MAX: usize = 2 << 20;
/// How long to wait for more of it.
const REST_PAUSE: Duration = Duration::from_millis(100);

/// The streams that a client has asked for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WantedStreams {
    pub stdout: bool,
    pub stderr: bool,
}

/// Where a client gets the container's streams from.
enum AttachSource {
    Running(Box<AttachedStreams>),
    /// The container is about to start. The receiver gets the streams then, or an error if the
    /// start fails. The number is the container's exit count before this run.
    Starting(oneshot::Receiver<AttachedStreams>, Arc<DockerContainer>, u64),
    /// Only the log is wanted.
    None,
}

pub(super) async fn attach(
    server: &DockerServer,
    call: &mut DockerCall,
    found: &FoundContainer,
) -> DockerResult<Response<Body>> {
    let has_terminal = has_terminal(found);
    let keys = DetachKeys::parse(call.parameter("detachKeys"))?;
    let wanted = WantedStreams { stdout: call.flag("stdout"), stderr: call.flag("stderr") };
    let stdin = match (call.flag("stdin"), closes_stdin(found)) {
        (false, _) => AttachStdin::No,
        (true, true) => AttachStdin::Once,
        (true, false) => AttachStdin::Shared,
    };
    let log = if call.flag("logs") { Some(LogFile::of(server, found).await?) } else { None };
    let source =
        if call.flag("stream") { source(server, found, stdin).await? } else { AttachSource::None };
    let format = StreamFormat::of_terminal(has_terminal);
    let keys = has_terminal.then_some(keys);
    record_event(&server.engine, found, "attach", &[]);

    let (server, found) = (server.clone(), found.clone());
    Ok(hijack(call, format, move |mut connection| async move {
        if let Some(log) = log
            && !send_log(log, wanted, format, &mut connection.output).await
        {
            return;
        }
        let streams = match source {
            AttachSource::Running(streams) => *streams,
            AttachSource::Starting(streams, container, exit_count) => {
                let Some(streams) = at_start(streams, &container, exit_count).await else { return };
                streams
            }
            AttachSource::None => return connection.output.finish(connection.input).await,
        };
        let AttachedStreams { stdin, stdout, stderr, .. } = streams;
        let RawConnection { mut input, mut output } = connection;
        let mut outputs = [stdout, stderr];
        tokio::select! {
            () = copy_output(&mut output, &mut outputs, wanted, std::future::pending()) => {}
            () = copy_input(&mut input, stdin, keys) => record_event(&server.engine, &found, "detach", &[]),
        }
        drop(outputs);
        output.finish(input).await;
    }))
}

/// Whether the container's stdin ends with the client's.
fn closes_stdin(found: &FoundContainer) -> bool {
    match found {
        FoundContainer::Own(container) => {
            container.read(|record| record.request.config().stdin_once)
        }
        FoundContainer::Other(local) => {
            let spec = local.pod.spec.as_ref();
            let mut containers = spec.into_iter().flat_map(|spec| &spec.containers);
            let container = containers.find(|container| container.name == local.container);
            container.is_some_and(|container| container.stdin_once == Some(true))
        }
    }
}

async fn source(
    server: &DockerServer,
    found: &FoundContainer,
    stdin: AttachStdin,
) -> DockerResult<AttachSource> {
    let agent = server.engine.access().await?;
    if let FoundContainer::Own(container) = found {
        // A start that is in progress may have taken the clients that wait already.
        let run = container.begun_run().await?;
        if !run.is_active() {
            let streams = agent.attach_at_start(&container.id, stdin).ok_or_else(|| {
                DockerError::conflict("too many clients wait for the start of this container")
            })?;
            return Ok(AttachSource::Starting(streams, Arc::clone(container), run.exit_count));
        }
    }
    let streams = agent.attach_to(&running_key(found)?, stdin).await.map_err(access_error)?;
    Ok(AttachSource::Running(Box::new(streams)))
}

/// Waits for the container's start. `None` if it was removed, or could not be started.
async fn at_start(
    streams: oneshot::Receiver<AttachedStreams>,
    container: &DockerContainer,
    exit_count: u64,
) -> Option<AttachedStreams> {
    let mut records = container.subscribe();
    let has_failed = async {
        let ended =
            records.wait_for(|record| record.is_removed || record.run.exit_count > exit_count);
        drop(ended.await);
    };
    tokio::select! {
        // First, since a short program may have ended already.
        biased;
        streams = streams => streams.ok(),
        () = has_failed => None,
    }
}

/// Sends what the container has written before. Returns whether the client is still there.
async fn send_log(
    log: LogFile,
    wanted: WantedStreams,
    format: StreamFormat,
    output: &mut RawOutput,
) -> bool {
    let WantedStreams { stdout, stderr } = wanted;
    let selection = LogSelection { stdout, stderr, ..LogSelection::default() };
    let pieces = logs::read(log, LogOptions::default(), selection, format);
    let mut pieces = std::pin::pin!(pieces);
    while let Some(Ok(piece)) = pieces.next().await {
        if output.send_encoded(&piece).await.is_err() {
            return false;
        }
    }
    true
}

/// Copies the client's input to the container. Returns only if the client has typed the detach
/// keys: a client that has closed its input still gets output.
pub(crate) async fn copy_input(
    mut input: impl AsyncRead + Unpin,
    stdin: Option<impl AsyncWrite + Unpin>,
    mut keys: Option<DetachKeys>,
) {
    let Some(mut stdin) = stdin else { return std::future::pending().await };
    let mut buffer = vec![0; BUFFER];
    while let Ok(length) = input.read(&mut buffer).await
        && length > 0
    {
        let (passed, leaves) = match &mut keys {
            Some(keys) => keys.filter(&buffer[..length]),
            None => (buffer[..length].to_vec(), false),
        };
        if stdin.write_all(&passed).await.is_err() {
            break;
        }
        if leaves {
            return;
        }
    }
    // The program reads the end of its stdin, if this client was the only one.
    drop(stdin);
    std::future::pending().await
}

/// Copies the output of the program until it has closed both streams, or the client has
/// disconnected. When `is_over`, only the rest in the pipes is copied: a child of the program may
/// keep them open, and a slow client may not have all output yet.
pub(crate) async fn copy_output(
    output: &mut RawOutput,
    [stdout, stderr]: &mut [Option<impl AsyncRead + Unpin>; 2],
    wanted: WantedStreams,
    is_over: impl Future<Output = ()>,
) {
    let [mut first, mut second] = [(); 2].map(|()| vec![0; BUFFER]);
    let mut is_over = std::pin::pin!(is_over);
    // `None` until it is over.
    let mut rest: Option<usize> = None;
    while (stdout.is_some() || stderr.is_some()) && rest != Some(0) {
        let pause = async {
            match rest {
                None => is_over.as_mut().await,
                Some(_) => tokio::time::sleep(REST_PAUSE).await,
            }
        };
        let (kind, is_wanted, text) = tokio::select! {
            read = read(stdout, &mut first) => (FrameKind::Stdout, wanted.stdout, &first[..read]),
            read = read(stderr, &mut second) => {
                (FrameKind::Stderr, wanted.stderr, &second[..read])
            }
            () = pause => {
                if rest.is_some() {
                    return;
                }
                rest = Some(REST_BYTES_MAX);
                continue;
            }
        };
        rest = rest.map(|rest| rest.saturating_sub(text.len()));
        if is_wanted && !text.is_empty() && output.send(kind, text).await.is_err() {
            return;
        }
    }
}

/// Reads from a stream. Sets it to `None` at its end.
async fn read(stream: &mut Option<impl AsyncRead + Unpin>, buffer: &mut [u8]) -> usize {
    let Some(open) = stream else { return std::future::pending().await };
    let length = open.read(buffer).await.unwrap_or(0);
    if length == 0 {
        *stream = None;
    }
    length
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The clock is paused: as soon as both sides wait, it advances to the next timeout.
    #[tokio::test(start_paused = true)]
    async fn slow_clients_get_the_rest_of_the_output() {
        let text = vec![b'a'; 16 * BUFFER];
        let (mut client, connection) = tokio::io::duplex(BUFFER);
        // A child of the program keeps its output open.
        let (mut child, stdout) = tokio::io::duplex(text.len());
        child.write_all(&text).await.unwrap();
        let reading = async {
            tokio::time::sleep(Duration::from_secs(60)).await;
            let mut received = Vec::new();
            client.read_to_end(&mut received).await.unwrap();
            received
        };
        let copying = async {
            let mut output = RawOutput::new(connection, StreamFormat::Raw);
            let wanted = WantedStreams { stdout: true, stderr: true };
            let is_over = std::future::ready(());
            copy_output(&mut output, &mut [Some(stdout), None], wanted, is_over).await;
        };
        let (received, ()) = tokio::join!(reading, copying);
        assert_eq!(received.len(), text.len());
        drop(child);
    }
}
