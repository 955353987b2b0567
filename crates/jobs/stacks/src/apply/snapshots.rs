//! Takes the snapshots of a stack's volumes before its pre-deploy commands or an image update.

use jiff::Timestamp;
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_cache::Key;
use pontoon_compose::{DesiredStack, StackEvent, StackReporter};
use pontoon_model::names::{ANNOTATION_PRE_DEPLOY_COPY, ANNOTATION_SNAPSHOT_OPT_OUTS};
use pontoon_model::resource::{STACK_DEPLOYMENTS, STACKS};
use pontoon_model::stack::StackName;
use pontoon_services::mounted::{Mounted, Storage};
use pontoon_stack_types::plan::{PlannedChange, refusal};
use pontoon_stack_types::{DataCopy, StackDeployment};
use pontoon_volumes::{MigrationSet, MigrationSnapshots};
use serde_json::json;
use tokio::sync::watch;

use crate::plan::snapshots::{Copies, opt_outs};
use crate::read::host::StackHost;
use crate::read::snapshots::snapshots;
use crate::read::store::patch_status;

/// Records the stack's [`opt_outs`] once, before a deployment can add a volume that would pass for
/// one of them.
pub(crate) async fn record_opt_outs(
    host: &StackHost,
    desired: &DesiredStack,
) -> Result<(), String> {
    let StackName { namespace, name } = &desired.name;
    let volumes = Mounted::by_id(desired.services.iter().map(|service| &service.spec));
    let may_add_one = volumes.keys().any(|(_, storage)| *storage != Storage::Node);
    let key = Key::new(STACKS, Some(namespace), name);
    let is_recorded = (host.view.read().entry(&key))
        .is_some_and(|stack| stack.meta().annotations.contains_key(ANNOTATION_SNAPSHOT_OPT_OUTS));
    if is_recorded || !may_add_one || desired.is_preview {
        return Ok(());
    }

    let text = json!(opt_outs(&desired.name, &host.view.read())).to_string();
    let annotations = json!({ANNOTATION_SNAPSHOT_OPT_OUTS: text});
    let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
    let (namespace, options) = (Some(namespace.as_str()), WriteOptions::default());
    let written = host.objects.patch(STACKS, namespace, name, &patch, WrittenPart::None, &options);
    let written = written.await.map_err(|it| format!("record the volumes: {}", it.message))?;
    host.view.apply_written(written);
    Ok(())
}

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

/// Says how the WAL archive takes the place of a volume's snapshot. `None` if it can't.
fn archive_note(copies: &Copies, name: &str, why: &str) -> Option<StackEvent> {
    let database = copies.archived.get(name)?;
    let now = Timestamp::now().strftime("%Y-%m-%d %H:%M:%S UTC");
    Some(StackEvent::Done(format!(
        "{name} has no snapshot ({why}), but its WAL archive is current; to get its present data \
         back, run `pontoon db restore {database} --time '{now}'`"
    )))
}

/// Makes the copies. Nothing may change if a required one fails, unless an archive has its data.
pub(crate) async fn take(
    copies: &Copies,
    host: &StackHost,
    earlier: &[StackDeployment],
    report: &StackReporter<'_>,
) -> Result<Vec<DataCopy>, String> {
    let conflicts = copies.conflicts();
    if !conflicts.is_empty() {
        return Err(refusal(&conflicts, ""));
    }
    copies.unsaved().filter_map(|(name, why)| archive_note(copies, name, why)).for_each(report);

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

        if let Err(error) = &copied {
            let notes = volumes.iter().map(|name| archive_note(copies, name, &error.message));
            if let Some(notes) = notes.collect::<Option<Vec<_>>>() {
                notes.into_iter().for_each(report);
                continue;
            }
        }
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
