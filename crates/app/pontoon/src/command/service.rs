//! `pontoon service rm --project`, which needs this node's Docker API.

use anyhow::ensure;
use pontoon_client::cli::{Confirm, Question};
use pontoon_client::command::service::refuse_stack;
use serde_json::json;

use super::import::{local_engine, show};
use crate::cli::Global;
use crate::client::DaemonClient;
use crate::output;

/// The Docker API refuses to remove secrets, configs and networks that are in use.
pub(super) async fn remove_project(
    client: &DaemonClient,
    global: &Global,
    project: &str,
    confirm: Confirm,
) -> anyhow::Result<()> {
    refuse_stack(client, project).await?;
    let engine = local_engine(client, global).await?;
    let objects = pontoon_compose::project_objects(&engine, project).await?;
    ensure!(!objects.is_empty(), "project {project:?} not found; see `pontoon service ls`");

    let names = Vec::from_iter(objects.iter().map(ToString::to_string)).join(", ");
    let effect = format!("This removes the project {project}: {names}. Volumes are kept.");
    if confirm.ask(global.output, &Question::undoable(effect))?.is_dry_run() {
        return Ok(());
    }

    let spinner = output::spinner(format!("removing {project}"));
    pontoon_compose::remove_project(&engine, project, &|event| show(&spinner, event)).await?;
    drop(spinner);

    let result = json!({ "project": project, "state": "removed" });
    output::print_result(global.output, &result, &format!("{project} is removed; its volumes stay"))
}
