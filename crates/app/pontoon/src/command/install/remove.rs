//! `pontoon uninstall`: leaves the cluster and removes the installation.

use std::path::Path;

use anyhow::{Context, bail};
use clap::Parser;
use pontoon_admin_types::cluster::membership::LeaveParameters;
use pontoon_admin_types::cluster::nodes::NodeList;
use pontoon_admin_types::cluster::status::Status;
use pontoon_client::cli::Question;
use pontoon_client::service_manager::ServiceManager;
use pontoon_config::DaemonConfig;
use pontoon_daemon::daemon::Daemon;
use pontoon_machine::has_local_machines;
use serde_json::json;

use super::disk::{remove_dir, remove_file};
use super::files::Layout;
use super::settings::EnvironmentFile;
use super::{require_root, service, units};
use crate::cli::{self, Cli, CliCommand, Global, OutputFormat};
use crate::client::DaemonClient;
use crate::command::upgrade::get_with_timeout;
use crate::command::{cluster, daemon, firewall};
use crate::output::{self, note};

/// Removes the installation, and with `purge` also the node's data.
///
/// # Errors
/// When the cluster would lose its quorum without this node, unless forced, or when a file cannot
/// be removed. It can be repeated.
pub(crate) async fn uninstall(global: &Global, options: &cli::Uninstall) -> anyhow::Result<()> {
    let root = options.root.clone().unwrap_or_else(|| "/".into());
    let Some(layout) = Layout::installed(&root)? else {
        let file = match ServiceManager::of(&root) {
            ServiceManager::Systemd => units::DAEMON,
            ServiceManager::OpenRc => "a generated /etc/init.d/pontoon",
        };
        bail!("Pontoon is not installed as a service here: {file} not found");
    };
    if options.root.is_some() {
        let effect = format!("This removes Pontoon's files from {}.", root.display());
        if options.confirm.ask(global.output, &Question::undoable(effect))?.is_dry_run() {
            return Ok(());
        }
        remove_installed(&layout)?;
        let message = format!("removed Pontoon from {}", root.display());
        return output::print_result(global.output, &json!({ "removed": true }), &message);
    }
    require_root()?;
    let settings = EnvironmentFile::read(&layout)?;
    let config = config(&settings)?;
    let machines = config.data_dir.join("machines");
    // Without the binary, local machines could not be stopped any more.
    if has_local_machines(&machines).context("look for local machines")? {
        bail!(
            "there are local machines in {}: run `pontoon machine rm --all` first",
            machines.display()
        );
    }
    let client = DaemonClient::new(&config.run_dir);
    let question = question(&client, &config.data_dir, options).await?;
    if options.confirm.ask(global.output, &question)?.is_dry_run() {
        return Ok(());
    }

    let _install_lock = layout.lock()?;
    let is_up = client.is_up().await;
    let kept_cluster = if is_up { leave(&client, options).await? } else { None };
    if let Some(service) = service::running() {
        service.disable()?;
    }
    // After a regular leave, the daemon has already done this.
    Daemon::clear(&config).await.context("clean up this node")?;
    match firewall::remove_added(&config.data_dir) {
        Ok(0) => {}
        Ok(removed) => note(&format!("Removed {}.", firewall::count(removed))),
        Err(error) => note(&format!("warning: {error:#}")),
    }
    if let Err(why) = pontoon_container::apparmor::unload() {
        note(&format!("The AppArmor profile stays until the next boot: {why}"));
    }
    let kept = match (kept_cluster, config.membership_file().exists()) {
        (Some(cluster), _) => RemainingData::Cluster(cluster),
        (None, true) => RemainingData::Membership,
        (None, false) => RemainingData::Images,
    };
    remove_dir(&config.run_dir)?;
    if options.purge {
        remove_dir(&config.data_dir)?;
    }
    // Remove these last, because a repeated run needs them to find the installation and its data.
    if !layout.is_packaged() {
        remove_installed(&layout)?;
    } else if options.purge {
        remove_file(&layout.settings())?;
    }
    if let Some(service) = service::running() {
        service.clean_up(&layout)?;
    }
    report(global.output, &layout, &config.data_dir, options.purge, &kept)
}

/// What remains in the data directory.
enum RemainingData {
    Images,
    /// The state of the cluster with this ID, of which this was the only node.
    Cluster(String),
    /// The membership in a cluster that could not be notified, because the daemon was not running.
    Membership,
}

/// Removes the installed files. The daemon's options go first, because a repeated run needs the
/// unit to find them.
fn remove_installed(layout: &Layout) -> anyhow::Result<()> {
    remove_file(&layout.settings())?;
    layout.remove()
}

/// Fails if someone will read the question, and the cluster wouldn't let this node leave.
async fn question(
    client: &DaemonClient,
    data_dir: &Path,
    options: &cli::Uninstall,
) -> anyhow::Result<Question> {
    let needs_check = options.confirm.wants_checks() && !options.force && client.is_up().await;
    if needs_check && matches!(departure(client, options).await?, Some(Departure::Leave)) {
        let body = json!(LeaveParameters { force: false });
        let checked = cluster::check(client, "leave", &body, options.confirm).await;
        checked.context("can't leave the cluster. Use --force to uninstall anyway")?;
    }

    let dir = data_dir.display();
    let data = match options.purge {
        true => format!("It permanently deletes {dir}, including all volumes on this node."),
        false => format!("The data in {dir} is kept."),
    };
    // In a script, --purge is the consent to the only part that can't be undone.
    Ok(Question::undoable(format!(
        "This stops this node's pods, and removes Pontoon from this server. {data}"
    )))
}

enum Departure {
    Leave,
    /// This is the only node of the cluster with this ID. Leaving would delete the cluster's state.
    Keep(String),
}

/// `None` if there is no cluster to tell.
async fn departure(
    client: &DaemonClient,
    options: &cli::Uninstall,
) -> anyhow::Result<Option<Departure>> {
    let status: Status = match get_with_timeout(client, "/pontoon/v1/status").await {
        Err(error) if options.force => {
            note(&format!("Stopping the daemon anyway: {error:#}"));
            return Ok(None);
        }
        status => status.context(
            "get this node's status; nothing was removed yet. Use --force to uninstall anyway",
        )?,
    };
    let Some(cluster) = status.cluster.as_deref() else { return Ok(None) };
    let is_only_manager = status.role.as_deref() == Some("manager")
        && status.managers.as_ref().map(Vec::len) == Some(1);
    let is_alone = is_only_manager
        && match is_only_node(client).await {
            // For example, its log is damaged. Keep the state.
            Err(_) if options.force => true,
            result => result?,
        };
    Ok(Some(if is_alone { Departure::Keep(cluster.to_owned()) } else { Departure::Leave }))
}

/// Stops the pods and leaves the cluster. Returns the ID of a single-node cluster, which is kept.
async fn leave(client: &DaemonClient, options: &cli::Uninstall) -> anyhow::Result<Option<String>> {
    let Some(departure) = departure(client, options).await? else { return Ok(None) };
    if let Departure::Keep(cluster) = departure {
        if let Err(error) = cluster::stop_pods_of(client, "this node").await {
            note(&format!("Some pods will be killed: {error:#}"));
        }
        return Ok(Some(cluster));
    }
    let spinner = output::spinner("leaving the cluster …");
    let response =
        client.post("/pontoon/v1/leave", &json!(LeaveParameters { force: options.force })).await;
    drop(spinner);
    response
        .context("leave the cluster; nothing was removed yet. Use --force to uninstall anyway")?;
    Ok(None)
}

/// Whether this node, a manager, is the only node.
async fn is_only_node(client: &DaemonClient) -> anyhow::Result<bool> {
    let nodes = client.get_as::<NodeList>("/pontoon/v1/nodes").await?;
    Ok(nodes.known.nodes.len() <= 1)
}

/// The daemon's configuration, which says what must be cleaned up.
pub(super) fn config(settings: &EnvironmentFile) -> anyhow::Result<DaemonConfig> {
    let mut arguments = vec!["pontoon".to_owned(), "daemon".to_owned()];
    arguments.extend(settings.options());
    let mut cli = Cli::try_parse_from(arguments).context("read the daemon's options")?;
    cli.global.data_dir = settings.data_dir();
    cli.global.run_dir = settings.run_dir();
    match cli.command {
        CliCommand::Daemon(options) => daemon::config(&cli.global, options),
        _ => bail!("{} does not contain daemon options", units::SETTINGS),
    }
}

/// Prints what was removed and what is kept.
fn report(
    output: OutputFormat,
    layout: &Layout,
    data_dir: &Path,
    purged: bool,
    kept: &RemainingData,
) -> anyhow::Result<()> {
    let removed_text = match (layout.is_packaged(), purged) {
        (true, true) => {
            "Pontoon no longer runs on this server; `apt purge pontoon` removes the binary."
        }
        (true, false) => {
            "Pontoon no longer runs on this server; `apt remove pontoon` removes the binary."
        }
        (false, _) => "Pontoon is removed from this server.",
    };
    let dir = data_dir.display();
    // What the user must add to `pontoon install` to use the data again.
    let option = match data_dir == Path::new(cli::DATA_DIR) || layout.is_packaged() {
        true => String::new(),
        false => format!(" --data-dir {dir}"),
    };
    let removal_advice = "This node could not leave its cluster because the daemon was not running. If the \
         cluster has other nodes, run `pontoon node rm NAME --force` on a manager.";
    let kept_text = match (purged, kept) {
        (true, RemainingData::Membership) => format!("{dir} is removed, too. {removal_advice}"),
        (true, _) => format!("{dir} is removed, too."),
        (false, RemainingData::Cluster(_)) => format!(
            "This was the only node. The cluster state and your images are still in {dir}. To \
             reuse this data, run `pontoon install{option}`. To delete it, run `rm -r {dir}`."
        ),
        (false, RemainingData::Membership) => format!(
            "{removal_advice} This node's membership data and images are still in {dir}. To reuse \
             this data, run `pontoon install{option}`. To delete it, run `rm -r {dir}`."
        ),
        (false, RemainingData::Images) => {
            format!(
                "Your images are still in {dir}. If you no longer need them, `rm -r {dir}` \
                 removes them."
            )
        }
    };
    let mut volumes = std::fs::read_dir(data_dir.join("volumes")).into_iter().flatten();
    let volumes_text = match volumes.next() {
        Some(_) => format!(" The data of PersistentVolumes is in {dir}/volumes."),
        None => String::new(),
    };
    let message = format!("{removed_text} {kept_text}{volumes_text}");
    let cluster = match kept {
        RemainingData::Cluster(cluster) => Some(cluster),
        _ => None,
    };
    let data = (!purged && data_dir.exists()).then_some(data_dir);
    output::print_result(
        output,
        &json!({ "removed": true, "data": data, "cluster": cluster }),
        &message,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn force_continues_when_the_daemon_hangs() {
        let dir = tempfile::tempdir().unwrap();
        // It accepts connections and never answers. The paused clock advances to the timeout.
        let _hanging_daemon =
            std::os::unix::net::UnixListener::bind(dir.path().join("pontoon.sock"));
        let client = DaemonClient::new(dir.path());
        let leave = async |option: &str| {
            let cli = Cli::parse_from(["pontoon", "uninstall", option]);
            let CliCommand::Uninstall(options) = cli.command else { panic!("another command") };
            leave(&client, &options).await
        };
        assert_eq!(leave("--force").await.unwrap(), None);
        let refused = format!("{:#}", leave("--purge").await.unwrap_err());
        assert!(refused.contains("--force") && refused.contains("not responding"), "{refused}");
    }
}
