//! Applies a [`StackEdit`], and adds the CLI's advice to its errors and warnings.

use anyhow::{Context, anyhow, ensure};
use pontoon_stack_edits::{EditContext, EditError, EditNote, StackEdit};
use pontoon_stack_types::plan::DeploymentPlan;
use pontoon_stack_types::{Stack, StackDeployment, StackVersion};

use super::client::{StackClient, new_request};
use super::plan::Deployer;
use super::wait_for_edit;
use super::written::Written;
use crate::output;

pub(super) fn apply_edit(
    client: StackClient<'_>,
    edit: &StackEdit,
    stack: &mut Stack,
    context: EditContext<'_>,
) -> anyhow::Result<()> {
    ensure!(stack.metadata.uid.is_some(), client.not_found());
    let argument = client.argument();
    edit.apply(stack, context).map_err(|error| match error {
        EditError::NoVariable(_) => anyhow!("{error}; see `pontoon env ls --stack {argument}`"),
        EditError::ShellVariable(_) => anyhow!(
            "{error}. To clear all saved shell variables, run `pontoon deploy --reset shell`"
        ),
        EditError::NoGrant(_) => anyhow!("{error}; see `pontoon stack show {argument}`"),
        _ => error.into(),
    })
}

/// Writes an edit that has no plan, and returns the stack.
pub(super) async fn write_edit(client: StackClient<'_>, edit: &StackEdit) -> anyhow::Result<Stack> {
    let request = new_request();
    let context = EditContext { request: &request, history: &[] };
    client.change(|stack| apply_edit(client, edit, stack, context)).await
}

/// Shows the plan of an edit, makes it, and waits for its deployment.
pub(super) async fn deploy_edit(deployer: Deployer<'_>, edit: &StackEdit) -> anyhow::Result<()> {
    let Some(written) = submit_edit(deployer, edit, |_| {}).await? else { return Ok(()) };
    wait_for_edit(deployer, written, None).await
}

/// Makes an edit if its plan allows that. `None` after a dry run.
pub(super) async fn submit_edit(
    deployer: Deployer<'_>,
    edit: &StackEdit,
    amend: impl FnOnce(&mut DeploymentPlan),
) -> anyhow::Result<Option<Written>> {
    let client = deployer.client;
    let present = client.find_whole().await?.with_context(|| client.not_found())?;
    let history = match edit.needs_history(&present.known) {
        true => client.history().await?,
        false => Vec::new(),
    };
    let request = new_request();
    let context = EditContext { request: &request, history: &history };

    // A manager of 0.6.0 doesn't put that in its plan.
    let question = edit.discard_question(&present.known, context);
    let amend = |plan: &mut DeploymentPlan| {
        let missing = question.filter(|own| !plan.questions.contains(own));
        plan.questions.extend(missing);
        amend(plan);
    };
    let change = |stack: &mut Stack| apply_edit(client, edit, stack, context);
    deployer.submit_from(&present, None, change, amend).await
}

pub(super) fn note_warnings(edit: &StackEdit, version: &StackVersion, history: &[StackDeployment]) {
    for note in edit.notes(version, history) {
        output::note(&match note {
            EditNote::OtherPort { wanted, .. } => {
                format!("warning: {note}. To change the port, run `pontoon deploy --port {wanted}`")
            }
            EditNote::NoRebuild => format!("note: {note}. Run `pontoon deploy`, or push a commit"),
            EditNote::ShellVariableRolledBack(_) => format!(
                "warning: {note}. Use `pontoon env set` for values that you want to keep after a \
                 rollback"
            ),
            EditNote::OptionRolledBack(option) => {
                format!("warning: {note}. To change it, pass {option} on your next deploy")
            }
        });
    }
}
