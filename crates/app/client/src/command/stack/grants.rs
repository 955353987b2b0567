//! `pontoon stack grant` and `revoke`.

use pontoon_model::grant::{self, Grant};
use pontoon_stack_edits::StackEdit;
use pontoon_stack_types::Stack;
use serde_json::json;

use super::client::StackClient;
use super::edit::write_edit;
use super::wait;
use crate::cli::OutputFormat;
use crate::output;

fn texts(grants: &[Grant]) -> Vec<String> {
    grants.iter().map(Grant::to_string).collect()
}

/// If that is all that a commit waits for, this also waits for its deployment.
pub(super) async fn give(
    client: StackClient<'_>,
    grants: &[Grant],
    output: OutputFormat,
) -> anyhow::Result<()> {
    let stack = write_edit(client, &StackEdit::Grant(texts(grants))).await?;

    let awaited = grant::parse_all(stack.status.git.iter().flat_map(|git| &git.needs));
    let missing = grant::missing(&awaited, &stack.spec.granted());
    if !awaited.is_empty() && missing.is_empty() {
        return wait::for_commit(client, &stack, output).await;
    }
    if !missing.is_empty() {
        output::note(&format!(
            "the pending commit needs more permissions; to deploy it, also grant {}",
            grant::arguments(&missing)
        ));
    }
    print(client, &stack, output)
}

pub(super) async fn revoke(
    client: StackClient<'_>,
    grants: &[Grant],
    output: OutputFormat,
) -> anyhow::Result<()> {
    print(client, &write_edit(client, &StackEdit::Revoke(texts(grants))).await?, output)
}

fn print(client: StackClient<'_>, stack: &Stack, output: OutputFormat) -> anyhow::Result<()> {
    let grants = stack.spec.grants.clone().unwrap_or_default();
    let text = match grants.is_empty() {
        true => format!("{} has no grants", client.name),
        false => format!("{} has the grants {}", client.name, grant::arguments(&grants)),
    };
    output::print_result(output, &json!({"stack": client.name, "grants": grants}), &text)
}
