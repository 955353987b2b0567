//! `pontoon exec`: a command in a pod's container, over the same WebSocket that kubectl uses.

use std::io::IsTerminal;
use std::process::ExitCode;

use anyhow::{Context, bail};
use futures::{FutureExt, SinkExt, StreamExt};
use pontoon_http::BoxedStream;
use pontoon_http::percent::encode;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::http::HeaderValue;

use super::resolver;
use crate::cli::{ClusterChoice, Exec, Global};
use crate::client::DaemonClient;
use crate::{output, terminal};

/// The channels of the protocol `v5.channel.k8s.io`. The first byte of each message is its channel.
const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
/// The result of the command, as a Status object.
const STATUS: u8 = 3;
/// The size of the terminal, as JSON.
const RESIZE: u8 = 4;
/// Closes the channel in the second byte.
const CLOSE: u8 = 255;

/// Runs the command and returns its exit code.
///
/// # Errors
/// When there is no such pod or application, or its node does not answer.
pub(super) async fn run(global: &Global, mut options: Exec) -> anyhow::Result<ExitCode> {
    if options.tty && options.stdin && !std::io::stdin().is_terminal() {
        bail!("-it requires a terminal as standard input; use -i alone for a pipe or file");
    }

    let client = DaemonClient::choose(global, &options.cluster).await?;
    choose_pod(&client, &mut options).await?;
    let socket = open(&client, &options).await?;
    let (mut sink, mut stream) = socket.split();
    // Without standard input, keep the terminal's normal mode, so that Ctrl-C works.
    let raw_mode = if options.tty && options.stdin { terminal::RawMode::enter() } else { None };
    let (to_pod, mut outgoing) = mpsc::channel::<Vec<u8>>(16);
    let mut tasks = tokio::task::JoinSet::new();
    if options.stdin {
        tasks.spawn(forward_stdin(to_pod.clone()).boxed());
    }
    if options.tty {
        tasks.spawn(forward_size(to_pod).boxed());
    } else {
        // The channel ends with its last sender.
        drop(to_pod);
    }
    let forwarding = async move {
        while let Some(frame) = outgoing.recv().await {
            if sink.send(Message::Binary(frame.into())).await.is_err() {
                return;
            }
        }
        // Keep the sink, and with it the connection, until the command exits.
        std::future::pending::<()>().await;
    };
    tasks.spawn(forwarding.boxed());
    let exit_code = receive(&mut stream, &mut tokio::io::stdout(), &mut tokio::io::stderr()).await;
    drop(raw_mode);
    exit_code
}

/// Replaces the name of an application by that of one of its pods.
async fn choose_pod(client: &DaemonClient, options: &mut Exec) -> anyhow::Result<()> {
    let Some(pod) = resolver::pod(client, &options.namespace, &options.pod).await? else {
        bail!("pod or application {:?} not found; see `pontoon ps -A`", options.pod);
    };

    if let Some(name) = pod.metadata.name.filter(|name| *name != options.pod) {
        // Sidecars come after a service's own container.
        let own = pod.spec.and_then(|spec| spec.containers.into_iter().next());
        options.container = options.container.take().or(own.map(|container| container.name));
        options.pod = name;
    }
    Ok(())
}

/// Opens the WebSocket, which starts the command.
async fn open(
    client: &DaemonClient,
    options: &Exec,
) -> anyhow::Result<WebSocketStream<BoxedStream>> {
    let mut request = format!("ws://pontoon{}", path(options)).into_client_request()?;
    let protocol = HeaderValue::from_static("v5.channel.k8s.io");
    request.headers_mut().insert("Sec-WebSocket-Protocol", protocol);
    let stream = client.open(request.headers_mut()).await?;
    match tokio_tungstenite::client_async(request, stream).await {
        Ok((socket, _)) => Ok(socket),
        Err(tokio_tungstenite::tungstenite::Error::Http(response)) => {
            let body = response.body().as_deref().unwrap_or_default();
            let status: Value = serde_json::from_slice(body).unwrap_or_default();
            bail!("{}", status["message"].as_str().unwrap_or("the daemon rejected the request"));
        }
        Err(error) => Err(error).context("start the command"),
    }
}

/// Runs a command without input and returns its standard output.
///
/// # Errors
/// When the command cannot be started or fails.
pub(super) async fn capture(
    client: &DaemonClient,
    namespace: &str,
    pod: &str,
    command: &[String],
) -> anyhow::Result<String> {
    let options = Exec {
        pod: pod.to_owned(),
        namespace: namespace.to_owned(),
        container: None,
        stdin: false,
        tty: false,
        command: command.to_vec(),
        cluster: ClusterChoice { kubeconfig: None, context: None },
    };
    let (_sink, mut stream) = open(client, &options).await?.split();
    let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
    let exit_code = receive(&mut stream, &mut stdout, &mut stderr).await?;
    if exit_code != ExitCode::SUCCESS {
        bail!("{} failed: {}", command.join(" "), String::from_utf8_lossy(&stderr).trim());
    }
    Ok(String::from_utf8_lossy(&stdout).into_owned())
}

/// The API path with the command as its query.
fn path(options: &Exec) -> String {
    let mut path = format!(
        "/api/v1/namespaces/{}/pods/{}/exec?stdout=true&stderr={}&stdin={}&tty={}",
        encode(&options.namespace),
        encode(&options.pod),
        !options.tty,
        options.stdin,
        options.tty
    );
    if let Some(container) = &options.container {
        path.push_str(&format!("&container={}", encode(container)));
    }
    for word in &options.command {
        path.push_str(&format!("&command={}", encode(word)));
    }
    path
}

/// Copies the command's output until it exits, and returns its exit code.
async fn receive<S>(
    stream: &mut S,
    stdout: &mut (impl AsyncWrite + Unpin),
    stderr: &mut (impl AsyncWrite + Unpin),
) -> anyhow::Result<ExitCode>
where
    S: StreamExt<Item = Result<Message, tokio_tungstenite::tungstenite::Error>> + Unpin,
{
    while let Some(message) = stream.next().await {
        let bytes = match message.context("read the command's output")? {
            Message::Binary(bytes) => bytes,
            Message::Close(_) => break,
            _ => continue,
        };
        match bytes.split_first() {
            Some((&STDOUT, data)) => {
                stdout.write_all(data).await.map_err(output::mark_stdout_closed)?;
                stdout.flush().await.map_err(output::mark_stdout_closed)?;
            }
            Some((&STDERR, data)) => {
                stderr.write_all(data).await?;
                stderr.flush().await?;
            }
            Some((&STATUS, data)) => return exit_code(&serde_json::from_slice(data)?),
            _ => {}
        }
    }
    bail!("the connection was closed before the command exited")
}

/// Extracts the exit code from a Status: success, or the cause `ExitCode`.
fn exit_code(status: &Value) -> anyhow::Result<ExitCode> {
    if status["status"] == "Success" {
        return Ok(ExitCode::SUCCESS);
    }
    let causes = status["details"]["causes"].as_array();
    let code = causes
        .into_iter()
        .flatten()
        .find(|cause| cause["reason"] == "ExitCode")
        .and_then(|cause| cause["message"].as_str()?.parse::<u8>().ok());
    match code {
        Some(code) => {
            // With another reason, the command could not be started.
            if status["reason"] != "NonZeroExitCode" {
                output::print_error(&anyhow::anyhow!("{}", output::text(&status["message"])));
            }
            Ok(ExitCode::from(code))
        }
        None => bail!("{}", status["message"].as_str().unwrap_or("the command failed")),
    }
}

/// Sends standard input to the command until its end.
async fn forward_stdin(to_pod: mpsc::Sender<Vec<u8>>) {
    let mut stdin = tokio::io::stdin();
    let mut buffer = vec![0; 16 << 10];
    loop {
        let read = stdin.read(&mut buffer).await.unwrap_or(0);
        let frame =
            if read == 0 { vec![CLOSE, STDIN] } else { [&[STDIN], &buffer[..read]].concat() };
        if to_pod.send(frame).await.is_err() || read == 0 {
            return;
        }
    }
}

/// Sends the terminal's size at the start and after each change.
async fn forward_size(to_pod: mpsc::Sender<Vec<u8>>) {
    let Ok(mut changes) = signal(SignalKind::window_change()) else { return };
    loop {
        if let Some((width, height)) = terminal::size() {
            let mut frame = vec![RESIZE];
            frame.extend(format!("{{\"Width\":{width},\"Height\":{height}}}").into_bytes());
            if to_pod.send(frame).await.is_err() {
                return;
            }
        }
        if changes.recv().await.is_none() {
            return;
        }
    }
}
