//! `pontoon stack grant` and `revoke`.

use anyhow::ensure;
use pontoon_model::grant::{self, Grant};
use pontoon_stack_types::{Stack, StackSpec};
use serde_json::json;

use super::client::StackClient;
use super::{change, wait};
use crate::cli::OutputFormat;
use crate::output;

/// Adds the grants that a stack does not have yet.
pub(in crate::command) fn add(spec: &mut StackSpec, grants: &[Grant]) {
    let new = Vec::from_iter(
        grants.iter().filter(|grant| !spec.granted().contains(grant)).map(Grant::to_string),
    );
    if !new.is_empty() {
        spec.grants.get_or_insert_default().extend(new);
    }
}

/// If that is all that a commit waits for, this also waits for its deployment.
pub(super) async fn give(
    client: StackClient<'_>,
    grants: &[Grant],
    output: OutputFormat,
) -> anyhow::Result<()> {
    let give = |spec: &mut StackSpec| {
        add(spec, grants);
        Ok(())
    };
    let stack = change(client, give).await?;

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
    let revoke = |spec: &mut StackSpec| {
        for grant in grants {
            let stack = client.argument();
            ensure!(
                spec.granted().contains(grant),
                "{} does not have the permission {grant}; see `pontoon stack show {stack}`",
                client.name
            );
            spec.grants.get_or_insert_default().retain(|text| *text != grant.to_string());
        }
        Ok(())
    };
    print(client, &change(client, revoke).await?, output)
}

fn print(client: StackClient<'_>, stack: &Stack, output: OutputFormat) -> anyhow::Result<()> {
    let grants = stack.spec.grants.clone().unwrap_or_default();
    let text = match grants.is_empty() {
        true => format!("{} has no grants", client.name),
        false => format!("{} has the grants {}", client.name, grant::arguments(&grants)),
    };
    output::print_result(output, &json!({"stack": client.name, "grants": grants}), &text)
}
