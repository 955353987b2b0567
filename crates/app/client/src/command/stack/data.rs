//! The data in a rollback: offers the copies from before a migration, and restores them on request.

mod unrestored;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail, ensure};
use pontoon_admin_types::data::restores::SnapshotCheck;
use pontoon_model::stack::DeploymentPhase;
use pontoon_stack_edits::set_rollback;
use pontoon_stack_types::plan::{
    DeploymentPlan, DestructiveChange, PlannedAction, PlannedChange, PlannedKind,
};
use pontoon_stack_types::rollback::{before_adjustments, has_run_steps, snapshots_to_restore};
use pontoon_stack_types::{DataCopy, DataRestore, Stack, StackDeployment};
use pontoon_units::format_size;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::client::{StackClient, new_request};
use super::plan::Deployer;
use super::wait;
use crate::command::volume::choice::ChosenVolume;
use crate::output;

/// The first deployment after `target` that has run steps, and so has copied the data as the target
/// left it. `None` if the history lacks a deployment before that.
fn first_migration(history: &[StackDeployment], target: u32) -> Option<&StackDeployment> {
    let later = history.iter().filter(|deployment| deployment.spec.number > target);
    let known = later.zip(target + 1..).take_while(|(later, number)| later.spec.number == *number);
    known.map(|(deployment, _)| deployment).find(|deployment| deployment.status.copies.is_some())
}

/// The deployment whose version had the data before this one. `None` if the history lacks it.
fn predecessor(history: &[StackDeployment], number: u32) -> Option<u32> {
    let mut wanted = number.checked_sub(1)?;
    for StackDeployment { spec, status, .. } in history.iter().rev() {
        if spec.number != wanted {
            continue;
        }

        let has_succeeded = status.phase == DeploymentPhase::Succeeded;
        if has_succeeded && !spec.version.stopped {
            return Some(wanted);
        }
        // A stop names the deployment whose version it has.
        wanted = spec.rollback_to.filter(|_| has_succeeded).or(wanted.checked_sub(1))?;
    }
    None
}

/// Where a rollback with data leads without `--to`. `None` if it leads where any rollback does.
pub(super) fn implied_target(
    history: &[StackDeployment],
    migration: Option<u32>,
) -> anyhow::Result<Option<u32>> {
    if let Some(number) = migration {
        // A missing copy is the more useful error.
        choose(history, number, migration)?;
        return predecessor(history, number).map(Some).with_context(|| {
            format!(
                "the version before deployment {number} is no longer in the history; choose a version with --to NUMBER"
            )
        });
    }

    // Going further back by default would undo more writes than the last rollback has offered to.
    if let Some(origin) = before_adjustments(history).last().and_then(|last| last.spec.rollback_to)
        && first_migration(history, origin).is_some()
    {
        bail!(
            "can't tell which data to restore, because you already rolled back to deployment \
             {origin}. Add --to {origin} for that deployment's data, or a lower number for older \
             data"
        );
    }
    Ok(None)
}

/// Whether the data from before a migration is as the target's version has known it.
fn is_matching(history: &[StackDeployment], target: u32, migration: u32) -> bool {
    predecessor(history, migration) == Some(target)
        || first_migration(history, target).is_some_and(|first| first.spec.number == migration)
}

/// Whether the user has paired a version with the data of another.
fn mismatch(history: &[StackDeployment], target: u32, migration: u32) -> Option<DestructiveChange> {
    (!is_matching(history, target, migration)).then(|| {
        let message = format!(
            "data from before deployment {migration} may not work with deployment {target}. Leave \
             out --to, and Pontoon will pick the matching version"
        );
        DestructiveChange::new("data=mismatch".to_owned(), message)
    })
}

/// Shows the restored volumes as changed. The manager's plan knows only of the version.
fn add_restores(plan: &mut DeploymentPlan, migration: &StackDeployment) {
    let names = BTreeSet::from_iter(copies(migration).iter().flat_map(|copy| copy.volumes.clone()));
    plan.changes.retain(|change| {
        (change.kind, change.action) != (PlannedKind::Volume, PlannedAction::Keep)
            || !names.contains(&change.name)
    });

    let detail = format!("gets the data from before deployment {}", migration.spec.number);
    for name in &names {
        let change = PlannedChange::new(PlannedAction::Change, PlannedKind::Volume, name, &detail);
        plan.changes.push(change);
    }
}

fn copies(deployment: &StackDeployment) -> &[DataCopy] {
    deployment.status.copies.as_deref().unwrap_or_default()
}

/// The deployment with all the snapshots that restoring its data restores.
fn with_later_copies(history: &[StackDeployment], first: &StackDeployment) -> StackDeployment {
    let mut complete = first.clone();
    complete.status.copies = Some(snapshots_to_restore(history, first));
    complete
}

/// Such as `shop_db from before deployment 7, 5m ago`.
fn describe(migration: &StackDeployment) -> String {
    let copies = copies(migration);
    let names = Vec::from_iter(copies.iter().flat_map(|copy| copy.volumes.clone())).join(", ");
    let age = output::age(&json!(copies.first().map(|copy| copy.created)), jiff::Timestamp::now());
    format!("{names} from before deployment {}, {age} ago", migration.spec.number)
}

/// Sends a request about each copy of a deployment, and returns the results.
async fn for_each_copy<T: Serialize + DeserializeOwned>(
    client: StackClient<'_>,
    migration: &StackDeployment,
    action: &str,
) -> anyhow::Result<Vec<T>> {
    let mut results = Vec::new();
    for copy in copies(migration) {
        let (namespace, name) = (client.namespace.to_owned(), copy.claim.clone());
        let claim = ChosenVolume::exact(client.cluster, namespace, name);
        let result = claim.work::<T>(action, &[("copy", Some(copy.name.clone()))]).await;
        let result = result.with_context(|| format!("restore {}", copy.volumes.join(", ")))?;
        output::print_warning(result.document());
        results.push(result.known);
    }
    Ok(results)
}

/// Fails unless all copies exist, and their nodes have room for restoring all of them.
async fn check(client: StackClient<'_>, migration: &StackDeployment) -> anyhow::Result<()> {
    let mut needs: BTreeMap<String, u64> = BTreeMap::new();
    for copy in for_each_copy(client, migration, "check-copy").await? {
        let SnapshotCheck { node, bytes, room_bytes: room, .. } = copy;
        let needed = needs.entry(node.clone()).or_default();
        *needed = needed.saturating_add(bytes);
        ensure!(
            *needed < room,
            "not enough disk space on node {node}: the restore needs {}, but only {} is available",
            format_size(*needed),
            format_size(room)
        );
    }
    Ok(())
}

/// Says how to get the data back, if steps or new images have run since the target of a rollback.
pub(super) fn offer(client: StackClient<'_>, history: &[StackDeployment], target: u32) {
    let Some(migration) = first_migration(history, target) else { return };
    let migration = &with_later_copies(history, migration);
    let (stack, number) = (client.id().argument(), migration.spec.number);

    let cause = match has_run_steps(migration) {
        true => "ran pre-deploy commands",
        false => "deployed new images",
    };
    output::note(&format!(
        "deployment {number} {cause}; this rollback won't undo any changes they made to your data"
    ));
    if !copies(migration).is_empty() {
        output::note(&format!(
            "run `pontoon rollback {stack} --to {target} --restore-data` to also restore {}. This \
             only works until the snapshot expires",
            describe(migration)
        ));
    }
}

/// After a failed image update, the old version keeps writing. A later snapshot of the same volume
/// has those writes, but also any damage from the failed update, so only the user can choose.
fn has_newer_rival(history: &[StackDeployment], first: &StackDeployment) -> bool {
    let later = history.iter().filter(|later| later.spec.number > first.spec.number);
    let mut volumes = later.flat_map(copies).flat_map(|copy| &copy.volumes);
    first.status.phase != DeploymentPhase::Succeeded
        && !has_run_steps(first)
        && volumes.any(|volume| copies(first).iter().any(|copy| copy.volumes.contains(volume)))
}

/// The deployment whose copies are restored: that with this number, or else the first migration.
pub(super) fn choose(
    history: &[StackDeployment],
    target: u32,
    number: Option<u32>,
) -> anyhow::Result<StackDeployment> {
    let chosen = match number {
        Some(number) => history.iter().find(|deployment| deployment.spec.number == number),
        None => first_migration(history, target),
    };
    let chosen = chosen.filter(|chosen| !copies(chosen).is_empty());
    if let Some(chosen) = chosen.filter(|it| number.is_some() || !has_newer_rival(history, it)) {
        return Ok(with_later_copies(history, chosen));
    }

    let others = history.iter().filter(|deployment| !copies(deployment).is_empty());
    let others = others.map(|other| {
        let restored = describe(&with_later_copies(history, other));
        format!("\n--restore-data={} restores {restored}", other.spec.number)
    });
    ensure!(
        chosen.is_none(),
        "several snapshots fit deployment {target}, so choose one; nothing has changed{}",
        String::from_iter(others)
    );
    let moment = match number {
        Some(number) => format!("from before deployment {number}"),
        None => format!("from deployment {target}"),
    };
    bail!(
        "there is no snapshot of the data {moment}; nothing has changed{}",
        String::from_iter(others)
    )
}

/// Goes back to a deployment with the data from before a migration. The stack is stopped meanwhile,
/// so that neither version sees the data of the other.
pub(super) async fn roll_back(
    deployer: Deployer<'_>,
    history: &[StackDeployment],
    target: &StackDeployment,
    migration: &StackDeployment,
    is_exact: bool,
) -> anyhow::Result<()> {
    let (client, request) = (deployer.client, new_request());
    check(client, migration).await.context("nothing has changed")?;
    deployer.confirm(format!(
        "This replaces data of the stack {} with {}.",
        client.id().argument(),
        describe(migration)
    ))?;
    let action = if deployer.options.dry_run { "this would stop" } else { "stopping" };
    output::note(&format!(
        "{action} the stack to restore {}; a snapshot of the current data will be kept for 7 days",
        describe(migration)
    ));

    let restore = DataRestore { request: request.clone(), deployment: migration.spec.number };
    let ask = |stack: &mut Stack| {
        ensure!(stack.metadata.uid.is_some(), client.not_found());
        set_rollback(stack, target, is_exact);
        stack.spec.request.clone_from(&request);
        stack.spec.restore_data = Some(restore.clone());
        Ok(())
    };
    let left_out = unrestored::review(client, history, target.spec.number, migration).await;
    let amend = |plan: &mut DeploymentPlan| {
        add_restores(plan, migration);
        plan.destructive_changes.extend(left_out);
        plan.destructive_changes.extend(mismatch(
            history,
            target.spec.number,
            migration.spec.number,
        ));
    };
    let Some(written) = deployer.submit_amended(None, ask, amend).await? else { return Ok(()) };
    wait::for_restore(client, &written.stack, deployer.output).await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three deployments with migrations, and a rollback to the second.
    fn rolled_back() -> [StackDeployment; 4] {
        [1, 2, 3, 4].map(|number| {
            let copy = DataCopy { volumes: vec!["db".to_owned()], ..DataCopy::default() };
            let mut deployment = StackDeployment::default();
            deployment.spec.number = number;
            deployment.spec.rollback_to = (number == 4).then_some(2);
            deployment.status.phase = DeploymentPhase::Succeeded;
            deployment.status.copies = (number < 4).then(|| vec![copy]);
            deployment
        })
    }

    #[test]
    fn data_gets_the_version_that_ran_on_it() {
        let mut history = rolled_back();
        assert_eq!(implied_target(&history, Some(3)).unwrap(), Some(2));
        assert!(implied_target(&history[2..], Some(3)).is_err());
        assert_eq!(mismatch(&history, 2, 3), None);
        assert!(mismatch(&history, 1, 3).is_some());

        history[3].spec.version.stopped = true;
        assert_eq!(predecessor(&history, 5), Some(2));
        history[1].status.phase = DeploymentPhase::RolledBack;
        assert_eq!(predecessor(&history, 3), Some(1));
    }

    #[test]
    fn data_goes_further_back_than_a_rollback_only_by_a_number() {
        let history = rolled_back();
        assert_eq!(implied_target(&history[..3], None).unwrap(), None);
        assert!(implied_target(&history, None).unwrap_err().to_string().contains("--to 2"));
    }

    #[test]
    fn the_user_chooses_between_a_failed_update_and_a_later_one() {
        let mut history = rolled_back();
        history[1].status.plan = Some(DeploymentPlan::default());
        assert_eq!(choose(&history, 1, None).unwrap().spec.number, 2);

        history[1].status.phase = DeploymentPhase::RolledBack;
        let error = choose(&history, 1, None).unwrap_err().to_string();
        assert!(error.contains("several") && error.contains("--restore-data=3"), "{error}");
        assert_eq!(choose(&history, 1, Some(2)).unwrap().spec.number, 2);

        history[1].status.copies = None;
        assert!(choose(&history, 1, Some(2)).is_err(), "it has no snapshot of its own");
    }

    #[test]
    fn the_plan_changes_the_restored_volumes() {
        let keep = |name| PlannedChange::new(PlannedAction::Keep, PlannedKind::Volume, name, "");
        let changes = vec![keep("db"), keep("cache")];
        let mut plan = DeploymentPlan { changes, ..DeploymentPlan::default() };
        add_restores(&mut plan, &rolled_back()[2]);

        let lines = Vec::from_iter(plan.changes.iter().map(|line| (line.action, &*line.name)));
        assert_eq!(lines, [(PlannedAction::Keep, "cache"), (PlannedAction::Change, "db")]);
    }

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
