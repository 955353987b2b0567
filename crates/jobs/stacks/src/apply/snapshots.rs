//! Takes the snapshots of a stack's volumes before its pre-deploy commands or an image update.

use pontoon_compose::{StackEvent, StackReporter};
use pontoon_model::names::ANNOTATION_PRE_DEPLOY_COPY;
use pontoon_model::resource::STACK_DEPLOYMENTS;
use pontoon_stack_types::plan::PlannedChange;
use pontoon_stack_types::{DataCopy, StackDeployment};
use pontoon_volumes::{MigrationSet, MigrationSnapshots};
use serde_json::json;
use tokio::sync::watch;

use crate::plan::snapshots::Copies;
use crate::read::host::StackHost;
use crate::read::snapshots::snapshots;
use crate::read::store::patch_status;

/// Clears the snapshots of each deployment that has lost one, so that a rollback neither offers
/// them nor restores only some of the volumes.
async fn forget_displaced(host: &StackHost, set: &MigrationSet, earlier: &[StackDeployment]) {
    let is_gone = |snapshot: &DataCopy| set.displaced.iter().any(|it| it.name == snapshot.name);
    for deployment in earlier {
        if !snapshots(deployment).iter().any(is_gone) {
            continue;
        }
        let namespace = deployment.metadata.namespace.as_deref().unwrap_or_default();
        let name = deployment.metadata.name.as_deref().unwrap_or_default();
        let status = json!({"copies": []});
        let patched = patch_status(&host.objects, STACK_DEPLOYMENTS, namespace, name, status).await;
        // A rollback checks that the snapshots exist before it changes anything.
        if let Err(error) = patched {
            tracing::warn!(name, error = error.message, "a deployment lists a deleted snapshot");
        }
    }
}

/// Makes the copies. No step may run if one fails, because the plan has promised it.
pub(crate) async fn take(
    copies: &Copies,
    host: &StackHost,
    earlier: &[StackDeployment],
    report: &StackReporter<'_>,
) -> Result<Vec<DataCopy>, String> {
    for (name, why) in &copies.skipped {
        report(StackEvent::Notice(format!("skipping the pre-deploy snapshot of {name}: {why}")));
    }

    let mut made = Vec::new();
    for set in &copies.sets {
        for PlannedChange { detail, .. } in copies.removals(set) {
            report(StackEvent::Notice(format!("deleting the snapshot of {detail}")));
        }
        let volumes = copies.names_in(set);
        let (names, (steps, mut step)) = (volumes.join(", "), watch::channel(String::new()));
        let note_step = move |text| drop(steps.send_replace(text));
        let mut copying =
            Box::pin(MigrationSnapshots::new(&host.volumes).copy_for_migration(set, &note_step));
        let copied = loop {
            tokio::select! {
                copied = &mut copying => break copied,
                Ok(()) = step.changed() => {
                    report(StackEvent::Waiting(format!("the snapshot of {names}: {}", *step.borrow())));
                }
            }
        };

        let untouched =
            if copies.has_steps { "No pre-deploy command has run" } else { "No image was updated" };
        let copy = copied.map_err(|error| {
            format!(
                "take a pre-deploy snapshot of {names}: {}\n{untouched}. \
                 Set the volume label {ANNOTATION_PRE_DEPLOY_COPY} to pause=1m to allow a \
                 longer pause, or to false to skip the snapshot.",
                error.message
            )
        })?;
        report(StackEvent::Done(format!("saved a snapshot of {names} as {}", copy.name)));
        forget_displaced(host, set, earlier).await;
        made.push(DataCopy { name: copy.name, claim: copy.claim, volumes, created: copy.created });
    }
    Ok(made)
}
