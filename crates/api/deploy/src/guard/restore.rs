//! Admits the request to restore data with a rollback.

use pontoon_model::resource::{PERSISTENT_VOLUME_CLAIMS, PODS};
use pontoon_model::stack::{STACK_APPS_PROTOCOL, Stack, StackDeployment};
use pontoon_model::status::Status;

use super::Caller;

/// Keeps `restoreData` only in the write that asks for it, so no later change restores data again.
pub(super) fn admit(
    caller: &Caller<'_>,
    old: Option<&Stack>,
    new: &mut Stack,
    history: &[StackDeployment],
    protocol: u32,
) -> Result<(), Status> {
    let spec = &mut new.spec;
    let asked = spec.restore_data.take().filter(|restore| restore.request == spec.request);
    // An older leader would ignore the field. The client sees that it's gone, and runs the steps.
    let Some(old) = old.filter(|_| protocol >= STACK_APPS_PROTOCOL) else { return Ok(()) };
    if old.spec.request == spec.request {
        spec.restore_data =
            old.spec.restore_data.clone().filter(|_| old.spec.version == spec.version);
        return Ok(());
    }
    let Some(restore) = asked else { return Ok(()) };

    // The same permissions as for `pontoon volume restore`.
    caller.require("update", "", PERSISTENT_VOLUME_CLAIMS.plural, "")?;
    caller.require("create", "", PODS.plural, "")?;
    let migration = history.iter().find(|earlier| earlier.spec.number == restore.deployment);
    let copies = migration.and_then(|migration| migration.status.copies.as_ref());
    if spec.rollback_to.is_none() || copies.is_none_or(Vec::is_empty) {
        return Err(Status::unprocessable(
            "spec.restoreData needs spec.rollbackTo, and must name a deployment that took snapshots",
        ));
    }
    spec.restore_data = Some(restore);
    Ok(())
}
