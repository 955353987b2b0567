//! The environment variables that removed stacks have left.

use anyhow::ensure;
use pontoon_model::stack::StackName;
use pontoon_stack_types::{RETAINED_LIST, RetainedVariables};
use serde::Serialize;
use serde_json::json;

use super::client::StackClient;
use super::env::{Variable, variables_of};
use crate::cli::{Global, StackChoice};
use crate::client::{DaemonClient, is_not_found};
use crate::command::namespace_choice::{STACK_OPTION_ADVICE, choose_stack};
use crate::command::project;
use crate::output::{self, TextTable};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RemovedStack<'r> {
    project: &'r str,
    removed_at: String,
    variables: Vec<Variable<'r>>,
}

/// The newest first. A manager of the previous release keeps none.
pub(in crate::command) async fn read(
    client: StackClient<'_>,
) -> anyhow::Result<Vec<RetainedVariables>> {
    match client.cluster.get(&project::path(RETAINED_LIST, &client.id())).await {
        Err(error) if is_not_found(&error) => Ok(Vec::new()),
        list => Ok(serde_json::from_value(list?)?),
    }
}

/// `pontoon env ls --removed`.
pub(super) async fn list(
    global: &Global,
    choice: StackChoice,
    shows_values: bool,
) -> anyhow::Result<()> {
    let cluster = &DaemonClient::choose(global, &choice.cluster).await?;
    let StackName { namespace, name } =
        &choose_stack(cluster, &choice.namespace, choice.stack, STACK_OPTION_ADVICE).await?;
    let mut all = read(StackClient { cluster, namespace, name }).await?;
    all.retain(|retained| !retained.is_empty());
    ensure!(
        !all.is_empty(),
        "no removed stack named {name:?} has left variables in the namespace {namespace}. If the \
         namespace was deleted since, ask a cluster administrator to run this command"
    );

    let removed = Vec::from_iter(all.iter().map(|retained| RemovedStack {
        project: retained.project.as_deref().unwrap_or_default(),
        removed_at: format!("{:.0}", retained.removed_at),
        variables: variables_of(&retained.variables, &retained.environment, shows_values),
    }));
    output::print(global.output, &json!({ "removed": removed }), |_| {
        let mut table = TextTable::new(&["REMOVED", "PROJECT", "NAME", "VALUE"]);
        for RemovedStack { project, removed_at, variables } in &removed {
            for Variable { name, value, .. } in variables {
                let row = [removed_at.as_str(), project, name, value.unwrap_or("(hidden)")];
                table.row(row.map(str::to_owned).into());
            }
        }
        table
    })
}
