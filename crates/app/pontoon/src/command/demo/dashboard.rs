//! The demo's link to the dashboard, where the user can watch the power-off.

use std::io::{self, IsTerminal};

use pontoon_admin_types::services::dashboard::SignInLink;
use pontoon_client::command::ui::LINKS;
use pontoon_machine::Machine;
use serde_json::json;
use tokio::sync::oneshot;

use crate::client::DaemonClient;
use crate::command::machine::progress;

/// Prints a link to the dashboard on this machine. Unless the demo is `unattended`, waits until the
/// user has opened it.
pub(super) async fn invite(machine: &Machine, unattended: bool) -> anyhow::Result<()> {
    let link =
        DaemonClient::new(&machine.run_dir()).post_as::<SignInLink>(LINKS, &json!({})).await?;
    progress(&format!(
        "to watch the cluster, open this link on this computer and accept the browser's \
         certificate warning:\n\n    {}\n",
        link.known.url
    ));
    if unattended || !io::stdin().is_terminal() {
        return Ok(());
    }
    progress("press Enter to power off a machine …");
    // The runtime would wait for a read in one of its own threads, also after Ctrl-C.
    let (sender, entered) = oneshot::channel();
    std::thread::Builder::new().spawn(move || {
        drop(sender.send(io::stdin().read_line(&mut String::new())));
    })?;
    entered.await??;
    Ok(())
}
