//! Saves the identities of a stack's volumes at the start and at the end of a rollout.

use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_cache::Cache;
use pontoon_compose::DesiredStack;
use pontoon_controllers::volumes::{RecordedVolume, recorded_volumes};
use pontoon_model::names::ANNOTATION_RECORDED_VOLUMES;
use pontoon_model::resource::STACKS;
use pontoon_model::status::Status;
use serde_json::json;

use crate::apply::handle::StackHandle;
use crate::plan::recorded_volumes::{self as plan, MissingVolume};
use crate::read::recorded_volumes as read;

#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordError {
    #[error(transparent)]
    Missing(#[from] MissingVolume),
    #[error("record the stack's volumes: {}", .0.message)]
    Store(#[from] Status),
}

/// A deployment's status has its failure as text.
impl From<RecordError> for String {
    fn from(error: RecordError) -> Self {
        error.to_string()
    }
}

type Edit<'e> = dyn Fn(&mut Vec<RecordedVolume>, &Cache) -> Result<(), MissingVolume> + Sync + 'e;

/// Fails if a recorded volume that the version needs is missing. Otherwise, no task of the version
/// can start without that volume once this returns.
pub(crate) async fn require(
    handle: &StackHandle,
    desired: &DesiredStack,
    is_database_change: bool,
) -> Result<(), RecordError> {
    update(handle, &|recorded, cache| plan::require(recorded, desired, is_database_change, cache))
        .await
}

/// Records that a version has been rolled out.
pub(crate) async fn settle(
    handle: &StackHandle,
    desired: &DesiredStack,
    is_stopped: bool,
) -> Result<(), RecordError> {
    let mounts = read::mounts(desired.services.iter().map(|service| &service.spec));
    update(handle, &|recorded, cache| {
        read::settle(recorded, &mounts, is_stopped, &desired.name.namespace, cache);
        Ok(())
    })
    .await
}

async fn update(handle: &StackHandle, edit: &Edit<'_>) -> Result<(), RecordError> {
    loop {
        let stack = handle.newest().await?;
        let recorded = {
            let cache = handle.host.view.read();
            let mut recorded = read::of_stack(&stack, &cache);
            edit(&mut recorded, &cache)?;
            recorded
        };
        let stored = stack.metadata.annotations.as_ref().and_then(recorded_volumes);
        if recorded == stored.unwrap_or_default() {
            return Ok(());
        }

        // A user's write may have accepted a missing volume meanwhile.
        let patch = Patch::Merge(json!({"metadata": {
            "resourceVersion": stack.metadata.resource_version,
            "annotations": {ANNOTATION_RECORDED_VOLUMES: json!(recorded).to_string()},
        }}));
        let namespace = handle.namespace();
        let name = &handle.name.name;
        let options = WriteOptions::default();
        let written =
            handle.objects().patch(STACKS, namespace, name, &patch, WrittenPart::None, &options);
        match written.await {
            Err(status) if status.is_conflict() => {}
            written => {
                // The scheduler reads the same view.
                handle.host.view.apply_written(written?);
                return Ok(());
            }
        }
    }
}
