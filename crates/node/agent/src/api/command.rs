//! `exec` and `attach`: connects the streams of a client with those of a command or container.

use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, maybe_done};
use http::{Request, Response, StatusCode};
use pontoon_container::{
    AttachedStreams, ExecInput, ExecOutput, ExecSession, ProgramExit, ProgramFailure, Resizer,
    WindowSize,
};
use pontoon_http::Body;
use pontoon_streaming::copy::COPY_PROGRAM;
use pontoon_streaming::{
    BLOCK_BYTES, ChannelReader, ChannelWriter, CommandClient, CommandHandshake, CommandResult,
    TerminalSize, TerminalSizes,
};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::query::NodeApiQuery;
use super::{copy, refuse, switching_protocols, upgraded};
use crate::access::{AccessError, AttachedClient};
use crate::agent::Agent;
use crate::agent::one_off::{OneOffFailure, OneOffRun};

/// How long a terminal, and an attached container, may take the input of a client that has left.
const TERMINAL_INPUT_TIMEOUT: Duration = Duration::from_secs(1);
const ATTACH_INPUT_TIMEOUT: Duration = Duration::from_mins(5);

/// What happens to a program when its client disconnects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnDisconnect {
    /// It gets the rest of its input and runs to its end, as in containerd.
    Finish,
    /// Its terminal is closed, so it gets SIGHUP.
    HangUp,
    /// It gets the rest of its input, and does not depend on the session.
    Detach,
    /// It is stopped at once.
    Stop,
}

/// The streams and the exit of the program to which a client is connected.
struct CommandSession {
    streams: AttachedStreams,
    /// The `Status` of a command at its exit. The command is killed when this is dropped. An
    /// attached container has it at once: the session ends with its output.
    exit: BoxFuture<'static, Value>,
    /// Whether the session also ends when the client closes its stdin.
    ends_with_stdin: bool,
    on_disconnect: OnDisconnect,
}

impl From<ExecSession> for CommandSession {
    fn from(session: ExecSession) -> Self {
        let ExecSession { stdin, stdout, stderr, resize, exit } = session;
        let on_disconnect =
            if resize.is_some() { OnDisconnect::HangUp } else { OnDisconnect::Finish };
        let streams = AttachedStreams { stdin, stdout, stderr, resize };
        let exit = exit.wait().map(exit_status).boxed();
        Self { streams, exit, ends_with_stdin: false, on_disconnect }
    }
}

impl From<AttachedClient> for CommandSession {
    fn from(AttachedClient { streams, ends_with_stdin }: AttachedClient) -> Self {
        Self {
            streams,
            exit: async { success() }.boxed(),
            ends_with_stdin,
            on_disconnect: OnDisconnect::Detach,
        }
    }
}

impl From<(OneOffRun, AttachedStreams)> for CommandSession {
    fn from((run, streams): (OneOffRun, AttachedStreams)) -> Self {
        let exit =
            async move { run.exit_code().await.map_or_else(one_off_failure, status_of_code) };
        Self {
            streams,
            exit: exit.boxed(),
            ends_with_stdin: false,
            on_disconnect: OnDisconnect::Stop,
        }
    }
}

/// Runs a command for a client.
pub(super) fn exec<B>(
    agent: &Agent,
    [namespace, pod, container]: [&str; 3],
    query: &NodeApiQuery,
    request: Request<B>,
) -> Response<Body> {
    let options = match query.exec_options() {
        Ok(options) => options,
        Err(problem) => return refuse(StatusCode::BAD_REQUEST, "BadRequest", &problem),
    };
    let accepted = match CommandHandshake::accept(request.headers()) {
        Ok(accepted) => accepted,
        Err(error) => return refuse(StatusCode::BAD_REQUEST, "BadRequest", &error.to_string()),
    };

    if options.command.first().is_some_and(|program| program == COPY_PROGRAM) {
        let container = [namespace, pod, container].map(str::to_owned);
        return copy::handle(agent, container, &options.command, accepted, query, request);
    }
    // A manager that gives up on its own command must not leave it in the container.
    let kills_on_disconnect = query.is_set("killOnDisconnect");
    let agent = agent.clone();
    let [namespace, pod, container] = [namespace, pod, container].map(str::to_owned);
    // Dropping a session kills its command. So the command starts only after the client has opened
    // its streams, in a task that nothing cancels.
    let session = async move {
        let session = agent.exec(&namespace, &pod, &container, options).await;
        let mut session = CommandSession::from(session.map_err(|error| start_failure(&error))?);
        if kills_on_disconnect {
            session.on_disconnect = OnDisconnect::Stop;
        }
        Ok(session)
    };
    handle(accepted, session.boxed(), query, request)
}

/// Attaches a client to a running container, or runs a one-off task for it.
pub(super) async fn attach<B>(
    agent: &Agent,
    container: [&str; 3],
    query: &NodeApiQuery,
    request: Request<B>,
) -> Response<Body> {
    let accepted = match CommandHandshake::accept(request.headers()) {
        Ok(accepted) => accepted,
        Err(error) => return refuse(StatusCode::BAD_REQUEST, "BadRequest", &error.to_string()),
    };
    let stdin = query.streams().stdin;
    let session = async {
        let [namespace, pod, _] = container;
        if let Some(uid) = agent.one_off_task(namespace, pod) {
            let run = agent.start_one_off(uid, stdin).await;
            return run.map(CommandSession::from).map_err(one_off_failure);
        }
        let client = agent.attach(container, stdin).await;
        client.map(CommandSession::from).map_err(|error| start_failure(&error))
    };
    // The client gets all output from the moment of the response.
    handle(accepted, std::future::ready(session.await).boxed(), query, request)
}

/// Upgrades the client's connection, and begins the session when the client has opened its streams.
/// A failure is sent as a `Status`.
fn handle<B>(
    (handshake, response): (CommandHandshake, Response<()>),
    session: BoxFuture<'static, Result<CommandSession, Value>>,
    query: &NodeApiQuery,
    mut request: Request<B>,
) -> Response<Body> {
    let upgrade = hyper::upgrade::on(&mut request);
    let requested = query.streams();
    let serving = async move {
        let Some(stream) = upgraded(upgrade).await else { return };
        let client = match handshake.open(stream, requested).await {
            Ok(client) => client,
            Err(error) => return debug!(%error, "a client has not opened the streams of a command"),
        };
        match session.await {
            Ok(session) => serve(client, session).await,
            // Errors are sent over the upgraded connection, too: kubectl takes any other response
            // as a server without WebSockets, retries with an older protocol, and reports that.
            Err(status) => {
                let CommandClient { stdin, stdout, stderr, sizes, result } = client;
                // What the client sends is discarded.
                drop((stdin, sizes));
                finish([stdout, stderr], result, &status).await;
            }
        }
    };
    tokio::spawn(serving.boxed());
    switching_protocols(response)
}

/// Runs a session to its end.
async fn serve(mut client: CommandClient, mut session: CommandSession) {
    let on_disconnect = session.on_disconnect;
    // This copy keeps the command alive after its streams are closed.
    let exit = session.exit.shared();
    session.exit = exit.clone().boxed();

    if let Some(status) = copy_streams(&mut client, session).await {
        finish([client.stdout, client.stderr], client.result, &status).await;
    } else if on_disconnect == OnDisconnect::HangUp {
        drop(client);
        exit.await;
    }
}

/// Copies the streams, and closes those of the program. Returns the status for the client, or `None`
/// if the program is to go on without its streams, or to stop.
async fn copy_streams(client: &mut CommandClient, session: CommandSession) -> Option<Value> {
    let CommandSession { streams, exit, ends_with_stdin, on_disconnect } = session;
    let AttachedStreams { stdin, stdout, stderr, resize } = streams;
    let resizing = copy_sizes(client.sizes.take(), resize);
    let _sizes_task = AbortOnDropHandle::new(tokio::spawn(resizing.boxed()));
    let mut input = pin!(maybe_done(copy_input(client.stdin.take(), stdin)));

    let completion = async {
        let (status, ..) = tokio::join!(
            exit,
            copy_output(stdout, client.stdout.as_ref()),
            copy_output(stderr, client.stderr.as_ref())
        );
        status
    };
    let departure = async {
        tokio::select! {
            () = &mut input => {}
            () = client.result.disconnected() => {}
        }
        if ends_with_stdin && input.as_mut().output_mut().is_some_and(|is_closed| *is_closed) {
            return Some(success());
        }

        client.result.disconnected().await;
        match on_disconnect {
            OnDisconnect::Finish => {
                input.await;
                std::future::pending().await
            }
            OnDisconnect::HangUp => drop(timeout(TERMINAL_INPUT_TIMEOUT, input).await),
            OnDisconnect::Detach => drop(timeout(ATTACH_INPUT_TIMEOUT, input).await),
            OnDisconnect::Stop => {}
        }
        None
    };
    tokio::select! {
        status = completion => Some(status),
        status = departure => status,
    }
}

/// Sends the result. Clients wait for the end of the output before they read it.
pub(super) async fn finish(
    outputs: [Option<ChannelWriter>; 2],
    result: CommandResult,
    status: &Value,
) {
    for output in outputs.into_iter().flatten() {
        output.close().await;
    }
    result.finish(status).await;
}

/// Sends the output of a program. Without a client it is discarded, because a full pipe would block
/// the program, and a closed one would kill it.
async fn copy_output(output: Option<ExecOutput>, mut client: Option<&ChannelWriter>) {
    let Some(mut output) = output else { return };
    let mut buffer = vec![0; BLOCK_BYTES];
    // A read error ends the stream.
    while let Ok(length @ 1..) = output.read(&mut buffer).await {
        if let Some(writer) = client
            && writer.send(&buffer[..length]).await.is_err()
        {
            client = None;
        }
    }
}

/// Copies the client's input to the program, and then closes its stdin. Returns whether the client
/// has closed its stream.
async fn copy_input(client: Option<ChannelReader>, stdin: Option<ExecInput>) -> bool {
    let (Some(mut client), Some(mut stdin)) = (client, stdin) else { return false };
    while let Some(data) = client.next().await {
        if stdin.write_all(&data).await.is_err() {
            // The program has closed its stdin, but may still write.
            return false;
        }
    }
    true
}

/// Gives the program's terminal the size of the client's.
async fn copy_sizes(sizes: Option<TerminalSizes>, resize: Option<Resizer>) {
    let (Some(mut sizes), Some(resize)) = (sizes, resize) else { return };
    while let Some(TerminalSize { width, height }) = sizes.next().await {
        if let Err(error) = resize.resize(WindowSize { rows: height, columns: width }) {
            debug!(%error, "cannot resize a terminal");
        }
    }
}

pub(super) fn success() -> Value {
    json!({"metadata": {}, "status": "Success"})
}

/// A command's result as a Kubernetes `Status`.
fn exit_status(exit: pontoon_container::Result<ProgramExit>) -> Value {
    exit.map_or_else(|error| failure(&error), |exit| status_of_code(exit.code))
}

fn status_of_code(code: i32) -> Value {
    if code == 0 {
        return success();
    }
    json!({
        "metadata": {}, "status": "Failure", "reason": "NonZeroExitCode",
        "message": format!("command terminated with non-zero exit code: exit status {code}"),
        "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
    })
}

fn one_off_failure(OneOffFailure { message, code }: OneOffFailure) -> Value {
    let mut status = failure(&message);
    if let Some(code) = code {
        status["details"] =
            json!({"causes": [{"reason": "ExitCode", "message": code.to_string()}]});
    }
    status
}

/// The `Status` for a command that was not started. If the program does not exist or cannot be
/// executed, it has the exit code that a shell would return. The reason stays `InternalError`, as
/// with kubelet: kubectl then prints the message as an error of the server.
fn start_failure(error: &AccessError) -> Value {
    let mut status = failure(error);
    if let AccessError::Runtime(error) = error
        && let Some((_, cause)) = error.program_failure()
    {
        let code = if cause == ProgramFailure::NotFound { "127" } else { "126" };
        status["details"] = json!({"causes": [{"reason": "ExitCode", "message": code}]});
    }
    status
}

/// The `Status` for an error of the server.
pub(super) fn failure(error: &dyn std::fmt::Display) -> Value {
    json!({
        "metadata": {}, "status": "Failure", "reason": "InternalError", "code": 500,
        "message": error.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use pontoon_container::{ContainerError, Refusal};

    use super::*;

    #[test]
    fn the_exit_code_is_among_the_causes() {
        let exit = |code| ProgramExit {
            code,
            signal: None,
            oom_killed: false,
            at: std::time::SystemTime::UNIX_EPOCH,
        };
        assert_eq!(exit_status(Ok(exit(0)))["status"], "Success");
        let failed = exit_status(Ok(exit(3)));
        assert_eq!(failed["details"]["causes"][0], json!({"reason": "ExitCode", "message": "3"}));
    }

    #[test]
    fn failed_starts_have_the_exit_code_of_a_shell() {
        let start_failure_for = |reason: &str| {
            let (program, reason) = ("nope".to_owned(), reason.to_owned());
            start_failure(&AccessError::Runtime(ContainerError::Refused(Refusal::Program {
                program,
                reason,
            })))
        };
        let (not_found, permission_denied) = (2, 13);
        let missing = start_failure_for(&std::io::Error::from_raw_os_error(not_found).to_string());
        assert_eq!(missing["details"]["causes"][0]["message"], "127");
        assert_eq!(
            missing["reason"], "InternalError",
            "with this reason kubectl prints the message"
        );
        let denied =
            start_failure_for(&std::io::Error::from_raw_os_error(permission_denied).to_string());
        assert_eq!(denied["details"]["causes"][0]["message"], "126");
    }
}
