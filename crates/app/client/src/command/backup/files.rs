//! `pontoon backup files` and `pontoon backup get`.

use std::io::{self, IsTerminal, Write};
use std::path::Path;

use anyhow::{Context, ensure};
use http::Method;
use http_body_util::BodyExt;
use pontoon_admin_types::data::backups::{FileEntry, FileList};
use pontoon_backup_types::moment::Moment;
use pontoon_http::full;
use pontoon_http::percent::encode;
use pontoon_units::{format_progress, format_size};
use serde_json::json;

use crate::cli::{OutputFormat, PastTime, SavedVolumeOptions, StackChoice};
use crate::client::{DaemonClient, Whole, error_for_status, request};
use crate::command::new_file::NewFile;
use crate::command::transfer::TO_FILE;
use crate::command::volume::cells::{cell, size};
use crate::command::volume::choice::{ChosenVolume, Lookup};
use crate::output::{self, Stdout, TextTable};

/// `pontoon backup files`.
pub(super) async fn list(
    client: &DaemonClient,
    output: OutputFormat,
    (saved, choice): (&SavedVolumeOptions, &StackChoice),
    path: &str,
) -> anyhow::Result<()> {
    let moment = saved.time.resolve()?;
    let volume = ChosenVolume::choose(client, choice, &saved.volume, Lookup::Backups).await?;
    let response = look_up(&volume, &moment, path).await?;
    let listed = &response.known;
    output::print(output, response.document(), |_| {
        output::note(&format!("in {}:", origin(listed)));
        let mut table = TextTable::new(&["MODE", "OWNER", "SIZE", "MODIFIED", "NAME"]);
        for file in &listed.files {
            table.row(vec![
                format!("{:04o}", file.mode),
                format!("{}:{}", file.uid, file.gid),
                size(file.bytes),
                PastTime::format(file.modified),
                name(file),
            ]);
        }
        table
    })
}

/// `pontoon backup get`.
pub(super) async fn get(
    client: &DaemonClient,
    output: OutputFormat,
    (saved, choice): (&SavedVolumeOptions, &StackChoice),
    path: &str,
    file: Option<&Path>,
    tar: bool,
) -> anyhow::Result<()> {
    ensure!(
        file.is_some() || !io::stdout().is_terminal(),
        "refusing to write a file to the terminal; add {TO_FILE}"
    );
    let moment = saved.time.resolve()?;
    let volume = &ChosenVolume::choose(client, choice, &saved.volume, Lookup::Backups).await?;
    let new_file = file.map(NewFile::create).transpose()?;
    let listed = look_up(volume, &moment, path).await?.known;
    let kind = &listed.kind;
    ensure!(tar || kind == "file", "{path} is a {kind}; add --tar to get it as an archive");

    // By its ID, because a newer backup may have ended meanwhile.
    let url = url(if tar { "archive" } else { "file" }, volume, &listed.backup, path);
    let total = listed.files.first().and_then(|file| file.bytes).filter(|_| !tar);
    let Some((new_file, file)) = new_file.zip(file) else {
        download(client, &url, total, &mut Stdout).await?;
        output::note(&format!("got {path} from {}", origin(&listed)));
        return Ok(());
    };
    let bytes = download(client, &url, total, &mut &new_file.file).await?;
    new_file.finish()?;

    let (file, size) = (file.display().to_string(), format_size(bytes));
    let message = format!("saved {path} from {} to {file}: {size}", origin(&listed));
    let result =
        json!({"backup": listed.backup, "time": listed.time, "file": file, "bytes": bytes});
    output::print_result(output, &result, &message)
}

fn url(action: &str, volume: &ChosenVolume<'_>, moment: &str, path: &str) -> String {
    let (namespace, name) = (encode(&volume.namespace), encode(&volume.name));
    let (moment, path) = (encode(moment), encode(path));
    format!(
        "/pontoon/v1/backups/{action}?namespace={namespace}&volume={name}&time={moment}&path={path}"
    )
}

async fn look_up(
    volume: &ChosenVolume<'_>,
    time: &Moment,
    path: &str,
) -> anyhow::Result<Whole<FileList>> {
    let _spinner = output::spinner("reading the backup");
    volume.client.get_as(&url("files", volume, &time.to_string(), path)).await
}

/// Returns the number of bytes.
async fn download(
    client: &DaemonClient,
    url: &str,
    total: Option<u64>,
    out: &mut impl Write,
) -> anyhow::Result<u64> {
    let spinner = output::spinner("downloading");
    let response = client.send(request(Method::GET, url, full(""))?).await?;
    let (mut body, mut bytes) = (error_for_status(response).await?.into_body(), 0);

    while let Some(frame) = body.frame().await {
        let frame = frame.context(
            "the download is incomplete; check the manager's log for the cause, or run `pontoon backup check --read-data` to look for damaged data",
        )?;
        if let Ok(data) = frame.into_data() {
            out.write_all(&data)?;
            bytes += data.len() as u64;
            spinner.set_message(format!("downloading, {}", format_progress(bytes, total)));
        }
    }
    out.flush()?;
    Ok(bytes)
}

fn origin(listed: &FileList) -> String {
    format!("the backup {} of {}", listed.backup, PastTime::format(listed.time))
}

fn name(file: &FileEntry) -> String {
    let name = file.name.clone();
    match file.kind.as_str() {
        "file" if file.damaged => format!("{name} (damaged)"),
        "file" => name,
        "directory" => format!("{name}/"),
        "symlink" => format!("{name} -> {}", cell(file.target.as_ref())),
        kind => format!("{name} ({kind})"),
    }
}
