//! Saves the database and volume records of a removed stack, and deletes them once their volumes
//! are gone.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use pontoon_apiserver::{DeleteOptions, ListOptions, Objects};
use pontoon_controllers::volumes::{MountState, recorded_volumes};
use pontoon_model::names::ANNOTATION_RECORDED_VOLUMES;
use pontoon_model::resource::STACK_DEPLOYMENTS;
use pontoon_model::selector::ParsedLabelSelector;
use pontoon_model::stack::StackName;
use pontoon_model::status::Status;
use pontoon_stack_types::{Stack, StackDatabase, StackDeployment};
use pontoon_volumes::needs::LABEL_RETAINED;
use serde_json::json;

use crate::apply::pairs::StoredPair;
use crate::read::databases::pair::without_standby;
use crate::read::databases::retained::{deployment_name, drop_deleted, records_to_save};
use crate::read::databases::state::list;
use crate::read::history;
use crate::read::host::StackHost;
use crate::read::recorded_volumes::{mounts, observe, of_stack};
use crate::shared::workloads::specs_of;

/// How long the records outlive their volumes, which can be undeleted for a week.
const GRACE_PERIOD: SignedDuration = SignedDuration::from_hours(7 * 24);

/// Stores the records of a stack that is being removed.
pub(crate) async fn save(
    host: &StackHost,
    stack: &Stack,
    history: &[StackDeployment],
    ends_pairs: bool,
) -> Result<(), Status> {
    let Some(mut records) = records_to_save(stack, history) else { return Ok(()) };
    if ends_pairs {
        Box::pin(keep_primaries(host, stack, history, &mut records)).await?;
    }
    let name = stack.full_name();
    host.view.wait_until_synced().await;
    let volumes = {
        let cache = host.view.read();
        let mut volumes = of_stack(stack, &cache);
        let mut specs = specs_of(&name, &cache);
        specs.retain(|spec| !spec.is_step());
        observe(&mut volumes, &mounts(&specs), &name.namespace, &cache);
        // The next stack can't roll back, so it has no use for a former volume that is gone.
        volumes.retain(|volume| {
            volume.state != MountState::Former || volume.find(&name.namespace, &cache).is_some()
        });
        volumes
    };

    // A deployment is immutable. After a crash, the stack's finalizer repeats both writes.
    delete(&host.objects, &name).await?;
    if records.is_empty() && volumes.is_empty() {
        return Ok(());
    }

    let mut retained = StackDeployment::default();
    retained.metadata.name = Some(deployment_name(&name));
    retained.metadata.namespace = Some(name.namespace);
    retained.metadata.labels = Some([(LABEL_RETAINED.to_owned(), "true".to_owned())].into());
    retained.metadata.annotations =
        Some([(ANNOTATION_RECORDED_VOLUMES.to_owned(), json!(volumes).to_string())].into());
    retained.spec.stack = name.name;
    retained.spec.version.controls.databases = records;
    host.objects.create_as(&retained).await.map(drop)
}

/// Gives each database with a standby its primary's volume. The next stack has no standby.
async fn keep_primaries(
    host: &StackHost,
    stack: &Stack,
    history: &[StackDeployment],
    records: &mut BTreeMap<String, StackDatabase>,
) -> Result<(), Status> {
    let name = stack.full_name();
    let current = history::current(history);
    let version = current.map_or(&stack.spec.version, |current| &current.spec.version);
    for (database, record) in &version.controls.databases {
        // The removal may have interrupted a switch to the peer's volume.
        let is_switched = records.get(database).is_some_and(|saved| saved.standby.is_none());
        let Some(standby) = record.standby.as_ref().filter(|_| !is_switched) else { continue };

        let stored = StoredPair { host, stack: &name, database };
        let ended = match stored.read().await? {
            Some(pair) => {
                let services = match current {
                    Some(current) => list(current).await.map_err(Status::internal)?,
                    None => pontoon_compose::databases::list(&name, version).unwrap_or_default(),
                };
                let service = services.iter().find(|service| service.name == *database);
                without_standby(record, &pair, service.map(|service| &service.data))
            }
            // An earlier attempt has saved the record, and then deleted the pair.
            None => saved(&host.objects, &name, database)
                .await?
                .filter(|saved| saved.last_epoch > standby.first_epoch)
                .unwrap_or_else(|| StackDatabase { standby: None, ..record.clone() }),
        };
        if ended.data.as_ref().is_some_and(|data| !data.volume.is_empty()) {
            records.insert(database.clone(), ended);
        }
    }
    Ok(())
}

async fn saved(
    objects: &Objects,
    stack: &StackName,
    database: &str,
) -> Result<Option<StackDatabase>, Status> {
    let name = deployment_name(stack);
    match objects.get_as::<StackDeployment>(Some(&stack.namespace), &name).await {
        Err(status) if status.is_not_found() => Ok(None),
        retained => Ok(retained?.spec.version.controls.databases.remove(database)),
    }
}

async fn delete(objects: &Objects, stack: &StackName) -> Result<(), Status> {
    let (name, options) = (deployment_name(stack), DeleteOptions::default());
    match objects.delete(STACK_DEPLOYMENTS, Some(&stack.namespace), &name, &options).await {
        Err(status) if !status.is_not_found() => Err(status),
        _ => Ok(()),
    }
}

/// Deletes the records whose volumes have all been gone for [`GRACE_PERIOD`]. The deployment's
/// finish time is when they were first missed.
pub(crate) async fn sweep(host: &StackHost) -> Result<(), Status> {
    if !host.view.is_synced() || pontoon_deletions::are_held() {
        return Ok(());
    }
    let labels = ParsedLabelSelector::parse(&format!("{LABEL_RETAINED}=true")).ok();
    let options = ListOptions { labels, ..ListOptions::default() };
    let all: Vec<StackDeployment> = host.objects.list_as(None, &options).await?;

    // The label only narrows the search.
    for mut retained in all.into_iter().filter(|one| one.spec.number == 0) {
        let namespace = retained.metadata.namespace.as_deref().unwrap_or_default();
        let stack = StackName::new(namespace, &retained.spec.stack);
        let mut records = retained.spec.version.controls.databases.clone();
        drop_deleted(&mut records, &stack, &host.view.read());

        let volumes = retained.metadata.annotations.as_ref().and_then(recorded_volumes);
        let mut volumes = volumes.unwrap_or_default();
        volumes.retain(|volume| volume.find(namespace, &host.view.read()).is_some());

        let now = Timestamp::now();
        let is_gone = records.is_empty() && volumes.is_empty();
        let since = is_gone.then(|| retained.status.finished_at.unwrap_or(now));
        if since.is_some_and(|since| now.duration_since(since) > GRACE_PERIOD) {
            delete(&host.objects, &stack).await?;
        } else if since != retained.status.finished_at {
            retained.status.finished_at = since;
            host.objects.update_status_as(&retained).await?;
        }
    }
    Ok(())
}
