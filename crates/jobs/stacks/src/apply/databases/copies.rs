//! Removes the copies of databases that no operation will finish, and deletes their volumes.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::StatusCode;
use pontoon_cluster::rpc::RpcError;
use pontoon_compose::databases::{copy_name, volume_name};
use pontoon_controllers::volumes::pods_using_claim;
use pontoon_model::stack::StackName;
use pontoon_operations::{OperationRun, StoredOperation};
use pontoon_stack_types::{Stack, StackControls, StackDeployment, StackVersion};
use pontoon_volumes::Claims;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::change::DatabaseChange;
use super::fences::running_operations;
use crate::read::databases::DatabaseError;
use crate::read::databases::fence::{keeps, unfilled_copy, unfinished_volumes};
use crate::read::databases::retained::records_in_effect;
use crate::read::host::StackHost;

/// How long a removed server may take to stop, and its node to release the volume.
const STOP_TIMEOUT: Duration = Duration::from_secs(75);
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Who the history shows for a removal.
const USER: &str = "system:database-cleanup";

/// Removes a copy whose operation was given up. It is stored, because no record names the volume
/// between the deployment and the deletion.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CopyRemoval {
    namespace: String,
    stack: String,
    service: String,
    volume: String,
}

impl StoredOperation for CopyRemoval {
    const KIND: &'static str = "database-copy-removal";
    type Host = StackHost;
    type Output = ();

    fn title(&self, _: &StackHost) -> String {
        format!("db rm {} in {}/{}", copy_name(&self.service), self.namespace, self.stack)
    }

    fn run<'a>(
        &'a self,
        host: &'a StackHost,
        run: &'a OperationRun,
    ) -> BoxFuture<'a, Result<(), RpcError>> {
        Box::pin(async move {
            let stack = StackName::new(&self.namespace, &self.stack);
            let command = format!("rm {}", copy_name(&self.service));
            let report = &*run.report;
            let change =
                DatabaseChange { host, stack: &stack, user: USER, command: &command, report };
            let remove = |controls: &mut StackControls| {
                if let Some(record) = controls.databases.get_mut(&self.service) {
                    record
                        .copy
                        .take_if(|copy| copy.data.volume == self.volume && !copy.is_complete);
                }
                Ok(())
            };
            Box::pin(change.apply(&remove)).await?;

            // The operation's last deployment may have succeeded after all.
            let Some(found) = Box::pin(change.settled()).await? else { return Ok(()) };
            match found.version.controls.databases.get(&self.service) {
                Some(record) if !keeps(record, &self.volume) => {
                    Box::pin(delete_volume(host, &stack, &self.volume)).await
                }
                _ => Ok(()),
            }
        })
    }
}

/// Removes a database's copy if the operation that was filling it has ended.
pub(crate) async fn remove_abandoned(
    host: &StackHost,
    stack: &StackName,
    version: &StackVersion,
    service: &str,
) -> Result<(), DatabaseError> {
    let copy = version.controls.databases.get(service).and_then(unfilled_copy);
    let Some(copy) = copy else { return Ok(()) };
    if running_operations(host).await?.contains(&copy.operation) {
        return Ok(());
    }

    tracing::warn!(stack = stack.label(), database = service, "removing an abandoned copy");
    let removal = CopyRemoval {
        namespace: stack.namespace.clone(),
        stack: stack.name.clone(),
        service: service.to_owned(),
        volume: copy.data.volume.clone(),
    };
    let report = Arc::new(drop::<String>);
    let removed = pontoon_operations::perform(host.objects.store(), host, removal, report);
    Box::pin(removed).await.map_err(DatabaseError::Refused)
}

/// Deletes the volumes of a removed stack's unfinished copies. One that stays only costs disk space.
pub(crate) async fn delete_unfinished(
    host: &StackHost,
    stack: &Stack,
    history: &[StackDeployment],
) {
    let name = stack.full_name();
    let asked = &stack.spec.version;
    let mut current = StackVersion::default();
    current.controls.databases =
        records_in_effect(history).unwrap_or_else(|| asked.controls.databases.clone());
    for volume in unfinished_volumes(&current, asked) {
        if let Err(error) = Box::pin(delete_volume(host, &name, &volume)).await {
            let error = error.message;
            tracing::warn!(stack = name.label(), volume, error, "cannot delete a database's copy");
        }
    }
}

/// Deletes a volume of a stack once its server has stopped. `volume` lacks the stack's prefix.
///
/// # Errors
/// If it is still in use after a while, or its node doesn't respond.
pub async fn delete_volume(
    host: &StackHost,
    stack: &StackName,
    volume: &str,
) -> Result<(), RpcError> {
    let volumes = &host.volumes;
    let claim = volumes.resolve(&stack.namespace, &volume_name(&stack.name, volume)).await?;
    let mut deadline = Instant::now() + UNMOUNT_TIMEOUT;
    let stop_deadline = Instant::now() + STOP_TIMEOUT;
    loop {
        if !pods_using_claim(&volumes.view.read(), &claim.namespace, &claim.name).is_empty() {
            deadline = stop_deadline.min(Instant::now() + UNMOUNT_TIMEOUT);
        }
        match Claims::new(volumes).remove(&claim, false).await {
            Err(error) if error.status == StatusCode::NOT_FOUND => return Ok(()),
            Err(_) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
            result => return result,
        }
    }
}
