//! The data in a rollback: offers the copies from before a migration, and restores them on request.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use pontoon_model::stack::{DataCopy, DeploymentPhase, Stack, StackDeployment};
use pontoon_model::stack_plan::PlannedAction;
use pontoon_units::format_size;
use serde_json::{Value, json};

use super::client::{StackClient, new_request};
use super::plan::Deployer;
use super::{go_back, set_rollback, wait};
use crate::command::volume::VolumeClaim;
use crate::output;

/// The first deployment after `target` that has run steps, and so has copied the data as the target
/// left it. `None` if the history lacks a deployment before that.
fn first_migration(history: &[StackDeployment], target: u32) -> Option<&StackDeployment> {
    let later = history.iter().filter(|deployment| deployment.spec.number > target);
    let known = later.zip(target + 1..).take_while(|(later, number)| later.spec.number == *number);
    known.map(|(deployment, _)| deployment).find(|deployment| deployment.status.copies.is_some())
}

fn copies(deployment: &StackDeployment) -> &[DataCopy] {
    deployment.status.copies.as_deref().unwrap_or_default()
}

/// Such as `shop_db from before deployment 7, 5m ago`.
fn describe(migration: &StackDeployment) -> String {
    let copies = copies(migration);
    let names = Vec::from_iter(copies.iter().flat_map(|copy| copy.volumes.clone())).join(", ");
    let age = output::age(&json!(copies.first().map(|copy| copy.created)), jiff::Timestamp::now());
    format!("{names} from before deployment {}, {age} ago", migration.spec.number)
}

/// Sends a request about each copy of a deployment, and returns the results.
async fn for_each_copy(
    client: StackClient<'_>,
    migration: &StackDeployment,
    action: &str,
) -> anyhow::Result<Vec<Value>> {
    let mut results = Vec::new();
    for copy in copies(migration) {
        let (namespace, name) = (client.namespace.to_owned(), copy.claim.clone());
        let claim = VolumeClaim { client: client.cluster, namespace, name };
        let result = claim.work(action, &[("copy", Some(copy.name.clone()))]).await;
        let result = result.with_context(|| format!("restore {}", copy.volumes.join(", ")))?;
        output::print_warning(&result);
        results.push(result);
    }
    Ok(results)
}

/// Fails unless all copies exist, and their nodes have room for restoring all of them.
async fn check(client: StackClient<'_>, migration: &StackDeployment) -> anyhow::Result<()> {
    let mut needs: BTreeMap<String, u64> = BTreeMap::new();
    for copy in for_each_copy(client, migration, "check-copy").await? {
        let [bytes, room] = ["bytes", "roomBytes"].map(|field| copy[field].as_u64().unwrap_or(0));
        let node = output::text(&copy["node"]);
        let needed = needs.entry(node.clone()).or_default();
        *needed = needed.saturating_add(bytes);
        ensure!(
            *needed < room,
            "the restore needs {} on node {node}, which has room for {}; free some space there",
            format_size(*needed),
            format_size(room)
        );
    }
    Ok(())
}

/// Says how to get the data back, if steps have run since the target of a rollback.
pub(super) fn offer(client: StackClient<'_>, history: &[StackDeployment], target: u32) {
    let Some(migration) = first_migration(history, target) else { return };
    let (stack, number) = (client.id().argument(), migration.spec.number);

    output::note(&format!("the volumes keep what the steps of deployment {number} have changed"));
    if !copies(migration).is_empty() {
        output::note(&format!(
            "`pontoon rollback {stack} --to {target} --restore-data` also restores {}, if the \
             copy is still kept",
            describe(migration)
        ));
    }
}

/// The deployment whose copies are restored: that with this number, or else the first migration.
pub(super) fn choose(
    history: &[StackDeployment],
    target: u32,
    number: Option<u32>,
) -> anyhow::Result<&StackDeployment> {
    let chosen = match number {
        Some(number) => history.iter().find(|deployment| deployment.spec.number == number),
        None => first_migration(history, target),
    };
    if let Some(chosen) = chosen.filter(|chosen| !copies(chosen).is_empty()) {
        return Ok(chosen);
    }

    let others = history.iter().filter(|deployment| !copies(deployment).is_empty());
    let others = others.map(|other| {
        format!("\n--restore-data={} asks for {}", other.spec.number, describe(other))
    });
    let moment = match number {
        Some(number) => format!("from before deployment {number}"),
        None => format!("as deployment {target} has left it"),
    };
    bail!("there is no copy of the data {moment}; nothing has changed{}", String::from_iter(others))
}

/// Goes back to a deployment with the data from before a migration. The stack is stopped meanwhile,
/// so that neither version sees the data of the other.
pub(super) async fn roll_back(
    deployer: Deployer<'_>,
    target: &StackDeployment,
    migration: &StackDeployment,
    is_exact: bool,
) -> anyhow::Result<()> {
    let (client, request) = (deployer.client, new_request());
    check(client, migration).await.context("nothing has changed")?;
    output::note(&format!(
        "the stack stops, and gets {}; the present data stays as a copy for 7 days",
        describe(migration)
    ));
    let changes = migration.status.plan.iter().flat_map(|plan| &plan.changes);
    for skipped in changes.filter(|change| change.action == PlannedAction::Skip) {
        output::note(&format!("warning: {} has no copy, and stays as it is", skipped.name));
    }
    if deployer.options.dry_run {
        return go_back(deployer, target, is_exact).await;
    }

    let stop = |stack: &mut Stack| {
        ensure!(stack.metadata.uid.is_some(), client.not_found());
        set_rollback(stack, target, is_exact);
        (stack.spec.request, stack.spec.version.stopped) = (request.clone(), true);
        Ok(())
    };
    let Some(stack) = deployer.submit(stop).await? else { return Ok(()) };
    let mut stopped = wait::until_ended(client, &stack).await?;
    ensure!(
        stopped.status.phase == DeploymentPhase::Succeeded,
        "the stack has not stopped, so no data was restored: {}",
        stopped.status.cause
    );

    for_each_copy(client, migration, "restore").await.with_context(|| {
        format!(
            "the stack stays stopped; `pontoon rollback {} --to {} --restore-data={}` tries again",
            client.id().argument(),
            target.spec.number,
            migration.spec.number
        )
    })?;
    output::note(&format!("restored {}", describe(migration)));

    // The stop may have pushed the target out of the history, and has the same images.
    stopped.spec.version.stopped = target.spec.version.stopped;
    let origin = client.deployment(target.spec.number).await?.unwrap_or(stopped);
    go_back(deployer, &origin, is_exact).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_that_a_step_has_changed_is_restored_only_by_its_number() {
        let history =
            [(1, None), (2, None), (3, Some(1)), (4, Some(0)), (5, Some(1)), (7, Some(1))];
        let history = history.map(|(number, count)| {
            let mut deployment = StackDeployment::default();
            deployment.spec.number = number;
            deployment.status.copies = count.map(|count| vec![DataCopy::default(); count]);
            deployment
        });
        let chosen = |target, number| Some(choose(&history, target, number).ok()?.spec.number);

        assert_eq!(chosen(1, None), Some(3));
        assert_eq!(chosen(3, None), None, "the steps of 4 have run without a copy");
        assert_eq!(chosen(5, None), None, "6 may have had steps");
        assert_eq!(chosen(3, Some(5)), Some(5));
    }
}
