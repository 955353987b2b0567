//! Options of the dashboard's port.

use std::path::PathBuf;

use clap::Args;
use pontoon_config::DASHBOARD_PORT;

/// The dashboard's port on a manager.
#[derive(Args, Clone)]
pub(crate) struct DashboardPort {
    /// Dashboard TCP port on a manager, or 0 to disable the dashboard
    #[arg(long, env = "PONTOON_UI_PORT", hide_env_values = true, default_value_t = DASHBOARD_PORT, value_name = "PORT")]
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
