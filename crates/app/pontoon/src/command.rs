//! Dispatches commands to their modules.

mod admin;
mod audit;
mod cluster;
mod compose;
mod consul;
mod daemon;
mod demo;
mod doctor;
mod etcd;
mod firewall;
mod import;
mod install;
mod kv;
mod lock;
mod machine;
mod restore;
mod service;
mod store;
mod upgrade;

use std::process::ExitCode;

use pontoon_client::cli::{
    BackupCommand, BackupOptions, ClientCommand, ClusterChoice, ServiceCommand, ServiceRemoval,
    StackAction, StackChoice,
};
use pontoon_client::command::{dial_stdio, licenses, print_completion, secret};

pub(crate) use self::install::drop_removed_flags;
use crate::cli::{Cli, CliCommand};
use crate::client::{DaemonClient, suggest_ssh};

/// Runs a command.
///
/// # Errors
/// An error with a message for the user.
pub(crate) async fn run(cli: Cli) -> anyhow::Result<ExitCode> {
    let global = cli.global.clone();
    let is_for_this_computer = matches!(
        cli.command,
        CliCommand::Demo(_)
            | CliCommand::Firewall(_)
            | CliCommand::Init(_)
            | CliCommand::Install(_)
            | CliCommand::Join(_)
            | CliCommand::Leave(_)
            | CliCommand::Machine(_)
            | CliCommand::StopPods
            | CliCommand::Uninstall(_)
    );
    match dispatch(cli).await {
        Err(error) if !is_for_this_computer => Err(suggest_ssh(&global, error)),
        result => result,
    }
}

async fn dispatch(cli: Cli) -> anyhow::Result<ExitCode> {
    let global = cli.global;
    let client = DaemonClient::new(&global.run_dir);
    let output = global.output;
    match cli.command {
        CliCommand::Client(ClientCommand::Backup(BackupOptions {
            command: BackupCommand::Restore(options),
            cluster: ClusterChoice { kubeconfig: None, context: None, .. },
        })) => return restore::run(&global, &client, &options).await,
        CliCommand::Client(ClientCommand::Admin(command)) => {
            return admin::run(&global, command).await;
        }
        CliCommand::Client(ClientCommand::Service(StackAction {
            command: Some(ServiceCommand::Rm(ServiceRemoval { project: Some(name), confirm, .. })),
            choice:
                StackChoice { cluster: ClusterChoice { kubeconfig: None, context: None, .. }, .. },
        })) => service::remove_project(&client, &global, &name, confirm).await?,
        CliCommand::Client(command) => return pontoon_client::command::run(&global, command).await,
        CliCommand::Daemon(options) => daemon::run(&global, options).await?,
        CliCommand::Up(options) => daemon::up(&global, options).await?,
        CliCommand::Init(options) => cluster::init(&client, output, &options).await?,
        CliCommand::Join(options) => cluster::join(&client, output, &options).await?,
        CliCommand::Leave(options) => cluster::leave(&client, output, &options).await?,
        CliCommand::Doctor(options) => return doctor::run(&global, &client, options).await,
        CliCommand::Firewall(command) => firewall::run(&global, command).await?,
        CliCommand::Install(options) => install::run(&global, options).await?,
        CliCommand::Uninstall(options) => install::uninstall(&global, &options).await?,
        CliCommand::Upgrade(options) => upgrade::run(&global, &options).await?,
        CliCommand::StopPods => cluster::stop_pods(&client, output).await?,
        CliCommand::EtcdEnv(options) => etcd::env(&client, &global, &options).await?,
        CliCommand::Kv(options) => kv::run(options, output).await?,
        CliCommand::Lock(options) => return lock::run(options).await,
        CliCommand::Compose(options) => compose::run(output, options)?,
        CliCommand::Import(source) => import::run(&client, &global, source).await?,
        CliCommand::Machine(command) => return machine::run(&global, command).await,
        CliCommand::Demo(options) => return demo::run(&global, &options).await,
        CliCommand::Completion { shell } => print_completion(shell)?,
        CliCommand::Licenses => licenses::run(output)?,
        CliCommand::DialStdio { address } => dial_stdio::run(&address).await?,
        CliCommand::Hello(options) => return crate::hello::run(options).await,
    }
    Ok(ExitCode::SUCCESS)
}
