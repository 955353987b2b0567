//! `pontoon audit` on a server: prints this node's audit log, even if its daemon is down.

use anyhow::bail;
use pontoon_admin_types::cluster::audit::AuditLine;
use pontoon_admin_types::cluster::status::Status;
use pontoon_client::cli::admin::AuditOptions;
use pontoon_client::command::admin::audit::{filter, print_event, print_headings};
use pontoon_config::audit_log_in;

use crate::cli::Global;
use crate::client::DaemonClient;

/// Prints the log with its rotated files, the oldest line first.
///
/// # Errors
/// When there is no log, or it cannot be read.
pub(super) async fn run(
    global: &Global,
    client: &DaemonClient,
    options: &AuditOptions,
) -> anyhow::Result<()> {
    let status = client.get_as::<Status>("/pontoon/v1/status").await.unwrap_or_default().known;
    // The file is the daemon's option. Without a daemon, try the default.
    let file = status.audit_log.get().cloned().unwrap_or_else(|| audit_log_in(&global.data_dir));
    let mut log = pontoon_admin::audit::read(String::new(), Some(file), filter(options));

    let mut has_headings = false;
    while let Some(line) = log.recv().await {
        if let AuditLine::Gap { error, .. } = &line {
            bail!("{error}");
        }
        if !std::mem::replace(&mut has_headings, true) {
            print_headings(global.output, None)?;
        }
        if let AuditLine::Event { event, .. } = line {
            print_event(global.output, None, event)?;
        }
    }
    Ok(())
}
