//! `pontoon upgrade`: replaces the binary and restarts the daemon, with an automatic rollback.
//! Pods keep running.

mod compatible;
mod rolling;

use std::collections::BTreeMap;
use std::env::consts::ARCH;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail};
use pontoon_admin_types::cluster::status::Status;
use pontoon_config::PROTOCOL;
use pontoon_daemon::daemon::set_umask;
use pontoon_network::AdmissionGuard;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::install::{EnvironmentFile, Layout, copy_binary, require_root, service};
use crate::binaries::Binaries;
use crate::cli::{self, Global};
use crate::client::DaemonClient;
use crate::output::{self, note};

/// The interval of health checks of the new daemon.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The number of health checks before a rollback.
const CHECKS_MAX: u32 = 240;
/// The timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const NO_SERVICE_MANAGER: &str = "this server does not run systemd or OpenRC, so `upgrade` can't \
     restart the daemon. Run `./pontoon install --no-start` with the new binary, and restart the \
     daemon yourself";

/// Upgrades this node, or all nodes one by one.
///
/// # Errors
/// When the file is not a Pontoon executable for this server, or a node is not healthy with it.
pub(super) async fn run(global: &Global, options: &cli::Upgrade) -> anyhow::Result<()> {
    require_root()?;
    set_umask();
    let Some(layout) = Layout::installed(Path::new("/"))? else {
        bail!(
            "Pontoon is not installed as a service here; run `./pontoon install` with the new binary instead"
        );
    };
    if layout.is_packaged() {
        bail!(
            "Pontoon was installed from a package, so upgrade it with dnf or `apt install \
         ./pontoon_VERSION_ARCH.deb`. To roll back with apt, add --allow-downgrades"
        );
    }
    service::running().context(NO_SERVICE_MANAGER)?;
    let _install_lock = layout.lock()?;
    // An earlier upgrade may have been interrupted.
    layout.finish_upgrade(&layout.current_binary()?)?;
    let next = StagedBinary(layout.versions_dir().join("next"));
    let binaries = Binaries::read(&binaries_to_install(&layout, options)?)?;
    let own =
        binaries.find(ARCH).with_context(|| format!("this server needs a binary for {ARCH}"))?;
    copy_binary(own, &next.0)?;
    let version = version_of(&next.0).context("run the new binary on this server")?;
    let settings = EnvironmentFile::read(&layout)?;
    let client = DaemonClient::new(&settings.run_dir());
    let status = match get_with_timeout(&client, "/pontoon/v1/status").await {
        // A broken daemon may be the reason for the rollback. Then there is nothing to compare
        // with.
        Err(_) if options.rollback && !options.all => Status::default(),
        status => status.context(
            "get this node's status; if its daemon does not run, use `install` instead of `upgrade`",
        )?,
    };
    compatible::check(&next.0, &version, &settings, &status)?;
    let this_node = status.node.as_deref().unwrap_or("this node").to_owned();
    let (nodes, foreign) = match options.all {
        true => rolling::plan(&client, &binaries).await?,
        false => (vec![this_node.clone()], BTreeMap::new()),
    };
    for (upgraded_count, node) in nodes.iter().enumerate() {
        let spinner = output::spinner(format!("upgrading {node} to {version} …"));
        let upgraded = match *node == this_node {
            true => upgrade_this_node(&next.0, &layout, &client, &version).await,
            false => {
                rolling::upgrade_node(&client, node, foreign.get(node).unwrap_or(&next.0)).await
            }
        };
        drop(spinner);
        upgraded.with_context(|| match options.all {
            true => {
                format!(
                    "{node} is not upgraded; {upgraded_count} of {} nodes are on the new version \
                     so far",
                    nodes.len()
                )
            }
            false => format!("{node} is not upgraded"),
        })?;
        let runs = foreign.get(node).map_or(version.clone(), |file| file.display().to_string());
        note(&format!("{node} runs {runs}"));
    }
    let advice = "`pontoon upgrade --rollback` returns to the previous version.";
    output::print_result(global.output, &json!({ "nodes": nodes, "to": version }), advice)
}

/// The executables to install: the given files or, with `--rollback`, the one that was kept.
fn binaries_to_install(layout: &Layout, options: &cli::Upgrade) -> anyhow::Result<Vec<PathBuf>> {
    if !options.rollback {
        return Ok(options.files.clone());
    }
    let previous = layout.rollback_binary();
    if !previous.exists() {
        bail!(
            "there is no previous version to roll back to: no saved binary was found at {}",
            previous.display()
        );
    }
    Ok(vec![previous])
}

/// A temporary copy of the new binary, removed when dropped.
struct StagedBinary(PathBuf);

impl Drop for StagedBinary {
    fn drop(&mut self) {
        drop(fs::remove_file(&self.0));
    }
}

/// Upgrades this node, and rolls back if it is less healthy than before.
async fn upgrade_this_node(
    next: &Path,
    layout: &Layout,
    client: &DaemonClient,
    version: &str,
) -> anyhow::Result<()> {
    let before = diagnosed_status(client).await;
    let replaced = layout.replaced_binary();
    copy_binary(&layout.current_binary()?, &replaced)?;
    let Err(error) = install_and_restart(next, layout, client, &before, Some(version)).await else {
        remove_unknown_firewall_copy(client).await;
        return layout.finish_upgrade(next);
    };
    note(&format!("rolling back: {error:#}"));
    let any_version = None;
    let rollback = install_and_restart(&replaced, layout, client, &before, any_version).await;
    rollback.context("roll back")?;
    fs::remove_file(&replaced)?;
    Err(error.context("rolled back to the old binary"))
}

/// After a rollback, nothing would keep the kernel's copy of the host's firewall up to date.
async fn remove_unknown_firewall_copy(client: &DaemonClient) {
    let status: Status = get_with_timeout(client, "/pontoon/v1/status").await.unwrap_or_default();
    if status.protocol.is_some_and(|protocol| protocol < PROTOCOL)
        && let Err(error) = AdmissionGuard::remove_tables("pontoon-firewall")
    {
        note(&format!("warning: {error}; delete it with `nft`"));
    }
}

/// The version of a Pontoon executable.
fn version_of(binary: &Path) -> anyhow::Result<String> {
    let out = Command::new(binary).arg("--version").output()?;
    let stdout = String::from_utf8_lossy(&out.stdout);
    match stdout.trim().strip_prefix("pontoon ") {
        Some(version) if out.status.success() => Ok(version.to_owned()),
        _ => bail!("it is not a Pontoon executable"),
    }
}

/// Installs a binary, restarts the daemon, and waits until its daemon has this version (`None`
/// accepts any) and the node is as healthy as before. `before` is its status before the upgrade.
async fn install_and_restart(
    binary: &Path,
    layout: &Layout,
    client: &DaemonClient,
    before: &Status,
    version: Option<&str>,
) -> anyhow::Result<()> {
    let out = Command::new(binary)
        .args(["install", "--no-start", "--prefix"])
        .arg(layout.prefix())
        // Variables such as PONTOON_MAX_PODS would replace the saved options.
        .env_clear()
        .output()
        .context("run the new binary")?;
    if !out.status.success() {
        bail!(
            "the new binary cannot install itself: {}",
            String::from_utf8_lossy(&out.stderr).trim()
        );
    }
    let run_dir = EnvironmentFile::read(layout)?.run_dir();
    service::running().context(NO_SERVICE_MANAGER)?.restart(&run_dir)?;
    let mut tick = tokio::time::interval(CHECK_INTERVAL);
    let mut problem = String::new();
    for _ in 0..CHECKS_MAX {
        tick.tick().await;
        problem = match get_with_timeout(client, "/pontoon/v1/status").await {
            Ok(now) => match new_problem(before, &now, version) {
                None => return Ok(()),
                Some(new_problem) => new_problem,
            },
            Err(error) => format!("{error:#}"),
        };
    }
    let waited = CHECK_INTERVAL * CHECKS_MAX;
    bail!("the node is not healthy after {} s: {problem}", waited.as_secs())
}

/// The status, once a manager knows the cluster's problems; empty if the daemon is not responding.
async fn diagnosed_status(client: &DaemonClient) -> Status {
    let mut status = Status::default();
    for _ in 0..CHECKS_MAX {
        status = get_with_timeout(client, "/pontoon/v1/status").await.unwrap_or_default();
        if status.diagnosed != Some(false) || status.problem.is_some() {
            break;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    status
}

/// Sends a GET request to the daemon, with a timeout in case it hangs.
///
/// # Errors
/// When it does not answer in time, or returns an error.
pub(super) async fn get_with_timeout<T: DeserializeOwned>(
    client: &DaemonClient,
    path: &str,
) -> anyhow::Result<T> {
    let response = tokio::time::timeout(REQUEST_TIMEOUT, client.get(path)).await;
    let response = response.context("the daemon is not responding")??;
    T::deserialize(&response).context("read the daemon's response")
}

/// The first health problem in the status `now` that did not exist in the status `before`.
fn new_problem(before: &Status, now: &Status, version: Option<&str>) -> Option<String> {
    if version.is_some_and(|version| now.version != version) {
        return Some(format!("the daemon still has version {}", now.version));
    }
    if before.cluster.is_some() && now.cluster != before.cluster {
        return Some("the node has not rejoined its cluster".to_owned());
    }
    if now.leader.as_deref() == Some("none") {
        return Some("the node has no leader".to_owned());
    }
    if now.ready.get() == Some(&false) && before.ready.get() != Some(&false) {
        return Some(now.waits_for.as_deref().unwrap_or_default().join("; "));
    }
    if now.diagnosed == Some(false) && before.diagnosed != Some(false) {
        return Some("the manager has not checked the cluster's health yet".to_owned());
    }
    own_problem(now).filter(|_| own_problem(before).is_none()).map(str::to_owned)
}

/// The problem in a status, without that of the backups: the restart itself can fail a backup.
fn own_problem(status: &Status) -> Option<&str> {
    let all = status.problem.as_deref()?;
    let backups = status.backups.as_ref().and_then(|backups| backups.problem.as_deref());
    let own = backups.and_then(|backups| all.strip_suffix(backups)).unwrap_or(all);
    Some(own.trim_end_matches("; ")).filter(|own| !own.is_empty())
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn a_node_must_be_as_healthy_as_before() {
        let before = json!({ "version": "1", "cluster": "c", "leader": "a", "problem": null });
        let before: Status = serde_json::from_value(before).unwrap();
        let with_field = |name: &str, value: Value| {
            let mut now = json!({ "version": "2", "cluster": "c", "leader": "b", "problem": null });
            now[name] = value;
            serde_json::from_value::<Status>(now).unwrap()
        };
        assert_eq!(new_problem(&before, &with_field("leader", json!("b")), Some("2")), None);
        for (name, value) in [
            ("version", json!("1")),
            ("cluster", Value::Null),
            ("leader", json!("none")),
            ("problem", json!("its log is damaged")),
            ("ready", json!(false)),
            ("diagnosed", json!(false)),
        ] {
            assert!(new_problem(&before, &with_field(name, value), Some("2")).is_some(), "{name}");
        }
        let full_disk = with_field("problem", json!("its disk is full"));
        assert_eq!(
            new_problem(&full_disk, &full_disk, None),
            None,
            "the problem is older than the upgrade"
        );
    }
}
