//! `pontoon join-token`.

use pontoon_admin_types::cluster::membership::{JoinToken, JoinTokenParameters};
use pontoon_admin_types::cluster::nodes::Role;

use super::confirm_undoable;
use crate::cli::OutputFormat;
use crate::cli::admin::{JoinTokenOptions, RoleName};
use crate::client::DaemonClient;
use crate::client::reach::note_private_address;
use crate::output::{self, UsageError};

/// Prints the token, and how to use it.
///
/// # Errors
/// When the caller isn't an administrator, or this node is not a manager.
pub async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    options: &JoinTokenOptions,
) -> anyhow::Result<()> {
    let role = match options.role {
        RoleName::Worker => Role::Worker,
        RoleName::Manager => Role::Manager,
    };
    if options.rotate {
        let effect = format!("This revokes the {role} join token. Nodes that have joined stay.");
        if confirm_undoable(client, output, options.confirm, &effect).await?.is_dry_run() {
            return Ok(());
        }
    } else if options.confirm.dry_run {
        return Err(UsageError("--dry-run needs --rotate".to_owned()).into());
    }

    let body = JoinTokenParameters { role, rotate: options.rotate, ttl: options.ttl };
    let response = client.post_as::<JoinToken>("/pontoon/v1/join-token", &body).await?;
    let token = &response.known;
    let message = if options.quiet { token.token.clone() } else { instructions(token) };
    output::print_result(output, response.document(), &message)?;

    // On a manager, the server's binary reads the firewall instead.
    if client.is_remote() && has_advice(output, options) {
        output::note(
            "If your nodes have a firewall, first run this on each of them, with the new \
             server's address: pontoon firewall allow --node ADDRESS",
        );
        note_private_address([&token.address]);
    }
    Ok(())
}

/// Whether the output is the instructions for a person.
#[must_use]
pub fn has_advice(output: OutputFormat, options: &JoinTokenOptions) -> bool {
    let is_text = matches!(output, OutputFormat::Table | OutputFormat::Wide);
    is_text && !options.quiet && !options.confirm.dry_run
}

fn instructions(JoinToken { role, token, address, expires }: &JoinToken) -> String {
    let expiry = match expires {
        Some(end) => format!("The token expires on {}.", end.strftime("%F %R UTC")),
        None => {
            "The token never expires. To replace it, run this command with --rotate.".to_owned()
        }
    };
    format!(
        "To add a server as a {role}, run this as root on that server:\n\n    \
         pontoon install --join {token}@{address}\n\n\
         Or, if `pontoon daemon` is already running there:\n\n    \
         pontoon join --token {token} {address}\n\n{expiry}"
    )
}
