//! Dispatches commands to their modules.

mod acl;
mod acme;
mod application;
mod application_ingress;
mod application_wait;
mod audit;
mod backup;
mod build;
mod ca;
mod cert;
mod cluster;
mod compose;
mod consul;
mod daemon;
mod demo;
mod deploy;
mod doctor;
mod etcd;
mod exec;
mod history;
mod image;
mod import;
mod ingress;
mod install;
mod kube;
mod kv;
mod licenses;
mod lock;
mod logs;
mod machine;
mod new_file;
mod node;
mod notify;
mod page;
mod pod_problem;
mod policy;
mod registry;
mod resolver;
mod restore;
mod secret;
mod secrets_key;
mod settings;
mod stack;
mod store;
mod template;
mod top;
mod upgrade;
mod user;
mod volume;

use std::io::Write;
use std::process::ExitCode;

use clap::CommandFactory;

use crate::cli::{Cli, CliCommand, ServiceCommand};
use crate::client::DaemonClient;
use crate::output::Stdout;

/// Runs a command.
///
/// # Errors
/// An error with a message for the user.
pub(crate) async fn run(cli: Cli) -> anyhow::Result<ExitCode> {
    let global = cli.global;
    let client = DaemonClient::new(&global.run_dir);
    let output = global.output;
    match cli.command {
        CliCommand::Daemon(options) => daemon::run(&global, options).await?,
        CliCommand::Up(options) => daemon::up(&global, options).await?,
        CliCommand::Init(options) => cluster::init(&client, output, &options).await?,
        CliCommand::Join(options) => cluster::join(&client, output, &options).await?,
        CliCommand::Leave(options) => cluster::leave(&client, output, &options).await?,
        CliCommand::Doctor(options) => return doctor::run(&global, &client, options).await,
        CliCommand::Install(options) => install::run(&global, options).await?,
        CliCommand::Uninstall(options) => install::uninstall(&global, &options).await?,
        CliCommand::Upgrade(options) => upgrade::run(&global, &options).await?,
        CliCommand::StopPods => cluster::stop_pods(&client, output).await?,
        CliCommand::JoinToken(options) => cluster::join_token(&client, output, &options).await?,
        CliCommand::Members(options) => cluster::members(&client, output, &options).await?,
        CliCommand::Status => cluster::status(&client, output).await?,
        CliCommand::Problems(options) => history::problems(&global, &options).await?,
        CliCommand::Changes(options) => history::changes(&global, &options).await?,
        CliCommand::Notify(options) => notify::run(&global, options).await?,
        CliCommand::Settings(command) => settings::run(&client, output, command).await?,
        CliCommand::Kubeconfig(options) => cluster::kubeconfig(&client, output, &options).await?,
        CliCommand::Ui(options) => page::run(&client, output, &options).await?,
        CliCommand::Ca(command) => ca::run(&client, output, command).await?,
        CliCommand::Acme(command) => acme::run(&client, output, command).await?,
        CliCommand::User(command) => user::run(&client, output, command).await?,
        CliCommand::Cert(command) => cert::run(&client, output, command).await?,
        CliCommand::Audit(query) => audit::run(&global, &client, &query).await?,
        CliCommand::SecretsKey(command) => secrets_key::run(&client, output, command).await?,
        CliCommand::EtcdEnv(options) => etcd::env(&client, &global, &options).await?,
        CliCommand::Node(command) => node::run(&client, output, command).await?,
        CliCommand::Backup(command) => return backup::run(&global, &client, command).await,
        CliCommand::Store(command) => return store::run(&global, &client, command).await,
        CliCommand::Kv(options) => kv::run(options, output).await?,
        CliCommand::Lock(options) => return lock::run(options).await,
        CliCommand::Acl(command) => acl::run(&client, output, &command).await?,
        CliCommand::Image(command) => image::run(&client, output, command).await?,
        CliCommand::Volume(command) => volume::run(&client, output, command).await?,
        CliCommand::Run(options) => application::run(&client, output, options).await?,
        CliCommand::Deploy(options) => deploy::run(&global, *options).await?,
        CliCommand::Rollback(options) => stack::roll_back(&global, options).await?,
        CliCommand::Stack(options) => stack::run(&global, options).await?,
        CliCommand::Registry(options) => registry::run(&global, options).await?,
        CliCommand::Template(options) => template::run(&global, options).await?,
        CliCommand::Build(options) => build::run(&global, options).await?,
        CliCommand::Compose(options) => compose::run(&client, &global, options).await?,
        CliCommand::Import(source) => import::run(&client, &global, source).await?,
        CliCommand::Service(ServiceCommand::Ls(scope)) => {
            kube::print_list(&client, output, &scope, "services", None).await?;
        }
        CliCommand::Service(ServiceCommand::Rm { names, namespace }) => {
            application::remove(&client, output, &namespace, &names).await?;
        }
        CliCommand::Ingress(command) => ingress::run(&client, &global, command).await?,
        CliCommand::Policy(command) => policy::run(&client, output, command).await?,
        CliCommand::Top(options) => top::run(&global, options).await?,
        CliCommand::Ps(options) => kube::ps(&global, &options).await?,
        CliCommand::Logs(options) => logs::run(&global, &options).await?,
        CliCommand::Exec(options) => return exec::run(&global, options).await,
        CliCommand::Machine(command) => return machine::run(&global, command).await,
        CliCommand::Demo(options) => return demo::run(&global, &options).await,
        CliCommand::Completion { shell } => print_completion(shell)?,
        CliCommand::Licenses => licenses::run(output)?,
        CliCommand::Hello(options) => return crate::hello::run(options).await,
    }
    Ok(ExitCode::SUCCESS)
}

fn print_completion(shell: clap_complete::Shell) -> std::io::Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "pontoon", &mut script);
    Stdout.write_all(&script)
}
