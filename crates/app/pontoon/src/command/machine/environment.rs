//! `pontoon machine env`: with which variables `docker` and `kubectl` use a machine.

use std::path::{Path, PathBuf};

use anyhow::Context;
use pontoon_admin_types::cluster::status::Status;
use pontoon_machine::{Machine, MachineError, MachineState};
use pontoon_text::shell::quote;
use serde_json::{Map, Value, json};

use super::{AnyMachine, MachineStore, server};
use crate::cli::{MachineEnvironment, OutputFormat, ShellName};
use crate::client::DaemonClient;
use crate::output::{self, note};

const DOCKER_HOST: &str = "DOCKER_HOST";
const KUBECONFIG: &str = "KUBECONFIG";
/// Variables of docker-machine, with which `docker` would expect TLS on a socket.
pub(super) const TLS_VARIABLES: [&str; 2] = ["DOCKER_TLS_VERIFY", "DOCKER_CERT_PATH"];

/// Prints the variables, for a shell to evaluate.
///
/// # Errors
/// When the machine does not run, or the server cannot be reached.
pub(super) async fn print(
    store: &MachineStore,
    output: OutputFormat,
    options: &MachineEnvironment,
) -> anyhow::Result<()> {
    let mut variables = match &options.name {
        None => vec![(DOCKER_HOST, None), (KUBECONFIG, None)],
        Some(name) => {
            let (host, kubeconfig) = match store.find(name)? {
                AnyMachine::Local(machine) => local(&machine).await?,
                AnyMachine::Server(machine) => server::environment(&machine).await?,
            };
            let kubeconfig = kubeconfig.map(|path| path.display().to_string());
            let kubeconfig = kubeconfig.map(|path| (KUBECONFIG, Some(path)));
            [(DOCKER_HOST, Some(host))].into_iter().chain(kubeconfig).collect()
        }
    };
    let stale = TLS_VARIABLES.into_iter().filter(|name| std::env::var_os(name).is_some());
    variables.extend(stale.map(|name| (name, None)));
    let shell = options.shell.unwrap_or_else(users_shell);
    let lines: Vec<String> =
        variables.iter().map(|(name, value)| assignment(shell, name, value.as_deref())).collect();
    let values: Map<String, Value> =
        variables.into_iter().map(|(name, value)| (name.to_owned(), json!(value))).collect();
    output::print_result(output, &Value::Object(values), &lines.join("\n"))
}

/// The value of DOCKER_HOST for the daemon with this directory of sockets.
pub(super) fn docker_host(run_dir: &Path) -> String {
    socket_url(&run_dir.join("docker.sock"))
}

/// A socket as a value of DOCKER_HOST.
pub(super) fn socket_url(socket: &Path) -> String {
    // The clients may run in another directory.
    let socket = std::path::absolute(socket).unwrap_or_else(|_| socket.to_owned());
    format!("unix://{}", socket.display())
}

/// The address of a local machine's Docker API, and its kubeconfig unless it is a worker. That file
/// appears when the machine becomes a manager.
async fn local(machine: &Machine) -> anyhow::Result<(String, Option<PathBuf>)> {
    if machine.state() != MachineState::Running {
        return Err(MachineError::Stopped(machine.name.clone()).into());
    }
    let status = DaemonClient::new(&machine.run_dir()).get_as("/pontoon/v1/status").await?.known;
    let kubeconfig = std::path::absolute(machine.host_data_dir().join("admin.kubeconfig"));
    let kubeconfig = kubeconfig.context("find the current directory")?;
    let is_worker = explain_worker(&machine.name, &status);
    Ok((docker_host(&machine.run_dir()), (!is_worker).then_some(kubeconfig)))
}

/// Whether the node is a worker, which has no Kubernetes API; says so.
pub(super) fn explain_worker(name: &str, status: &Status) -> bool {
    let is_worker = status.role.as_deref() == Some("worker");
    if is_worker {
        note(&format!(
            "{name} is a worker: KUBECONFIG wasn't changed; choose a manager to use kubectl"
        ));
    }
    is_worker
}

/// The shell that the user has chosen for the terminal.
fn users_shell() -> ShellName {
    let shell = std::env::var_os("SHELL").unwrap_or_default();
    match Path::new(&shell).file_name().is_some_and(|name| name == "fish") {
        true => ShellName::Fish,
        false => ShellName::Bash,
    }
}

/// A command that sets a variable, or unsets it without a value. The semicolon separates it from
/// the next one in `eval $(…)`, which turns ends of lines into spaces.
fn assignment(shell: ShellName, name: &str, value: Option<&str>) -> String {
    match (shell, value) {
        (ShellName::Fish, Some(value)) => {
            // In single quotes, fish replaces `\\` and `\'`.
            let value = value.replace('\\', "\\\\").replace('\'', "\\'");
            format!("set -gx {name} '{value}';")
        }
        (ShellName::Fish, None) => format!("set -e {name};"),
        (ShellName::Bash | ShellName::Zsh, Some(value)) => {
            format!("export {name}={};", quote(value))
        }
        (ShellName::Bash | ShellName::Zsh, None) => format!("unset {name};"),
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_shell_evaluates_the_lines_with_and_without_quotes() {
        let lines = [
            assignment(ShellName::Bash, "A", Some("/it's/a b")),
            assignment(ShellName::Zsh, "B", None),
        ];
        for eval in ["eval $TEXT", "eval \"$TEXT\""] {
            let mut shell = Command::new("sh");
            shell.arg("-c").arg(format!("{eval}; printf '%s,%s' \"$A\" \"$B\""));
            let out = shell.env("TEXT", lines.join("\n")).env("B", "x").output().unwrap();
            assert_eq!(String::from_utf8(out.stdout).unwrap(), "/it's/a b,", "{eval}");
        }
        assert_eq!(assignment(ShellName::Fish, "A", Some("it's")), "set -gx A 'it\\'s';");
        assert_eq!(assignment(ShellName::Fish, "A", None), "set -e A;");
    }
}
