//! `pontoon backup`.

pub mod access;
mod files;
mod password;
mod rehearsal;
mod selection;
mod setup;
mod status;
mod verify;

use std::process::ExitCode;

use anyhow::{bail, ensure};
use pontoon_admin_types::data::backups::{
    BackedUpVolume, Backup, BackupList, BackupResult, BackupRun, CheckRequest, Checked, Pruned,
    TurnedOff, VolumeSelection,
};
use pontoon_admin_types::data::volumes::short_name;
use pontoon_model::stack::StackName;
use pontoon_units::format_size;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::selection::select;
pub(super) use self::status::summary;
use super::stack_scope;
use super::transfer::{run_operation, watch_stored, with_options};
use crate::cli::{
    BackupCommand, BackupOptions, Confirm, Global, OutputFormat, PastTime, Question, StackChoice,
};
use crate::client::{DaemonClient, Whole, has_reason, ssh_advice};
use crate::command::volume::cells::{age, cell, size};
use crate::command::volume::confirm::{Consent, outline};
use crate::command::volume::list::retain;
use crate::output::{self, TextTable};

const PATH: &str = "/pontoon/v1/backups";
/// What to do instead of listing the backups on a server without a cluster.
const NEW_SERVER_ADVICE: &str = "to restore a cluster on a new server, run `pontoon backup restore TARGET` instead of `pontoon init`. To list the backups at a target, run `restic snapshots`";

/// Runs a command on backups off the cluster.
///
/// # Errors
/// The daemon's error, or that a file cannot be read.
pub(super) async fn run(global: &Global, options: BackupOptions) -> anyhow::Result<ExitCode> {
    let BackupOptions { command, cluster } = options;
    if matches!(command, BackupCommand::Restore(_)) {
        output::note("run this command on the server that you want to restore the cluster to");
        return Err(ssh_advice(&cluster));
    }

    let (client, output) = (&DaemonClient::choose(global, &cluster).await?, global.output);
    match command {
        BackupCommand::Setup(options) => setup::run(client, output, &options).await?,
        BackupCommand::Now { volumes, choice } => {
            now(client, output, &select(client, &choice, &volumes).await?).await?;
        }
        BackupCommand::Restore(_) => unreachable!("a restore was refused above"),
        BackupCommand::Rehearsal(command) => rehearsal::run(client, output, command).await?,
        BackupCommand::Load(options) => super::volume::load_dump(client, output, options).await?,
        BackupCommand::Ls { volume, choice } => list(client, output, &choice, volume).await?,
        BackupCommand::Files { saved, path, choice } => {
            files::list(client, output, (&saved, &choice), &path).await?;
        }
        BackupCommand::Get { saved, path, file, tar, choice } => {
            files::get(client, output, (&saved, &choice), &path, file.as_deref(), tar).await?;
        }
        BackupCommand::Status { node } => {
            // A user who may not see everything gets the status of their own volumes.
            let options = [("node", node), ("partial", Some("true".to_owned()))];
            return status::print(
                output,
                &client.get_as(&with_options(PATH.to_owned(), &options)).await?,
            );
        }
        BackupCommand::Check { read_data } => {
            let checked = work(client, "check", &CheckRequest { read_data }).await?;
            output::print_result(output, checked.document(), &check_message(&checked.known))?;
        }
        BackupCommand::Verify { volumes, choice } => {
            let request = select(client, &choice, &volumes).await?;
            verify::print(output, &work(client, "verify", &request).await?)?;
        }
        BackupCommand::Prune { confirm } => prune(client, Consent { confirm, output }).await?,
        BackupCommand::Password { new_password_file: Some(file), confirm, .. } => {
            password::change(client, Consent { confirm, output }, &file).await?;
        }
        BackupCommand::Password { .. } => password::show(client, output).await?,
        BackupCommand::Off { confirm } => turn_off(client, Consent { confirm, output }).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn prune(client: &DaemonClient, consent: Consent) -> anyhow::Result<()> {
    let action = "deletes the backups that have expired, as the daily prune does";
    // A script needs no list, and the prune itself records why it has failed.
    let decision = if consent.confirm.dry_run || (Confirm::can_ask() && !consent.confirm.yes) {
        consent.for_cluster(client, (&format!("{PATH}/prune"), &()), outline(action)).await?
    } else {
        consent.confirm.ask(consent.output, &Question::undoable(format!("This {action}.")))?
    };
    if decision.is_dry_run() {
        return Ok(());
    }

    let pruned = work(client, "prune", &()).await?;
    output::print_result(consent.output, pruned.document(), &prune_message(&pruned.known))
}

async fn turn_off(client: &DaemonClient, consent: Consent) -> anyhow::Result<()> {
    let path = format!("{PATH}/off");
    let outline = outline("turns off backups for the whole cluster");
    if consent.for_cluster(client, (&path, &()), outline).await?.is_dry_run() {
        return Ok(());
    }

    let result = client.post_as::<TurnedOff>(&path, &()).await?;
    let message = format!(
        "backups are off; existing backups in {} are kept. Run `pontoon backup setup` to turn backups on again",
        result.known.settings.target
    );
    output::print_result(consent.output, result.document(), &message)
}

/// Starts long work, shows its progress and returns its result.
async fn work<T: Serialize + DeserializeOwned>(
    client: &DaemonClient,
    action: &str,
    body: &impl Serialize,
) -> anyhow::Result<Whole<T>> {
    run_operation(client, &format!("{PATH}/{action}"), serde_json::to_string(body)?).await
}

fn check_message(checked: &Checked) -> String {
    format!(
        "found no {}damage in {} snapshots; read {} of {}",
        if checked.warning.is_none() { "" } else { "new " },
        checked.snapshots,
        format_size(checked.read),
        format_size(checked.size)
    )
}

fn prune_message(pruned: &Pruned) -> String {
    let plural = if pruned.forgotten == 1 { "" } else { "s" };
    let mut message = format!(
        "removed {} snapshot{plural} and {} of data; the backups take {}",
        pruned.forgotten,
        format_size(pruned.freed),
        format_size(pruned.size)
    );

    if pruned.target.starts_with("s3:") {
        message += "\nIf your bucket uses versioning or Object Lock, the space isn't freed until a \
             lifecycle rule deletes the old object versions.";
    }
    message
}

/// A line for each way in which nodes can reach the backups of others.
fn exposure(sentences: &[String]) -> String {
    sentences.iter().flat_map(|sentence| ["\n", sentence]).collect()
}

/// `pontoon backup now`.
async fn now(
    client: &DaemonClient,
    output: OutputFormat,
    request: &VolumeSelection,
) -> anyhow::Result<()> {
    let result = watch_stored(work::<BackupRun>(client, "now", request)).await?;
    let backups = &result.known.backups;

    output::print(output, result.document(), |_| {
        let mut table = TextTable::new(&["CONTENT", "NODE", "SNAPSHOT", "SIZE", "ADDED", "PAUSED"]);
        for backup in backups {
            let paused = backup.paused_milliseconds.filter(|paused| *paused > 0);
            table.row(vec![
                backup.content.clone() + if backup.dump == Some(true) { " (dump)" } else { "" },
                cell(Some(&backup.node).filter(|node| !node.is_empty())),
                backup.snapshot.as_deref().map_or_else(|| "failed".to_owned(), short_id),
                size(backup.bytes),
                size(backup.added),
                paused.map_or_else(|| "-".to_owned(), |paused| format!("{paused} ms")),
            ]);
        }
        table
    })?;

    let failure = |it: &BackupResult| Some(format!("{}: {}", it.content, it.error.as_ref()?));
    let failures: Vec<String> = backups.iter().filter_map(failure).collect();
    if !failures.is_empty() {
        bail!("{} of {} backups failed\n{}", failures.len(), backups.len(), failures.join("\n"));
    }
    Ok(())
}

/// `pontoon backup ls`.
async fn list(
    client: &DaemonClient,
    output: OutputFormat,
    choice: &StackChoice,
    volume: Option<String>,
) -> anyhow::Result<()> {
    let may_be_target = volume.as_deref().is_some_and(is_target);
    let stack = match (&volume, &choice.stack) {
        (None, Some(_)) => Some(stack_scope::require(client, choice).await?.stack),
        _ => None,
    };
    let mut selected = match may_be_target {
        true => selection::unresolved(choice, volume),
        false => selection::by_name(client, choice, volume.as_slice()).await?,
    };
    let options = [("namespace", Some(selected.namespace)), ("volume", selected.volumes.pop())];
    let path = with_options(format!("{PATH}/snapshots"), &options);
    let spinner = output::spinner("reading the list of backups");
    let listed = client.get_as::<BackupList>(&path).await;
    drop(spinner);

    // The path of a saved bind looks like a target, too.
    ensure!(
        !may_be_target || listed.as_ref().is_ok_and(|listed| !listed.known.snapshots.is_empty()),
        "`pontoon backup ls` takes a volume name or bind mount path, not a backup target; \
         {NEW_SERVER_ADVICE}"
    );
    if listed.as_ref().is_err_and(|error| has_reason(error, "NotInCluster")) {
        bail!("this node is not in a cluster; {NEW_SERVER_ADVICE}");
    }

    let mut listed = listed?;
    if let Some(stack) = &stack {
        let own = selection::claims_of(client, stack).await?;
        let has_own = |backup: &Backup| {
            backup.volumes.iter().any(|volume| {
                short_in(volume, stack).is_some()
                    || (volume.claim.namespace == stack.namespace
                        && own.contains(&volume.claim.name))
            })
        };
        let kept = listed.known.snapshots.iter().map(has_own).collect();
        listed = Whole::new(retain(listed.document(), "snapshots", kept))?;
    }
    output::print(output, listed.document(), |_| {
        let headings = ["SNAPSHOT", "TIME", "AGE", "SIZE", "CONTENT", "NODE", "FILES", "ADDED"];
        let mut table = TextTable::new(&headings).with_wide_columns(3);
        for snapshot in &listed.known.snapshots {
            table.row(vec![
                short_id(&snapshot.id),
                PastTime::format(snapshot.time),
                age(snapshot.time),
                format_size(snapshot.bytes),
                content(snapshot, stack.as_ref())
                    + if snapshot.damaged { " (damaged)" } else { "" },
                snapshot.node.clone(),
                snapshot.files.to_string(),
                format_size(snapshot.added),
            ]);
        }
        table
    })
}

/// Whether an argument is a target rather than the name of a volume.
fn is_target(argument: &str) -> bool {
    argument.starts_with('/') || argument.contains(':')
}

/// As restic shows it.
fn short_id(id: &str) -> String {
    format!("{id:.8}")
}

/// The name of a volume inside a stack, if it has one.
fn short_in<'v>(volume: &'v BackedUpVolume, stack: &StackName) -> Option<&'v str> {
    let name = volume.docker_name.as_ref().filter(|_| volume.claim.namespace == stack.namespace)?;
    short_name(name, &stack.name)
}

/// What a snapshot holds. The volumes of `stack` have their short names.
fn content(snapshot: &Backup, stack: Option<&StackName>) -> String {
    let name = |volume: &BackedUpVolume| {
        let BackedUpVolume { claim, docker_name, .. } = volume;
        let name = stack.and_then(|stack| short_in(volume, stack)).or(docker_name.as_deref());
        name.map_or_else(|| format!("{}/{}", claim.namespace, claim.name), str::to_owned)
    };
    match snapshot.kind.as_str() {
        "node" => format!("containers of {}", snapshot.node),
        "volumes" => {
            let remark = match (snapshot.dump, snapshot.consistent == Some(false)) {
                (true, _) => " (dump)",
                (false, true) => " (not paused)",
                (false, false) => "",
            };
            snapshot.volumes.iter().map(name).collect::<Vec<_>>().join(", ") + remark
        }
        _ => snapshot.kind.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prune_promises_no_room_in_a_bucket() {
        let message = |target: &str| {
            prune_message(&Pruned { target: target.to_owned(), ..Pruned::default() })
        };
        assert!(message("s3:https://s3.example/b").contains("lifecycle rule"));
        assert!(!message("/mnt/backups").contains("bucket"));
    }

    #[test]
    fn a_target_is_not_taken_for_a_volume() {
        assert!(["s3:https://s3.example/b", "/mnt/backups"].into_iter().all(is_target));
        assert!(!["chat_db", "shop/data"].into_iter().any(is_target));
    }
}
