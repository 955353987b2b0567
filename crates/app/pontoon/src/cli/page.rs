//! Options of `pontoon ui`, and of the page's port.

use std::path::PathBuf;

use clap::Args;
use pontoon_config::PAGE_PORT;

use super::values;

/// Options of `ui`.
#[derive(Args)]
pub(crate) struct UiOptions {
    /// User to sign in as. You get that user's roles [default: the administrator]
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
    /// Stop publishing the dashboard, and end all sessions
    #[arg(long, conflicts_with_all = LINK_OPTIONS)]
    pub no_host: bool,
    /// Sign out everyone who signed in with a link, and revoke all unused links
    #[arg(long, conflicts_with_all = LINK_OPTIONS, conflicts_with = "no_host")]
    pub sign_out_all: bool,
}

const LINK_OPTIONS: [&str; 7] =
    ["user", "group", "read_only", "lifetime", "valid", "server", "host"];

/// The page's port on a manager.
#[derive(Args, Clone)]
pub(crate) struct PagePort {
    /// Dashboard TCP port on a manager, or 0 to disable the dashboard
    #[arg(long, env = "PONTOON_UI_PORT", hide_env_values = true, default_value_t = PAGE_PORT, value_name = "PORT")]
    pub ui_port: u16,
    /// TLS certificate file (PEM) for the dashboard, read at startup [default: the manager's
    /// certificate]
    #[arg(
        long,
        env = "PONTOON_UI_CERT",
        hide_env_values = true,
        value_name = "FILE",
        requires = "ui_key"
    )]
    pub ui_cert: Option<PathBuf>,
    /// Private key file (PEM) for the dashboard certificate
    #[arg(
        long,
        env = "PONTOON_UI_KEY",
        hide_env_values = true,
        value_name = "FILE",
        requires = "ui_cert"
    )]
    pub ui_key: Option<PathBuf>,
}
