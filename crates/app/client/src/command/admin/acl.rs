//! `pontoon acl`: enables and disables Consul ACLs.

use serde_json::json;

use super::confirm_undoable;
use crate::cli::admin::{AclCommand, DefaultPolicyName};
use crate::cli::{Confirm, OutputFormat};
use crate::client::DaemonClient;
use crate::command::secret;
use crate::output;

/// `pontoon acl`.
///
/// # Errors
/// When this node is not a manager, the secret is invalid, or the cluster does not answer.
pub(super) async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    command: &AclCommand,
) -> anyhow::Result<()> {
    let (default_policy, initial_management) = match command {
        AclCommand::Enable { default_policy, initial_management } => {
            (default_policy, initial_management)
        }
        AclCommand::Disable(confirm) => return disable(client, output, *confirm).await,
    };
    let (policy, unmatched) = match default_policy {
        DefaultPolicyName::Deny => (
            "deny",
            "denied. To allow DNS queries, attach a policy to the anonymous token. See \
             `docs/guides/consul.md` for an example",
        ),
        DefaultPolicyName::Allow => {
            ("allow", "allowed, but only root can change nodes or the cluster itself")
        }
    };
    let secret = initial_management.as_deref().map(secret::read).transpose()?;
    let token_advice = match secret {
        Some(_) => "Use the secret from your file as the management token.",
        None => {
            "If you haven't created the first token yet, run this as root on a manager:\n\n    \
             consul acl bootstrap\n\nor, without Consul's client,\n\n    curl -X PUT \
             http://127.0.0.1:8500/v1/acl/bootstrap\n\nIf you exposed the API with --client-addr, \
             create the token now. Otherwise anyone who can reach the API could claim it first."
        }
    };
    let body = json!({ "defaultPolicy": policy, "initialManagement": secret });
    let response = client.post("/pontoon/v1/acl", &body).await?;
    let message =
        format!("Consul ACLs are enabled. By default, requests are {unmatched}. {token_advice}");
    output::print_result(output, &response, &message)
}

async fn disable(
    client: &DaemonClient,
    output: OutputFormat,
    confirm: Confirm,
) -> anyhow::Result<()> {
    let effect = "This lets every client of the Consul API read and write without a token.";
    if confirm_undoable(client, output, confirm, effect).await?.is_dry_run() {
        return Ok(());
    }

    // The request has no default policy.
    let response = client.post("/pontoon/v1/acl", &json!({})).await?;
    let message = "Consul ACLs are disabled, so requests no longer need a token. Your tokens and \
         policies are kept. See `docs/guides/consul.md` for what clients can do without a \
         token.";
    output::print_result(output, &response, message)
}
