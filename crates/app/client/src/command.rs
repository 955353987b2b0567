//! Dispatches commands to their modules.

mod acme;
pub mod admin;
pub mod backup;
mod build;
pub(crate) mod checkout;
mod context;
mod copy;
mod db;
mod deploy;
pub mod dial_stdio;
mod dockerfile;
mod dry_run;
mod entry;
pub mod exec;
pub mod git_head;
mod history;
mod image;
mod ingress;
pub mod kubeconfig_file;
pub mod licenses;
mod login;
mod logs;
mod names;
mod namespace_choice;
mod namespaces;
pub mod new_file;
mod node;
mod notify;
mod operations;
mod pairs;
mod period;
mod pod_problem;
mod policy;
mod port_forward;
mod project;
mod ps;
mod registry;
mod requests;
pub mod resolver;
pub mod secret;
pub mod service;
mod stack;
pub mod stack_scope;
mod status;
mod template;
mod top;
mod traffic;
pub mod transfer;
pub mod ui;
mod user;
mod volume;

use std::io::Write;
use std::process::ExitCode;

use crate::cli::{ClientCommand, Global};
use crate::output::{Stdout, summary};

/// Runs a command.
///
/// # Errors
/// An error with a message for the user.
pub async fn run(global: &Global, command: ClientCommand) -> anyhow::Result<ExitCode> {
    let result = dispatch(global, command).await;
    summary::print_warnings();
    result
}

async fn dispatch(global: &Global, command: ClientCommand) -> anyhow::Result<ExitCode> {
    match command {
        ClientCommand::Login(options) => login::run(global.output, &options).await?,
        ClientCommand::Context(command) => context::run(global.output, &command)?,
        ClientCommand::Deploy(options) => deploy::run(global, *options).await?,
        ClientCommand::Dockerfile(options) => dockerfile::run(global, options).await?,
        ClientCommand::Rollback(options) => stack::roll_back(global, options).await?,
        ClientCommand::Env(options) => stack::env::run(global, options).await?,
        ClientCommand::Db(options) => return db::run(global, options).await,
        ClientCommand::Scale(options) => stack::adjust::scale(global, options).await?,
        ClientCommand::Restart(options) => stack::adjust::restart(global, options).await?,
        ClientCommand::Maintenance(options) => stack::adjust::maintenance(global, options).await?,
        ClientCommand::Updates(options) => stack::updates::run(global, options).await?,
        ClientCommand::Domain(options) => stack::domain::run(global, options).await?,
        ClientCommand::Preview(options) => stack::previews::run(global, options).await?,
        ClientCommand::Promote(options) => stack::promote::run(global, options).await?,
        ClientCommand::Stack(options) => stack::run(global, options).await?,
        ClientCommand::Service(options) => service::run(global, options).await?,
        ClientCommand::Template(options) => template::run(global, options).await?,
        ClientCommand::Registry(options) => registry::run(global, options).await?,
        ClientCommand::Build(options) => build::run(global, options).await?,
        ClientCommand::Ps(options) => ps::run(global, &options).await?,
        ClientCommand::Top(options) => top::run(global, options).await?,
        ClientCommand::Logs(options) => logs::run(global, &options).await?,
        ClientCommand::Traffic(options) => traffic::run(global, &options).await?,
        ClientCommand::Requests(options) => requests::run(global, &options).await?,
        ClientCommand::Exec(options) => return exec::run(global, options).await,
        ClientCommand::Cp(options) => return copy::run(global, options).await,
        ClientCommand::Status(cluster) => status::run(global, &cluster).await?,
        ClientCommand::Backup(options) => return backup::run(global, options).await,
        ClientCommand::Volume(options) => volume::run(global, options).await?,
        ClientCommand::PortForward(options) => port_forward::run(global, options).await?,
        ClientCommand::Problems(options) => history::problems(global, &options).await?,
        ClientCommand::Operations(cluster) => operations::list(global, &cluster).await?,
        ClientCommand::Changes(options) => history::changes(global, &options).await?,
        ClientCommand::Notify(options) => notify::run(global, options).await?,
        ClientCommand::Node(options) => node::run(global, options).await?,
        ClientCommand::Image(options) => image::run(global, options).await?,
        ClientCommand::Ingress(options) => ingress::run(global, options).await?,
        ClientCommand::Policy(options) => policy::run(global, options).await?,
        ClientCommand::Ui(options) => ui::run(global, &options).await?,
        ClientCommand::User(options) => user::run(global, options).await?,
        ClientCommand::Names(options) => names::run(global, options).await?,
        ClientCommand::Admin(command) => admin::run(global, command).await?,
        ClientCommand::Acme(options) => acme::run(global, options).await?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints a shell's completion script.
///
/// # Errors
/// When writing fails.
pub fn print_completion(shell: crate::completion::Shell) -> std::io::Result<()> {
    Stdout.write_all(&crate::completion::script(shell))
}
