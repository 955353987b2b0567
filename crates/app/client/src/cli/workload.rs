//! Options of `ps` and `logs`.

use clap::Args;

use super::values::number;
use super::{PastTime, StackChoice};

/// Options of `ps`.
#[derive(Args)]
pub struct Ps {
    /// Only show this service, replica, stack or pod
    #[arg(value_name = "SERVICE", conflicts_with = "all_namespaces")]
    pub name: Option<String>,
    /// List the replicas of all stacks and namespaces
    #[arg(long, short = 'A', conflicts_with = "stack")]
    pub all_namespaces: bool,
    #[command(flatten)]
    pub choice: StackChoice,
}

/// Options of `logs`.
#[derive(Args, Clone)]
#[command(group = clap::ArgGroup::new("search").multiple(true).conflicts_with_all(["follow", "previous"]))]
pub struct Logs {
    /// Service, replica, stack or pod [default: the whole stack]
    #[arg(value_name = "SERVICE")]
    pub name: Option<String>,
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
    /// Search logs since this time, such as 2d or "yesterday 10:00". Covers all nodes and includes
    /// deleted pods
    #[arg(long, value_name = "TIME", group = "search")]
    pub since: Option<PastTime>,
    /// Search up to this time
    #[arg(long, value_name = "TIME", group = "search")]
    pub until: Option<PastTime>,
    /// Search for lines that contain this text
    #[arg(long, value_name = "TEXT", group = "search", allow_hyphen_values = true)]
    pub grep: Option<String>,
    /// Ignore case when searching (A to Z only)
    #[arg(long, short, requires = "grep")]
    pub ignore_case: bool,
    #[command(flatten)]
    pub choice: StackChoice,
}
