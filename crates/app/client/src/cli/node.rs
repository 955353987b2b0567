//! Options of `pontoon node`.

use clap::Subcommand;

use super::Confirm;

/// Commands on nodes.
#[derive(Subcommand)]
pub enum NodeCommand {
    /// List the nodes
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  pontoon node ls\n\nAVAILABILITY is Active (accepts pods), Cordoned (accepts no new pods), Drained (cordoned, with no pods left to evict) or OutOfService (declared off with --node-is-off)."
    )]
    Ls,
    /// Show a node in detail, including its labels
    #[command(visible_alias = "show", after_help = "Examples:\n  pontoon node inspect a -o yaml")]
    Inspect {
        /// Node name
        #[arg(value_name = "NODE")]
        name: String,
    },
    /// Add, change, remove or list a node's labels
    #[command(
        after_help = "Examples:\n  pontoon node label a disk=ssd region=eu\n  pontoon node label a disk-                 removes the label\n  pontoon node label a                       lists the labels\n\nTo run a service on such nodes, add the placement constraint node.labels.disk==ssd to your Compose file."
    )]
    Label {
        /// Node name
        #[arg(value_name = "NODE")]
        name: String,
        /// Labels to set, or KEY- to remove one
        #[arg(value_name = "KEY=VALUE|KEY-", value_parser = label_change)]
        changes: Vec<LabelChange>,
    },
    /// Show what uses each node's disk
    #[command(
        after_help = "Examples:\n  pontoon node df\n  pontoon node df a -o json\n\nRECLAIMABLE is the build cache and old images, which the node frees automatically when it needs space."
    )]
    Df {
        /// Node name. Default: all nodes
        #[arg(value_name = "NODE")]
        name: Option<String>,
    },
    /// Evict a node's pods, and stop scheduling new pods on it
    #[command(after_help = "Examples:\n  pontoon node drain a")]
    Drain {
        /// Node name
        #[arg(value_name = "NODE")]
        name: String,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Let a drained, cordoned or out-of-service node accept pods again
    #[command(after_help = "Examples:\n  pontoon node activate a")]
    Activate {
        /// Node name
        #[arg(value_name = "NODE")]
        name: String,
    },
    /// Recover the volumes, databases and bind mounts of a dead node on the other nodes
    #[command(
        after_help = "Examples:\n  pontoon node recover b --dry-run\n  pontoon node recover b --node-is-off\n\nEach volume gets its newest data from a snapshot, a backup, a dump or the WAL archive. The recovery continues if you disconnect, and you can run it again."
    )]
    Recover {
        /// Node name
        #[arg(value_name = "NODE")]
        name: String,
        /// Confirm that the node is powered off and no longer runs anything
        #[arg(long)]
        node_is_off: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Promote a worker to manager
    #[command(after_help = "Examples:\n  pontoon node promote b")]
    Promote {
        /// Node name
        #[arg(value_name = "NODE")]
        name: String,
    },
    /// Demote a manager to worker
    #[command(after_help = "Examples:\n  pontoon node demote b")]
    Demote {
        /// Node name
        #[arg(value_name = "NODE")]
        name: String,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Resume automatic deletions after a node was restored from a VM snapshot
    #[command(after_help = "Examples:\n  pontoon node resume-deletions")]
    ResumeDeletions(Confirm),
    /// Remove a node from the cluster
    #[command(after_help = "Examples:\n  pontoon node rm b --force")]
    Rm {
        /// Node name
        #[arg(value_name = "NODE")]
        name: String,
        /// Remove the node even if it's still running. It then leaves the cluster automatically
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
}

/// A label to set, or to remove if it has no value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LabelChange {
    pub key: String,
    pub value: Option<String>,
}

fn label_change(text: &str) -> Result<LabelChange, String> {
    let set = text.split_once('=').map(|(key, value)| (key, Some(value.to_owned())));
    let change = set.or_else(|| Some((text.strip_suffix('-')?, None)));
    let (key, value) = change
        .filter(|(key, _)| !key.is_empty())
        .ok_or_else(|| format!("write {text}=VALUE to set a label, or {text}- to remove it"))?;
    Ok(LabelChange { key: key.to_owned(), value })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_is_set_or_removed() {
        for (text, value) in
            [("a=b", Some("b")), ("a=", Some("")), ("a=b-", Some("b-")), ("a-", None)]
        {
            let expected = LabelChange { key: "a".to_owned(), value: value.map(str::to_owned) };
            assert_eq!(label_change(text), Ok(expected));
        }
        assert!(["a", "=b", "-"].iter().all(|text| label_change(text).is_err()));
    }
}
