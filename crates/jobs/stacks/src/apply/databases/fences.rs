//! Ends a read-only mode that no upgrade needs, wherever it came from: a removed stack, an operation
//! that was given up, or files that were restored.

use std::collections::BTreeSet;

use pontoon_compose::databases::DatabaseService;
use pontoon_data_wire::database::{DatabaseServer, EngineError};
use pontoon_docker_types::spec::read_task;
use pontoon_model::stack::StackName;
use pontoon_stack_types::{DatabaseEngine, StackDeployment};

use crate::read::databases::DatabaseError;
use crate::read::databases::fence::{Fence, FencedServer};
use crate::read::databases::pair;
use crate::read::databases::server::RunningServer;
use crate::read::databases::state::load;
use crate::read::history;
use crate::read::host::StackHost;

/// The IDs of the unfinished operations, from a linearizable read.
pub(crate) async fn running_operations(
    host: &StackHost,
) -> Result<BTreeSet<String>, DatabaseError> {
    pontoon_operations::unfinished_ids(host.objects.store()).await.map_err(DatabaseError::Refused)
}

/// Does nothing if the server isn't running or isn't fenced, or if an operation needs the fence.
///
/// The order of the reads matters. An operation that has ended has already asked for its last
/// deployment, so the stack is read after the operations. An operation that starts meanwhile writes
/// its own ID into the fence, and the server only ends the fence that was read first. So a delayed
/// request, even of a former leader, can't end a newer one.
pub(crate) async fn lift_abandoned(
    host: &StackHost,
    name: &StackName,
    service: &DatabaseService,
) -> Result<(), DatabaseError> {
    // Only its node may promote a server of a pair.
    let has_pair = pair::find(name, &service.name, &host.view.read()).is_some();
    if service.engine != DatabaseEngine::Postgres || has_pair {
        return Ok(());
    }
    let running = RunningServer::find(name, &service.name, &host.view.read());
    let Some(RunningServer { pod, .. }) = running else { return Ok(()) };
    let server = DatabaseServer::new(&host.volumes.dialer, service.engine, &pod)?;
    let Some(owner) = server.read_only_owner().await? else { return Ok(()) };

    let operations = running_operations(host).await?;
    let Some((stack, history)) = load(host, name).await? else { return Ok(()) };
    // A new stack has the records of a removed one from its first deployment on.
    let Some(deployed) = history::current(&history).or(history.last()) else { return Ok(()) };
    let record_in = |deployment: &StackDeployment| {
        deployment.spec.version.controls.databases.get(&service.name).cloned().unwrap_or_default()
    };
    let next = history::next(&stack, &history);
    let unfinished = history.last().filter(|last| !last.status.phase.is_final());
    let pending = unfinished.into_iter().chain(&next).filter(|it| it.is_database_change());
    let pending = Vec::from_iter(pending.map(record_in));

    let task = read_task(&pod, &*host.view.read());
    let mounts = task.into_iter().flat_map(|task| task.container_spec.mounts);
    let mounts = Vec::from_iter(mounts.map(|mount| mount.source));
    let fence = FencedServer {
        stack: &name.name,
        record: &record_in(deployed),
        pending: &pending,
        operations: &operations,
        mounts: &mounts,
    }
    .fence();
    match fence {
        Fence::Needed => Ok(()),
        Fence::OnWrongVolume => {
            let why =
                "a failed rollback has left it on the wrong volume, so deploy the stack again";
            Err(DatabaseError::ReadOnly(EngineError::Refused(why.to_owned())))
        }
        Fence::Abandoned => {
            tracing::info!(stack = name.label(), database = service.name, "ending read-only mode");
            let has_admin = !service.admin.password.0.is_empty();
            let server = if has_admin { server.with_admin(service.admin.clone()) } else { server };
            server.end_read_only_of(&owner).await.map_err(DatabaseError::ReadOnly)
        }
    }
}
