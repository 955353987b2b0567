//! `pontoon secrets-key`: the encryption of Secrets at rest.

use http::Method;
use pontoon_admin_types::cluster::store::EncryptionStatus;
use pontoon_http::percent::encode;
use serde_json::Value;

use super::{confirm_permanent, confirm_undoable};
use crate::cli::OutputFormat;
use crate::cli::admin::SecretsKeyCommand;
use crate::client::DaemonClient;
use crate::output::{self, TextTable, or_dash};

/// Runs a command on the keys.
///
/// # Errors
/// When this node is not a manager, a manager does not take a new key, or a key is in use.
pub(super) async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    command: SecretsKeyCommand,
) -> anyhow::Result<()> {
    match command {
        SecretsKeyCommand::Status => {
            let status = client.get_as("/pontoon/v1/encryption").await?;
            output::print(output, status.document(), |_| table(&status.known))
        }
        SecretsKeyCommand::Rotate => {
            let status = client.post_as("/pontoon/v1/encryption/rotate", &Value::Null).await?;
            output::print_result(output, status.document(), &rotated(&status.known))
        }
        SecretsKeyCommand::Disable(confirm) => {
            let effect = "This decrypts all Secrets, and stores them as plain text.";
            if confirm_undoable(client, output, confirm, effect).await?.is_dry_run() {
                return Ok(());
            }
            let status = client.post("/pontoon/v1/encryption/disable", &Value::Null).await?;
            let message = "Secrets are stored as plain text from now on. Run `pontoon secrets-key status` to see \
         when the existing Secrets have been decrypted.";
            output::print_result(output, &status, message)
        }
        SecretsKeyCommand::Rm { key, delete_secrets, confirm } => {
            let key = encode(&key);
            let query = format!("deleteSecrets={delete_secrets}");
            let check_path = format!("/pontoon/v1/encryption/keys/{key}/check?{query}");
            if confirm_permanent(client, output, confirm, &check_path, &()).await?.is_dry_run() {
                return Ok(());
            }
            let path = format!("/pontoon/v1/encryption/keys/{key}?{query}");
            let status = client.call(Method::DELETE, &path, None).await?;
            let message = "The key is being deleted from all managers. Older backups from `pontoon \
                 backup` contain it, but older store snapshots need your own copy.";
            output::print_result(output, &status, message)
        }
    }
}

/// The message after a rotation.
fn rotated(status: &EncryptionStatus) -> String {
    let key = or_dash(status.current.as_ref());
    let file = status.file.display();
    let mut message = format!(
        "The key {key} encrypts Secrets from now on; existing Secrets are re-encrypted in the background.\n\
         Backups from `pontoon backup` include the key. To restore a store snapshot on another \
         server, you need a copy of {file} from a manager."
    );
    if status.keys.len() > 1 {
        message.push_str(
            "\nWhen `pontoon secrets-key status` shows no Secrets for an old key, you can remove \
             it with `pontoon secrets-key rm KEY`.",
        );
    }
    message
}

fn table(status: &EncryptionStatus) -> TextTable {
    let mut table = TextTable::new(&["KEY", "STATE", "CREATED", "SECRETS"]);
    for key in &status.keys {
        table.row(vec![
            key.id.clone(),
            key.state.clone(),
            or_dash(key.created),
            key.secrets.to_string(),
        ]);
    }
    if status.current.is_none() || status.plain_secrets != 0 {
        let [key, state, created] = ["-", "plain text", "-"].map(str::to_owned);
        table.row(vec![key, state, created, status.plain_secrets.to_string()]);
    }
    table
}
