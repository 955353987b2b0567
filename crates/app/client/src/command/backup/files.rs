//! `pontoon backup files` and `pontoon backup get`.

use std::io::{self, IsTerminal, Write};
use std::path::Path;

use anyhow::{Context, ensure};
use http::Method;
use http_body_util::BodyExt;
use jiff::Timestamp;
use pontoon_http::full;
use pontoon_http::percent::encode;
use pontoon_units::{format_progress, format_size};
use serde_json::{Value, json};

use crate::cli::{OutputFormat, SavedVolumeOptions};
use crate::client::{DaemonClient, error_for_status, request};
use crate::command::new_file::NewFile;
use crate::command::transfer::TO_FILE;
use crate::output::{self, Stdout, TextTable, text};

/// `pontoon backup files`.
pub(super) async fn list(
    client: &DaemonClient,
    output: OutputFormat,
    volume: &SavedVolumeOptions,
    path: &str,
) -> anyhow::Result<()> {
    output::print(output, &look_up(client, volume, path).await?, |listed| {
        output::note(&format!("in {}:", origin(listed)));
        let mut table = TextTable::new(&["MODE", "OWNER", "SIZE", "MODIFIED (UTC)", "NAME"]);
        for file in listed["files"].as_array().into_iter().flatten() {
            table.row(vec![
                format!("{:04o}", file["mode"].as_u64().unwrap_or(0)),
                format!("{}:{}", file["uid"], file["gid"]),
                file["bytes"].as_u64().map_or_else(|| "-".to_owned(), format_size),
                time(&file["modified"]),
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
    volume: &SavedVolumeOptions,
    path: &str,
    file: Option<&Path>,
    tar: bool,
) -> anyhow::Result<()> {
    ensure!(
        file.is_some() || !io::stdout().is_terminal(),
        "refusing to write a file to the terminal; add {TO_FILE}"
    );
    let new_file = file.map(NewFile::create).transpose()?;
    let listed = look_up(client, volume, path).await?;
    let kind = text(&listed["kind"]);
    ensure!(tar || kind == "file", "{path} is a {kind}; add --tar to get it as an archive");

    // By its ID, because a newer backup may have ended meanwhile.
    let url = url(if tar { "archive" } else { "file" }, volume, &text(&listed["backup"]), path);
    let total = listed["files"][0]["bytes"].as_u64().filter(|_| !tar);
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
        json!({"backup": listed["backup"], "time": listed["time"], "file": file, "bytes": bytes});
    output::print_result(output, &result, &message)
}

fn url(action: &str, volume: &SavedVolumeOptions, moment: &str, path: &str) -> String {
    let (namespace, name) = (encode(&volume.namespace), encode(&volume.volume));
    let (moment, path) = (encode(moment), encode(path));
    format!(
        "/pontoon/v1/backups/{action}?namespace={namespace}&volume={name}&time={moment}&path={path}"
    )
}

async fn look_up(
    client: &DaemonClient,
    volume: &SavedVolumeOptions,
    path: &str,
) -> anyhow::Result<Value> {
    let _spinner = output::spinner("reading the backup");
    client.get(&url("files", volume, &volume.time.to_string(), path)).await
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
            "the download is incomplete; the manager's log has the cause, and `pontoon backup check --read-data` looks for damage",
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

fn origin(listed: &Value) -> String {
    format!("the backup {} of {} UTC", text(&listed["backup"]), time(&listed["time"]))
}

fn time(value: &Value) -> String {
    text(value).parse::<Timestamp>().unwrap_or_default().strftime("%F %T").to_string()
}

fn name(file: &Value) -> String {
    let name = text(&file["name"]);
    match text(&file["kind"]).as_str() {
        "file" if file["damaged"] == true => format!("{name} (damaged)"),
        "file" => name,
        "directory" => format!("{name}/"),
        "symlink" => format!("{name} -> {}", text(&file["target"])),
        kind => format!("{name} ({kind})"),
    }
}
