//! The client of a node's `exec` API, which uses the WebSocket protocol of `kubectl exec`.

use std::convert::Infallible;
use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, Sink, SinkExt, Stream, StreamExt};
use http::HeaderValue;
use http::header::SEC_WEBSOCKET_PROTOCOL;
use pontoon_cluster::dialer::NodeDialer;
use pontoon_http::BoxedStream;
use pontoon_http::percent::encode;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_tungstenite::{WebSocketStream, client_async_with_config};

/// The first byte of each message is its channel.
const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const STATUS: u8 = 3;
const CLOSE: u8 = 255;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Keeps the connection open while a tool is silent, such as during a long index build.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// How often the node is checked during a command, and how many checks in a row may fail.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
const FAILED_CHECKS_MAX: u32 = 3;
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// How much is kept from the end of standard error.
const STDERR_BYTES_MAX: usize = 2048;

/// The container in which commands run.
#[derive(Clone, Debug)]
pub(super) struct ExecTarget {
    pub node: String,
    pub namespace: String,
    pub pod: String,
    pub container: String,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Exit {
    pub code: i32,
    pub stderr: String,
}

/// Why a command's result is unknown.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Disconnected(pub String);

fn disconnected(reason: impl Display) -> Disconnected {
    Disconnected(reason.to_string())
}

/// A command's standard input and output.
pub(super) struct Streams {
    /// Sent before `input`.
    pub header: Bytes,
    pub input: mpsc::Receiver<Bytes>,
    /// The output is discarded once the receiver is gone.
    pub output: mpsc::Sender<Bytes>,
}

/// Runs a command. If this is dropped, the node kills the command and all of its processes.
pub(super) async fn exec(
    dialer: &NodeDialer,
    target: &ExecTarget,
    command: &[String],
    streams: Streams,
) -> Result<Exit, Disconnected> {
    let socket = timeout(CONNECT_TIMEOUT, Box::pin(open(dialer, target, command))).await;
    let (sink, stream) = socket.map_err(|_| disconnected("the node doesn't respond"))??.split();

    let responds = || {
        let connection = Box::pin(timeout(CONNECT_TIMEOUT, dialer.connect(&target.node)));
        connection.map(|result| matches!(result, Ok(Ok(_))))
    };
    tokio::select! {
        () = until_unreachable(responds) => Err(disconnected("the node has stopped responding")),
        exit = receive(stream, streams.output) => exit,
        never = send(sink, streams.header, streams.input) => match never {},
    }
}

/// Missing pongs don't show that a node is gone: a ping waits behind the input that a busy tool
/// hasn't read yet. So each check uses a connection of its own.
async fn until_unreachable<F: Future<Output = bool>>(mut responds: impl FnMut() -> F) {
    let mut failures = 0;
    while failures < FAILED_CHECKS_MAX {
        sleep(CHECK_INTERVAL).await;
        failures = if responds().await { 0 } else { failures + 1 };
    }
}

async fn open(
    dialer: &NodeDialer,
    target: &ExecTarget,
    command: &[String],
) -> Result<WebSocketStream<BoxedStream>, Disconnected> {
    let path = [&target.namespace, &target.pod, &target.container].map(encode).join("/");
    let words: Vec<String> = command.iter().map(encode).collect();
    let words = words.join("&command=");
    let options = "stdin=true&stdout=true&stderr=true&killOnDisconnect=true";
    let url = format!("ws://node/exec/{path}?{options}&command={words}");
    let mut request = url.into_client_request().map_err(disconnected)?;
    let protocol = HeaderValue::from_static("v5.channel.k8s.io");
    request.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, protocol);

    let stream = dialer.connect(&target.node).await.map_err(disconnected)?;
    let config = WebSocketConfig::default()
        .max_message_size(Some(MESSAGE_BYTES_MAX))
        .max_frame_size(Some(MESSAGE_BYTES_MAX));
    let opened = client_async_with_config(request, stream, Some(config)).await;
    opened.map(|(socket, _)| socket).map_err(disconnected)
}

/// Sends the input, and then pings. It never returns, because the reader reports a lost connection.
async fn send(
    mut sink: impl Sink<Message> + Unpin,
    header: Bytes,
    mut input: mpsc::Receiver<Bytes>,
) -> Infallible {
    let stdin = |data: Bytes| Message::binary([&[STDIN], data.as_ref()].concat());
    let mut message = stdin(header);
    let mut is_open = true;
    while sink.send(message).await.is_ok() {
        let next =
            async { if is_open { input.recv().await } else { std::future::pending().await } };
        let next = timeout(PING_INTERVAL, next).await;
        message = match next {
            Ok(Some(data)) => stdin(data),
            Ok(None) => {
                is_open = false;
                Message::binary(vec![CLOSE, STDIN])
            }
            Err(_) => Message::Ping(Bytes::new()),
        };
    }
    std::future::pending().await
}

async fn receive(
    mut stream: impl Stream<Item = Result<Message, Error>> + Unpin,
    output: mpsc::Sender<Bytes>,
) -> Result<Exit, Disconnected> {
    let mut stderr = Vec::new();
    while let Some(message) = stream.next().await {
        let Message::Binary(bytes) = message.map_err(disconnected)? else { continue };
        match bytes.split_first() {
            Some((&STDOUT, _)) => drop(output.send(bytes.slice(1..)).await),
            Some((&STDERR, data)) => {
                stderr.extend_from_slice(data);
                stderr.drain(..stderr.len().saturating_sub(STDERR_BYTES_MAX));
            }
            Some((&STATUS, data)) => return exit(data, &stderr),
            _ => {}
        }
    }
    Err(disconnected("the connection closed before the command exited"))
}

/// Reads a Kubernetes `Status`. It has no exit code if the container isn't running.
fn exit(status: &[u8], stderr: &[u8]) -> Result<Exit, Disconnected> {
    let status: Value = serde_json::from_slice(status).map_err(disconnected)?;
    let stderr = String::from_utf8_lossy(stderr).trim().to_owned();
    if status["status"] == "Success" {
        return Ok(Exit { code: 0, stderr });
    }

    let message = status["message"].as_str().unwrap_or("the command failed");
    let code = status["details"]["causes"][0]["message"].as_str();
    let code = code.and_then(|code| code.parse().ok()).ok_or_else(|| disconnected(message))?;
    Ok(Exit { code, stderr: if stderr.is_empty() { message.to_owned() } else { stderr } })
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn receive_all(messages: &[&[u8]]) -> (Result<Exit, Disconnected>, Option<Bytes>) {
        let messages = messages.iter().map(|data| Message::binary(data.to_vec()));
        let (output, mut received) = mpsc::channel(8);
        let exit = receive(futures::stream::iter(messages).map(Ok), output).await;
        (exit, received.recv().await)
    }

    #[tokio::test]
    async fn a_failure_has_its_code_and_the_end_of_standard_error() {
        let noise = [&[STDERR][..], &[b'x'; 5000]].concat();
        let status = b"\x03{\"details\": {\"causes\": [{\"message\": \"3\"}]}}";
        let (exit, output) = receive_all(&[b"\x01rows", &noise, b"\x02 why\n", status]).await;

        let exit = exit.unwrap();
        assert_eq!((exit.code, output), (3, Some(Bytes::from_static(b"rows"))));
        assert!(exit.stderr.ends_with("x why") && exit.stderr.len() <= STDERR_BYTES_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_is_unreachable_after_three_failed_checks_in_a_row() {
        let mut results = [false, false, true, false, false, false, true].into_iter();

        until_unreachable(|| std::future::ready(results.next().unwrap())).await;

        assert_eq!(results.len(), 1);
    }

    #[tokio::test]
    async fn output_without_an_exit_code_is_no_success() {
        assert!(receive_all(&[b"\x01rows"]).await.0.is_err());
        let (exit, _) = receive_all(&[b"\x03{\"message\": \"not running\"}"]).await;
        assert_eq!(exit, Err(disconnected("not running")));
    }
}
