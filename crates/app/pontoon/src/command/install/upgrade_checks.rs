//! The checks before an upgrade. `install` runs them before it changes anything.
//!
//! They can't be part of `upgrade`, because the old binary runs that command. It calls `install
//! --no-start` of the new binary on each node, and prints the error if that fails. The daemon that
//! the checks ask is still the old one, so they may only use requests that it knows.

mod old_nodes;

use anyhow::bail;
use futures::FutureExt;
use futures::future::BoxFuture;
use pontoon_admin_types::cluster::status::Status;

use super::settings::EnvironmentFile;
use crate::client::DaemonClient;
use crate::command::upgrade::get_with_timeout;

/// All checks, in the order of their messages.
const CHECKS: &[Check] = &[|server| old_nodes::check(server).boxed()];

/// Returns the reasons to refuse the upgrade. Each names what it is about, and says what to do.
type Check = for<'s> fn(&'s Server) -> BoxFuture<'s, anyhow::Result<Vec<String>>>;

/// The server before the upgrade.
struct Server {
    /// `None` if no daemon is running, as in an offline upgrade.
    daemon: Option<RunningDaemon>,
}

struct RunningDaemon {
    client: DaemonClient,
    status: Status,
}

impl Server {
    async fn inspect(settings: &EnvironmentFile) -> anyhow::Result<Self> {
        let client = DaemonClient::new(&settings.run_dir());
        if !client.is_up().await {
            return Ok(Self { daemon: None });
        }
        let status = get_with_timeout(&client, "/pontoon/v1/status").await?;
        Ok(Self { daemon: Some(RunningDaemon { client, status }) })
    }

    /// The running daemon, if it is a manager. Only managers know the whole cluster.
    fn manager(&self) -> Option<&RunningDaemon> {
        self.daemon.as_ref().filter(|daemon| daemon.status.role.as_deref() == Some("manager"))
    }
}

/// Runs all checks on the server that has these saved settings.
///
/// # Errors
/// With all reasons to refuse the upgrade.
pub(super) async fn run(settings: &EnvironmentFile) -> anyhow::Result<()> {
    let server = Server::inspect(settings).await?;
    let mut reasons = Vec::new();
    for check in CHECKS {
        reasons.extend(check(&server).await?);
    }
    if reasons.is_empty() {
        return Ok(());
    }
    bail!(
        "this server can't be upgraded to {} yet, and nothing was installed:\n- {}",
        env!("CARGO_PKG_VERSION"),
        reasons.join("\n- ")
    )
}
