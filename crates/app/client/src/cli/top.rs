//! The options of `pontoon top`.

use clap::{Args, Subcommand, ValueEnum};

use super::StackChoice;

/// Options of `top`.
#[derive(Args)]
pub struct Top {
    #[command(subcommand)]
    pub subject: Option<TopSubject>,
    /// Filter by label, such as app=web
    #[arg(long, short = 'l', global = true, value_name = "LABELS")]
    pub selector: Option<String>,
    /// Sort by highest usage instead of by name
    #[arg(long, global = true, value_enum, value_name = "RESOURCE")]
    pub sort_by: Option<TopOrder>,
    #[command(flatten)]
    pub choice: StackChoice,
}

/// What `top` shows.
#[derive(Subcommand)]
pub enum TopSubject {
    /// Show each node's CPU and memory usage. Percentages are based on the capacity available to
    /// pods
    #[command(visible_alias = "node", after_help = "Examples:\n  pontoon top nodes --sort-by cpu")]
    Nodes,
    /// Show each pod's usage
    #[command(
        visible_alias = "pod",
        after_help = "Examples:\n  pontoon top pods web\n  pontoon top pods -A --sort-by memory\n  pontoon top pods -l app=web --containers"
    )]
    Pods {
        /// Only show this service, replica, stack or pod
        #[arg(value_name = "SERVICE", conflicts_with = "all_namespaces")]
        name: Option<String>,
        /// Show the pods of all stacks and namespaces
        #[arg(long, short = 'A', conflicts_with = "stack")]
        all_namespaces: bool,
        /// Show each container
        #[arg(long)]
        containers: bool,
    },
}

/// What `top` sorts by.
#[derive(Clone, Copy, ValueEnum)]
pub enum TopOrder {
    Cpu,
    Memory,
}
