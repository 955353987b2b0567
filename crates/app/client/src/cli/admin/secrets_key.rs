//! Options of `pontoon secrets-key`.

use clap::Subcommand;

use crate::cli::Confirm;

/// Commands on the keys that encrypt Secrets at rest.
#[derive(Subcommand)]
pub enum SecretsKeyCommand {
    /// List the encryption keys and the number of Secrets that use each key
    #[command(after_help = "Examples:\n  pontoon secrets-key status")]
    Status,
    /// Encrypt all Secrets with a new key. This turns encryption on if it is off
    #[command(
        after_help = "Examples:\n  pontoon secrets-key rotate\n\nBackups from `pontoon backup` include the key. Store snapshots don't."
    )]
    Rotate,
    /// Decrypt all Secrets and store them as plain text
    #[command(after_help = "Examples:\n  pontoon secrets-key disable")]
    Disable(Confirm),
    /// Remove an unused key from all managers
    #[command(
        after_help = "Examples:\n  pontoon secrets-key rm 3f0c                       a key prefix from `pontoon secrets-key status`\n  pontoon secrets-key rm 3f0c --delete-secrets      if the key is lost"
    )]
    Rm {
        /// ID of the key to remove. The first few digits are enough
        key: String,
        /// Also delete the Secrets encrypted with this key. Use this when no manager has the key
        /// anymore
        #[arg(long)]
        delete_secrets: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
}
