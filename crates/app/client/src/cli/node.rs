//! Options of `pontoon node`.

use clap::Subcommand;

/// Commands on nodes.
#[derive(Subcommand)]
pub enum NodeCommand {
    /// List the nodes
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  pontoon node ls\n\nAVAILABILITY is Active (accepts pods), Cordoned (accepts no new pods) or Drained (cordoned, with no pods left to evict)."
    )]
    Ls,
    /// Show a node in detail
    #[command(after_help = "Examples:\n  pontoon node inspect a -o yaml")]
    Inspect {
        /// Node name
        name: String,
    },
    /// Show what uses each node's disk
    #[command(
        after_help = "Examples:\n  pontoon node df\n  pontoon node df a -o json\n\nRECLAIMABLE is the build cache and old images, which the node frees automatically when it needs space."
    )]
    Df {
        /// Node name. Default: all nodes
        name: Option<String>,
    },
    /// Evict a node's pods, and stop scheduling new pods on it
    #[command(after_help = "Examples:\n  pontoon node drain a")]
    Drain {
        /// Node name
        name: String,
    },
    /// Let a drained, cordoned or out-of-service node accept pods again
    #[command(after_help = "Examples:\n  pontoon node activate a")]
    Activate {
        /// Node name
        name: String,
    },
    /// Promote a worker to manager
    #[command(after_help = "Examples:\n  pontoon node promote b")]
    Promote {
        /// Node name
        name: String,
    },
    /// Demote a manager to worker
    #[command(after_help = "Examples:\n  pontoon node demote b")]
    Demote {
        /// Node name
        name: String,
    },
    /// Resume automatic deletions after a node was restored from a VM snapshot
    #[command(after_help = "Examples:\n  pontoon node resume-deletions")]
    ResumeDeletions,
    /// Remove a node from the cluster
    #[command(after_help = "Examples:\n  pontoon node rm b --force")]
    Rm {
        /// Node name
        name: String,
        /// Remove the node even if it's still running. It then leaves the cluster automatically
        #[arg(long)]
        force: bool,
    },
}
