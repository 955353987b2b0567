//! `pontoon node promote`, `demote`, `rm` and `resume-deletions`.

use http::Method;
use pontoon_admin_types::cluster::nodes::{CheckedChange, ResumedDeletions, Role, RoleOptions};
use pontoon_http::percent::encode;
use serde_json::json;

use crate::cli::{Confirm, OutputFormat, Question};
use crate::client::DaemonClient;
use crate::command::dry_run;
use crate::output;

const RESUME_PATH: &str = "/pontoon/v1/resume-deletions";

fn path(name: &str) -> String {
    format!("/pontoon/v1/nodes/{}", encode(name))
}

/// Adds what the cluster would lose to the description of a change.
fn with_consequence(effect: String, checked: Option<CheckedChange>) -> String {
    match checked.and_then(|checked| checked.consequence) {
        Some(consequence) => format!("{effect}\nAfterwards, {consequence}."),
        None => effect,
    }
}

pub(super) async fn change_role(
    client: &DaemonClient,
    output: OutputFormat,
    name: &str,
    role: Role,
) -> anyhow::Result<()> {
    let response =
        client.post(&format!("{}/role", path(name)), &json!(RoleOptions { role })).await?;
    output::print_result(output, &response, &format!("{name} becomes a {role}"))
}

pub(super) async fn demote(
    client: &DaemonClient,
    output: OutputFormat,
    name: &str,
    confirm: Confirm,
) -> anyhow::Result<()> {
    let checked = dry_run::check(client, &format!("{}/demotion", path(name)), confirm).await?;
    let effect = with_consequence(format!("This makes node {name} a worker."), checked);
    if confirm.ask(output, &Question::undoable(effect))?.is_dry_run() {
        return Ok(());
    }
    change_role(client, output, name, Role::Worker).await
}

pub(super) async fn remove(
    client: &DaemonClient,
    output: OutputFormat,
    name: &str,
    force: bool,
    confirm: Confirm,
) -> anyhow::Result<()> {
    let path = path(name);
    let checked = dry_run::check(client, &format!("{path}/removal?force={force}"), confirm).await?;
    let effect = format!(
        "This removes node {name} and its labels from the cluster. It needs a new join token to \
         come back."
    );
    if confirm.ask(output, &Question::permanent(with_consequence(effect, checked)))?.is_dry_run() {
        return Ok(());
    }
    let response = client.call(Method::DELETE, &format!("{path}?force={force}"), None).await?;
    output::print_result(output, &response, &format!("{name} is no longer in the cluster"))
}

pub(super) async fn resume_deletions(
    client: &DaemonClient,
    output: OutputFormat,
    confirm: Confirm,
) -> anyhow::Result<()> {
    const NOT_HELD: &str = "deletions were not on hold, so nothing has changed";
    let checked = dry_run::check::<ResumedDeletions>(client, RESUME_PATH, confirm).await?;
    // The manager may not know of a new hold yet, so --yes sends the request anyway.
    if let Some(checked) = checked.filter(|checked| !checked.were_held && !confirm.yes) {
        return output::print_result(output, &json!(checked), NOT_HELD);
    }

    let question = Question::permanent(
        "This resumes the cleanup, which permanently deletes expired snapshots, backups, builds \
         and deleted volumes.",
    );
    if confirm.ask(output, &question)?.is_dry_run() {
        return Ok(());
    }
    let response = client.call(Method::POST, RESUME_PATH, None).await?;
    let resumed: ResumedDeletions = serde_json::from_value(response.clone())?;
    let text = match resumed.were_held {
        true => "resumed the cleanup of volume snapshots, backups, builds and deleted volumes",
        false => NOT_HELD,
    };
    output::print_result(output, &response, text)
}
