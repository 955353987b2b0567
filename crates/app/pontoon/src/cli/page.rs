//! Options of `pontoon ui`, and of the page's port.

use std::path::PathBuf;

use clap::Args;
use pontoon_config::PAGE_PORT;

use super::values;

/// Options of `ui`.
#[derive(Args)]
pub(crate) struct UiOptions {
    /// Sign in as this user, with the user's roles [default: the administrator]
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// A group of that user; repeatable
    #[arg(long, requires = "user")]
    pub group: Vec<String>,
    /// Sign in with the role view, and permission to read nodes and volumes
    #[arg(long, conflicts_with = "user")]
    pub read_only: bool,
    /// How long the session lasts, used or not, up to 365d [default: until 12h without use, 30d at
    /// most]
    #[arg(long = "for", value_name = "TIME", value_parser = values::time_to_live)]
    pub lifetime: Option<u32>,
    /// How long the link waits for its use, up to 7d, as for an invitation [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = values::time_to_live)]
    pub valid: Option<u32>,
    /// Where the link leads: a manager's name, or another address of its port, such as a tunnel's
    /// [default: the published host, or this manager]
    #[arg(long, value_name = "NAME|ADDR[:PORT]")]
    pub server: Option<String>,
    /// Publish the page through the Ingress under this name, which links have from now on
    #[arg(long, value_name = "NAME", value_parser = values::host_name)]
    pub host: Option<String>,
    /// Stop publishing the page, which ends all sessions
    #[arg(long, conflicts_with_all = LINK_OPTIONS)]
    pub no_host: bool,
    /// End all sessions, all logins by a link, and all links that are not used yet
    #[arg(long, conflicts_with_all = LINK_OPTIONS, conflicts_with = "no_host")]
    pub sign_out_all: bool,
}

const LINK_OPTIONS: [&str; 7] =
    ["user", "group", "read_only", "lifetime", "valid", "server", "host"];

/// The page's port on a manager.
#[derive(Args, Clone)]
pub(crate) struct PagePort {
    /// TCP port of the page, if this node is a manager; 0 disables it
    #[arg(long, env = "PONTOON_UI_PORT", hide_env_values = true, default_value_t = PAGE_PORT, value_name = "PORT")]
    pub ui_port: u16,
    /// PEM file with a certificate for that port, read at the start [default: the manager's own]
    #[arg(
        long,
        env = "PONTOON_UI_CERT",
        hide_env_values = true,
        value_name = "FILE",
        requires = "ui_key"
    )]
    pub ui_cert: Option<PathBuf>,
    /// PEM file with the key of that certificate
    #[arg(
        long,
        env = "PONTOON_UI_KEY",
        hide_env_values = true,
        value_name = "FILE",
        requires = "ui_cert"
    )]
    pub ui_key: Option<PathBuf>,
}
