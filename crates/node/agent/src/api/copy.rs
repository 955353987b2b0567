//! Connects the streams of an `exec` with the built-in command of `pontoon cp`.

use std::io::{self, BufWriter};

use futures::FutureExt;
use http::{Request, Response, StatusCode};
use pontoon_http::Body;
use pontoon_streaming::copy::CopyCommand;
use pontoon_streaming::{BLOCK_BYTES, ChannelReader, ChannelWriter, CommandHandshake};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::oneshot;
use tokio_util::io::SyncIoBridge;
use tracing::debug;

use super::command::{failure, finish, success};
use super::query::NodeApiQuery;
use super::{refuse, switching_protocols, upgraded};
use crate::agent::Agent;
use crate::files::copy::UserFiles;

/// How much data waits between the connection and the files, in each direction.
const BUFFER_BYTES: usize = 8 * BLOCK_BYTES;

pub(super) fn handle<B>(
    agent: &Agent,
    container: [String; 3],
    words: &[String],
    (handshake, response): (CommandHandshake, Response<()>),
    query: &NodeApiQuery,
    mut request: Request<B>,
) -> Response<Body> {
    let Some(command) = CopyCommand::parse(words) else {
        let why = "this node doesn't support this kind of copy; upgrade it with `pontoon upgrade`";
        return refuse(StatusCode::BAD_REQUEST, "BadRequest", why);
    };
    let (agent, requested) = (agent.clone(), query.streams());
    let upgrade = hyper::upgrade::on(&mut request);
    let serving = async move {
        let Some(stream) = upgraded(upgrade).await else { return };
        let mut client = match handshake.open(stream, requested).await {
            Ok(client) => client,
            Err(error) => return debug!(%error, "a client has not opened the streams of a copy"),
        };
        let stdin = client.stdin.take();
        let result = match agent.user_files(container.each_ref().map(String::as_str)).await {
            Ok(files) => run(files, command, stdin, client.stdout.as_ref()).await,
            Err(error) => {
                drop(stdin);
                Err(io::Error::other(error.to_string()))
            }
        };
        let status = result.map_or_else(|error| failure(&error), |()| success());
        finish([client.stdout, client.stderr], client.result, &status).await;
    };
    tokio::spawn(serving.boxed());
    switching_protocols(response)
}

/// A client that disconnects ends both pipes, and with them the thread.
async fn run(
    files: UserFiles,
    command: CopyCommand,
    stdin: Option<ChannelReader>,
    stdout: Option<&ChannelWriter>,
) -> io::Result<()> {
    let (mut to_files, input) = tokio::io::duplex(BUFFER_BYTES);
    let (output, mut from_files) = tokio::io::duplex(BUFFER_BYTES);
    let input = SyncIoBridge::new(input);
    let mut output = BufWriter::with_capacity(BLOCK_BYTES, SyncIoBridge::new(output));
    let (done, result) = oneshot::channel();
    std::thread::Builder::new().name("copy".to_owned()).spawn(move || {
        drop(done.send(files.run(&command, input, &mut output)));
    })?;

    let receiving = async move {
        if let Some(mut stdin) = stdin {
            while let Some(data) = stdin.next().await
                && to_files.write_all(&data).await.is_ok()
            {}
        }
        drop(to_files);
        std::future::pending().await
    };
    let sending = async move {
        let mut buffer = vec![0; BLOCK_BYTES];
        while let Ok(length @ 1..) = from_files.read(&mut buffer).await
            && let Some(stdout) = stdout
            && stdout.send(&buffer[..length]).await.is_ok()
        {}
        drop(from_files);
        result.await.map_err(io::Error::other)?
    };
    tokio::select! {
        result = sending => result,
        never = receiving => never,
    }
}
