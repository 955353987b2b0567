//! `pontoon volume`.

pub(super) mod cells;
mod deleted;
mod replicated;

use std::io::{self, IsTerminal};
use std::path::Path;

use anyhow::bail;
use http::Method;
use pontoon_admin_types::data::restores::{RestoredVolume, SkippedFile, Undo, UploadedArchive};
use pontoon_admin_types::data::volumes::{Volume, VolumeList, VolumePlacement, VolumeSnapshot};
use pontoon_http::full;
use pontoon_http::percent::encode;
use pontoon_units::format_size;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use self::cells::{age, cell};
use super::namespace_choice::{self, Subject, choose_scope};
use super::namespaces::{self, Listing};
use super::new_file::NewFile;
use super::transfer::{TO_FILE, copy_archive, run_operation, upload, watch_stored, with_options};
use crate::cli::{
    BackupLoad, Global, NamespaceChoice, NamespaceOptions, OutputFormat, VolumeCommand,
    VolumeOptions,
};
use crate::client::{DaemonClient, Whole, error_for_status, request};
use crate::output::{self, Stdout, TextTable};

/// Runs a command on the data of volumes.
///
/// # Errors
/// The daemon's error, or that a file cannot be read or written.
pub(super) async fn run(global: &Global, options: VolumeOptions) -> anyhow::Result<()> {
    let (client, output) = (&DaemonClient::choose(global, &options.cluster).await?, global.output);
    let find = |namespace, name| VolumeClaim::choose(client, namespace, name);
    match options.command {
        VolumeCommand::Ls { scope, deleted: true, .. } => {
            deleted::list(client, output, &scope).await
        }
        VolumeCommand::Ls { scope, copies, .. } => list(client, output, &scope, copies).await,
        VolumeCommand::Rm { volume, force, namespace } => {
            deleted::remove(&find(namespace, volume).await?, force, output).await
        }
        VolumeCommand::Undelete(options) => deleted::undelete(client, output, options).await,
        VolumeCommand::Erase(options) => deleted::erase(client, output, options).await,
        VolumeCommand::Export { claim, namespace, file, pause, rate } => {
            let claim = find(namespace, claim).await?;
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
            let claim = find(namespace, claim).await?;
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
            let claim = find(namespace, claim).await?;
            move_to(output, &claim, node, rate).await
        }
        VolumeCommand::Replicate { claim, off } => {
            let claim = find(claim.namespace, claim.claim).await?;
            replicated::replicate(output, &claim, off).await
        }
        VolumeCommand::Verify { claim, repair } => {
            let claim = find(claim.namespace, claim.claim).await?;
            replicated::verify(output, &claim, repair).await
        }
        VolumeCommand::Promote { claim, node, accept_loss: _ } => {
            let claim = find(claim.namespace, claim.claim).await?;
            replicated::promote(output, &claim, node).await
        }
    }
}

/// `pontoon volume move`.
async fn move_to(
    output: OutputFormat,
    claim: &VolumeClaim<'_>,
    node: String,
    rate: Option<String>,
) -> anyhow::Result<()> {
    let moved = watch_stored(claim.work("move", &[("node", Some(node)), ("rate", rate)])).await?;
    let VolumePlacement { node, from, stopped_seconds, .. } = &moved.known;
    let mut message = format!("moved the volume of {claim} from {} to {node}", cell(from.as_ref()));
    if let Some(seconds) = stopped_seconds {
        message += &format!("; its pods were stopped for {seconds} s");
    }
    output::print_result(output, moved.document(), &message)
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

impl<'a> VolumeClaim<'a> {
    /// The volume that a command names.
    pub(super) async fn choose(
        client: &'a DaemonClient,
        choice: NamespaceChoice,
        name: String,
    ) -> anyhow::Result<Self> {
        let subject = Subject::Volumes(std::slice::from_ref(&name));
        let namespace = namespace_choice::choose(client, &choice, subject).await?;
        Ok(Self { client, namespace, name })
    }

    /// The path of a request about the claim, with the options that are given.
    fn path(&self, action: &str, options: &[(&str, Option<String>)]) -> String {
        let (namespace, name) = (encode(&self.namespace), encode(&self.name));
        with_options(format!("/pontoon/v1/volumes/{namespace}/{name}/{action}"), options)
    }

    /// Runs a long operation on the claim.
    pub(super) async fn work<T: Serialize + DeserializeOwned>(
        &self,
        action: &str,
        options: &[(&str, Option<String>)],
    ) -> anyhow::Result<Whole<T>> {
        run_operation(self.client, &self.path(action, options), String::new()).await
    }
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
    let namespace = choose_scope(client, scope, Subject::Listing).await?;
    namespaces::list(client, namespace.as_deref(), field, fetch).await
}

/// `pontoon volume ls`.
async fn list(
    client: &DaemonClient,
    output: OutputFormat,
    scope: &NamespaceOptions,
    copies: bool,
) -> anyhow::Result<()> {
    let Listing { document, has_namespaces } =
        get_list(client, scope, "/pontoon/v1/volumes", "volumes").await?;
    let table = if copies { copies_table } else { volumes_table };
    let list = Whole::<VolumeList>::new(document)?;
    output::print(output, list.document(), |_| table(&list.known.volumes, has_namespaces))?;
    notes(output, &list.known.volumes).iter().for_each(|note| output::note(note));
    Ok(())
}

/// What a table has no room for: the problems of volumes, or why it is empty.
fn notes(output: OutputFormat, volumes: &[Volume]) -> Vec<String> {
    if !matches!(output, OutputFormat::Table | OutputFormat::Wide) {
        return Vec::new();
    }
    if volumes.is_empty() {
        return vec!["no volumes found; use -A to list volumes in all namespaces".to_owned()];
    }

    let problem =
        |volume: &Volume| Some(format!("{}: {}", name(volume, volumes), volume.problem.as_ref()?));
    volumes.iter().filter_map(problem).collect()
}

/// The name by which the other commands find a volume: Docker's, with its node if others have the
/// name, too.
fn name(volume: &Volume, all: &[Volume]) -> String {
    let Some(name) = &volume.name else { return volume.claim.clone() };
    let is_namesake =
        |other: &&Volume| other.name == volume.name && other.namespace == volume.namespace;
    match volume.docker && all.iter().filter(is_namesake).count() > 1 {
        true => format!("{name}@{}", cell(volume.node.get())),
        false => name.clone(),
    }
}

/// The first services, containers and pods that use a volume.
fn users(volume: &Volume) -> String {
    match volume.users.as_deref().unwrap_or_default() {
        [] => "-".to_owned(),
        [only] => only.clone(),
        [first, others @ ..] => format!("{first} +{}", others.len()),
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
fn claim_cells(volume: &Volume, all: &[Volume], has_namespaces: bool) -> Vec<String> {
    let namespace = has_namespaces.then(|| volume.namespace.clone());
    namespace.into_iter().chain([name(volume, all)]).collect()
}

fn volumes_table(volumes: &[Volume], has_namespaces: bool) -> TextTable {
    let headings =
        ["NAME", "NODE", "CAPACITY", "USED", "USED BY", "COPIES", "LAST COPY", "SCHEDULE"];
    let headings = [&headings[..], &["CLAIM", "VOLUME"]].concat();
    let mut table = table_of(&headings, has_namespaces).with_wide_columns(2);
    for volume in volumes {
        let copies = &volume.copies;
        // Their names begin with the time. Former data was replaced on purpose.
        let wanted = copies.iter().filter(|copy| copy.purpose != "former");
        let last = wanted.max_by_key(|copy| &copy.name);
        let mut row = claim_cells(volume, volumes, has_namespaces);
        row.extend([
            cell(volume.node.get()),
            cell(volume.capacity.get()),
            cells::size(volume.used_bytes.get().copied()),
            users(volume),
            replicated::copies(volume).unwrap_or_else(|| copies.len().to_string()),
            age(last.map(|copy| copy.created)),
            schedule(volume),
            volume.claim.clone(),
            cell(volume.volume.get()),
        ]);
        table.row(row);
    }
    table
}

/// The schedule of a claim's copies, and whether no copies are made because it is invalid.
fn schedule(volume: &Volume) -> String {
    let is_invalid = volume.schedule_problem.is_some();
    cell(volume.schedule.get()) + if is_invalid { " (invalid)" } else { "" }
}

fn copies_table(volumes: &[Volume], has_namespaces: bool) -> TextTable {
    let headings = ["NAME", "COPY", "NODE", "AGE", "SIZE", "PURPOSE", "CONSISTENT", "EXPIRES"];
    let mut table = table_of(&headings, has_namespaces).with_wide_columns(1);
    for volume in volumes {
        let mut copies = Vec::from_iter(&volume.copies);
        copies.sort_by_key(|copy| copy.created);
        for copy in copies {
            let mut row = claim_cells(volume, volumes, has_namespaces);
            row.extend([
                copy.name.clone(),
                copy.node.clone(),
                age(copy.created),
                size(copy),
                copy.purpose.clone(),
                copy.consistent.to_string(),
                expiry(copy.expires),
            ]);
            table.row(row);
        }
    }
    table
}

/// When a copy will be deleted, to the second.
fn expiry(expires: Option<jiff::Timestamp>) -> String {
    expires.map_or_else(|| "-".to_owned(), |at| format!("{at:.0}"))
}

/// The size of a copy, without holes. Nobody has counted what was a volume.
fn size(copy: &VolumeSnapshot) -> String {
    match copy.purpose.as_str() {
        "former" => "-".to_owned(),
        _ => format_size(copy.totals.bytes),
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
    let response = claim.work("backup", &[("pause", pause), ("rate", rate.clone())]).await?;
    let copy: &VolumeSnapshot = &response.known;
    let source = [("node", Some(copy.node.clone())), ("copy", Some(copy.name.clone()))];
    let written = download(claim, &source, rate, new_file).await;
    // What is not removed now expires after a day.
    let removed = claim.client.post(&claim.path("remove-copy", &source), &Value::Null).await;
    written?;
    output::print_warning(response.document());
    let Some(file) = file else { return Ok(()) };
    let mut summary = json!({
        "claim": claim.to_string(),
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
    let message = format!("saved the volume of {claim} to {}: {}", file.display(), size(copy));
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
    let response = match file {
        Some(file) => {
            let uploaded = upload(claim.client, &claim.path("upload", options), file).await?;
            let UploadedArchive { node, operation, .. } = serde_json::from_value(uploaded)?;
            let archive = [("archive", Some(node)), ("operation", Some(operation))];
            watch_stored(claim.work("restore", &archive)).await?
        }
        None => watch_stored(claim.work("restore", options)).await?,
    };
    let restored: &RestoredVolume = &response.known;
    let time = restored.copied.get().copied().unwrap_or_default();
    let as_of = format!("{time:.0}, which is {} old", age(time));
    let from = match (file, &restored.backup, restored.copy.get()) {
        (Some(file), ..) => file.display().to_string(),
        (None, Some(backup), _) => format!("backup {backup} of {as_of}"),
        (None, None, Some(copy)) if restored.copied.get().is_none() => format!("copy {copy}"),
        (None, None, Some(copy)) => format!("copy {copy} of {as_of}"),
        (None, None, None) => format!("its WAL archive as of {as_of}"),
    };
    let node = &restored.node;
    let names = restored.names.as_ref().or(restored.claims.as_ref());
    let others = names.and_then(|names| names.get(1..)).unwrap_or_default();
    let message = if restored.already {
        format!("{claim} was restored with another claim of its pod; its data is on node {node}")
    } else if let Some(path) = &restored.path {
        let former = restored
            .former
            .get()
            .map(|path| format!("; its former files are in {}", path.display()));
        format!("restored {path} on node {node} from {from}{}", former.unwrap_or_default())
    } else if let Some(created) = &restored.created {
        format!("created the volume {created} from {from}; its data is on node {node}")
    } else if others.is_empty() {
        format!("restored the volume of {claim} from {from}; its data is on node {node}")
    } else {
        let others = others.join(", ");
        format!(
            "restored the volumes of {claim} and {others} from {from}; their data is on node {node}"
        )
    };
    let lines = [message, left_out(restored), undo_lines(&restored.undo)].concat();
    output::print_result(output, response.document(), &lines)
}

/// A line for each command that gets replaced data back.
fn undo_lines(undo: &[Undo]) -> String {
    undo.iter().map(|undo| format!("\nto undo this, run: {}", undo.command)).collect()
}

/// A line for each damaged file that a restore has left out.
fn left_out(restored: &RestoredVolume) -> String {
    let line = |file: &SkippedFile| {
        let path = output::one_line(&file.path);
        format!("\nleft out of {}, because it is damaged: {path}", file.volume)
    };
    restored.left_out.iter().flatten().map(line).collect()
}

/// `pontoon backup load`: a restore that chooses only among dumps.
pub(super) async fn load_dump(
    client: &DaemonClient,
    output: OutputFormat,
    load: BackupLoad,
) -> anyhow::Result<()> {
    let claim = VolumeClaim::choose(client, load.namespace, load.volume).await?;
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
        assert!(notes(OutputFormat::Table, &[])[0].contains("no volumes"));
        assert!(notes(OutputFormat::Json, &[]).is_empty());

        let on = |node: &str| json!({ "name": "a_db", "docker": true, "node": node });
        let volumes = json!([on("a"), on("b"), { "claim": "deleted" }]);
        let mut volumes: Vec<Volume> = serde_json::from_value(volumes).unwrap();
        assert!(notes(OutputFormat::Table, &volumes).is_empty());
        volumes[1].problem = Some("it is missing".to_owned());
        assert_eq!(notes(OutputFormat::Table, &volumes), ["a_db@b: it is missing"]);
    }

    #[test]
    fn an_invalid_schedule_is_marked() {
        let mut volume =
            Volume { schedule: Some("every=1".to_owned()).into(), ..Volume::default() };
        assert_eq!(schedule(&volume), "every=1");
        volume.schedule_problem = Some("every=1 is not a duration".to_owned());
        assert_eq!(schedule(&volume), "every=1 (invalid)");
        assert_eq!(schedule(&Volume::default()), "-");
    }
}
