//! `pontoon exec`: a command in a running container, or in a new task.

mod new_task;
pub(super) mod session;

use std::io::IsTerminal;
use std::process::ExitCode;

use anyhow::{Context, bail};

use self::session::PodCommand;
use super::entry::{Target, no_running_pod};
use super::resolver;
use crate::cli::{Exec, Global};
use crate::client::DaemonClient;
use crate::output::UsageError;

/// Starts the best shell that the image has.
const SHELL: [&str; 3] = ["sh", "-c", "command -v bash >/dev/null && exec bash; exec sh"];

/// Runs the command and returns its exit code.
///
/// # Errors
/// When there is no such pod or application, or its node does not answer.
pub(super) async fn run(global: &Global, mut options: Exec) -> anyhow::Result<ExitCode> {
    let mut command = options.command()?;
    if command.is_empty() {
        command = SHELL.map(str::to_owned).into();
        if std::io::stdin().is_terminal() {
            (options.stdin, options.tty) = (true, true);
        } else if !options.stdin {
            let text = "a shell needs a terminal; add a command, or -i to pipe in a script";
            return Err(UsageError(text.to_owned()).into());
        }
    }
    if options.tty && options.stdin && !std::io::stdin().is_terminal() {
        bail!("-it requires a terminal as standard input; use -i alone for a pipe or file");
    }

    let client = DaemonClient::choose(global, &options.choice.cluster).await?;
    let Exec { name, choice, new, container, stdin, tty, .. } = options;
    let resolver::Target { namespace, name: pod, .. } =
        resolver::Target::choose(&client, &choice, name.as_deref()).await?;
    let mut options = PodCommand { namespace, pod, container, command, new, stdin, tty };
    let target = Target::find(&client, &options.namespace, &options.pod).await?;
    client.announce();
    let _awake = target.wake(&client).await?;
    if let Target::Service(service) = &target
        && let Some(sidecar) = &service.sidecar
    {
        if options.new {
            bail!(
                "{} is a sidecar, so it can't start on its own; run the command without --new",
                options.pod
            );
        }
        options.container.get_or_insert_with(|| sidecar.clone());
    }
    if options.new {
        return new_task::run(&client, &target, options).await;
    }

    let pod = target.pod(&client).await?;
    let pod = pod.with_context(|| no_running_pod(&client, &options.namespace, &options.pod))?;
    if let Some(name) = pod.metadata.name.filter(|name| *name != options.pod) {
        // Sidecars come after a service's own container.
        let own = pod.spec.and_then(|spec| spec.containers.into_iter().next());
        options.container = options.container.or(own.map(|container| container.name));
        options.pod = name;
    }
    let mut has_ended = false;
    let command = async {
        let result = session::run(&client, &options).await;
        has_ended = true;
        result
    };
    let result = session::until_interrupted(command).await;
    if !has_ended && !options.tty {
        crate::output::note(
            "disconnected, but the command keeps running in the container. Next time, add -it so \
             that Ctrl-C stops the command",
        );
    }
    result
}

/// Runs a command without input and returns its standard output.
///
/// # Errors
/// When the command cannot be started or fails.
pub async fn capture(
    client: &DaemonClient,
    namespace: &str,
    pod: &str,
    command: &[String],
) -> anyhow::Result<String> {
    let (pod, namespace) = (pod.to_owned(), namespace.to_owned());
    let options = PodCommand { pod, namespace, command: command.to_vec(), ..PodCommand::default() };
    let mut socket = session::open(client, &options).await?;

    let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
    let status = session::receive(&mut socket, &mut stdout, &mut stderr).await?;
    if session::exit_code(&status)? != ExitCode::SUCCESS {
        bail!("{} failed: {}", command.join(" "), String::from_utf8_lossy(&stderr).trim());
    }
    Ok(String::from_utf8_lossy(&stdout).into_owned())
}
