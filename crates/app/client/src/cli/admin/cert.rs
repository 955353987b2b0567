//! Options of `pontoon cert`.

use clap::{ArgGroup, Subcommand};

use crate::cli::Confirm;

/// Commands on the client certificates in kubeconfigs.
#[derive(Subcommand)]
pub enum CertCommand {
    /// List the certificates that have not expired
    #[command(visible_alias = "list", after_help = "Examples:\n  pontoon cert ls")]
    Ls,
    /// Revoke certificates and close their connections
    #[command(
        group = ArgGroup::new("revoked").args(["serial", "all"]).required(true),
        after_help = "Examples:\n  pontoon cert revoke 3f0c       a serial number prefix from `pontoon cert ls`\n  pontoon cert revoke --all      after a backup or a kubeconfig was leaked\n\nTo replace a revoked certificate, run `pontoon kubeconfig` for the admin or `pontoon user add` for a user. Managers get new certificates automatically."
    )]
    Revoke {
        /// Serial numbers of the certificates to revoke. The first few digits are enough
        serial: Vec<String>,
        /// Revoke all certificates
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
}
