//! `pontoon node drain` and `activate`. The manager runs them.

use anyhow::{Context, ensure};
use http::Method;
use pontoon_admin_types::cluster::nodes::{ActivatedNode, DrainPlan, DrainedNode, PinnedService};
use pontoon_http::full;
use pontoon_http::percent::encode;
use pontoon_model::postgres_pair::PostgresPair;
use pontoon_model::stack::StackName;
use serde_json::{Value, json};

use super::previous_release;
use crate::cli::{Confirm, OutputFormat, Question};
use crate::client::{
    DaemonClient, error_for_status, follow_steps, is_not_found, is_refusal, request,
};
use crate::command::pairs;
use crate::output;

/// The exit code after Ctrl-C.
const INTERRUPTED: i32 = 130;

fn path(node: &str, action: &str) -> String {
    format!("/pontoon/v1/nodes/{}/{action}", encode(node))
}

/// `None` if the manager has no such request. Release 0.6.0 only says so to an administrator.
fn if_served<T>(response: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
    match response {
        Err(error) if is_not_found(&error) || is_refusal(&error) => Ok(None),
        response => response.map(Some),
    }
}

/// `cluster` has the options for a suggested command.
pub(super) async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    node: &str,
    confirm: Confirm,
    cluster: &str,
) -> anyhow::Result<()> {
    let plan = if_served(client.get_as::<DrainPlan>(&path(node, "drain")).await)?;
    let count = match &plan {
        Some(plan) => plan.known.pods.len(),
        None => previous_release::check(client, node).await?,
    };
    let mut pairs = pairs::list(client, None).await?;
    pairs.retain(|pair| pair.seat_of_node(node).is_some());
    for note in plan.iter().flat_map(|plan| notes(node, &plan.known, &pairs)) {
        output::note(&note);
    }
    let pods = if count == 1 { "pod" } else { "pods" };
    let effect = format!("This evicts {count} {pods} from node {node}, and keeps new pods off it.");
    if confirm.ask(output, &Question::undoable(effect))?.is_dry_run() {
        return Ok(());
    }

    if plan.is_some() {
        tokio::select! {
            result = follow_drain(client, node) => result?,
            Ok(()) = tokio::signal::ctrl_c() => {
                output::note(&format!(
                    "the drain continues; to cancel it, run `pontoon node activate {node}{cluster}`"
                ));
                std::process::exit(INTERRUPTED);
            }
        }
    } else {
        previous_release::cordon(client, node).await?;
        previous_release::evict_all(client, node).await?;
    }
    output::print_result(
        output,
        &json!(DrainedNode { node: node.to_owned(), drained: true }),
        &format!(
            "{node} is drained; run `pontoon node activate {node}{cluster}` to let it run pods \
             again"
        ),
    )
}

/// `pairs` are those with a seat on the node.
fn notes(node: &str, plan: &DrainPlan, pairs: &[PostgresPair]) -> Vec<String> {
    let mut notes = Vec::new();
    if !plan.unmanaged.is_empty() {
        let names = plan.unmanaged.join(", ");
        notes.push(format!("these pods are deleted, and nothing replaces them: {names}"));
    }
    let mut volumes = plan.volumes.clone();
    for pair in pairs {
        for seat in pair.seats() {
            volumes.retain(|name| *name != seat.volume && Some(name) != seat.claim.as_ref());
        }
        let database = &pair.spec.database;
        let namespace = pair.metadata.namespace.as_deref().unwrap_or_default();
        notes.push(format!(
            "the database {database} has a server on {node}, so it can't fail over until {node} is \
             active again. To replace that server, run `pontoon db standby rm {database} --stack \
             {}` after the drain, and add a standby again",
            StackName::new(namespace, &pair.spec.stack).argument()
        ));
    }
    if !volumes.is_empty() {
        notes.push(format!(
            "these volumes stay on {node}: {}. Pods that use them can't start on other nodes. To \
             move a volume, run `pontoon volume move VOLUME NODE`",
            volumes.join(", ")
        ));
    }
    for PinnedService { service, paths } in &plan.pinned {
        let paths = paths.join(", ");
        notes.push(format!(
            "{service} stores data in {paths} on {node}, so it can't run until {node} is active \
             again"
        ));
    }
    notes
}

async fn follow_drain(client: &DaemonClient, node: &str) -> anyhow::Result<()> {
    const LOST: &str = "lost the connection to the manager; check `pontoon operations`";
    let request = request(Method::POST, &path(node, "drain"), full(""))?;
    let response = error_for_status(client.send(request).await?).await?;
    let spinner = output::spinner(format!("evicting the pods of {node} …"));
    let result = follow_steps(response, |step| spinner.note(&step)).await?["result"].take();
    let result: DrainedNode = serde_json::from_value(result).context(LOST)?;
    ensure!(result.drained, "the drain was canceled, because someone activated {node}");
    Ok(())
}

pub(super) async fn activate(
    client: &DaemonClient,
    output: OutputFormat,
    node: &str,
) -> anyhow::Result<()> {
    let activated = match if_served(client.post(&path(node, "activate"), &Value::Null).await)? {
        Some(response) => serde_json::from_value(response)?,
        None => {
            let was_off = previous_release::activate(client, node).await?;
            ActivatedNode { was_off, former_volumes: Vec::new() }
        }
    };
    if activated.was_off {
        output::note(&former_data_note(node, &activated.former_volumes));
    }
    let result = json!({ "node": node, "active": true });
    output::print_result(output, &result, &format!("{node} takes pods again"))
}

/// A node that has just returned may not have turned all of its old data into snapshots yet.
fn former_data_note(node: &str, volumes: &[String]) -> String {
    let progress = match volumes.is_empty() {
        true => "They appear within a few minutes of its return".to_owned(),
        false => format!("So far, it has snapshots of {}", volumes.join(", ")),
    };
    format!(
        "volumes that were recovered on other nodes stay there, and {node} keeps their old data as \
         snapshots for 7 days. {progress}. To list them, run `pontoon volume ls -A --snapshots`"
    )
}
