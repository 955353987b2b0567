//! Connects this process's streams and terminal with a command, over kubectl's WebSocket.

use std::convert::Infallible;
use std::io::{self, Read};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use futures::stream::SplitSink;
use futures::{SinkExt, StreamExt};
use pontoon_http::percent::encode;
use serde_json::{Value, json};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::Message;

use crate::client::DaemonClient;
use crate::command::entry::{self, BLOCK_BYTES, CLOSE, Socket};
use crate::{output, terminal};

/// The channels of the protocol `v5.channel.k8s.io`. The first byte of each message is its channel.
const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
/// The result of the command, as a Status object.
const STATUS: u8 = 3;
/// The size of the terminal, as JSON.
const RESIZE: u8 = 4;
/// Windows has no signal for a change of the size.
const SIZE_INTERVAL: Duration = Duration::from_millis(100);
/// What a shell returns after Ctrl-C.
const INTERRUPTED: u8 = 130;

/// A command to run in a pod.
#[derive(Default)]
pub(in crate::command) struct PodCommand {
    pub namespace: String,
    pub pod: String,
    pub container: Option<String>,
    pub command: Vec<String>,
    /// Whether the pod was created for this command.
    pub new: bool,
    pub stdin: bool,
    pub tty: bool,
}

/// A message to the command, or why standard input cannot be read.
type Input = io::Result<Vec<u8>>;

/// Leaves out the escapes that a query doesn't need, because a word can be a long script.
fn encode_word(word: &str) -> String {
    let encode_byte = |byte: u8| match byte {
        b' ' => "+".to_owned(),
        _ if b"!$'()*,/:=?@".contains(&byte) => char::from(byte).to_string(),
        _ => encode(&[byte]),
    };
    word.bytes().map(encode_byte).collect()
}

/// Starts the command in the pod that the options name. A new task has its command already.
pub(super) async fn open(client: &DaemonClient, options: &PodCommand) -> anyhow::Result<Socket> {
    let PodCommand { namespace, pod, stdin, tty, .. } = options;
    let mut query = vec![format!("stdout=true&stderr={}&stdin={stdin}&tty={tty}", !tty)];
    query.extend(options.container.iter().map(|name| format!("container={}", encode(name))));
    let words = options.command.iter().filter(|_| !options.new);
    query.extend(words.map(|word| format!("command={}", encode_word(word))));

    let action = if options.new { "attach" } else { "exec" };
    let path = format!("{}/{action}?{}", entry::pod_path(namespace, pod), query.join("&"));
    entry::open(client, &path, "v5.channel.k8s.io").await
}

/// Runs the command, and returns its exit code.
pub(in crate::command) async fn run(
    client: &DaemonClient,
    options: &PodCommand,
) -> anyhow::Result<ExitCode> {
    let (sink, mut stream) = open(client, options).await?.split();
    // Without standard input, keep the terminal's normal mode, so that Ctrl-C works.
    let raw_mode = if options.tty && options.stdin { terminal::RawMode::enter() } else { None };

    let (to_pod, inputs) = mpsc::channel(16);
    if options.stdin {
        let to_pod = to_pod.clone();
        // A read cannot be cancelled, and the runtime would wait for a thread of its own.
        std::thread::spawn(move || read_input(io::stdin(), &to_pod));
    }

    let (mut stdout, mut stderr) = (tokio::io::stdout(), tokio::io::stderr());
    let status = tokio::select! {
        status = receive(&mut stream, &mut stdout, &mut stderr) => status?,
        Err(error) = send(sink, inputs) => return Err(error).context("read standard input"),
        never = watch_size(&to_pod), if options.tty => match never {},
    };
    drop(raw_mode);
    exit_code(&status)
}

/// Like [`run`], with other streams than this process's, and without a terminal.
pub(in crate::command) async fn pipe(
    client: &DaemonClient,
    options: &PodCommand,
    input: Option<Box<dyn Read + Send>>,
    stdout: &mut (impl AsyncWrite + Unpin),
    stderr: &mut (impl AsyncWrite + Unpin),
) -> anyhow::Result<ExitCode> {
    exit_code(&pipe_status(client, options, input, stdout, stderr).await?)
}

/// Like [`pipe`], and returns the command's Status.
pub(in crate::command) async fn pipe_status(
    client: &DaemonClient,
    options: &PodCommand,
    input: Option<Box<dyn Read + Send>>,
    stdout: &mut (impl AsyncWrite + Unpin),
    stderr: &mut (impl AsyncWrite + Unpin),
) -> anyhow::Result<Value> {
    let (sink, mut stream) = open(client, options).await?.split();
    // The pings go on for as long as this sender exists.
    let (to_pod, inputs) = mpsc::channel(16);
    if let Some(input) = input {
        let to_pod = to_pod.clone();
        std::thread::spawn(move || read_input(input, &to_pod));
    }

    tokio::select! {
        status = receive(&mut stream, stdout, stderr) => status,
        Err(error) = send(sink, inputs) => Err(error.into()),
    }
}

/// The exit code after Ctrl-C.
pub(in crate::command) fn interrupted() -> ExitCode {
    ExitCode::from(INTERRUPTED)
}

/// Drops the work at Ctrl-C, which restores the terminal and disconnects from the command.
pub(in crate::command) async fn until_interrupted(
    work: impl Future<Output = anyhow::Result<ExitCode>>,
) -> anyhow::Result<ExitCode> {
    tokio::select! {
        biased;
        () = terminal::interrupted() => Ok(interrupted()),
        result = work => result,
    }
}

/// Copies the command's output until it exits, and returns its Status.
pub(super) async fn receive<S>(
    stream: &mut S,
    stdout: &mut (impl AsyncWrite + Unpin),
    stderr: &mut (impl AsyncWrite + Unpin),
) -> anyhow::Result<Value>
where
    S: StreamExt<Item = Result<Message, tokio_tungstenite::tungstenite::Error>> + Unpin,
{
    while let Some(Ok(message)) = stream.next().await {
        let bytes = match message {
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
            Some((&STATUS, data)) => return Ok(serde_json::from_slice(data)?),
            _ => {}
        }
    }
    bail!("the connection was closed before the command exited")
}

/// Extracts the exit code from a Status: success, or the cause `ExitCode`.
pub(super) fn exit_code(status: &Value) -> anyhow::Result<ExitCode> {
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

/// Returns when the connection takes no more. Its output may still have to be read.
async fn send(
    mut sink: SplitSink<Socket, Message>,
    mut inputs: mpsc::Receiver<Input>,
) -> io::Result<()> {
    while let Some(input) = entry::with_pings(&mut sink, inputs.recv()).await {
        if sink.send(Message::binary(input?)).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Sends a reader to the command's standard input until its end.
fn read_input(mut reader: impl Read, to_pod: &mpsc::Sender<Input>) {
    let mut buffer = vec![0; BLOCK_BYTES];
    loop {
        let (input, is_last) = match reader.read(&mut buffer) {
            Ok(0) => (Ok(vec![CLOSE, STDIN]), true),
            Ok(length) => (Ok([&[STDIN], &buffer[..length]].concat()), false),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => (Err(error), true),
        };
        if to_pod.blocking_send(input).is_err() || is_last {
            return;
        }
    }
}

/// Sends the terminal's size at the start and after each change.
async fn watch_size(to_pod: &mpsc::Sender<Input>) -> Infallible {
    let mut sent = None;
    loop {
        let size = terminal::size();
        if let Some((width, height)) = size.filter(|_| size != sent) {
            let text = json!({"Width": width, "Height": height}).to_string();
            to_pod.send(Ok([&[RESIZE], text.as_bytes()].concat())).await.ok();
        }
        sent = size;
        tokio::time::sleep(SIZE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use pontoon_database_engines::DatabaseEngine;
    use pontoon_database_engines::scripts::{Tool, tool_command};
    use pontoon_http::UrlQuery;

    use super::*;

    /// Proxies and CDNs in front of the dashboard's port reject longer URLs.
    const URL_BYTES_MAX: usize = 15 << 10;

    #[test]
    fn each_database_tool_fits_in_a_url() {
        for engine in DatabaseEngine::ALL {
            for tool in [Tool::Connect, Tool::Export, Tool::Import] {
                let script = &tool_command(engine, tool)[2];
                let uri = format!("/exec?command={}", encode_word(script));
                assert!(uri.len() < URL_BYTES_MAX, "{engine} {tool:?}");

                let uri: http::Uri = uri.parse().unwrap();
                let query = UrlQuery::<String>::parse(uri.query().unwrap()).unwrap();
                assert_eq!(query.first("command"), Some(script));
            }
        }
    }
}
