//! `pontoon machine`: local machines, each running `pontoon daemon`, and servers that ssh reaches.

mod environment;
mod list;
mod server;
mod shell;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use pontoon_client::cli::Question;
use pontoon_machine::{
    DaemonBinary, Machine, MachineError, MachineSize, MachineState, Machines, SshMachine,
    ssh_machine,
};
use serde_json::{Value, json};

use super::cluster;
use crate::cli::{self, Global, MachineDriver, OutputFormat};
use crate::client::DaemonClient;
use crate::output;
use list::describe;

/// How often to check whether a new machine's daemon listens, and the limit: 30 seconds in all.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
const CHECKS_MAX: u32 = 1500;

/// The machines of a data directory.
struct MachineStore {
    dir: PathBuf,
}

/// A machine of either kind.
enum AnyMachine {
    Local(Machine),
    Server(SshMachine),
}

impl MachineStore {
    fn new(global: &Global) -> Self {
        Self { dir: global.data_dir.join("machines") }
    }

    /// The local machines.
    fn local(&self) -> anyhow::Result<Machines> {
        Ok(Machines::open(&self.dir)?)
    }

    /// The machine with this name.
    fn find(&self, name: &str) -> anyhow::Result<AnyMachine> {
        match ssh_machine::find(&self.dir, name)? {
            Some(machine) => Ok(AnyMachine::Server(machine)),
            None => Ok(AnyMachine::Local(self.local()?.get(name)?)),
        }
    }

    /// The local machines, if this name is not that of a server.
    fn local_only(&self, name: &str) -> anyhow::Result<Machines> {
        match self.find(name)? {
            AnyMachine::Local(_) => self.local(),
            AnyMachine::Server(machine) => bail!(
                "{name} is a remote server ({}): only local machines can be killed, disconnected \
                 and connected",
                machine.destination.host
            ),
        }
    }
}

/// Runs a command on machines.
///
/// # Errors
/// When a machine is in the wrong state, or a step fails.
pub(super) async fn run(global: &Global, command: cli::MachineCommand) -> anyhow::Result<ExitCode> {
    let (store, output) = (MachineStore::new(global), global.output);
    match command {
        cli::MachineCommand::Create(options) => create(&store, output, options).await?,
        cli::MachineCommand::Ls { quiet } => list::print(&store, output, quiet).await?,
        cli::MachineCommand::Env(options) => environment::print(&store, output, &options).await?,
        cli::MachineCommand::Ssh { name, command } => return shell::run(&store, &name, command),
        cli::MachineCommand::Scp(options) => return shell::copy(&store, &options),
        cli::MachineCommand::Ip(cli::MachineNames { names }) => {
            list::print_addresses(&store, output, &names)?
        }
        cli::MachineCommand::Inspect { name } => list::inspect(&store, output, &name).await?,
        cli::MachineCommand::Stop(cli::MachineNames { names }) => {
            for name in names {
                let description = stop(&store, &name).await?;
                output::print_result(output, &description, &format!("{name} is stopped"))?;
            }
        }
        cli::MachineCommand::Start(cli::MachineNames { names }) => {
            for name in names {
                let description = start_any(&store, &name).await?;
                output::print_result(output, &description, &format!("{name} runs"))?;
            }
        }
        cli::MachineCommand::Kill(cli::MachineNames { names }) => {
            for name in names {
                let machine = store.local_only(&name)?.kill(&name).await?;
                output::print_result(output, &describe(&machine), &format!("{name} is off"))?;
            }
        }
        cli::MachineCommand::Disconnect(cli::MachineNames { names }) => {
            let connected = false;
            set_connected(&store, output, names, connected).await?
        }
        cli::MachineCommand::Connect(cli::MachineNames { names }) => {
            let connected = true;
            set_connected(&store, output, names, connected).await?
        }
        cli::MachineCommand::Rm(options) => remove(&store, output, options).await?,
    }
    Ok(ExitCode::SUCCESS)
}

/// `pontoon machine create`.
async fn create(
    store: &MachineStore,
    output: OutputFormat,
    options: cli::NewMachine,
) -> anyhow::Result<()> {
    check_new_names(store, &options.names)?;
    match (options.driver, options.ssh.ssh_host.is_some()) {
        (Some(MachineDriver::Local), true) => {
            bail!("--driver local can't be used with --ssh-host")
        }
        (Some(MachineDriver::Ssh), false) => {
            bail!("--driver ssh needs the server's address: --ssh-host HOST")
        }
        (_, true) => return server::create(&store.dir, output, options),
        (_, false) => {}
    }
    let args = registry_args(&options.registries)?;
    let size = MachineSize { cpus: options.cpus, memory_mb: options.memory, disk_mb: options.disk };
    let machines = store.local()?;
    for name in options.names {
        let spinner = output::spinner(format!("creating {name} …"));
        machines.create(&name, &args, size).await?;
        let machine = match start(&machines, &name).await {
            Ok(machine) => machine,
            Err(error) => {
                machines.remove(&name).await.context("remove the incomplete machine")?;
                return Err(error.context(format!("create machine {name}")));
            }
        };
        drop(spinner);
        let message = format!(
            "{name} runs at {}; to create a cluster, run `pontoon machine ssh {name} -- pontoon \
             init`. To join a cluster instead, run `pontoon join` on the machine",
            machine.address.addr()
        );
        output::print_result(output, &describe(&machine), &message)?;
    }
    Ok(())
}

/// Starts a machine of either kind. Returns its description.
async fn start_any(store: &MachineStore, name: &str) -> anyhow::Result<Value> {
    let _spinner = output::spinner(format!("starting {name} …"));
    match store.find(name)? {
        AnyMachine::Local(_) => Ok(describe(&start(&store.local()?, name).await?)),
        AnyMachine::Server(machine) => server::start(&machine),
    }
}

/// Shuts a machine down. Returns its description.
async fn stop(store: &MachineStore, name: &str) -> anyhow::Result<Value> {
    let found = store.find(name)?;
    if let AnyMachine::Local(machine) = &found {
        stop_pods(machine).await;
    }
    let _spinner = output::spinner(format!("stopping {name} …"));
    match found {
        AnyMachine::Local(_) => Ok(describe(&store.local()?.stop(name).await?)),
        AnyMachine::Server(machine) => server::stop(&machine),
    }
}

/// `pontoon machine rm`.
async fn remove(
    store: &MachineStore,
    output: OutputFormat,
    options: cli::MachineRemoval,
) -> anyhow::Result<()> {
    let names = match options.all {
        true => store.local()?.list()?.into_iter().map(|machine| machine.name).collect(),
        false => options.names.clone(),
    };
    let mut effects = Vec::new();
    for name in &names {
        effects.push(match (store.find(name)?, options.purge) {
            (AnyMachine::Local(_), _) => format!("This deletes {name} with all of its data."),
            (AnyMachine::Server(_), true) => {
                format!("This uninstalls Pontoon from {name}, and deletes all of its data there.")
            }
            (AnyMachine::Server(_), false) => format!("This removes {name} from its cluster."),
        });
    }
    // Local machines are disposable, and a server only loses its data with --purge.
    let question = Question::undoable(effects.join("\n"));
    if !names.is_empty() && options.confirm.ask(output, &question)?.is_dry_run() {
        return Ok(());
    }

    for name in names {
        let spinner = output::spinner(format!("removing {name} …"));
        let message = match store.find(&name)? {
            AnyMachine::Local(_) => {
                store.local()?.remove(&name).await?;
                format!("{name} is removed")
            }
            AnyMachine::Server(machine) => server::remove(&machine, &options)?,
        };
        drop(spinner);
        output::print_result(output, &json!({ "name": name, "removed": true }), &message)?;
    }
    Ok(())
}

/// Stops the machine's pods gracefully, as at a server's shutdown.
async fn stop_pods(machine: &Machine) {
    let client = DaemonClient::new(&machine.run_dir());
    if machine.state() != MachineState::Running || !client.is_up().await {
        return;
    }
    // An error does not prevent the shutdown.
    if let Err(error) = cluster::stop_pods_of(&client, &machine.name).await {
        progress(&format!("{}: {error:#}", machine.name));
    }
}

/// Checks that these names are valid and new, before any machine is created.
fn check_new_names(store: &MachineStore, names: &[String]) -> anyhow::Result<()> {
    for (index, name) in names.iter().enumerate() {
        if names[..index].contains(name) {
            bail!("{name} is given twice");
        }
        let Err(error) = store.find(name) else {
            return Err(MachineError::Exists(name.clone()).into());
        };
        if let Some(MachineError::Name(_)) = error.downcast_ref::<MachineError>() {
            return Err(error);
        }
    }
    Ok(())
}

/// Connects machines to the network, or disconnects them.
async fn set_connected(
    store: &MachineStore,
    output: OutputFormat,
    names: Vec<String>,
    connected: bool,
) -> anyhow::Result<()> {
    let state = if connected { "connected" } else { "disconnected" };
    for name in names {
        store.local_only(&name)?.set_connected(&name, connected).await?;
        let result = json!({ "name": name, "connected": connected });
        output::print_result(output, &result, &format!("{name} is {state}"))?;
    }
    Ok(())
}

/// Opens the machines of this data directory.
///
/// # Errors
/// When this process is not root.
pub(super) fn open(global: &Global) -> anyhow::Result<Machines> {
    MachineStore::new(global).local()
}

/// Starts a machine and waits until its daemon listens.
///
/// # Errors
/// When the machine does not start, or its daemon does not listen in time.
pub(super) async fn start(machines: &Machines, name: &str) -> anyhow::Result<Machine> {
    let machine = machines.start(name, &binary()?).await?;
    let client = DaemonClient::new(&machine.run_dir());
    let mut tick = tokio::time::interval(CHECK_INTERVAL);
    for _ in 0..CHECKS_MAX {
        tick.tick().await;
        if client.is_up().await {
            return Ok(machine);
        }
        let still_runs =
            machines.get(name).is_ok_and(|machine| machine.state() == MachineState::Running);
        if still_runs {
            continue;
        }
        bail!(
            "machine {name} was switched off or removed before its daemon finished starting{}",
            end_of_log(&machine.log_file())
        );
    }
    bail!(
        "the daemon of machine {name} did not start within 30 s{}",
        end_of_log(&machine.log_file())
    )
}

/// The last line of a log, to complete an error message; empty without one. A usage error ends with
/// hints, so its first line is taken.
fn end_of_log(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let is_usage_error = text.trim_end().ends_with("try '--help'.");
    let last_line = text.lines().rfind(|line| !is_usage_error || line.starts_with("error:"));
    last_line.map_or_else(String::new, |line| format!("; the end of {}: {line}", log.display()))
}

/// The daemon's registry options. Paths are made absolute, because the daemon has another working
/// directory.
fn registry_args(registries: &cli::Registries) -> anyhow::Result<Vec<String>> {
    pontoon_config::registries::check(
        registries.default_registry.as_deref(),
        &registries.registry_ca,
    )?;
    let mut args = Vec::new();
    let mut push = |option: &str, value: String| args.push(format!("--{option}={value}"));
    for registry in &registries.insecure_registry {
        push("insecure-registry", registry.clone());
    }
    for mirror in &registries.registry_mirror {
        push("registry-mirror", mirror.to_string());
    }
    if let Some(registry) = &registries.default_registry {
        push("default-registry", registry.clone());
    }
    for file in &registries.registry_ca {
        let path = std::fs::canonicalize(file);
        let path = path.with_context(|| format!("--registry-ca {}", file.display()))?;
        push("registry-ca", path.to_string_lossy().into_owned());
    }
    Ok(args)
}

/// The machine's main process: this executable as the daemon. `pontoon-machine` fills in the
/// placeholders.
fn binary() -> anyhow::Result<DaemonBinary> {
    let args = ["daemon", "--node-name", "{name}", "--cgroup-parent", "{cgroup}"];
    Ok(DaemonBinary { path: this_executable()?, args: args.map(str::to_owned).to_vec() })
}

fn this_executable() -> anyhow::Result<PathBuf> {
    std::env::current_exe().context("find this executable")
}

/// Prints a line of progress to standard error.
pub(super) fn progress(line: &str) {
    output::note(line);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_log_names_a_wrong_option() {
        let log = tempfile::NamedTempFile::new().unwrap();
        for (text, end) in [
            ("error: earlier\nlast\n", ": last"),
            ("error: invalid value\n\nFor more information, try '--help'.\n", ": invalid value"),
        ] {
            std::fs::write(&log, text).unwrap();
            assert!(end_of_log(log.path()).ends_with(end), "{text}");
        }
    }

    #[test]
    fn names_are_checked_before_any_machine_is_created() {
        let dir = tempfile::tempdir().unwrap();
        let store = MachineStore { dir: dir.path().to_owned() };
        let check = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            check_new_names(&store, &names).map_err(|error| error.to_string())
        };
        assert_eq!(check(&["a", "b"]), Ok(()));
        assert!(check(&["a", "B"]).unwrap_err().contains("invalid machine name \"B\""));
        assert!(check(&["a", "a"]).unwrap_err().contains("twice"));
    }
}
