//! Runs a command of a build in a container, within the limits of builds.

mod mounts;
mod output;
mod watch;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use pontoon_agent::Facts;
use pontoon_container::resolve_targets;
use pontoon_docker_types::spec::TaskMount;
use pontoon_dockerfile::{Network, Run};
use pontoon_engine::containers::{StepContainer, StepExit};
use pontoon_image::LayerStack;
use pontoon_tree::{path_of, remove_mount_point};
use pontoon_units::format_size;
use serde_json::{Value, json};

use crate::build::Build;
use crate::built::add_changes;
use crate::error::{BuildError, BuildResult, blocking};
use crate::events::StepReporter;
use crate::files::{Files, Temporary, mountable};
pub(crate) use watch::DiskWatcher;

/// The host name that BuildKit gives its containers, which some programs record.
const HOSTNAME: &str = "buildkitsandbox";

/// A command with all that its container needs.
#[derive(Default)]
pub(crate) struct Command {
    pub arguments: Vec<String>,
    pub env: Vec<String>,
    pub directory: String,
    pub user: String,
    pub network: Network,
    pub mounts: Vec<TaskMount>,
    /// The values that are masked in the output.
    pub secrets: Vec<Vec<u8>>,
    /// The variables that have a secret, and the files with their values.
    pub secret_variables: Vec<(String, PathBuf)>,
    /// The mounted directories of the node to which the command can write.
    pub writable: Vec<PathBuf>,
    /// What must exist until the command has ended.
    pub borrowed: Vec<Box<dyn Send + Sync>>,
}

/// The mount of a path of the node.
pub(crate) fn bind(source: &Path, target: &str, read_only: bool) -> TaskMount {
    let (source, target) = (source.to_string_lossy().into_owned(), target.to_owned());
    TaskMount { r#type: "bind".to_owned(), source, target, read_only, ..TaskMount::default() }
}

impl Build<'_> {
    /// Runs a `RUN`. Returns the layers after it, and the size of its own.
    pub(crate) async fn run_command(
        &self,
        run: &Run,
        below: &LayerStack,
        reporter: &StepReporter,
    ) -> BuildResult<(LayerStack, u64)> {
        if run.network == Network::Host && !self.request.allows_host_network {
            return Err(BuildError::new(
                "RUN --network=host is not allowed; add --allow network.host to `docker build`",
            ));
        }

        let store = self.builder.0.store.clone();
        let directory = Temporary::new(&store)?;
        let command = self.prepare(run).await?;
        let targets: Vec<String> =
            command.mounts.iter().map(|mount| mount.target.clone()).collect();
        let container = self.execute(command, mountable(&directory, below)?, reporter).await?;

        let (below, disk) = (below.clone(), Arc::clone(&self.disk));
        blocking(move || {
            let changes = container.changes();
            if !targets.is_empty() {
                let targets: Vec<&str> = targets.iter().map(String::as_str).collect();
                let resolve = |root: std::os::fd::BorrowedFd<'_>| {
                    Ok(resolve_targets(&path_of(&root), &targets)?)
                };
                let mut paths = Files::Layers(below.clone()).with_root(&store, resolve)?;
                paths.sort();
                paths
                    .iter()
                    .rev()
                    .try_for_each(|path| remove_mount_point(&changes, below.directories(), path))?;
            }
            add_changes(&store, &below, &changes, &disk)
        })
        .await
    }

    /// Runs a command to its end, and returns its container if it has succeeded.
    pub(crate) async fn execute(
        &self,
        command: Command,
        layers: Vec<PathBuf>,
        reporter: &StepReporter,
    ) -> BuildResult<StepContainer> {
        let shared = &self.builder.0;
        if shared.commands.available_permits() == 0 {
            reporter.output(true, "Waiting for the commands of other builds\n").await;
        }
        let _permit = shared.commands.acquire().await.map_err(BuildError::new)?;

        let memory = self.memory_limit();
        let request = (self.container_config(&command), self.host_config(command.network, memory));
        let Command { arguments, mounts, secrets, secret_variables, writable, borrowed, .. } =
            command;
        let masker = output::Masker::new(&secrets)?;
        let mut watcher = self.watcher.lock().await;
        watcher.add_mounts(writable)?;
        let mut container =
            StepContainer::create(&shared.engine, layers, request, mounts, Box::new(borrowed))
                .await?;
        container.set_secret_variables(&secret_variables)?;
        let (streams, changes) = (container.start().await?, container.changes());

        let running = async {
            let stdout = output::forward(streams.stdout, false, masker.clone(), reporter);
            let stderr = output::forward(streams.stderr, true, masker, reporter);
            tokio::join!(container.exit(), stdout, stderr).0
        };
        let exit = tokio::select! {
            exit = running => exit?,
            error = watcher.until_exceeded(&changes) => return Err(error),
        };
        watcher.check(&changes).await?;
        if let Some(problem) = container.network_problem().filter(|_| exit.code != 0) {
            reporter.output(true, format!("This build cannot download: {problem}\n")).await;
        }
        check_exit(&exit, &arguments, memory).map(|()| container)
    }

    /// What the client has asked for, within the node's limit.
    fn memory_limit(&self) -> u64 {
        let of_machine = || Facts::read(self.disk.directory()).memory_bytes / 4 * 3;
        let limit = self.builder.0.limits.memory_bytes.unwrap_or_else(of_machine);
        let wanted = self.request.host_config.get("Memory").and_then(Value::as_u64);
        wanted.filter(|bytes| *bytes > 0).map_or(limit, |bytes| bytes.min(limit))
    }

    fn container_config(&self, command: &Command) -> Value {
        let name = |variable: &'_ String| variable.split('=').next().map(str::to_owned);
        let is_unset = |proxy: &&String| !command.env.iter().any(|own| name(own) == name(proxy));
        let env: Vec<&String> =
            self.proxy_variables.iter().filter(is_unset).chain(&command.env).collect();
        let hostname = self.request.options.arguments.get("BUILDKIT_SANDBOX_HOSTNAME");

        json!({
            "Entrypoint": command.arguments,
            "Env": env,
            "WorkingDir": command.directory,
            "User": command.user,
            "Hostname": hostname.or(self.request.hostname.as_ref()).map_or(HOSTNAME, String::as_str),
        })
    }

    fn host_config(&self, network: Network, memory: u64) -> Value {
        let mut host = Value::from(self.request.host_config.clone());
        host["Memory"] = json!(memory);
        // When the node's memory runs out, the kernel ends a build before an application.
        host["OomScoreAdj"] = json!(1000);
        match network {
            Network::Default if self.request.host_config.contains_key("NetworkMode") => {}
            Network::Default => host["NetworkMode"] = json!("default"),
            Network::None => host["NetworkMode"] = json!("none"),
            Network::Host => host["NetworkMode"] = json!("host"),
        }
        host
    }
}

fn check_exit(exit: &StepExit, arguments: &[String], memory: u64) -> BuildResult<()> {
    let message = match *exit {
        StepExit { code: 0, .. } => return Ok(()),
        StepExit { is_out_of_memory: true, .. } => format!(
            "the command ran out of memory, of which it may use {}; see the daemon's --build-memory",
            format_size(memory)
        ),
        // Clients look for these words.
        StepExit { code, .. } => {
            format!("The command '{:.200}' returned a non-zero code: {code}", arguments.join(" "))
        }
    };
    Err(BuildError { exit_code: Some(exit.code), ..BuildError::new(message) })
}
