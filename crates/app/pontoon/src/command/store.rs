//! `pontoon store`: snapshots and verification.

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use http::{Method, header};
use http_body_util::BodyExt;
use indicatif::{ProgressBar, ProgressStyle};
use pontoon_admin_types::cluster::store::{EncryptionStatus, StoreReport};
use pontoon_backup::{CONFIRMED, FormerManagers, Restore};
use pontoon_client::service_manager::ServiceManager;
use pontoon_daemon::dialects;
use pontoon_http::full;
use pontoon_machine::with_data_dir;
use pontoon_units::format_size;
use serde_json::{Value, json};

use super::cluster::RETURN_ADVICE;
use super::daemon::host_name;
use super::new_file::NewFile;
use crate::cli::{Global, OutputFormat, SnapshotCommand, StoreCommand};
use crate::client::{DaemonClient, error_for_status, request};
use crate::output::{self, TextTable, or_dash, text};

/// Runs a `pontoon store` command.
///
/// # Errors
/// When a file cannot be read or written, a manager does not answer, or the verification fails.
pub(super) async fn run(
    global: &Global,
    client: &DaemonClient,
    command: StoreCommand,
) -> anyhow::Result<ExitCode> {
    let output = global.output;
    match command {
        StoreCommand::Snapshot(SnapshotCommand::Save { file }) => {
            save(client, output, &file).await?
        }
        StoreCommand::Snapshot(SnapshotCommand::Status { file }) => {
            let spinner = output::spinner("reading the snapshot …");
            let snapshot = blocking(move || pontoon_backup::inspect(&file)).await?;
            drop(spinner);
            print_snapshot(output, &snapshot)?;
        }
        StoreCommand::Snapshot(SnapshotCommand::Restore {
            file,
            node_name,
            advertise_addr: address,
            secrets_keys,
            delete_secrets,
            replace,
        }) => {
            let node = node_name.map_or_else(host_name, Ok)?;
            let data_dir = global.data_dir.clone();
            let options =
                Restore { file, data_dir, node, address, secrets_keys, delete_secrets, replace };
            restore(output, options).await?;
        }
        StoreCommand::Verify { offline: true } => return verify_files(global).await,
        StoreCommand::Verify { offline: false } => return verify_managers(client, output).await,
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs blocking work outside of the runtime's worker threads.
async fn blocking<T: Send + 'static, E: std::error::Error + Send + Sync + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> anyhow::Result<T> {
    Ok(tokio::task::spawn_blocking(work).await??)
}

/// Saves a snapshot to a temporary file, verifies it and then renames it.
async fn save(client: &DaemonClient, output: OutputFormat, file: &Path) -> anyhow::Result<()> {
    if file == Path::new("-") {
        bail!(
            "cannot save to standard output, because the snapshot is read back to verify it; give a file name (./- for a file \
             called -)"
        );
    }
    let mut snapshot = save_to(client, NewFile::create(file)?).await?;
    snapshot["file"] = json!(file.display().to_string());
    print_snapshot(output, &snapshot)?;
    remind_of_key(client).await;
    Ok(())
}

/// If Secrets are encrypted, says which file a restore needs beside the snapshot.
async fn remind_of_key(client: &DaemonClient) {
    let status =
        client.get_as::<EncryptionStatus>("/pontoon/v1/encryption").await.unwrap_or_default();
    if let Some(key) = &status.known.current {
        let file = status.known.file.display();
        output::note(&format!(
            "The Secrets in the snapshot are encrypted with the key {key}. Back up {file} too, and store it separately."
        ));
    }
}

/// Downloads a snapshot, verifies it and gives it its name. Returns its description.
async fn save_to(client: &DaemonClient, new_file: NewFile) -> anyhow::Result<Value> {
    let partial = new_file.partial.clone();
    let action = || format!("write {}", partial.display());
    let mut out = &new_file.file;
    let spinner = output::spinner("the manager is writing a snapshot …");
    let snapshot_request = request(Method::GET, "/pontoon/v1/store/snapshot", full(""))?;
    let response = error_for_status(client.send(snapshot_request).await?).await?;
    drop(spinner);
    let is_confirmed = response.headers().get(CONFIRMED).is_some_and(|value| value == "true");
    let length = response.headers().get(header::CONTENT_LENGTH);
    let length = length.and_then(|length| length.to_str().ok()?.parse().ok());
    let bar = bytes_bar(length);
    let mut body = response.into_body();
    while let Some(frame) = body.frame().await {
        let frame = frame.context("read the snapshot from the daemon")?;
        if let Some(chunk) = frame.data_ref() {
            out.write_all(chunk).with_context(action)?;
            bar.inc(chunk.len() as u64);
        }
    }
    out.sync_all().with_context(action)?;
    bar.finish_and_clear();
    let spinner = output::spinner("verifying the snapshot …");
    let written = partial.clone();
    let mut snapshot = blocking(move || pontoon_backup::inspect(&written)).await?;
    drop(spinner);
    new_file.finish()?;
    if !is_confirmed {
        snapshot["warning"] = json!(
            "the snapshot may lack recent writes, because no quorum (majority of managers) \
             confirmed that it is up to date"
        );
    }
    Ok(snapshot)
}

/// A progress bar for a download, or a spinner if its length is unknown.
fn bytes_bar(length: Option<u64>) -> ProgressBar {
    let bar = length.map_or_else(ProgressBar::new_spinner, ProgressBar::new);
    let template = "{bar:30} {bytes} of {total_bytes}, {bytes_per_sec}";
    if let (Some(_), Ok(style)) = (length, ProgressStyle::with_template(template)) {
        bar.set_style(style);
    }
    bar.enable_steady_tick(Duration::from_millis(100));
    bar
}

/// Prints the description of a snapshot.
fn print_snapshot(output: OutputFormat, snapshot: &Value) -> anyhow::Result<()> {
    output::print(output, snapshot, |snapshot| {
        let mut table = TextTable::new(&["FILE", "REVISION", "KEYS", "BYTES", "HASH"]);
        let names = ["file", "revision", "keys", "bytes", "hash"];
        table.row(names.iter().map(|name| text(&snapshot[*name])).collect());
        table
    })
}

/// `pontoon store snapshot restore`.
async fn restore(output: OutputFormat, options: Restore) -> anyhow::Result<()> {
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
async fn verify_files(global: &Global) -> anyhow::Result<ExitCode> {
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

/// `pontoon store verify`: has all managers check their files, and compares the hashes of their
/// states.
async fn verify_managers(client: &DaemonClient, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let spinner = output::spinner("the managers are verifying their copies of the cluster state …");
    let report = client.get_as::<StoreReport>("/pontoon/v1/store/verify").await?;
    drop(spinner);
    let managers = &report.known.managers;
    output::print(output, report.document(), |_| {
        // SINCE is the revision to which the state was compacted.
        let headings = ["MANAGER", "LOG", "SNAPSHOTS", "REVISION", "SINCE", "HASH", "PROBLEMS"];
        let mut table = TextTable::new(&headings);
        for manager in managers {
            table.row(vec![
                manager.name.clone(),
                or_dash(manager.log_bytes.map(format_size)),
                or_dash(manager.snapshot_bytes.map(format_size)),
                or_dash(manager.revision),
                or_dash(manager.compact_revision),
                or_dash(manager.hash.as_ref()),
                manager.problems.len().to_string(),
            ]);
        }
        table
    })?;
    let mut problems = Vec::new();
    for manager in managers {
        let name = &manager.name;
        problems.extend(manager.problems.iter().map(|problem| format!("{name}: {problem}")));
    }
    if !report.known.copies_agree {
        problems.push(
            "the managers' copies of the cluster state differ. Find the manager whose HASH \
             differs from the majority, run `pontoon leave` there, and rejoin it"
                .to_owned(),
        );
    }
    verdict(report.known.good, &problems)
}

/// Returns success, or an error with the problems.
fn verdict(is_good: bool, problems: &[String]) -> anyhow::Result<ExitCode> {
    if is_good {
        return Ok(ExitCode::SUCCESS);
    }
    bail!(
        "the verification found problems:\n  {}\nTo recover, see docs/reference/data-directory.md",
        problems.join("\n  ")
    )
}
