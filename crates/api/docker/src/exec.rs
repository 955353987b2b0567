//! `docker exec`: additional programs in running containers. Only the container's node knows the ID
//! of an exec, and the manager that forwarded the request to create it.

mod outputs;
mod request;
mod sessions;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use http::{Method, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use pontoon_agent::{AccessError, ContainerAccess};
use pontoon_container::{
    ContainerError, ExecExit, ExecInput, ExecOutput, ExecSpec, User, WindowSize,
};
use pontoon_docker_types::call::{DockerCall, Routed};
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::respond;
use pontoon_docker_types::stream::{FrameKind, RawConnection, StreamFormat, hijack};
use pontoon_engine::containers::{access_error, exec_failure, find, running_key};
use pontoon_engine::events::record_event;
use pontoon_http::Body;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::containers::{WantedStreams, copy_input, copy_output, node_of, window_size};
use crate::server::DockerServer;
use outputs::ProgramOutputs;
use request::ExecRequest;
pub(crate) use sessions::ExecSessions;
use sessions::{DockerExec, ExecLocation, ExecState, KILLED};

/// How long the output of a program is read after its exit: a child process may keep it open.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(2);
/// The largest response of another node to a request for a new exec.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// How a client starts it.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ExecStart {
    detach: bool,
    /// Whether the client expects the output without frames, whether or not there is a terminal.
    tty: bool,
    console_size: Option<[u16; 2]>,
}

pub(crate) async fn route(server: &DockerServer, call: &mut DockerCall) -> Routed {
    let segments = call.segments.clone();
    let path: Vec<&str> = segments.iter().map(String::as_str).collect();
    match (&call.method, path.as_slice()) {
        (&Method::POST, ["containers", container, "exec"]) => {
            Some(Box::pin(create(server, call, container)).await)
        }
        (&Method::GET, ["exec", id, "json"])
        | (&Method::POST, ["exec", id, "start" | "resize"]) => {
            Some(Box::pin(of_exec(server, call, id, path[2])).await)
        }
        _ => None,
    }
}

async fn of_exec(
    server: &DockerServer,
    call: &mut DockerCall,
    id: &str,
    action: &str,
) -> DockerResult<Response<Body>> {
    let exec = match server.execs.find(id) {
        None => return Err(DockerError::not_found(format!("No such exec instance: {id}"))),
        Some(ExecLocation::Remote(node)) => return server.forward(&node, call).await,
        Some(ExecLocation::Local(exec)) => exec,
    };
    match action {
        "json" => respond::json(&view(&exec)),
        "resize" => exec.resize(window_size(call)?).map(|()| respond::empty(StatusCode::OK)),
        _ => start(server, call, exec).await,
    }
}

async fn create(
    server: &DockerServer,
    call: &mut DockerCall,
    wanted: &str,
) -> DockerResult<Response<Body>> {
    let found = match find(&server.engine, wanted).await {
        Err(error) if error.status == StatusCode::NOT_FOUND && !call.is_forwarded => {
            let node = node_of(server, wanted).await.ok_or(error)?;
            return create_elsewhere(server, call, node).await;
        }
        found => found?,
    };
    let request: ExecRequest = call.json().await?;
    let command = request.cmd.clone().unwrap_or_default();
    if command.is_empty() {
        return Err(DockerError::bad_request("No exec command specified"));
    }
    request.keys()?;
    let key = running_key(&found)?;
    if server.engine.access().await?.is_frozen(&key) {
        return Err(DockerError::conflict(format!(
            "Container {wanted} is paused, unpause the container before exec"
        )));
    }
    let exec = Arc::new(DockerExec::new(found, key, request));
    let id = exec.id.clone();
    server.execs.add(&id, ExecLocation::Local(exec.clone()))?;
    note(server, &exec, "exec_create");
    respond::json_with(StatusCode::CREATED, &json!({"Id": id}))
}

/// Forwards the request to the container's node, and remembers the node for later requests.
async fn create_elsewhere(
    server: &DockerServer,
    call: &mut DockerCall,
    node: String,
) -> DockerResult<Response<Body>> {
    let (parts, body) = server.forward(&node, call).await?.into_parts();
    let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
    let body = body.map_err(DockerError::internal)?.to_bytes();
    let answer: Value = serde_json::from_slice(&body).unwrap_or_default();
    if let Some(id) = answer["Id"].as_str().filter(|_| parts.status.is_success()) {
        server.execs.add(id, ExecLocation::Remote(node))?;
    }
    Ok(Response::from_parts(parts, pontoon_http::full(body)))
}

/// Records an event with the command.
fn note(server: &DockerServer, exec: &DockerExec, action: &str) {
    let command = exec.request.cmd.iter().flatten().map(String::as_str).collect::<Vec<_>>();
    let action = format!("{action}: {}", command.join(" "));
    record_event(&server.engine, &exec.container, &action, &[("execID", &exec.id)]);
}

async fn start(
    server: &DockerServer,
    call: &mut DockerCall,
    exec: Arc<DockerExec>,
) -> DockerResult<Response<Body>> {
    let options: ExecStart = call.json_or_default().await?;
    let agent = server.engine.access().await?;
    exec.begin()?;
    note(server, &exec, "exec_start");
    let request = &exec.request;
    let format = StreamFormat::of_terminal(options.tty);
    let size = options.console_size.or(request.console_size);
    // This request is cancelled if its client disconnects, which would kill the program.
    let launching = tokio::spawn(launch(server.clone(), agent, exec.clone(), size).boxed());
    let (stdin, mut outputs) = match launching.await.map_err(DockerError::internal)? {
        Ok(streams) => streams,
        Err(error) => {
            let (_, why) = exec_failure(&error);
            let is_refused = matches!(error, AccessError::Runtime(ContainerError::Refused(_)));
            if options.detach || !is_refused {
                return Err(access_error(error));
            }
            return Ok(tell(call, format, why));
        }
    };
    if options.detach {
        return Ok(respond::empty(StatusCode::OK));
    }
    let keys = request.tty.then(|| request.keys()).transpose()?;
    let wanted = WantedStreams { stdout: request.attach_stdout, stderr: request.attach_stderr };
    let server = server.clone();
    Ok(hijack(call, format, move |connection| async move {
        let RawConnection { mut input, mut output } = connection;
        let is_over = exec.ended_for(OUTPUT_TIMEOUT);
        let has_left = tokio::select! {
            () = copy_output(&mut output, &mut outputs.0, wanted, is_over) => false,
            () = copy_input(&mut input, stdin, keys) => true,
        };
        drop(outputs);
        if has_left {
            record_event(&server.engine, &exec.container, "exec_detach", &[("execID", &exec.id)]);
        } else {
            // Clients ask for the exit code as soon as their connection ends.
            exec.ended_for(Duration::ZERO).await;
        }
        output.finish(input).await;
    }))
}

/// Starts the program, which runs to its end whatever happens to the returned streams.
async fn launch(
    server: DockerServer,
    agent: ContainerAccess,
    exec: Arc<DockerExec>,
    size: Option<[u16; 2]>,
) -> Result<(Option<ExecInput>, ProgramOutputs<ExecOutput>), AccessError> {
    let session = agent.exec_in(&exec.key, spec(&exec.request)).await;
    let session = session.inspect_err(|error| exec.end(exec_failure(error).0))?;
    exec.set_terminal(session.resize);
    if let Some([rows, columns]) = size
        && let Err(error) = exec.resize(WindowSize { rows, columns })
    {
        tracing::debug!(%error, "cannot set the size of a terminal");
    }
    tokio::spawn(watch(server, exec, session.exit).boxed());
    Ok((session.stdin, ProgramOutputs([session.stdout, session.stderr])))
}

/// Sends the client the reason why its program did not run, as the program's output.
fn tell(call: &mut DockerCall, format: StreamFormat, why: String) -> Response<Body> {
    hijack(call, format, move |connection| async move {
        let RawConnection { input, mut output } = connection;
        if output.send(FrameKind::Stdout, format!("{why}\r\n").as_bytes()).await.is_ok() {
            output.finish(input).await;
        }
    })
}

/// Waits for the exit code.
async fn watch(server: DockerServer, exec: Arc<DockerExec>, exit: ExecExit) {
    // Without its shim, the program has been killed.
    let code = exit.wait().await.map_or(KILLED, |exit| exit.code.into());
    exec.end(code);
    let code = code.to_string();
    let attributes = [("execID", exec.id.as_str()), ("exitCode", code.as_str())];
    record_event(&server.engine, &exec.container, "exec_die", &attributes);
}

fn spec(request: &ExecRequest) -> ExecSpec {
    let variable = |text: &String| {
        let (name, value) = text.split_once('=')?;
        Some((name.to_owned(), value.to_owned()))
    };
    let text = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    ExecSpec {
        argv: request.cmd.clone().unwrap_or_default(),
        env: request.env.iter().flatten().filter_map(variable).collect(),
        cwd: text(&request.working_dir),
        user: text(&request.user).map(|user| User::Named { user, groups: Vec::new() }),
        tty: request.tty,
        stdin: request.attach_stdin,
        privileged: request.privileged,
    }
}

/// What `docker exec` reads for its exit code.
fn view(exec: &DockerExec) -> Value {
    let request = &exec.request;
    let command = request.cmd.as_deref().unwrap_or_default();
    let (program, arguments) =
        command.split_first().map_or(("", &[][..]), |(p, a)| (p.as_str(), a));
    let mut process = json!({
        "tty": request.tty, "entrypoint": program, "arguments": arguments,
        "privileged": request.privileged,
    });
    if !request.user.is_empty() {
        process["user"] = json!(request.user);
    }
    let state = exec.state();
    let code = if let ExecState::Ended(code) = state { Some(code) } else { None };
    json!({
        "ID": exec.id,
        "Running": state == ExecState::Running,
        "ExitCode": code,
        "ProcessConfig": process,
        "OpenStdin": request.attach_stdin,
        "OpenStderr": request.attach_stderr,
        "OpenStdout": request.attach_stdout,
        "CanRemove": false,
        "ContainerID": exec.container.id(),
        "DetachKeys": request.detach_keys,
        "Pid": 0,
    })
}

#[cfg(test)]
mod tests {
    use pontoon_agent::ContainerKey;
    use pontoon_docker_types::local;
    use pontoon_engine::containers::FoundContainer;

    use super::*;
    use crate::tests::recorded::{assert_like, recorded};

    #[test]
    fn clients_read_the_exit_code() {
        let recorded = recorded("exec_inspect").response;
        let pod = json!({
            "metadata": {"name": "web", "uid": "u"},
            "spec": {"containers": [{"name": "web", "image": "app:1"}]},
        });
        let pod = Arc::new(serde_json::from_value(pod).unwrap());
        let container = FoundContainer::Other(Box::new(local::containers(&pod, "").remove(0)));
        let key = ContainerKey { pod: "u".to_owned(), container: "web".to_owned() };
        let cmd = Some(vec!["echo".to_owned(), "hello".to_owned()]);
        let request = ExecRequest { cmd, ..ExecRequest::default() };
        let exec = DockerExec::new(container, key, request);
        assert_eq!(view(&exec)["ExitCode"], Value::Null);
        exec.begin().unwrap();
        assert!(view(&exec)["Running"] == true && exec.begin().is_err());
        exec.resize(WindowSize { rows: 24, columns: 80 }).unwrap();
        exec.end(6);
        assert_like(&recorded, &view(&exec), &[]);
        assert_eq!(view(&exec)["ExitCode"], 6);
    }

    #[test]
    fn requests_say_who_runs_what_and_where() {
        let request: ExecRequest = serde_json::from_value(json!({
            "Cmd": ["sh", "-c", "id"], "User": "1000", "WorkingDir": "/tmp", "Tty": true,
            "Env": ["A=b=c", "NONE"], "DetachKeys": "",
        }))
        .unwrap();
        let spec = spec(&request);
        assert_eq!((spec.argv.len(), spec.cwd.as_deref()), (3, Some("/tmp")));
        assert_eq!(spec.env, [("A".to_owned(), "b=c".to_owned())]);
        assert_eq!(spec.user, Some(User::Named { user: "1000".to_owned(), groups: Vec::new() }));
        assert!(spec.tty && !spec.stdin);
        assert!(request.keys().is_ok());
    }
}
