//! Reads a stack's deployments from the store, and writes statuses to it.

use pontoon_apiserver::{ListOptions, Objects, Patch, WriteOptions, WrittenPart};
use pontoon_model::resource::Resource;
use pontoon_model::selector::ParsedLabelSelector;
use pontoon_model::stack::{LABEL_STACK, StackName};
use pontoon_model::status::Status;
use pontoon_stack_types::{Stack, StackDeployment};
use serde_json::{Value, json};

/// Merges fields into the status of a stack or a deployment.
///
/// # Errors
/// When the object is gone, or the store refuses the write.
pub async fn patch_status(
    objects: &Objects,
    resource: &'static Resource,
    namespace: &str,
    name: &str,
    status: Value,
) -> Result<(), Status> {
    let (patch, options) = (Patch::Merge(json!({ "status": status })), WriteOptions::default());
    objects
        .patch(resource, Some(namespace), name, &patch, WrittenPart::Status, &options)
        .await
        .map(drop)
}

/// The deployments with a stack's name: its own, the oldest first, and those of an earlier stack.
pub(crate) async fn deployments(
    objects: &Objects,
    stack: &Stack,
) -> Result<(Vec<StackDeployment>, Vec<StackDeployment>), Status> {
    let StackName { namespace, name } = stack.full_name();
    let labels = ParsedLabelSelector::parse(&format!("{LABEL_STACK}={name}")).ok();
    let options = ListOptions { labels, ..ListOptions::default() };
    let mut all: Vec<StackDeployment> = objects.list_as(Some(&namespace), &options).await?;

    all.sort_by_key(|deployment| deployment.spec.number);
    Ok(all.into_iter().partition(|deployment| {
        let mut owners = deployment.metadata.owner_references.iter().flatten();
        owners.any(|owner| Some(&owner.uid) == stack.metadata.uid.as_ref())
    }))
}

/// The deployments of a stack, the oldest first.
///
/// # Errors
/// When the store cannot be read.
pub async fn read_history(
    objects: &Objects,
    stack: &Stack,
) -> Result<Vec<StackDeployment>, Status> {
    Ok(deployments(objects, stack).await?.0)
}
