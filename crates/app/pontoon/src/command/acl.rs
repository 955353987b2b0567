//! `pontoon acl`: enables and disables Consul ACLs.

use serde_json::json;

use super::secret;
use crate::cli::{Acl, DefaultPolicyName, OutputFormat};
use crate::client::DaemonClient;
use crate::output;

/// `pontoon acl`.
///
/// # Errors
/// When this node is not a manager, the secret is invalid, or the cluster does not answer.
pub(super) async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    command: &Acl,
) -> anyhow::Result<()> {
    let Acl::Enable { default_policy, initial_management } = command else {
        // `pontoon acl disable`: the request has no default policy.
        let response = client.post("/pontoon/v1/acl", &json!({})).await?;
        let message = "Consul ACLs are disabled, so requests no longer need a token. Your tokens and \
             policies are kept. See `docs/guides/consul.md` for what clients can do without a \
             token.";
        return output::print_result(output, &response, message);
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
