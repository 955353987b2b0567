//! Options of `ps` and `logs`.

use clap::Args;
use jiff::Timestamp;

use super::values::{number, past};
use super::{ClusterChoice, NamespaceChoice, NamespaceOptions};

/// Options of `ps`.
#[derive(Args)]
pub struct Ps {
    /// Only show pods in this stack, service or app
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
    /// Pod, app, service or stack, as NAME or KIND/NAME. When searching, you can also use
    /// NAMESPACE/NAME
    #[arg(value_name = "NAME")]
    pub pod: String,
    #[command(flatten)]
    pub namespace: NamespaceChoice,
    /// Container name, if the pod has more than one
    #[arg(long, short)]
    pub container: Option<String>,
    /// Keep printing new lines
    #[arg(long, short)]
    pub follow: bool,
    /// Number of recent lines to show
    #[arg(long, value_name = "LINES", value_parser = number::<u64>, allow_negative_numbers = true)]
    pub tail: Option<u64>,
    /// Show logs from before the container's last restart
    #[arg(long, short)]
    pub previous: bool,
    /// Search logs since this time, such as 2d or 2026-01-31T12:00Z. Covers all nodes and includes
    /// deleted pods
    #[arg(long, value_name = "TIME", group = "search", value_parser = past)]
    pub since: Option<Timestamp>,
    /// Search up to this time
    #[arg(long, value_name = "TIME", group = "search", value_parser = past)]
    pub until: Option<Timestamp>,
    /// Search for lines that contain this text
    #[arg(long, value_name = "TEXT", group = "search", allow_hyphen_values = true)]
    pub grep: Option<String>,
    /// Ignore case when searching (A to Z only)
    #[arg(long, short, requires = "grep")]
    pub ignore_case: bool,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}
