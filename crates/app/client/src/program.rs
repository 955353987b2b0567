//! The small client: its parser, and its answer to the commands that only a server has.

use std::process::ExitCode;

use anyhow::Context;
use clap::{CommandFactory, Parser, Subcommand};

use crate::cli::{ClientCommand, ClusterChoice, Global, help};
use crate::{client, command, completion, output};

/// The commands of the server's binary that the client lacks, with their descriptions.
pub const SERVER_COMMANDS: &[(&str, &str)] = &[
    ("compose", "Convert a Compose file to Kubernetes manifests"),
    ("daemon", "Run this node's daemon in the foreground, as systemd does"),
    ("demo", "Run a failover demo that kills one of three local nodes"),
    (
        "dial-stdio",
        "Connect standard input and output to a TCP port. The client runs this over SSH",
    ),
    ("doctor", "Check server requirements and node connectivity, and run a test pod"),
    ("etcd-env", "Set up client certificates for etcdctl (on a manager)"),
    ("firewall", "Add or remove the firewall rules that this server needs"),
    ("hello", "Run the demo app from the built-in pontoon.local/hello image"),
    ("import", "Import services from another cluster, such as Docker Swarm"),
    ("init", "Create a cluster with this node as its first manager"),
    ("install", "Install Pontoon as a system service and start or join a cluster"),
    ("join", "Join this node to a cluster"),
    ("kv", "Read and write Consul's key/value store"),
    ("leave", "Leave the cluster and clean up this machine"),
    ("lock", "Run a command while holding a Consul lock"),
    ("machine", "Manage local test nodes and remote servers over SSH"),
    ("stop-pods", "Gracefully stop this node's pods before a shutdown"),
    ("uninstall", "Leave the cluster and uninstall Pontoon"),
    ("up", "Run the daemon, and create or join a cluster"),
    ("upgrade", "Upgrade Pontoon on this server while your apps keep running"),
];

/// What Linux and macOS give the main thread. Windows gives it an eighth of that.
const STACK_BYTES: usize = 8 << 20;

/// Deploy and run apps on a Pontoon cluster.
#[derive(Parser)]
#[command(
    name = "pontoon",
    bin_name = "pontoon",
    version,
    propagate_version = true,
    max_term_width = 100,
    mut_arg("data_dir", |option| option.hide(true)),
    mut_arg("run_dir", |option| option.hide(true)),
    after_help = "Examples:\n  pontoon login root@my-server\n  pontoon deploy --host app.example.com      runs the project in this directory\n  pontoon exec --new web -- npm run seed\n\nSome admin commands, such as `install` and `upgrade`, only work on a server. Run one here to see how to run it over SSH."
)]
pub struct ClientProgram {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: ProgramCommand,
}

#[derive(Subcommand)]
enum ProgramCommand {
    #[command(flatten)]
    Client(Box<ClientCommand>),
    /// Print a shell completion script
    #[command(after_help = "Examples:\n  pontoon completion zsh > ~/.zfunc/_pontoon")]
    Completion {
        /// Shell to generate the script for
        shell: completion::Shell,
    },
    /// Print third-party licenses and copyright notices
    #[command(after_help = "Examples:\n  pontoon licenses | less")]
    Licenses,
}

/// Runs the command that the arguments of this process name.
pub fn main() -> ExitCode {
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(parse_and_run);
    let result = thread
        .context("start")
        .and_then(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
    result.unwrap_or_else(|error| output::report_error(&error))
}

fn parse_and_run() -> anyhow::Result<ExitCode> {
    completion::run_if_completion(ClientProgram::command);
    let arguments = Vec::from_iter(std::env::args_os());
    let program = match help::parse(&arguments) {
        Ok(program) => program,
        Err(error) => {
            let Some((name, about)) = server_command() else { error.exit() };
            output::note(&format!("pontoon {name}: {about}"));
            return Err(client::ssh_advice(&ClusterChoice::default()));
        }
    };

    let runtime = tokio::runtime::Runtime::new().context("start")?;
    let result = runtime.block_on(run(program));

    // A blocked read of the terminal must not delay the exit.
    runtime.shutdown_background();
    result
}

/// The entry of [`SERVER_COMMANDS`] that the arguments of this process name.
fn server_command() -> Option<(&'static str, &'static str)> {
    let matches =
        ClientProgram::command().allow_external_subcommands(true).try_get_matches().ok()?;
    let typed = matches.subcommand_name()?;
    SERVER_COMMANDS.iter().copied().find(|(name, _)| *name == typed)
}

async fn run(ClientProgram { global, command }: ClientProgram) -> anyhow::Result<ExitCode> {
    match command {
        ProgramCommand::Client(command) => return command::run(&global, *command).await,
        ProgramCommand::Completion { shell } => command::print_completion(shell)?,
        ProgramCommand::Licenses => command::licenses::run(global.output)?,
    }
    Ok(ExitCode::SUCCESS)
}
