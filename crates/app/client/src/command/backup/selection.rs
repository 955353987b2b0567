//! The volumes that `backup now`, `ls` and `verify` are for. Without names or `--stack`, that's the
//! whole cluster, in any directory.

use std::collections::BTreeSet;

use anyhow::ensure;
use pontoon_admin_types::data::backup_status::BackupStatus;
use pontoon_admin_types::data::backups::VolumeSelection;
use pontoon_admin_types::data::volumes::{VolumeList, short_name};
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::stack::StackName;

use super::PATH;
use crate::cli::StackChoice;
use crate::client::DaemonClient;
use crate::command::stack_scope;
use crate::command::transfer::with_options;
use crate::command::volume::choice::{ChosenVolume, Lookup};
use crate::command::volume::list::is_of_stack;

/// The named volumes, or else all that `--stack` has.
pub(super) async fn select(
    client: &DaemonClient,
    choice: &StackChoice,
    names: &[String],
) -> anyhow::Result<VolumeSelection> {
    if !names.is_empty() || choice.stack.is_none() {
        return by_name(client, choice, names).await;
    }

    let stack = stack_scope::require(client, choice).await?.stack;
    let claims = claims_of(client, &stack).await?;
    let status = client.get_as::<BackupStatus>(&format!("{PATH}?partial=true")).await?.known;
    let included = status.volumes.into_iter().filter(|volume| volume.protection != "optedOut");
    let label = stack.label();
    let volumes = Vec::from_iter(included.filter_map(|volume| {
        if volume.kind == "bind" {
            let is_own = volume.users.iter().any(|user| short_name(user, &label).is_some());
            return volume.docker_name.filter(|_| is_own);
        }
        Some(volume.claim).filter(|it| volume.namespace == stack.namespace && claims.contains(it))
    }));
    // An empty list would mean everything.
    ensure!(
        !volumes.is_empty(),
        "the stack {} has no volumes that are backed up; see `pontoon backup status{}`",
        stack.name,
        choice.cluster.advice()
    );
    Ok(VolumeSelection { namespace: stack.namespace, volumes })
}

pub(super) async fn by_name(
    client: &DaemonClient,
    choice: &StackChoice,
    names: &[String],
) -> anyhow::Result<VolumeSelection> {
    let mut chosen = Vec::new();
    for name in names {
        chosen.push(ChosenVolume::choose(client, choice, name, Lookup::Backups).await?);
    }
    let Some(first) = chosen.iter().find(|volume| !volume.name.starts_with('/')) else {
        return Ok(unresolved(choice, names.iter().cloned()));
    };

    let namespace = first.namespace.clone();
    let volumes = chosen.into_iter().map(|volume| {
        // Backups know the claim of `NAME@NODE`, but not that form.
        let name = volume.claim.filter(|_| volume.name.contains('@')).unwrap_or(volume.name);
        let is_complete = volume.namespace == namespace || name.starts_with('/');
        if is_complete { name } else { format!("{}/{name}", volume.namespace) }
    });
    let volumes = volumes.collect();
    Ok(VolumeSelection { namespace, volumes })
}

/// For names that mean the same in every namespace.
pub(super) fn unresolved(
    choice: &StackChoice,
    names: impl IntoIterator<Item = String>,
) -> VolumeSelection {
    let namespace = choice.namespace.given.as_deref().unwrap_or(NAMESPACE_DEFAULT);
    VolumeSelection { namespace: namespace.to_owned(), volumes: names.into_iter().collect() }
}

/// The claims of a stack's existing volumes.
pub(super) async fn claims_of(
    client: &DaemonClient,
    stack: &StackName,
) -> anyhow::Result<BTreeSet<String>> {
    let options = [("namespace", Some(stack.namespace.clone()))];
    let path = with_options("/pontoon/v1/volumes".to_owned(), &options);
    let volumes = client.get_as::<VolumeList>(&path).await?.known.volumes.into_iter();
    let own = volumes.filter(|volume| volume.name.is_some() && is_of_stack(volume, stack));
    Ok(own.map(|volume| volume.claim).collect())
}
