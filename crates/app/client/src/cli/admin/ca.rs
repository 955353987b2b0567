//! Options of `pontoon ca`.

use clap::Subcommand;

use crate::cli::Confirm;

/// Commands on the CA that signs the certificates of nodes and administrators, and on the
/// key that signs the tokens of service accounts.
#[derive(Subcommand)]
pub enum CaCommand {
    /// Show the cluster CA. During a rotation, also list the nodes that still need the old CA
    #[command(after_help = "Examples:\n  pontoon ca status")]
    Status,
    /// Rotate the CA without downtime. The old CA is trusted until you run --finish
    #[command(
        after_help = "Examples:\n  pontoon ca rotate                starts signing with a new CA, and still trusts the old CA\n  pontoon kubeconfig               prints a new kubeconfig, which you need after --finish\n  pontoon ca rotate --finish       ends the rotation, and stops trusting the old CA\n  pontoon ca rotate --token-key    rotates the service account key; old tokens work until they expire"
    )]
    Rotate {
        /// Stop trusting the old CA. Kubeconfigs from before the rotation stop working
        #[arg(long)]
        finish: bool,
        /// Finish the rotation even if the old CA or token key is still in use. Nodes that need the
        /// old CA will have to rejoin the cluster
        #[arg(long, requires = "finish")]
        force: bool,
        /// Rotate only the key that signs service account tokens. Existing tokens stay valid until
        /// they expire. To revoke them sooner, run the command again with --finish
        #[arg(long)]
        token_key: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
}
