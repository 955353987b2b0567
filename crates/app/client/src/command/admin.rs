//! The commands that administer the cluster as a whole. The manager checks the caller's role.

mod acl;
pub mod audit;
mod ca;
mod cert;
pub mod join_token;
mod kubeconfig;
mod members;
mod secrets_key;
mod settings;
pub mod store;

use pontoon_admin_types::cluster::administration::{ADMINISTRATOR_PATH, CheckedChange};
use serde::Serialize;
use serde_json::{Value, json};

use crate::cli::admin::AdminCommand;
use crate::cli::{ClusterChoice, Confirm, Decision, Global, OutputFormat, Question};
use crate::client::{DaemonClient, is_refusal};

/// Runs a command.
///
/// # Errors
/// When the caller lacks the role, or the cluster refuses or does not answer.
pub(super) async fn run(global: &Global, command: AdminCommand) -> anyhow::Result<()> {
    if let AdminCommand::Store(options) = &command {
        store::refuse_offline(&options.command, &options.cluster)?;
    }

    let client = &DaemonClient::choose(global, cluster_of(&command)).await?;
    let output = global.output;
    let result = match command {
        AdminCommand::JoinToken(options) => join_token::run(client, output, &options).await,
        AdminCommand::Members(options) => members::run(client, output, &options).await,
        AdminCommand::Settings(options) => settings::run(client, output, options.command).await,
        AdminCommand::Kubeconfig(options) => kubeconfig::run(client, output, &options).await,
        AdminCommand::Cert(options) => cert::run(client, output, options.command).await,
        AdminCommand::Ca(options) => ca::run(client, output, options).await,
        AdminCommand::Audit(options) => audit::run(client, output, &options).await,
        AdminCommand::SecretsKey(options) => {
            secrets_key::run(client, output, options.command).await
        }
        AdminCommand::Store(options) => store::run(client, output, options.command).await,
        AdminCommand::Acl(options) => acl::run(client, output, &options.command).await,
    };
    match result {
        Ok(()) => Ok(()),
        Err(error) => Err(client.explain_old_manager(error).await),
    }
}

/// The cluster that a command is for.
#[must_use]
pub fn cluster_of(command: &AdminCommand) -> &ClusterChoice {
    match command {
        AdminCommand::JoinToken(options) => &options.cluster,
        AdminCommand::Members(options) => &options.cluster,
        AdminCommand::Settings(options) => &options.cluster,
        AdminCommand::Kubeconfig(options) => &options.cluster,
        AdminCommand::Cert(options) => &options.cluster,
        AdminCommand::Ca(options) => &options.cluster,
        AdminCommand::Audit(options) => &options.cluster,
        AdminCommand::SecretsKey(options) => &options.cluster,
        AdminCommand::Store(options) => &options.cluster,
        AdminCommand::Acl(options) => &options.cluster,
    }
}

/// Confirms a change that can be undone, and needs only the role and a quorum.
async fn confirm_undoable(
    client: &DaemonClient,
    output: OutputFormat,
    confirm: Confirm,
    effect: &str,
) -> anyhow::Result<Decision> {
    // Otherwise nobody waits between the question and the request, which has the same checks.
    if confirm.wants_checks() {
        client.get(ADMINISTRATOR_PATH).await?;
    }
    client.announce();
    confirm.ask(output, &Question::undoable(effect))
}

/// Has the manager check a change that can't be undone, and confirms it.
async fn confirm_permanent(
    client: &DaemonClient,
    output: OutputFormat,
    confirm: Confirm,
    check_path: &str,
    body: &impl Serialize,
) -> anyhow::Result<Decision> {
    let checked = client.post_as::<CheckedChange>(check_path, body).await?;
    confirm.ask(output, &Question::permanent(checked.known.effect))
}

/// Sends a checked request that may end the caller's own login. The manager then closes the
/// connection instead of responding, and still completes the change.
async fn post_revocation(
    client: &DaemonClient,
    path: &str,
    body: &impl Serialize,
) -> anyhow::Result<Value> {
    let body = serde_json::to_value(body)?;
    let error = match client.post(path, &body).await {
        Err(error) if client.is_remote() && !is_refusal(&error) => error,
        result => return result,
    };
    match client.get(ADMINISTRATOR_PATH).await {
        Err(refusal) if is_refusal(&refusal) => {
            Ok(json!({"warning": "this also ended your own login"}))
        }
        _ => Err(error),
    }
}
