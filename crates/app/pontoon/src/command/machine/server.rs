//! Machines that are servers: installs a node there by ssh, and controls it.

use std::fs::File;
use std::io::{Read, Seek};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use pontoon_admin_types::cluster::status::Status;
use pontoon_client::service_manager::ServiceManager;
use pontoon_files::write_private;
use pontoon_machine::{SshDestination, SshMachine};
use pontoon_text::shell::quote;
use pontoon_units::format_size;
use rustix::fs::{MemfdFlags, memfd_create};
use serde_json::{Value, json};

use super::environment::{explain_worker, socket_url};
use super::list::is_active;
use crate::binaries::{Binaries, is_own};
use crate::cli::{MachineRemoval, NewMachine, OutputFormat, RUN_DIR, Registries};
use crate::output::{self, note};

/// How long a server may take to say whether its daemon runs.
const STATE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a daemon may take to open its sockets.
const START_SECONDS: u32 = 60;
/// Where `pontoon install` puts the binary.
const BINARY: &str = "/usr/local/bin/pontoon";

/// Prints the user's number, the system, the addresses of the connection, the installed binary,
/// and whether its daemon runs.
const PROBE: &str = r#"[ "$(id -u)" = 0 ] || root="sudo -n"
echo "$(id -u) $(uname -sm) $SSH_CONNECTION"
command -v pontoon || echo -
if $root test -S "$SOCKET"; then echo running; else echo stopped; fi"#;

/// Copies the binary from the standard input, and installs it. A connection that breaks leaves
/// nothing behind.
const INSTALL: &str = r#"set -e
file=$(mktemp "$HOME/pontoon.XXXXXX")
trap "rm -f \"$file\"" EXIT
trap "exit 1" HUP INT TERM
cat > "$file"
[ "$(wc -c < "$file")" -eq "$SIZE" ] || { echo "the connection broke during the copy" >&2; exit 1; }
chmod 700 "$file"
$root "$file" install --no-cluster $OPTIONS < /dev/null >&2"#;

/// `pontoon machine create --ssh-host`.
///
/// # Errors
/// When the server cannot be reached, or Pontoon cannot be installed there.
pub(super) fn create(
    machines: &Path,
    output: OutputFormat,
    options: NewMachine,
) -> anyhow::Result<()> {
    let [name] = options.names.as_slice() else {
        bail!("you can only add one server at a time");
    };
    let install_options = install_options(name, &options.registries)?;
    let ssh = options.ssh;
    let binaries = Binaries::read(&ssh.binary)?;
    let key = ssh.ssh_key.map(|key| {
        std::fs::canonicalize(&key).with_context(|| format!("--ssh-key {}", key.display()))
    });
    let destination = SshDestination {
        host: ssh.ssh_host.unwrap_or_default(),
        user: ssh.ssh_user,
        port: ssh.ssh_port,
        key: key.transpose()?,
    };
    let mut machine = SshMachine::new(machines, name, destination)?;
    let is_new = match set_up(&mut machine, &install_options, &binaries) {
        Ok(is_new) => is_new,
        Err(error) => {
            // The first error is the one to report.
            machine.forget().ok();
            return Err(error.context(format!("create machine {name}")));
        }
    };
    let message = match is_new {
        true => format!(
            "{name} runs at {}; to create a cluster, run `pontoon machine ssh {name} -- pontoon \
             init`. To join a cluster instead, run `pontoon join` on the machine",
            machine.address
        ),
        false => format!(
            "Pontoon runs on {name} already, at {}: nothing was changed there",
            machine.address
        ),
    };
    output::print_result(output, &description(&machine, "running"), &message)
}

/// The options of `pontoon install` on the server.
fn install_options(name: &str, registries: &Registries) -> anyhow::Result<String> {
    if !registries.registry_ca.is_empty() {
        bail!(
            "--registry-ca is a local file: copy it to the server, and run `pontoon \
             install --registry-ca` there"
        );
    }
    let mut words = vec![format!("--node-name={name}")];
    words.extend(registries.insecure_registry.iter().map(|r| format!("--insecure-registry={r}")));
    words.extend(registries.registry_mirror.iter().map(|m| format!("--registry-mirror={m}")));
    words.extend(registries.default_registry.iter().map(|r| format!("--default-registry={r}")));
    // The script does not quote them again.
    if let Some(word) = words.iter().find(|word| word.contains(char::is_whitespace)) {
        bail!("{word:?} has spaces");
    }
    Ok(words.join(" "))
}

/// Installs Pontoon on the server, unless it runs there, and saves the machine. Returns whether it
/// was installed.
fn set_up(
    machine: &mut SshMachine,
    install_options: &str,
    binaries: &Binaries,
) -> anyhow::Result<bool> {
    let host = machine.destination.host.clone();
    note(&format!("connecting to {host} …"));
    let socket = pontoon_config::socket_in(Path::new(RUN_DIR));
    let probe = format!("SOCKET={}; {PROBE}", quote(&socket.to_string_lossy()));
    let report = run(machine.script(&[], &probe)).context("connect")?;
    let Some(server) = ServerReport::parse(&report) else {
        bail!("{host} does not look like a Linux server; it responded with {report:?}");
    };
    machine.address = server.address;
    machine.uses_sudo = server.uses_sudo;
    machine.binary = server.binary.clone().unwrap_or_else(|| BINARY.to_owned());
    machine.socket = Path::new(RUN_DIR).join("docker.sock").display().to_string();
    if !server.is_running {
        if let Some(binary) = server.binary {
            bail!(
                "{binary} is installed on {host}, but its daemon is not running. Start the pontoon \
                 service on that server. If that fails, repair the installation with `pontoon \
                 install`"
            );
        }
        let own = is_own(&server.architecture).then(|| Path::new("/proc/self/exe"));
        let Some(binary) = binaries.find(&server.architecture).or(own) else {
            bail!(
                "{host} has the architecture {}, but this binary is built for {}; use --binary \
                 to provide a binary that matches the server",
                server.architecture,
                std::env::consts::ARCH
            );
        };
        install(machine, binary, install_options).context("install Pontoon")?;
    }
    machine.save()?;
    Ok(!server.is_running)
}

/// Copies a binary to the server, where it installs itself.
fn install(machine: &SshMachine, binary: &Path, options: &str) -> anyhow::Result<()> {
    let binary = File::open(binary).context("open the binary")?;
    let size = binary.metadata().context("open the binary")?.len();
    let host = &machine.destination.host;
    let _spinner =
        output::spinner(format!("copying {} to {host} and installing …", format_size(size)));
    let variables = format!("SIZE={size}; OPTIONS={}", quote(options));
    let mut command = machine.script(&[], &format!("{variables}; {INSTALL}"));
    command.stdin(binary);
    run(command).map(drop)
}

/// What a server has said about itself.
#[derive(Debug, PartialEq, Eq)]
struct ServerReport {
    architecture: String,
    address: String,
    uses_sudo: bool,
    binary: Option<String>,
    is_running: bool,
}

impl ServerReport {
    /// Parses the output of [`PROBE`]; `None` if it is something else.
    fn parse(text: &str) -> Option<Self> {
        // A login script may have printed something before.
        let lines: Vec<&str> = text.lines().collect();
        let [.., system, binary, state] = lines.as_slice() else { return None };
        let words: Vec<&str> = system.split_whitespace().collect();
        // The client's address and port come before the server's.
        let [user, "Linux", architecture, _, _, address, _] = words.as_slice() else { return None };
        Some(Self {
            architecture: (*architecture).to_owned(),
            address: (*address).to_owned(),
            uses_sudo: *user != "0",
            binary: (*binary != "-").then(|| (*binary).to_owned()),
            is_running: *state == "running",
        })
    }
}

/// Runs a command, and returns its output. Its error output becomes the error.
fn run(mut command: Command) -> anyhow::Result<String> {
    // Not a pipe: the shared connection stays in the background, where older versions of ssh keep
    // this output open.
    let errors = memfd_create("ssh-errors", MemfdFlags::CLOEXEC).context("keep ssh's errors")?;
    let mut errors = File::from(errors);
    command.stderr(errors.try_clone().context("keep ssh's errors")?);
    // ssh asks questions at the terminal, whatever the standard streams are.
    let out = command.output();
    let out = out.context("run ssh (from the openssh-client package)")?;
    if out.status.success() {
        return Ok(String::from_utf8_lossy(&out.stdout).into_owned());
    }
    let mut bytes = Vec::new();
    errors.rewind().and_then(|()| errors.read_to_end(&mut bytes)).context("read ssh's errors")?;
    let error = String::from_utf8_lossy(&bytes);
    match error.trim() {
        "" => bail!("ssh ended with {}", out.status),
        error => bail!("{error}"),
    }
}

/// Runs the server's own binary as root with these words, and returns its output.
fn run_pontoon(machine: &SshMachine, words: &str) -> anyhow::Result<String> {
    run(machine.script(&[], &format!("$root {} {words}", machine.binary)))
}

/// The status of the server's node.
fn status(machine: &SshMachine) -> anyhow::Result<Status> {
    let status = run_pontoon(machine, "status --output json")?;
    serde_json::from_str(&status).context("read the status of the server's node")
}

/// A shell command for an action on the service, with whichever service manager the server runs.
fn service_script(action: &str) -> String {
    let systemd = ServiceManager::Systemd.command(action);
    let openrc = ServiceManager::OpenRc.command(action);
    format!("if [ -d /run/systemd/system ]; then $root {systemd}; else $root {openrc}; fi")
}

/// Starts the service of the server's node. Returns the machine's description.
pub(super) fn start(machine: &SshMachine) -> anyhow::Result<Value> {
    // Unlike systemd, OpenRC doesn't wait until the daemon is ready.
    let socket = quote(&machine.socket);
    let script = format!(
        "{} && for _ in $(seq {START_SECONDS}); do $root test -S {socket} && exit; sleep 1; done \
         && echo 'the daemon is not running' >&2 && false",
        service_script("start")
    );
    let started = run(machine.script(&[], &script));
    started.with_context(|| format!("start the node on {}", machine.name))?;
    Ok(description(machine, "running"))
}

/// Stops the server's pods and the service of its node, not the server. Returns the machine's
/// description.
pub(super) fn stop(machine: &SshMachine) -> anyhow::Result<Value> {
    let script = format!("$root {} stop-pods && {}", machine.binary, service_script("stop"));
    run(machine.script(&[], &script))
        .with_context(|| format!("stop the node on {}", machine.name))?;
    Ok(description(machine, "stopped"))
}

/// Lets the server's node leave its cluster, uninstalls it if requested, and forgets the server.
/// Returns what was done.
pub(super) fn remove(machine: &SshMachine, options: &MachineRemoval) -> anyhow::Result<String> {
    let name = &machine.name;
    let force = if options.force { " --force" } else { "" };
    let left = match options.purge {
        true => run_pontoon(machine, &format!("uninstall --purge{force}")).map(drop),
        false => leave(machine, force),
    };
    let message = match left {
        Ok(()) if options.purge => {
            format!("{name} is removed; Pontoon and its data were deleted from the server")
        }
        Ok(()) => format!(
            "{name} is removed; Pontoon still runs on the server, but is not in a cluster. To \
             remove Pontoon too, run `pontoon uninstall` there"
        ),
        Err(error) if options.force => {
            note(&format!("{name} has not confirmed this: {error:#}"));
            format!(
                "{name} is removed from this computer; if its cluster still lists it, run `pontoon \
                 node rm {name} --force`"
            )
        }
        Err(error) => {
            return Err(error.context(format!(
                "remove {name}; use --force to remove it from this computer anyway"
            )));
        }
    };
    machine.forget()?;
    Ok(message)
}

/// Lets the node leave its cluster, if it is in one.
fn leave(machine: &SshMachine, force: &str) -> anyhow::Result<()> {
    if status(machine)?.cluster.is_none() {
        return Ok(());
    }
    run_pontoon(machine, &format!("leave{force}")).map(drop)
}

/// Forwards the server's Docker API to a socket here, and fetches its kubeconfig if it is a
/// manager. Returns the address of that socket, and the file.
pub(super) async fn environment(machine: &SshMachine) -> anyhow::Result<(String, Option<PathBuf>)> {
    let status = status(machine).with_context(|| format!("reach {}", machine.name))?;
    machine.forward_socket().await?;
    let socket = socket_url(&machine.local_socket());
    if status.cluster.is_none() {
        note(&format!(
            "{0} isn't in a cluster yet; to use kubectl, run `pontoon machine env {0}` again after it joins",
            machine.name
        ));
        return Ok((socket, None));
    }
    if explain_worker(&machine.name, &status) {
        return Ok((socket, None));
    }
    let path = std::path::absolute(machine.kubeconfig()).context("find the current directory")?;
    let kubeconfig = run_pontoon(machine, "kubeconfig")?;
    write_private(&path, kubeconfig.as_bytes())
        .with_context(|| format!("write {}", path.display()))?;
    Ok((socket, Some(path)))
}

/// The JSON output for a server, with its present state.
pub(super) async fn describe(machine: &SshMachine) -> Value {
    let script = format!("$root {} status > /dev/null 2>&1 && echo running", machine.binary);
    // Nobody could answer questions for several servers.
    let mut command = machine.script(&["-o", "BatchMode=yes", "-o", "ConnectTimeout=5"], &script);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut command = tokio::process::Command::from(command);
    let output = async { command.kill_on_drop(true).spawn()?.wait_with_output().await };
    let state = tokio::time::timeout(STATE_TIMEOUT, output).await;
    let state = match state {
        Ok(Ok(out)) if out.stdout.starts_with(b"running") => "running",
        // ssh itself ends with 255.
        Ok(Ok(out)) if out.status.code() != Some(255) => "stopped",
        _ => "unreachable",
    };
    description(machine, state)
}

fn description(machine: &SshMachine, state: &str) -> Value {
    let destination = &machine.destination;
    json!({
        "name": machine.name,
        "driver": "ssh",
        "state": state,
        "connected": state != "unreachable",
        "active": is_active(&socket_url(&machine.local_socket())),
        "address": machine.address,
        "host": destination.host,
        "user": destination.user,
        "port": destination.port,
        "key": destination.key,
        "program": machine.binary,
        "log": machine.log_file(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_of_a_server_is_parsed() {
        let report = "Welcome!\n1000 Linux x86_64 192.0.2.9 50000 192.0.2.7 22\n-\nstopped\n";
        let expected = ServerReport {
            architecture: "x86_64".to_owned(),
            address: "192.0.2.7".to_owned(),
            uses_sudo: true,
            binary: None,
            is_running: false,
        };
        assert_eq!(ServerReport::parse(report), Some(expected));
        let report = "0 Linux aarch64 2001:db8::9 1 2001:db8::7 22\n/usr/bin/pontoon\nrunning\n";
        let server = ServerReport::parse(report).unwrap();
        assert_eq!(server.binary.as_deref(), Some("/usr/bin/pontoon"));
        assert!(server.is_running && !server.uses_sudo);
        for other in ["", "a\nb\nc", "0 Darwin arm64 192.0.2.9 1 192.0.2.7 22\n-\nstopped"] {
            assert_eq!(ServerReport::parse(other), None, "{other}");
        }
    }

    #[test]
    fn errors_are_read_without_waiting_for_the_background() {
        let shell = |script: &str| {
            let mut command = Command::new("sh");
            command.args(["-c", script]);
            run(command)
        };
        let error = shell("echo no route >&2; exit 255").unwrap_err().to_string();
        assert_eq!(error, "no route");
        let process = shell("sleep 60 > /dev/null & echo $!").unwrap();
        // It would have ended if the command had been waited for.
        shell(&format!("kill {process}")).unwrap();
    }

    #[test]
    fn options_with_spaces_are_refused() {
        let mut registries = Registries::default();
        assert_eq!(install_options("b", &registries).unwrap(), "--node-name=b");
        registries.default_registry = Some("a b".to_owned());
        assert!(install_options("b", &registries).is_err());
    }
}
