//! The `pontoon store` commands that read or write the store's files on this server.

use std::path::Path;

use anyhow::Context;
use pontoon_backup::{FormerManagers, Restore};
use pontoon_client::cli::admin::SnapshotRestore;
use pontoon_client::cli::{ClusterChoice, Question};
use pontoon_client::command::admin::store::{self, print_snapshot, verdict};
use pontoon_client::service_manager::ServiceManager;
use pontoon_daemon::dialects;
use pontoon_machine::with_data_dir;
use serde_json::Value;

use super::cluster::RETURN_ADVICE;
use super::daemon::host_name;
use crate::cli::{Global, OutputFormat};
use crate::client::DaemonClient;
use crate::output::{self, UsageError, text};

/// `pontoon store snapshot save`. Unlike the small client, this binary can read the file back.
pub(super) async fn save(
    global: &Global,
    cluster: &ClusterChoice,
    file: &Path,
) -> anyhow::Result<()> {
    let client = DaemonClient::choose(global, cluster).await?;
    match store::save(&client, global.output, file, Some(inspect)).await {
        Ok(()) => Ok(()),
        Err(error) => Err(client.explain_old_manager(error).await),
    }
}

fn inspect(file: &Path) -> anyhow::Result<Value> {
    Ok(pontoon_backup::inspect(file)?)
}

/// `pontoon store snapshot status`.
pub(super) async fn status(output: OutputFormat, file: &Path) -> anyhow::Result<()> {
    let file = file.to_owned();
    let spinner = output::spinner("reading the snapshot …");
    let snapshot = blocking(move || pontoon_backup::inspect(&file)).await?;
    drop(spinner);
    print_snapshot(output, &snapshot)
}

/// Runs blocking work outside of the runtime's worker threads.
async fn blocking<T: Send + 'static, E: std::error::Error + Send + Sync + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> anyhow::Result<T> {
    Ok(pontoon_blocking::spawn(work).await??)
}

/// `pontoon store snapshot restore`.
pub(super) async fn restore(global: &Global, options: &SnapshotRestore) -> anyhow::Result<()> {
    if let Some(name) = &options.node_name {
        pontoon_config::check_node_name(name).map_err(UsageError)?;
    }
    let node = options.node_name.clone().map_or_else(host_name, Ok)?;
    let plan = || Restore {
        file: options.file.clone(),
        data_dir: global.data_dir.clone(),
        node: node.clone(),
        address: options.advertise_addr,
        secrets_keys: options.secrets_keys.clone(),
        delete_secrets: options.delete_secrets,
        replace: options.replace,
    };

    // Without --replace, the directory has no state to lose.
    let confirm = options.confirm;
    if confirm.dry_run || (options.replace && confirm.wants_checks()) {
        check_restore(plan()).await?;
        let mut effect = format!(
            "This restores {} to {}, with {node} as the only manager.",
            options.file.display(),
            global.data_dir.display()
        );
        if options.replace {
            effect += " The current cluster state is moved aside.";
        }
        if confirm.ask(global.output, &Question::undoable(effect))?.is_dry_run() {
            return Ok(());
        }
    }
    write_state(global.output, plan()).await
}

async fn check_restore(options: Restore) -> anyhow::Result<()> {
    let _spinner = output::spinner("reading the snapshot …");
    let runtime = tokio::runtime::Handle::current();
    let check = move || {
        let check_stopped = |managers: FormerManagers| runtime.block_on(managers.check_stopped());
        with_data_dir(&options.data_dir, || {
            pontoon_backup::check_restore(&options, dialects::keys_of_node, check_stopped)
        })
    };
    Ok(blocking(check).await.context("mount the disk of the machine")??)
}

async fn write_state(output: OutputFormat, options: Restore) -> anyhow::Result<()> {
    // Print the directory, because it may come from the environment.
    output::note(&format!(
        "restoring {} to the data directory {}",
        options.file.display(),
        options.data_dir.display()
    ));
    let spinner = output::spinner("reading the snapshot and writing the state …");
    let data_dir = options.data_dir.clone();
    let runtime = tokio::runtime::Handle::current();
    let restore = move || {
        let check_stopped = |managers: FormerManagers| runtime.block_on(managers.check_stopped());
        with_data_dir(&data_dir, || {
            pontoon_backup::restore(&options, dialects::keys_of_node, check_stopped)
        })
    };
    let restored = blocking(restore).await.context("mount the disk of the machine")??;
    drop(spinner);
    let message = format!(
        "{dir} has the state of manager {node} at {address}, with {keys} keys.\nStart it with \
         `{start}`, or, without a service, with `pontoon daemon --node-name \
         {node} --data-dir {dir}`.\nThe other managers in the backup were removed. \
         {RETURN_ADVICE}\nWorkers reconnect automatically if this node uses the address of a \
         previous manager.{former}",
        start = ServiceManager::local().command("start"),
        former = former_state_note(&restored),
        dir = text(&restored["dataDir"]),
        node = text(&restored["node"]),
        address = text(&restored["address"]),
        keys = text(&restored["keys"]),
    );
    output::print_result(output, &restored, &message)
}

/// A line that says where the node's former state is now, if it had one.
pub(super) fn former_state_note(response: &Value) -> String {
    response["formerState"].as_str().map_or_else(String::new, |dir| {
        format!(
            "\nThe previous state is in {dir}. It contains the cluster's keys, so delete it once everything works."
        )
    })
}

/// `pontoon store verify --offline`: checks the files of this node.
pub(super) async fn verify_files(global: &Global) -> anyhow::Result<()> {
    let dir = global.data_dir.clone();
    let spinner = output::spinner(format!("reading the state in {} …", dir.display()));
    let report = blocking(move || with_data_dir(&dir, || pontoon_backup::verify(&dir))).await??;
    drop(spinner);
    let torn_write = match report["tornBytes"].as_u64() {
        None | Some(0) => String::new(),
        Some(bytes) => format!(
            "; the log ends with an incomplete write of {bytes} bytes, which is normal after a \
             crash. No confirmed data was lost, and the daemon will repair the log when it starts"
        ),
    };
    let message = format!(
        "{}: {} log segments with {} bytes and {} snapshots are valid{torn_write}",
        text(&report["dir"]),
        text(&report["logFiles"]),
        text(&report["logBytes"]),
        report["snapshots"].as_array().map_or(0, Vec::len),
    );
    let problems: Vec<String> =
        report["problems"].as_array().into_iter().flatten().map(text).collect();
    if problems.is_empty() || matches!(global.output, OutputFormat::Json | OutputFormat::Yaml) {
        output::print_result(global.output, &report, &message)?;
    }
    verdict(report["good"] == true, &problems)
}
