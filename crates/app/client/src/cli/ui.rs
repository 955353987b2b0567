//! Options of `pontoon ui`.

use clap::Args;

use super::{ClusterChoice, values};

/// Options of `ui`.
#[derive(Args)]
pub struct UiOptions {
    /// User to sign in as. You get that user's roles [default: you, or the administrator on a
    /// manager]
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Group the user belongs to (repeatable)
    #[arg(long, requires = "user")]
    pub group: Vec<String>,
    /// Sign in with the view role, plus read access to nodes and volumes
    #[arg(long, conflicts_with = "user")]
    pub read_only: bool,
    /// Session length, up to 365d [default: 30d, with a 12h idle timeout]
    #[arg(long = "for", value_name = "TIME", value_parser = values::time_to_live)]
    pub lifetime: Option<u32>,
    /// How long the link is valid, up to 7d. Useful for invitations [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = values::time_to_live)]
    pub valid: Option<u32>,
    /// Manager name or address to use in the sign-in link. Useful with an SSH tunnel [default: the
    /// published domain, or this manager]
    #[arg(long, value_name = "NAME|ADDR[:PORT]")]
    pub server: Option<String>,
    /// Publish the dashboard on this domain through the Ingress, and use the domain in new links
    #[arg(long, value_name = "NAME", value_parser = values::host_name)]
    pub host: Option<String>,
    /// Forward the dashboard to this computer over SSH until you press Ctrl-C [default: in a
    /// terminal, if the dashboard's port is closed and you don't pass --user, --valid or --output]
    #[arg(long, conflicts_with_all = ["server", "host", "no_host", "sign_out_all"])]
    pub tunnel: bool,
    /// Stop publishing the dashboard, and end all sessions
    #[arg(long, conflicts_with_all = LINK_OPTIONS)]
    pub no_host: bool,
    /// Sign out everyone who signed in with a link, and revoke all unused links
    #[arg(long, conflicts_with_all = LINK_OPTIONS, conflicts_with = "no_host")]
    pub sign_out_all: bool,
    #[command(flatten)]
    pub cluster: ClusterChoice,
}

const LINK_OPTIONS: [&str; 7] =
    ["user", "group", "read_only", "lifetime", "valid", "server", "host"];
