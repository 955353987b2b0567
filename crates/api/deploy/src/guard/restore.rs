//! Admits the request to restore data with a rollback.

use pontoon_model::grant::{GrantKind, Grants};
use pontoon_model::stack::{DeploymentPhase, StackName};
use pontoon_model::status::Status;
use pontoon_stack_types::rollback::has_same_source;
use pontoon_stack_types::{Stack, StackDeployment, StackSpec};

use super::{Caller, StackGuard};

impl StackGuard {
    /// Whoever may change a stack may replace its data. But the snapshots from deployment `first` on
    /// can include other data, whose grants were revoked since.
    pub(super) async fn check_restore(
        &self,
        caller: &Caller<'_>,
        name: &StackName,
        history: &[StackDeployment],
        first: u32,
    ) -> Result<(), Status> {
        let mut data = Grants::new();
        for StackDeployment { spec, status, .. } in history {
            if spec.number >= first && status.copies.is_some() {
                data.extend(self.reader.needs(name, &spec.version).await.unwrap_or_default());
            }
        }
        data.retain(|grant| matches!(grant.kind, GrantKind::Volume | GrantKind::HostPath));
        caller.check_holds(name, &data, "restore the data of")
    }
}

/// Keeps `restoreData` only in the write that asks for it, so no later change restores data again.
/// For that write, it returns the deployment whose snapshots are restored.
pub(super) fn admit(
    old: Option<&Stack>,
    new: &mut Stack,
    history: &[StackDeployment],
) -> Result<Option<u32>, Status> {
    if let Some(old) = old {
        protect_unfinished(&old.spec, &mut new.spec, history)?;
    }
    let spec = &mut new.spec;
    let asked = spec.restore_data.take().filter(|restore| restore.request == spec.request);
    let Some(old) = old else { return Ok(None) };
    if old.spec.request == spec.request {
        spec.restore_data =
            old.spec.restore_data.clone().filter(|_| old.spec.version == spec.version);
        return Ok(None);
    }
    let Some(restore) = asked else { return Ok(None) };

    let migration = history.iter().find(|earlier| earlier.spec.number == restore.deployment);
    let copies = migration.and_then(|migration| migration.status.copies.as_ref());
    if spec.rollback_to.is_none() || copies.is_none_or(Vec::is_empty) {
        return Err(Status::unprocessable(
            "spec.restoreData needs spec.rollbackTo, and must name a deployment that took snapshots",
        ));
    }
    Ok(Some(spec.restore_data.insert(restore).deployment))
}

/// Until the data is restored, a change of settings would start the old version on migrated data.
fn protect_unfinished(
    old: &StackSpec,
    new: &mut StackSpec,
    history: &[StackDeployment],
) -> Result<(), Status> {
    let changes_settings = new.rollback_to.is_none()
        && old.version != new.version
        && has_same_source(&old.version, &new.version);
    let restore = old.restore_data.as_ref().filter(|restore| restore.request == old.request);
    let Some(restore) = restore.filter(|_| changes_settings) else { return Ok(()) };

    let last = history.iter().rfind(|one| one.spec.restore_data.as_ref() == Some(restore));
    match last.map(|last| (last.status.phase, last.spec.request == restore.request)) {
        Some((DeploymentPhase::Succeeded, true)) => {}
        Some((DeploymentPhase::Failed | DeploymentPhase::RolledBack, _)) => {
            new.version.stopped = true
        }
        _ => {
            return Err(Status::unprocessable(
                "a rollback is restoring this stack's data; try again when it has finished",
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use pontoon_stack_types::DataRestore;

    use super::*;

    #[test]
    fn a_new_variable_starts_the_stack_only_after_its_data_is_restored() {
        let restore = DataRestore { request: "r".to_owned(), deployment: 2 };
        let old = StackSpec {
            request: "r".to_owned(),
            restore_data: Some(restore),
            ..StackSpec::default()
        };
        for (request, phase, is_stopped) in [
            ("r/stop", DeploymentPhase::Succeeded, None),
            ("r", DeploymentPhase::Preparing, None),
            ("r", DeploymentPhase::RolledBack, Some(true)),
            ("r", DeploymentPhase::Succeeded, Some(false)),
        ] {
            let mut last = StackDeployment::default();
            last.spec.request = request.to_owned();
            last.spec.restore_data = old.restore_data.clone();
            last.status.phase = phase;
            let mut new = old.clone();
            new.version.variables.insert("MODE".to_owned(), "new".to_owned());

            let result = protect_unfinished(&old, &mut new, &[last]);

            assert_eq!(
                result.ok().map(|()| new.version.stopped),
                is_stopped,
                "{request} {phase:?}"
            );
        }
    }
}
