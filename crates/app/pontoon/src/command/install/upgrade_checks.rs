//! The checks before an upgrade. `install` runs them before it changes anything.
//!
//! They can't be part of `upgrade`, because the old binary runs that command. It calls `install
//! --no-start` of the new binary on each node, and prints the error if that fails. The daemon that
//! the checks ask is still the old one, so they may only use requests that it knows.
//!
//! A package's `postinst` runs them before it restarts the daemon. Its `preinst` runs before the
//! new binary is unpacked, and so repeats a simpler form of them in shell.

mod old_nodes;
mod removed_options;
mod this_node;

use anyhow::bail;
use futures::FutureExt;
use futures::future::BoxFuture;
use pontoon_admin_types::cluster::status::Status;
use semver::Version;

use super::settings::EnvironmentFile;
use crate::client::DaemonClient;
use crate::command::upgrade::get_with_timeout;

/// All checks, in the order of their messages.
const CHECKS: &[Check] = &[
    |server| old_nodes::check(server).boxed(),
    |server| this_node::check_protocol(server).boxed(),
    |server| this_node::check_pods(server).boxed(),
    |server| removed_options::check(server).boxed(),
];

/// Returns the reasons to refuse the upgrade. Each names what it is about, and says what to do.
type Check = for<'s> fn(&'s Server) -> BoxFuture<'s, anyhow::Result<Vec<String>>>;

/// The server before the upgrade.
struct Server {
    /// The options with which the daemon has run so far.
    saved: EnvironmentFile,
    /// `None` unless a daemon of an older version responds. In an offline upgrade, none does.
    daemon: Option<RunningDaemon>,
}

struct RunningDaemon {
    client: DaemonClient,
    status: Status,
}

impl Server {
    async fn inspect(saved: &EnvironmentFile) -> Self {
        let client = DaemonClient::new(&saved.run_dir());
        // `install` is also how you change options, roll back, or replace a daemon that hangs.
        let status = get_with_timeout::<Status>(&client, "/pontoon/v1/status").await.ok();
        let status = status.filter(|status| is_older(&status.version, env!("CARGO_PKG_VERSION")));
        Self { saved: saved.clone(), daemon: status.map(|status| RunningDaemon { client, status }) }
    }

    /// The running daemon, if it is a manager. Only managers know the whole cluster.
    fn manager(&self) -> Option<&RunningDaemon> {
        self.daemon.as_ref().filter(|daemon| daemon.status.role.as_deref() == Some("manager"))
    }
}

/// Whether `version` is older than `other`. An unknown version isn't.
fn is_older(version: &str, other: &str) -> bool {
    matches!((Version::parse(version), Version::parse(other)), (Ok(a), Ok(b)) if a < b)
}

/// Runs all checks on the server that has these saved settings.
///
/// # Errors
/// With all reasons to refuse the upgrade.
pub(super) async fn run(settings: &EnvironmentFile) -> anyhow::Result<()> {
    let server = Server::inspect(settings).await;
    let mut reasons = Vec::new();
    for check in CHECKS {
        reasons.extend(check(&server).await?);
    }
    if reasons.is_empty() {
        return Ok(());
    }
    bail!(
        "this server can't be upgraded to {} yet:\n- {}",
        env!("CARGO_PKG_VERSION"),
        reasons.join("\n- ")
    )
}
