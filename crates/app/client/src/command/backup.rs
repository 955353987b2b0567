//! `pontoon backup`.

pub mod access;
mod files;
mod rehearsal;
mod setup;
mod status;
mod verify;

use std::path::Path;
use std::process::ExitCode;

use anyhow::{bail, ensure};
use http::Method;
use jiff::Timestamp;
use pontoon_http::full;
use pontoon_http::percent::encode;
use serde_json::{Value, json};

use self::status::size;
pub(super) use self::status::summary;
use super::transfer::with_options;
use crate::cli::{BackupCommand, BackupOptions, Global, OutputFormat};
use crate::client::{
    DaemonClient, error_for_status, follow_progress, has_reason, request, ssh_advice,
};
use crate::output::{self, TextTable, age, text};

const PATH: &str = "/pontoon/v1/backups";
/// What to do instead of listing the backups on a server without a cluster.
const NEW_SERVER_ADVICE: &str = "on a new server, `pontoon backup restore TARGET` brings a cluster back without `pontoon init`, and `restic snapshots` lists the backups at a target";

/// Runs a command on backups off the cluster.
///
/// # Errors
/// The daemon's error, or that a file cannot be read.
pub(super) async fn run(global: &Global, options: BackupOptions) -> anyhow::Result<ExitCode> {
    let BackupOptions { command, cluster } = options;
    if matches!(command, BackupCommand::Restore(_)) {
        output::note("a restore runs on the server that is to get the cluster, usually a new one");
        return Err(ssh_advice(&cluster));
    }

    let (client, output) = (&DaemonClient::choose(global, &cluster).await?, global.output);
    match command {
        BackupCommand::Setup(options) => setup::run(client, output, &options).await?,
        BackupCommand::Now { volumes, namespace } => {
            now(client, output, &json!({ "namespace": namespace, "volumes": volumes })).await?;
        }
        BackupCommand::Restore(_) => unreachable!("a restore was refused above"),
        BackupCommand::Rehearsal(command) => rehearsal::run(client, output, command).await?,
        BackupCommand::Load(options) => super::volume::load_dump(client, output, options).await?,
        BackupCommand::Ls { volume, namespace } => list(client, output, &namespace, volume).await?,
        BackupCommand::Files { saved, path } => files::list(client, output, &saved, &path).await?,
        BackupCommand::Get { saved, path, file, tar } => {
            files::get(client, output, &saved, &path, file.as_deref(), tar).await?;
        }
        BackupCommand::Status { node } => {
            // A user who may not see everything gets the status of their own volumes.
            let options = [("node", node), ("partial", Some("true".to_owned()))];
            return status::print(
                output,
                &client.get(&with_options(PATH.to_owned(), &options)).await?,
            );
        }
        BackupCommand::Check { read_data } => {
            let checked = work(client, "check", &json!({ "readData": read_data })).await?;
            let message = format!(
                "found no {}damage in {} snapshots; read {} of {}",
                if checked["warning"].is_null() { "" } else { "new " },
                checked["snapshots"],
                size(&checked["read"]),
                size(&checked["size"])
            );
            output::print_result(output, &checked, &message)?;
        }
        BackupCommand::Verify { volumes, namespace } => {
            let request = json!({ "namespace": namespace, "volumes": volumes });
            verify::print(output, &work(client, "verify", &request).await?)?;
        }
        BackupCommand::Prune => {
            let pruned = work(client, "prune", &Value::Null).await?;
            output::print_result(output, &pruned, &prune_message(&pruned))?;
        }
        BackupCommand::Password { new_password_file } => {
            change_password(client, output, &new_password_file).await?
        }
        BackupCommand::Off => {
            let result = client.post(&format!("{PATH}/off"), &Value::Null).await?;
            let message = format!(
                "backups are off, and those in {} stay; `pontoon backup setup` turns them on again",
                text(&result["settings"]["target"])
            );
            output::print_result(output, &result, &message)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Starts long work, shows its progress and returns its result.
async fn work(client: &DaemonClient, action: &str, body: &Value) -> anyhow::Result<Value> {
    let request = request(Method::POST, &format!("{PATH}/{action}"), full(body.to_string()))?;
    let response = error_for_status(client.send(request).await?).await?;

    let result = follow_progress(response).await?["result"].take();
    ensure!(!result.is_null(), "the daemon stopped before the work was done");
    Ok(result)
}

fn prune_message(pruned: &Value) -> String {
    let plural = if pruned["forgotten"] == 1 { "" } else { "s" };
    let mut message = format!(
        "removed {} snapshot{plural} and {} of data; the backups take {}",
        pruned["forgotten"],
        size(&pruned["freed"]),
        size(&pruned["size"])
    );

    if text(&pruned["target"]).starts_with("s3:") {
        message += "\nA bucket with versioning or Object Lock keeps removed data until a lifecycle rule expires it.";
    }
    message
}

/// A line for each way in which nodes can reach the backups of others.
fn exposure(result: &Value) -> String {
    let sentences = result["exposure"].as_array().into_iter().flatten();
    sentences.flat_map(|sentence| ["\n".to_owned(), text(sentence)]).collect()
}

/// `pontoon backup password`.
async fn change_password(
    client: &DaemonClient,
    output: OutputFormat,
    file: &Path,
) -> anyhow::Result<()> {
    let request = json!({ "password": access::read(file)?.trim() });
    let result = work(client, "password", &request).await?;

    let message = match result["changed"] == true {
        true => {
            "The new password opens all backups, and the former opens none. Keep it outside of the cluster."
        }
        false => "The backups have this password already.",
    };
    output::print_result(output, &result, &format!("{message}{}", exposure(&result)))
}

/// `pontoon backup now`.
async fn now(client: &DaemonClient, output: OutputFormat, request: &Value) -> anyhow::Result<()> {
    let result = work(client, "now", request).await?;
    let backups = result["backups"].as_array().map_or(&[][..], Vec::as_slice);

    output::print(output, &result, |_| {
        let mut table = TextTable::new(&["CONTENT", "NODE", "SNAPSHOT", "SIZE", "ADDED", "PAUSED"]);
        for backup in backups {
            let paused = backup["pausedMilliseconds"].as_u64().filter(|paused| *paused > 0);
            table.row(vec![
                text(&backup["content"]) + if backup["dump"] == true { " (dump)" } else { "" },
                text(&backup["node"]),
                backup["snapshot"].as_str().map_or_else(|| "failed".to_owned(), short_id),
                size(&backup["bytes"]),
                size(&backup["added"]),
                paused.map_or_else(|| "-".to_owned(), |paused| format!("{paused} ms")),
            ]);
        }
        table
    })?;

    let failure = |it: &Value| Some(format!("{}: {}", text(&it["content"]), it["error"].as_str()?));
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
    namespace: &str,
    volume: Option<String>,
) -> anyhow::Result<()> {
    let may_be_target = volume.as_deref().is_some_and(is_target);
    let volume = volume.map(|volume| format!("&volume={}", encode(&volume))).unwrap_or_default();
    let spinner = output::spinner("reading the list of backups");
    let listed =
        client.get(&format!("{PATH}/snapshots?namespace={}{volume}", encode(namespace))).await;
    drop(spinner);

    // The path of a saved bind looks like a target, too.
    ensure!(
        !may_be_target || listed.as_ref().is_ok_and(|listed| listed["snapshots"][0].is_object()),
        "`pontoon backup ls` lists the backups of this cluster, and takes no target, and no path but that of a saved bind; {NEW_SERVER_ADVICE}"
    );
    if listed.as_ref().is_err_and(|error| has_reason(error, "NotInCluster")) {
        bail!("this node is not in a cluster; {NEW_SERVER_ADVICE}");
    }

    output::print(output, &listed?, |listed| {
        let now = Timestamp::now();
        let headings =
            ["SNAPSHOT", "TIME (UTC)", "AGE", "SIZE", "CONTENT", "NODE", "FILES", "ADDED"];
        let mut table = TextTable::new(&headings).with_wide_columns(3);
        for snapshot in listed["snapshots"].as_array().into_iter().flatten() {
            let time = text(&snapshot["time"]).parse::<Timestamp>().unwrap_or_default();
            table.row(vec![
                short_id(&text(&snapshot["id"])),
                time.strftime("%F %T").to_string(),
                age(&snapshot["time"], now),
                size(&snapshot["bytes"]),
                content(snapshot) + if snapshot["damaged"] == true { " (damaged)" } else { "" },
                text(&snapshot["node"]),
                text(&snapshot["files"]),
                size(&snapshot["added"]),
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

/// What a snapshot holds.
fn content(snapshot: &Value) -> String {
    let name = |volume: &Value| {
        let claim = &volume["claim"];
        let claim = || format!("{}/{}", text(&claim["namespace"]), text(&claim["name"]));
        volume["dockerName"].as_str().map_or_else(claim, str::to_owned)
    };
    match snapshot["kind"].as_str() {
        Some("node") => format!("containers of {}", text(&snapshot["node"])),
        Some("volumes") => {
            let volumes = snapshot["volumes"].as_array().into_iter().flatten();
            let remark = match (snapshot["dump"] == true, snapshot["consistent"] == false) {
                (true, _) => " (dump)",
                (false, true) => " (not paused)",
                (false, false) => "",
            };
            volumes.map(name).collect::<Vec<_>>().join(", ") + remark
        }
        _ => text(&snapshot["kind"]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prune_promises_no_room_in_a_bucket() {
        let message = |target: &str| prune_message(&json!({"forgotten": 1, "target": target}));
        assert!(message("s3:https://s3.example/b").contains("lifecycle rule"));
        assert!(!message("/mnt/backups").contains("bucket"));
    }

    #[test]
    fn a_target_is_not_taken_for_a_volume() {
        assert!(["s3:https://s3.example/b", "/mnt/backups"].into_iter().all(is_target));
        assert!(!["chat_db", "shop/data"].into_iter().any(is_target));
    }
}
