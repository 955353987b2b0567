//! `pontoon volume`.

mod deleted;
mod replicated;

use std::io::{self, IsTerminal};
use std::path::Path;

use anyhow::{bail, ensure};
use http::Method;
use pontoon_http::full;
use pontoon_http::percent::encode;
use pontoon_units::format_size;
use serde_json::{Value, json};

use super::namespaces::{self, Listing};
use super::new_file::NewFile;
use super::transfer::{TO_FILE, copy_archive, upload, with_options};
use crate::cli::{
    BackupLoad, Global, NamespaceOptions, OutputFormat, VolumeCommand, VolumeOptions,
};
use crate::client::{DaemonClient, error_for_status, follow_progress, request};
use crate::output::{self, Stdout, TextTable, age, text};

/// Runs a command on the data of volumes.
///
/// # Errors
/// The daemon's error, or that a file cannot be read or written.
pub(super) async fn run(global: &Global, options: VolumeOptions) -> anyhow::Result<()> {
    let (client, output) = (&DaemonClient::choose(global, &options.cluster).await?, global.output);
    match options.command {
        VolumeCommand::Ls { scope, deleted: true, .. } => {
            deleted::list(client, output, &scope).await
        }
        VolumeCommand::Ls { scope, copies, .. } => list(client, output, &scope, copies).await,
        VolumeCommand::Rm { volume, force, namespace } => {
            deleted::remove(&VolumeClaim { client, namespace, name: volume }, force, output).await
        }
        VolumeCommand::Undelete(options) => deleted::undelete(client, output, options).await,
        VolumeCommand::Erase(options) => deleted::erase(client, output, options).await,
        VolumeCommand::Export { claim, namespace, file, pause, rate } => {
            let claim = VolumeClaim { client, namespace, name: claim };
            export(output, &claim, file.as_deref(), pause, rate).await
        }
        VolumeCommand::Restore {
            claim,
            file,
            copy,
            backup,
            new_name,
            node,
            node_is_off,
            only,
            overwrite,
            skip_damaged,
            namespace,
        } => {
            let claim = VolumeClaim { client, namespace, name: claim };
            let is_off = ("nodeIsOff", node_is_off.then(|| "true".to_owned()));
            let is_bind = overwrite || (claim.name.starts_with('/') && copy.is_none());
            let backup = backup.or((is_bind || new_name.is_some()).then(Default::default));
            let options = [
                ("node", node),
                is_off,
                ("copy", copy),
                ("only", only.then(|| "true".to_owned())),
                ("backup", backup.map(String::from)),
                ("as", new_name),
                ("overwrite", overwrite.then(|| "true".to_owned())),
                ("skipDamaged", skip_damaged.then(|| "true".to_owned())),
            ];
            restore(output, &claim, file.as_deref(), &options).await
        }
        VolumeCommand::Move { claim, node, namespace, rate } => {
            let claim = VolumeClaim { client, namespace, name: claim };
            let moved = claim.work("move", &[("node", Some(node)), ("rate", rate)]).await?;
            let message = format!(
                "moved the volume of {claim} from {} to {}; its pods were stopped for {} s",
                text(&moved["from"]),
                text(&moved["node"]),
                text(&moved["stoppedSeconds"])
            );
            output::print_result(output, &moved, &message)
        }
        VolumeCommand::Replicate { claim, off } => {
            let claim = VolumeClaim { client, namespace: claim.namespace, name: claim.claim };
            replicated::replicate(output, &claim, off).await
        }
        VolumeCommand::Verify { claim, repair } => {
            let claim = VolumeClaim { client, namespace: claim.namespace, name: claim.claim };
            replicated::verify(output, &claim, repair).await
        }
        VolumeCommand::Promote { claim, node, accept_loss: _ } => {
            let claim = VolumeClaim { client, namespace: claim.namespace, name: claim.claim };
            replicated::promote(output, &claim, node).await
        }
    }
}

/// A claim, and the daemon that is asked about it.
pub(super) struct VolumeClaim<'a> {
    pub client: &'a DaemonClient,
    pub namespace: String,
    pub name: String,
}

impl std::fmt::Display for VolumeClaim<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

impl VolumeClaim<'_> {
    /// The path of a request about the claim, with the options that are given.
    fn path(&self, action: &str, options: &[(&str, Option<String>)]) -> String {
        let (namespace, name) = (encode(&self.namespace), encode(&self.name));
        with_options(format!("/pontoon/v1/volumes/{namespace}/{name}/{action}"), options)
    }

    /// Runs [`work`] on the claim.
    pub(super) async fn work(
        &self,
        action: &str,
        options: &[(&str, Option<String>)],
    ) -> anyhow::Result<Value> {
        work(self.client, &self.path(action, options)).await
    }
}

/// Starts long work, shows its progress and returns its result.
async fn work(client: &DaemonClient, path: &str) -> anyhow::Result<Value> {
    let request = request(Method::POST, path, full(""))?;
    let response = error_for_status(client.send(request).await?).await?;
    let mut last_line = follow_progress(response).await?;
    let result = last_line["result"].take();
    ensure!(!result.is_null(), "the daemon stopped before the work was done");
    Ok(result)
}

/// Gets the document at `path`, which has a list in `field`.
async fn get_list(
    client: &DaemonClient,
    scope: &NamespaceOptions,
    path: &str,
    field: &str,
) -> anyhow::Result<Listing> {
    let fetch = async |namespace: Option<&str>| {
        let options = [("namespace", namespace.map(str::to_owned))];
        client.get(&with_options(path.to_owned(), &options)).await
    };
    namespaces::list(client, scope, field, fetch).await
}

/// `pontoon volume ls`.
async fn list(
    client: &DaemonClient,
    output: OutputFormat,
    scope: &NamespaceOptions,
    copies: bool,
) -> anyhow::Result<()> {
    let Listing { document: volumes, has_namespaces } =
        get_list(client, scope, "/pontoon/v1/volumes", "volumes").await?;
    let table = if copies { copies_table } else { volumes_table };
    output::print(output, &volumes, |volumes| {
        table(volumes["volumes"].as_array().map_or(&[][..], Vec::as_slice), has_namespaces)
    })?;
    notes(output, &volumes).iter().for_each(|note| output::note(note));
    Ok(())
}

/// What a table has no room for: the problems of volumes, or why it is empty.
fn notes(output: OutputFormat, volumes: &Value) -> Vec<String> {
    let volumes = volumes["volumes"].as_array().map_or(&[][..], Vec::as_slice);
    if !matches!(output, OutputFormat::Table | OutputFormat::Wide) {
        return Vec::new();
    }
    if volumes.is_empty() {
        return vec!["no volumes found; -A lists those of all namespaces".to_owned()];
    }

    let problem = |volume: &Value| {
        Some(format!("{}: {}", name(volume, volumes), text(volume.get("problem")?)))
    };
    volumes.iter().filter_map(problem).collect()
}

/// The name by which the other commands find a volume: Docker's, with its node if others have the
/// name, too.
fn name(volume: &Value, all: &[Value]) -> String {
    let Some(name) = volume.get("name") else { return text(&volume["claim"]) };
    let is_namesake =
        |other: &&Value| other["name"] == *name && other["namespace"] == volume["namespace"];
    match volume["docker"] == true && all.iter().filter(is_namesake).count() > 1 {
        true => format!("{}@{}", text(name), text(&volume["node"])),
        false => text(name),
    }
}

/// The first services, containers and pods that use a volume.
fn users(volume: &Value) -> String {
    match volume["users"].as_array().map_or(&[][..], Vec::as_slice) {
        [] => "-".to_owned(),
        [only] => text(only),
        [first, others @ ..] => format!("{} +{}", text(first), others.len()),
    }
}

/// A table with a column for the namespace if there are several.
fn table_of(headings: &[&'static str], has_namespaces: bool) -> TextTable {
    let namespace = has_namespaces.then_some("NAMESPACE");
    let headings: Vec<&'static str> =
        namespace.into_iter().chain(headings.iter().copied()).collect();
    TextTable::new(&headings)
}

/// The first cells of a row about a claim.
fn claim_cells(volume: &Value, all: &[Value], has_namespaces: bool) -> Vec<String> {
    let namespace = has_namespaces.then(|| text(&volume["namespace"]));
    namespace.into_iter().chain([name(volume, all)]).collect()
}

fn volumes_table(volumes: &[Value], has_namespaces: bool) -> TextTable {
    let now = jiff::Timestamp::now();
    let headings =
        ["NAME", "NODE", "CAPACITY", "USED", "USED BY", "COPIES", "LAST COPY", "SCHEDULE"];
    let headings = [&headings[..], &["CLAIM", "VOLUME"]].concat();
    let mut table = table_of(&headings, has_namespaces).with_wide_columns(2);
    for volume in volumes {
        let copies = volume["copies"].as_array().map_or(&[][..], Vec::as_slice);
        // Their names begin with the time. Former data was replaced on purpose.
        let wanted = copies.iter().filter(|copy| copy["purpose"] != "former");
        let last = wanted.max_by_key(|copy| text(&copy["name"]));
        let mut row = claim_cells(volume, volumes, has_namespaces);
        row.extend([
            text(&volume["node"]),
            text(&volume["capacity"]),
            volume["usedBytes"].as_u64().map_or_else(|| "-".to_owned(), format_size),
            users(volume),
            replicated::copies(volume).unwrap_or_else(|| copies.len().to_string()),
            last.map_or_else(|| "-".to_owned(), |copy| age(&copy["created"], now)),
            schedule(volume),
            text(&volume["claim"]),
            text(&volume["volume"]),
        ]);
        table.row(row);
    }
    table
}

/// The schedule of a claim's copies, and whether no copies are made because it is invalid.
fn schedule(volume: &Value) -> String {
    let is_invalid = volume["scheduleProblem"].is_string();
    text(&volume["schedule"]) + if is_invalid { " (invalid)" } else { "" }
}

fn copies_table(volumes: &[Value], has_namespaces: bool) -> TextTable {
    let now = jiff::Timestamp::now();
    let headings = ["NAME", "COPY", "NODE", "AGE", "SIZE", "PURPOSE", "CONSISTENT", "EXPIRES"];
    let mut table = table_of(&headings, has_namespaces).with_wide_columns(1);
    for volume in volumes {
        for copy in volume["copies"].as_array().into_iter().flatten() {
            let mut row = claim_cells(volume, volumes, has_namespaces);
            row.extend([
                text(&copy["name"]),
                text(&copy["node"]),
                age(&copy["created"], now),
                size(copy),
                text(&copy["purpose"]),
                text(&copy["consistent"]),
                expiry(copy),
            ]);
            table.row(row);
        }
    }
    table
}

/// When a copy will be deleted, to the second.
fn expiry(copy: &Value) -> String {
    let expires = copy["expires"].as_str().and_then(|at| at.parse::<jiff::Timestamp>().ok());
    expires.map_or_else(|| "-".to_owned(), |at| format!("{at:.0}"))
}

/// The size of a copy, without holes. Nobody has counted what was a volume.
fn size(copy: &Value) -> String {
    match copy["purpose"].as_str() {
        Some("former") => "-".to_owned(),
        _ => format_size(copy["totals"]["bytes"].as_u64().unwrap_or(0)),
    }
}

/// `pontoon volume export`: the node makes a copy first, because a download may take long.
async fn export(
    output: OutputFormat,
    claim: &VolumeClaim<'_>,
    file: Option<&Path>,
    pause: Option<String>,
    rate: Option<String>,
) -> anyhow::Result<()> {
    if file.is_none() && io::stdout().is_terminal() {
        bail!("refusing to write an archive to the terminal; add {TO_FILE}");
    }
    let new_file = file.map(NewFile::create).transpose()?;
    let copy = claim.work("backup", &[("pause", pause), ("rate", rate.clone())]).await?;
    let source = [("node", Some(text(&copy["node"]))), ("copy", Some(text(&copy["name"])))];
    let written = download(claim, &source, rate, new_file).await;
    // What is not removed now expires after a day.
    let removed = claim.client.post(&claim.path("remove-copy", &source), &Value::Null).await;
    written?;
    output::print_warning(&copy);
    let Some(file) = file else { return Ok(()) };
    let mut summary = json!({
        "claim": claim.to_string(),
        "file": file.display().to_string(),
        "created": copy["created"],
        "totals": copy["totals"],
    });
    if let Err(error) = removed {
        let node = text(&copy["node"]);
        summary["warning"] =
            json!(format!("node {node} keeps a copy of the volume for a day: {error:#}"));
    }
    let message = format!("saved the volume of {claim} to {}: {}", file.display(), size(&copy));
    output::print_result(output, &summary, &message)
}

/// Writes the archive of a copy to a new file, or to standard output.
async fn download(
    claim: &VolumeClaim<'_>,
    source: &[(&str, Option<String>)],
    rate: Option<String>,
    new_file: Option<NewFile>,
) -> anyhow::Result<()> {
    let options: Vec<(&str, Option<String>)> =
        source.iter().cloned().chain([("rate", rate)]).collect();
    let request = request(Method::POST, &claim.path("archive", &options), full(""))?;
    let body = error_for_status(claim.client.send(request).await?).await?.into_body();
    let Some(new_file) = new_file else { return copy_archive(body, &mut Stdout).await };
    copy_archive(body, &mut &new_file.file).await?;
    new_file.finish()
}

/// `pontoon volume restore`: an archive is uploaded to the node first.
async fn restore(
    output: OutputFormat,
    claim: &VolumeClaim<'_>,
    file: Option<&Path>,
    options: &[(&str, Option<String>)],
) -> anyhow::Result<()> {
    let restored = match file {
        Some(file) => {
            let uploaded = upload(claim.client, &claim.path("upload", options), file).await?;
            let value = |name: &str| Some(text(&uploaded[name]));
            let archive = [("archive", value("node")), ("operation", value("operation"))];
            claim.work("restore", &archive).await?
        }
        None => claim.work("restore", options).await?,
    };
    let from = match file {
        Some(file) => file.display().to_string(),
        None if restored["backup"].is_string() => {
            let taken = age(&restored["copied"], jiff::Timestamp::now());
            let time = text(&restored["copied"]).parse::<jiff::Timestamp>().unwrap_or_default();
            format!("backup {} of {time:.0}, which is {taken} old", text(&restored["backup"]))
        }
        None => format!("copy {}", text(&restored["copy"])),
    };
    let node = text(&restored["node"]);
    let names = restored["names"].as_array().or(restored["claims"].as_array());
    let others: Vec<String> = names.into_iter().flatten().skip(1).map(text).collect();
    let message = if restored["already"] == true {
        format!("{claim} was restored with another claim of its pod; its data is on node {node}")
    } else if let Some(path) = restored["path"].as_str() {
        let former =
            restored["former"].as_str().map(|path| format!("; its former files are in {path}"));
        format!("restored {path} on node {node} from {from}{}", former.unwrap_or_default())
    } else if let Some(created) = restored["created"].as_str() {
        format!("created the volume {created} from {from}; its data is on node {node}")
    } else if others.is_empty() {
        format!("restored the volume of {claim} from {from}; its data is on node {node}")
    } else {
        let others = others.join(", ");
        format!(
            "restored the volumes of {claim} and {others} from {from}; their data is on node {node}"
        )
    };
    output::print_result(output, &restored, &(message + &left_out(&restored)))
}

/// A line for each damaged file that a restore has left out.
fn left_out(restored: &Value) -> String {
    let line = |file: &Value| {
        let path = output::one_line(&text(&file["path"]));
        format!("\nleft out of {}, because it is damaged: {path}", text(&file["volume"]))
    };
    restored["leftOut"].as_array().into_iter().flatten().map(line).collect()
}

/// `pontoon backup load`: a restore that chooses only among dumps.
pub(super) async fn load_dump(
    client: &DaemonClient,
    output: OutputFormat,
    load: BackupLoad,
) -> anyhow::Result<()> {
    let claim = VolumeClaim { client, namespace: load.namespace, name: load.volume };
    let options = [
        ("backup", Some(String::from(load.backup))),
        ("dump", Some("true".to_owned())),
        ("as", load.new_name),
    ];
    restore(output, &claim, None, &options).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_explain_an_empty_table_and_name_volumes_as_users_type_them() {
        let none = json!({ "volumes": [] });
        assert!(notes(OutputFormat::Table, &none)[0].contains("no volumes"));
        assert!(notes(OutputFormat::Json, &none).is_empty());

        let on = |node: &str| json!({ "name": "a_db", "docker": true, "node": node });
        let mut volumes = json!({ "volumes": [on("a"), on("b"), { "claim": "deleted" }] });
        assert!(notes(OutputFormat::Table, &volumes).is_empty());
        volumes["volumes"][1]["problem"] = json!("it is missing");
        assert_eq!(notes(OutputFormat::Table, &volumes), ["a_db@b: it is missing"]);
    }

    #[test]
    fn an_invalid_schedule_is_marked() {
        let mut volume = json!({ "claim": "data", "schedule": "every=1" });
        assert_eq!(schedule(&volume), "every=1");
        volume["scheduleProblem"] = json!("every=1 is not a duration");
        assert_eq!(schedule(&volume), "every=1 (invalid)");
        assert_eq!(schedule(&json!({ "claim": "data" })), "-");
    }
}
