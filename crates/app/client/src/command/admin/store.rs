//! `pontoon store`: saves a snapshot, and verifies the running managers. The commands that read the
//! store's files are in the server's binary.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use http::{Method, header};
use http_body_util::BodyExt;
use indicatif::{ProgressBar, ProgressStyle};
use pontoon_admin_types::cluster::store::{
    EncryptionStatus, SNAPSHOT_CONFIRMED, SNAPSHOT_INFO, SnapshotInfo, StoreReport,
};
use pontoon_http::full;
use pontoon_units::format_size;
use serde_json::{Value, json};

use crate::cli::admin::{SnapshotCommand, StoreCommand};
use crate::cli::{ClusterChoice, OutputFormat};
use crate::client::{DaemonClient, error_for_status, request, ssh_advice};
use crate::command::new_file::NewFile;
use crate::output::{self, TextTable, or_dash, text};

/// Verifies a snapshot file, and describes it. Blocking.
pub type Inspect = fn(&Path) -> anyhow::Result<Value>;

/// Fails for a command that works on a server's files, without connecting to the cluster.
pub(super) fn refuse_offline(
    command: &StoreCommand,
    cluster: &ClusterChoice,
) -> anyhow::Result<()> {
    match command {
        StoreCommand::Snapshot(SnapshotCommand::Save { .. })
        | StoreCommand::Verify { offline: false } => Ok(()),
        StoreCommand::Snapshot(_) | StoreCommand::Verify { offline: true } => {
            Err(ssh_advice(cluster))
        }
    }
}

/// Runs a command that [`refuse_offline`] has accepted.
pub(super) async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    command: StoreCommand,
) -> anyhow::Result<()> {
    match command {
        StoreCommand::Snapshot(SnapshotCommand::Save { file }) => {
            save(client, output, &file, None).await
        }
        _ => verify_managers(client, output).await,
    }
}

/// Saves a snapshot, which gets its name once it's complete and verified. Without `inspect`, the
/// manager verifies it before the download.
///
/// # Errors
/// When the file cannot be written, or the manager has no intact snapshot.
pub async fn save(
    client: &DaemonClient,
    output: OutputFormat,
    file: &Path,
    inspect: Option<Inspect>,
) -> anyhow::Result<()> {
    if file == Path::new("-") {
        bail!(
            "cannot save to standard output, because an incomplete snapshot must be deleted; give a file name (./- for a file \
             called -)"
        );
    }
    let mut snapshot = save_to(client, NewFile::create(file)?, inspect).await?;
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
            "The Secrets in the snapshot are encrypted with the key {key}. Back up {file} from a manager too, and store it separately."
        ));
    }
}

/// Downloads a snapshot, verifies it and gives it its name. Returns its description.
async fn save_to(
    client: &DaemonClient,
    new_file: NewFile,
    inspect: Option<Inspect>,
) -> anyhow::Result<Value> {
    let partial = new_file.partial.clone();
    let action = || format!("write {}", partial.display());
    let mut out = &new_file.file;
    let spinner = output::spinner("the manager is writing a snapshot …");
    let query = if inspect.is_some() { "" } else { "?verify=true" };
    let path = format!("/pontoon/v1/store/snapshot{query}");
    let snapshot_request = request(Method::GET, &path, full(""))?;
    let response = error_for_status(client.send(snapshot_request).await?).await?;
    drop(spinner);
    let is_confirmed =
        response.headers().get(SNAPSHOT_CONFIRMED).is_some_and(|value| value == "true");
    let info = response.headers().get(SNAPSHOT_INFO).cloned();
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

    let mut snapshot = if let Some(inspect) = inspect {
        let _spinner = output::spinner("verifying the snapshot …");
        let written = partial.clone();
        tokio::task::spawn_blocking(move || inspect(&written)).await??
    } else {
        let info = info.context("the manager is too old to verify the snapshot; upgrade it")?;
        let info: SnapshotInfo = serde_json::from_slice(info.as_bytes())?;
        ensure!(out.metadata()?.len() == info.bytes, "the download is incomplete; try again");
        json!(info)
    };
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
///
/// # Errors
/// When standard output is closed.
pub fn print_snapshot(output: OutputFormat, snapshot: &Value) -> anyhow::Result<()> {
    output::print(output, snapshot, |snapshot| {
        let mut table = TextTable::new(&["FILE", "REVISION", "KEYS", "BYTES", "HASH"]);
        let names = ["file", "revision", "keys", "bytes", "hash"];
        table.row(names.iter().map(|name| text(&snapshot[*name])).collect());
        table
    })
}

/// `pontoon store verify`: has all managers check their files, and compares the hashes of their
/// states.
async fn verify_managers(client: &DaemonClient, output: OutputFormat) -> anyhow::Result<()> {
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

/// The result of a verification.
///
/// # Errors
/// Unless it is good.
pub fn verdict(is_good: bool, problems: &[String]) -> anyhow::Result<()> {
    if is_good {
        return Ok(());
    }
    bail!(
        "the verification found problems:\n  {}\nTo recover, see docs/reference/data-directory.md",
        problems.join("\n  ")
    )
}
