//! The administration commands of the client, and the parts of them that need this server.

use std::process::ExitCode;

use anyhow::ensure;
use pontoon_client::cli::admin::{AdminCommand, SnapshotCommand, StoreCommand};
use pontoon_client::cli::{ClientCommand, ClusterChoice, ClusterCommand};
use pontoon_client::client::{is_remote_choice, ssh_advice};
use pontoon_client::command::admin::cluster_of;

use super::{audit, cluster, store};
use crate::cli::Global;
use crate::client::DaemonClient;

/// Runs a command.
///
/// # Errors
/// An error with a message for the user.
pub(super) async fn run(global: &Global, command: AdminCommand) -> anyhow::Result<ExitCode> {
    let choice = cluster_of(&command);
    match &command {
        AdminCommand::Audit(options) if !is_remote_choice(global, choice)? => {
            audit::run(global, &DaemonClient::new(&global.run_dir), options).await?;
        }
        AdminCommand::JoinToken(options) if !is_remote_choice(global, choice)? => {
            cluster::join_token(global, options).await?;
        }
        AdminCommand::Store(ClusterCommand {
            command: StoreCommand::Snapshot(snapshot), ..
        }) => match snapshot {
            SnapshotCommand::Save { file } => store::save(global, choice, file).await?,
            SnapshotCommand::Status { file } => store::status(global.output, file).await?,
            SnapshotCommand::Restore(options) => {
                refuse_other_cluster(choice)?;
                store::restore(global, options).await?;
            }
        },
        AdminCommand::Store(ClusterCommand {
            command: StoreCommand::Verify { offline: true },
            ..
        }) => {
            refuse_other_cluster(choice)?;
            store::verify_files(global).await?;
        }
        _ => return pontoon_client::command::run(global, ClientCommand::Admin(command)).await,
    }
    Ok(ExitCode::SUCCESS)
}

/// A command that names a cluster must never work on this computer's files instead.
fn refuse_other_cluster(choice: &ClusterChoice) -> anyhow::Result<()> {
    ensure!(choice.kubeconfig.is_none() && choice.context.is_none(), ssh_advice(choice));
    Ok(())
}
