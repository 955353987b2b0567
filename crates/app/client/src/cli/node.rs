//! Options of `pontoon node`.

use clap::Subcommand;

/// Commands on nodes.
#[derive(Subcommand)]
pub enum NodeCommand {
    /// List the nodes
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  pontoon node ls\n\nAVAILABILITY is Active (accepts pods), Cordoned (accepts no new pods), Drained (cordoned, with no pods left to evict) or OutOfService (declared off with --node-is-off)."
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
    /// Recover the volumes, databases and bind mounts of a dead node on the other nodes
    #[command(
        after_help = "Examples:\n  pontoon node recover b --dry-run\n  pontoon node recover b --node-is-off\n\nEach volume gets its newest data from a snapshot, a backup, a dump or the WAL archive. The recovery continues if you disconnect, and you can run it again."
    )]
    Recover {
        /// Node name
        name: String,
        /// Confirm that the node is powered off and no longer runs anything
        #[arg(long)]
        node_is_off: bool,
        /// Show what would be recovered and how old it is, without changing anything
        #[arg(long)]
        dry_run: bool,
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
