//! Finds the pair of a database that has a standby, and the roles of its seats. Pure.

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::sync::Arc;

use pontoon_cache::Cache;
use pontoon_compose::databases::{DatabaseService, peer_name, service_name, volume_name};
use pontoon_compose::{DesiredService, DesiredStack};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::object_name;
use pontoon_model::postgres_pair::{PostgresPair, Status};
use pontoon_model::stack::StackName;
use pontoon_stack_types::{DatabaseData, StackDatabase};

pub(crate) fn name_of(stack: &StackName, database: &str) -> String {
    object_name(&service_name(&stack.name, database))
}

pub(crate) fn find(stack: &StackName, database: &str, cache: &Cache) -> Option<Arc<PostgresPair>> {
    let pair = cache.get::<PostgresPair>(Some(&stack.namespace), &name_of(stack, database))?;
    (pair.spec.stack == stack.name).then(|| Arc::clone(pair))
}

pub(crate) fn of_stack(stack: &StackName, cache: &Cache) -> Vec<Arc<PostgresPair>> {
    let all = cache.list::<PostgresPair>(Some(&stack.namespace));
    all.filter(|pair| pair.spec.stack == stack.name).cloned().collect()
}

pub(crate) fn is_peer_primary(pair: &PostgresPair) -> bool {
    *pair.primary_seat() == pair.spec.peer
}

/// The service that runs a database's primary. That is its own, unless its peer has taken over.
pub(crate) fn primary_service(stack: &StackName, database: &str, cache: &Cache) -> String {
    match find(stack, database, cache) {
        Some(pair) if is_peer_primary(&pair) => peer_name(database),
        _ => database.to_owned(),
    }
}

/// The service that runs the standby, by its name in the stack.
pub(crate) fn standby_service(pair: &PostgresPair) -> String {
    let database = &pair.spec.database;
    if is_peer_primary(pair) { database.clone() } else { peer_name(database) }
}

/// The database of a service, if that has a standby. A pre-deploy command has its service's name.
pub(crate) fn database_of<'d>(
    desired: &'d DesiredStack,
    service: &DesiredService,
) -> Option<&'d DatabaseService> {
    let mut databases = desired.databases.iter();
    databases.find(|database| database.standby.is_some() && database.full_name == service.spec.name)
}

/// The service itself, or its peer if the pair meets the condition.
fn peer_if<'s>(
    desired: &DesiredStack,
    service: &'s DesiredService,
    cache: &Cache,
    condition: fn(&PostgresPair) -> bool,
) -> Cow<'s, DesiredService> {
    let peer = database_of(desired, service).and_then(|database| {
        find(&desired.name, &database.name, cache).filter(|pair| condition(pair))?;
        Some(database.standby.as_ref()?.service(database, service))
    });
    peer.map_or(Cow::Borrowed(service), Cow::Owned)
}

/// What a deployment needs in place of a service: for a database with a standby, its primary's seat.
pub(crate) fn as_primary<'s>(
    desired: &DesiredStack,
    service: &'s DesiredService,
    cache: &Cache,
) -> Cow<'s, DesiredService> {
    peer_if(desired, service, cache, is_peer_primary)
}

/// The seat whose volume gets a snapshot. That is the database's own while it has every commit,
/// because the peer's volume and its snapshots go with the standby.
pub(crate) fn for_snapshot<'s>(
    desired: &DesiredStack,
    service: &'s DesiredService,
    cache: &Cache,
) -> Cow<'s, DesiredService> {
    peer_if(desired, service, cache, |pair| is_peer_primary(pair) && !is_in_sync(pair))
}

/// Whether the primary serves clients, and the running standby could take over at once.
pub(crate) fn is_in_sync(pair: &PostgresPair) -> bool {
    let recorded = pair.active_record().and_then(|record| record.standby.as_ref()?.run);
    let status = pair.status_of(&pair.standby_seat().node);
    pair.is_promotable()
        && pair.serving_pod().is_some()
        && matches!(status, Some(Status::Streaming(standby)) if recorded == Some(standby.run))
}

/// Whether a standby would take over before a rollout replaces this service's server.
pub(crate) fn has_successor(
    desired: &DesiredStack,
    service: &DesiredService,
    cache: &Cache,
) -> bool {
    let pair = database_of(desired, service).and_then(|it| find(&desired.name, &it.name, cache));
    pair.is_some_and(|pair| is_in_sync(&pair))
}

/// Whether this node has the primary, and the other one has nothing that could replace it.
pub(crate) fn has_only_copy(pair: &PostgresPair, node: &str) -> bool {
    let other = pair.status.reports.get(&pair.other_seat(node).node).and_then(|it| it.report);
    pair.status.recovery.is_none()
        && pair.primary_seat().node == node
        && !pair.status.record.as_ref().is_some_and(|record| record.is_promotable())
        && other.is_none_or(|report| report.status == Status::Unavailable)
}

/// Turns the services of a stack into those that it would have without this pair: only the database's
/// own, with the primary's volume.
pub(crate) fn merge_seats(specs: &mut Vec<AppService>, pair: &PostgresPair) {
    let home = &pair.spec.home;
    specs.retain(|spec| object_name(&spec.name) != pair.spec.peer.service);
    let own = specs.iter_mut().filter(|spec| object_name(&spec.name) == home.service);
    let mounts = own.flat_map(|spec| &mut spec.container.config.mounts);
    for mount in mounts.filter(|mount| mount.source == home.volume) {
        mount.source.clone_from(&pair.primary_seat().volume);
    }
}

/// The record of a database that keeps only its primary's volume. `data` is what it runs with.
pub(crate) fn without_standby(
    record: &StackDatabase,
    pair: &PostgresPair,
    data: Option<&DatabaseData>,
) -> StackDatabase {
    let mut record =
        StackDatabase { standby: None, last_epoch: pair.next_first_epoch(), ..record.clone() };
    let volume = pair.spec.peer.volume.strip_prefix(&volume_name(&pair.spec.stack, ""));
    if let Some(volume) = volume.filter(|_| is_peer_primary(pair)) {
        let data = record.data.take().or_else(|| data.cloned());
        record.data = data.map(|data| DatabaseData { volume: volume.to_owned(), ..data });
    }
    record
}
