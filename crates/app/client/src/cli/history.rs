//! Options of `problems` and `changes`.

use clap::Args;

use super::{PastTime, StackChoice};

#[derive(Args)]
#[command(
    mut_arg("stack", |option| option.help("Only this stack's problems")),
    mut_arg("namespace", |option| option.help("Namespace [default: all namespaces and nodes]"))
)]
pub struct ProblemsOptions {
    /// An app, stack, host, volume or node [default: all]
    pub name: Option<String>,
    /// Also list the problems that ended after this time, or within a duration such as 7d
    #[arg(long, value_name = "TIME")]
    pub since: Option<PastTime>,
    #[command(flatten)]
    pub choice: StackChoice,
}

#[derive(Args)]
#[command(mut_arg("namespace", |option| option.help("Namespace [default: all namespaces and nodes]")))]
pub struct ChangesOptions {
    /// A service, app, stack, volume or node anywhere in the cluster, or in the stack of --stack
    pub name: Option<String>,
    /// How far back to look, as a time or a duration such as 7d [default: 24h]
    #[arg(long, value_name = "TIME")]
    pub since: Option<PastTime>,
    /// List the changes of the whole cluster, even in a project's directory
    #[arg(long, short = 'A', conflicts_with_all = ["stack", "namespace"])]
    pub all_namespaces: bool,
    #[command(flatten)]
    pub choice: StackChoice,
}
