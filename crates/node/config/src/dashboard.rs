//! The settings of the dashboard's port.

use std::path::PathBuf;

/// Default port of the dashboard on managers.
pub const DASHBOARD_PORT: u16 = 6444;

/// How a manager serves the dashboard.
#[derive(Clone, Debug, Default)]
pub struct DashboardOptions {
    /// `None` disables it.
    pub port: Option<u16>,
    /// The files (PEM) of a certificate and its key, instead of the manager's own.
    pub certificate: Option<(PathBuf, PathBuf)>,
}
