//! `pontoon volume`.

pub(super) mod cells;
pub(super) mod choice;
pub(super) mod confirm;
mod deleted;
pub(super) mod list;
mod replicated;
mod snapshots;

use std::io::{self, IsTerminal};
use std::path::Path;

use anyhow::{Context, bail};
use http::Method;
use pontoon_admin_types::data::restores::{RestoredVolume, SkippedFile, Undo, UploadedArchive};
use pontoon_admin_types::data::volumes::{VolumePlacement, VolumeSnapshot};
use pontoon_http::full;
use pontoon_units::format_size;
use serde_json::{Value, json};

use self::cells::{age, cell};
use self::choice::{ChosenVolume, Lookup, Parameters, flag};
use self::confirm::{Consent, outline};
use self::list::ListScope;
use super::new_file::NewFile;
use super::transfer::{TO_FILE, copy_archive, upload, watch_stored};
use crate::cli::{
    BackupLoad, BackupTime, ClusterChoice, Global, OutputFormat, StackChoice, VolumeCommand,
    VolumeOptions, VolumeRestore,
};
use crate::client::{DaemonClient, error_for_status, request};
use crate::output::{self, Stdout};

/// Runs a command on the data of volumes.
///
/// # Errors
/// The daemon's error, or that a file cannot be read or written.
pub(super) async fn run(global: &Global, options: VolumeOptions) -> anyhow::Result<()> {
    let VolumeOptions { command, choice } = options;
    let (client, output) = (&DaemonClient::choose(global, &choice.cluster).await?, global.output);
    let choice = &choice;
    let find =
        async |name: String| ChosenVolume::choose(client, choice, &name, Lookup::Volumes).await;
    match command {
        VolumeCommand::Ls { all_namespaces, deleted: true, .. } => {
            let scope = ListScope::choose(client, choice, all_namespaces, "volume ls --deleted -A");
            list::deleted(&scope.await?, output).await
        }
        VolumeCommand::Ls { all_namespaces, snapshots, .. } => {
            let everything = if snapshots { "volume ls --snapshots -A" } else { "volume ls -A" };
            let scope = ListScope::choose(client, choice, all_namespaces, everything).await?;
            list::volumes(&scope, output, snapshots).await
        }
        VolumeCommand::Snapshot { volume, node, pause } => {
            let parameters = [("node", node), ("pause", pause)];
            snapshots::take(output, &find(volume).await?, choice, &parameters).await
        }
        VolumeCommand::Set { volume, snapshots, backup } => {
            snapshots::set(output, &find(volume).await?, snapshots, backup).await
        }
        VolumeCommand::Rm { volume, snapshot: Some(name), confirm, .. } => {
            snapshots::remove(Consent { confirm, output }, &find(volume).await?, name).await
        }
        VolumeCommand::Rm { volume, force, confirm, .. } => {
            deleted::remove(Consent { confirm, output }, &find(volume).await?, force).await
        }
        VolumeCommand::Undelete(options) => {
            deleted::undelete(client, output, choice, options).await
        }
        VolumeCommand::Erase(options) => deleted::erase(client, output, choice, options).await,
        VolumeCommand::Export { volume, file, pause, rate } => {
            export(output, &find(volume).await?, file.as_deref(), pause, rate).await
        }
        VolumeCommand::Restore(options) => restore(client, output, choice, options).await,
        VolumeCommand::Move { volume, node, rate } => {
            move_to(output, &find(volume).await?, node, rate).await
        }
        VolumeCommand::Replicate { volume, off, confirm } => {
            replicated::replicate(Consent { confirm, output }, &find(volume).await?, off).await
        }
        VolumeCommand::Verify { volume, repair, confirm } => {
            replicated::verify(Consent { confirm, output }, &find(volume).await?, repair).await
        }
        VolumeCommand::Promote { volume, node, accept_loss: _, confirm } => {
            replicated::promote(Consent { confirm, output }, &find(volume).await?, node).await
        }
    }
}

/// `pontoon volume move`.
async fn move_to(
    output: OutputFormat,
    volume: &ChosenVolume<'_>,
    node: String,
    rate: Option<String>,
) -> anyhow::Result<()> {
    let moved = watch_stored(volume.work("move", &[("node", Some(node)), ("rate", rate)])).await?;
    let VolumePlacement { node, from, stopped_seconds, .. } = &moved.known;
    let mut message = format!("moved the volume {volume} from {} to {node}", cell(from.as_ref()));
    if let Some(seconds) = stopped_seconds {
        message += &format!("; its pods were stopped for {seconds} s");
    }
    output::print_result(output, moved.document(), &message)
}

/// `pontoon volume export`: the node takes a snapshot first, because a download may take long.
async fn export(
    output: OutputFormat,
    volume: &ChosenVolume<'_>,
    file: Option<&Path>,
    pause: Option<String>,
    rate: Option<String>,
) -> anyhow::Result<()> {
    if file.is_none() && io::stdout().is_terminal() {
        bail!("refusing to write an archive to the terminal; add {TO_FILE}");
    }
    let new_file = file.map(NewFile::create).transpose()?;
    let response = volume.work("backup", &[("pause", pause), ("rate", rate.clone())]).await?;
    let copy: &VolumeSnapshot = &response.known;
    let source = [("node", Some(copy.node.clone())), ("copy", Some(copy.name.clone()))];
    let written = download(volume, &source, rate, new_file).await;
    // What is not removed now expires after a day.
    let removed = volume.client.post(&volume.path("remove-copy", &source), &Value::Null).await;
    written?;
    output::print_warning(response.document());
    let Some(file) = file else { return Ok(()) };
    let mut summary = json!({
        "claim": format!("{}/{}", volume.namespace, volume.name),
        "file": file.display().to_string(),
        "created": copy.created,
        "totals": copy.totals,
    });
    if let Err(error) = removed {
        let node = &copy.node;
        summary["warning"] = json!(format!(
            "could not delete the temporary snapshot on node {node}, so it will expire in a day: {error:#}"
        ));
    }
    let message = format!(
        "saved the volume {volume} to {}: {}",
        file.display(),
        format_size(copy.totals.bytes)
    );
    output::print_result(output, &summary, &message)
}

/// Writes the archive of a snapshot to a new file, or to standard output.
async fn download(
    volume: &ChosenVolume<'_>,
    source: &[(&str, Option<String>)],
    rate: Option<String>,
    new_file: Option<NewFile>,
) -> anyhow::Result<()> {
    let options: Vec<(&str, Option<String>)> =
        source.iter().cloned().chain([("rate", rate)]).collect();
    let request = request(Method::POST, &volume.path("archive", &options), full(""))?;
    let body = error_for_status(volume.client.send(request).await?).await?.into_body();
    let Some(new_file) = new_file else { return copy_archive(body, &mut Stdout).await };
    copy_archive(body, &mut &new_file.file).await?;
    new_file.finish()
}

/// `pontoon volume restore`.
async fn restore(
    client: &DaemonClient,
    output: OutputFormat,
    choice: &StackChoice,
    options: VolumeRestore,
) -> anyhow::Result<()> {
    let is_bind =
        options.overwrite || (options.volume.starts_with('/') && options.snapshot.is_none());
    let implied = (is_bind || options.new_name.is_some()).then(BackupTime::default);
    let backup = options.backup.or(implied).map(|time| time.resolve()).transpose()?;
    let lookup = if backup.is_some() { Lookup::Backups } else { Lookup::Volumes };
    let volume = ChosenVolume::choose(client, choice, &options.volume, lookup).await?;

    let restore = Restore {
        file: options.file.as_deref(),
        replaces: options.new_name.is_none() || options.overwrite,
        parameters: &[
            ("node", options.node),
            ("nodeIsOff", flag(options.node_is_off)),
            ("copy", options.snapshot),
            ("only", flag(options.only)),
            ("backup", backup.map(String::from)),
            ("as", options.new_name),
            ("overwrite", flag(options.overwrite)),
            ("skipDamaged", flag(options.skip_damaged)),
        ],
    };
    restore.run(Consent { confirm: options.confirm, output }, &volume, &choice.cluster).await
}

/// `pontoon backup load`: a restore that chooses only among dumps.
pub(super) async fn load_dump(
    client: &DaemonClient,
    output: OutputFormat,
    load: BackupLoad,
) -> anyhow::Result<()> {
    let backup = load.backup.resolve()?;
    let volume = ChosenVolume::choose(client, &load.choice, &load.volume, Lookup::Backups).await?;
    let restore = Restore {
        file: None,
        replaces: load.new_name.is_none(),
        parameters: &[
            ("backup", Some(String::from(backup))),
            ("dump", flag(true)),
            ("as", load.new_name),
        ],
    };
    restore.run(Consent { confirm: load.confirm, output }, &volume, &load.choice.cluster).await
}

struct Restore<'r> {
    /// An archive, which is uploaded to the node first.
    file: Option<&'r Path>,
    /// Whether existing data is at stake.
    replaces: bool,
    parameters: &'r Parameters<'r>,
}

impl Restore<'_> {
    async fn run(
        &self,
        consent: Consent,
        volume: &ChosenVolume<'_>,
        cluster: &ClusterChoice,
    ) -> anyhow::Result<()> {
        if let Some(file) = self.file.filter(|file| *file != Path::new("-")) {
            std::fs::metadata(file).with_context(|| format!("open {}", file.display()))?;
        }
        if self.replaces || consent.confirm.dry_run {
            let request = (if self.file.is_some() { "upload" } else { "restore" }, self.parameters);
            let outline = outline(format!("replaces the data of {volume}"));
            if consent.for_volume(volume, request, outline).await?.is_dry_run() {
                return Ok(());
            }
        }

        let response = match self.file {
            Some(file) => {
                let path = volume.path("upload", self.parameters);
                let uploaded = upload(volume.client, &path, file).await?;
                let UploadedArchive { node, operation, .. } = serde_json::from_value(uploaded)?;
                let archive = [("archive", Some(node)), ("operation", Some(operation))];
                watch_stored(volume.work("restore", &archive)).await?
            }
            None => watch_stored(volume.work("restore", self.parameters)).await?,
        };
        let restored: &RestoredVolume = &response.known;
        let undo = undo_lines(&restored.undo, cluster);
        let lines = [self.describe(volume, restored), left_out(restored), undo].concat();
        output::print_result(consent.output, response.document(), &lines)
    }

    fn describe(&self, volume: &ChosenVolume<'_>, restored: &RestoredVolume) -> String {
        let time = restored.copied.get().copied().unwrap_or_default();
        let as_of = format!("{time:.0}, which is {} old", age(time));
        let from = match (self.file, &restored.backup, restored.copy.get()) {
            (Some(file), ..) => file.display().to_string(),
            (None, Some(backup), _) => format!("backup {backup} of {as_of}"),
            (None, None, Some(name)) if restored.copied.get().is_none() => {
                format!("snapshot {name}")
            }
            (None, None, Some(name)) => format!("snapshot {name} of {as_of}"),
            (None, None, None) => format!("its WAL archive as of {as_of}"),
        };
        let node = &restored.node;
        let names = restored.names.as_ref().or(restored.claims.as_ref());
        let others = names.and_then(|names| names.get(1..)).unwrap_or_default();

        if restored.already {
            format!(
                "{volume} was restored with another volume of its pod; its data is on node {node}"
            )
        } else if let Some(path) = &restored.path {
            let former = restored.former.get();
            let former = former.map(|path| format!("; its former files are in {}", path.display()));
            format!("restored {path} on node {node} from {from}{}", former.unwrap_or_default())
        } else if let Some(created) = &restored.created {
            format!("created the volume {created} from {from}; its data is on node {node}")
        } else if others.is_empty() {
            format!("restored the volume {volume} from {from}; its data is on node {node}")
        } else {
            let others = Vec::from_iter(others.iter().map(|other| volume.beside(other))).join(", ");
            format!(
                "restored the volumes {volume} and {others} from {from}; their data is on node {node}"
            )
        }
    }
}

/// A line for each command that gets replaced data back.
fn undo_lines(undo: &[Undo], cluster: &ClusterChoice) -> String {
    let cluster = cluster.advice();
    undo.iter().map(|undo| format!("\nto undo this, run: {}{cluster}", undo.command)).collect()
}

/// A line for each damaged file that a restore has left out.
fn left_out(restored: &RestoredVolume) -> String {
    let line = |file: &SkippedFile| {
        let path = output::one_line(&file.path);
        format!("\nleft out of {}, because it is damaged: {path}", file.volume)
    };
    restored.left_out.iter().flatten().map(line).collect()
}
