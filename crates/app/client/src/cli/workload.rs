//! Options of `ps` and `logs`.

use clap::Args;
use jiff::Timestamp;

use super::ClusterChoice;
use super::values::{number, past};

/// The namespaces to list.
#[derive(Args)]
pub struct NamespaceOptions {
    /// Namespace
    #[arg(long, short, default_value = "default")]
    pub namespace: String,
    /// All namespaces
    #[arg(long, short = 'A')]
    pub all_namespaces: bool,
}

/// Options of `ps`.
#[derive(Args)]
pub struct Ps {
    /// Only the pods of this stack, service or application
    #[arg(conflicts_with = "all_namespaces")]
    pub name: Option<String>,
    #[command(flatten)]
    pub scope: NamespaceOptions,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

/// Options of `logs`.
#[derive(Args, Clone)]
#[command(group = clap::ArgGroup::new("search").multiple(true).conflicts_with_all(["follow", "previous"]))]
pub struct Logs {
    /// A pod, or an application, service or stack for all its pods; also as KIND/NAME. A search
    /// also takes NAMESPACE/NAME
    #[arg(value_name = "NAME")]
    pub pod: String,
    /// Namespace
    #[arg(long, short, default_value = "default")]
    pub namespace: String,
    /// Container, when the pod has several
    #[arg(long, short)]
    pub container: Option<String>,
    /// Keep printing new lines
    #[arg(long, short)]
    pub follow: bool,
    /// Number of last lines to print
    #[arg(long, value_name = "LINES", value_parser = number::<u64>, allow_negative_numbers = true)]
    pub tail: Option<u64>,
    /// The log of the container before its last restart
    #[arg(long, short)]
    pub previous: bool,
    /// Search all nodes, also for the lines of deleted pods, from this time on: such as 2d, or
    /// 2026-01-31T12:00Z
    #[arg(long, value_name = "TIME", group = "search", value_parser = past)]
    pub since: Option<Timestamp>,
    /// Search up to this time
    #[arg(long, value_name = "TIME", group = "search", value_parser = past)]
    pub until: Option<Timestamp>,
    /// Search for the lines that have this text
    #[arg(long, value_name = "TEXT", group = "search", allow_hyphen_values = true)]
    pub grep: Option<String>,
    /// Let the letters A to Z of that text match in either case
    #[arg(long, short, requires = "grep")]
    pub ignore_case: bool,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}
