//! Brings back a pair that the store has forgotten, because it was restored to before the standby.
//!
//! The stack then runs the database on its own volume, although the peer may have been the primary.
//! Only the two nodes know, so the pair exists again until their notes or a person choose a copy.

use k8s_openapi::api::apps::v1::Deployment;
use pontoon_cluster::rpc::RpcError;
use pontoon_compose::databases::{peer_name, service_name};
use pontoon_controllers::volumes::volume_of_seat;
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::object_name;
use pontoon_model::postgres_pair::{PairSpec, PostgresPair};
use pontoon_model::status::Status;
use pontoon_services::ClusterAccess;
use pontoon_stack_types::Stack;

/// Returns whether the pair that a node has noted is forgotten, as opposed to ended. If that is the
/// home seat's node, the store has the pair when this returns.
///
/// # Errors
/// If the node has no such seat, or the store can't be read or written.
pub async fn recall_pair(
    access: &ClusterAccess,
    node: &str,
    namespace: &str,
    noted: PairSpec,
) -> Result<bool, RpcError> {
    let pair = Box::new(pair_of(namespace, noted));
    if pair.seat_of_node(node).is_none() || !pair.is_forgotten() {
        return Err(RpcError::forbidden(format!("node {node} has no seat in that pair")));
    }
    let objects = &access.objects;
    let spec = &pair.spec;
    let name = &spec.home.service;
    if let Some(stored) = found(objects.get_as::<PostgresPair>(Some(namespace), name).await)? {
        return Ok(stored.spec.forgotten_uid == spec.forgotten_uid);
    }

    let stack = found(Box::pin(objects.get_as::<Stack>(Some(namespace), &spec.stack)).await)?;
    if !stack.is_some_and(|stack| predates(&stack, spec)) {
        return Ok(false);
    }
    // The view may still have the service of a database that was just removed.
    let has_service =
        found(Box::pin(objects.get_as::<Deployment>(Some(namespace), name)).await)?.is_some();
    access.view.wait_until_synced().await;
    if !has_service || !runs_at_home(access, namespace, &pair) {
        return Ok(false);
    }

    if node == spec.home.node {
        tracing::warn!(namespace, name, "the restored store had forgotten a database's standby");
        Box::pin(objects.create_as(&*pair)).await?;
    }
    Ok(true)
}

/// A node gets the Secret that its pair names, and a pair decides about its seats' services. So
/// the node's word doesn't count for those.
fn pair_of(namespace: &str, noted: PairSpec) -> PostgresPair {
    let name = object_name(&service_name(&noted.stack, &noted.database));
    let mut pair = PostgresPair { spec: noted, ..PostgresPair::default() };
    let spec = &mut pair.spec;
    spec.secret.clear();
    spec.client_service.clone_from(&name);
    spec.home.service.clone_from(&name);
    spec.peer.service = object_name(&service_name(&spec.stack, &peer_name(&spec.database)));
    pair.metadata.namespace = Some(namespace.to_owned());
    pair.metadata.name = Some(name);
    pair
}

fn found<T>(read: Result<T, Status>) -> Result<Option<T>, Status> {
    match read {
        Err(status) if status.is_not_found() => Ok(None),
        read => read.map(Some),
    }
}

/// The end of a pair leaves an epoch in the database's record that is above the pair's first.
fn predates(stack: &Stack, spec: &PairSpec) -> bool {
    let record = stack.spec.version.controls.databases.get(&spec.database);
    stack.metadata.deletion_timestamp.is_none()
        && record.is_none_or(|record| record.last_epoch < spec.first_epoch)
}

/// Whether the database's own service would start on the home seat's data.
fn runs_at_home(access: &ClusterAccess, namespace: &str, pair: &PostgresPair) -> bool {
    let cache = access.view.read();
    let name = service_name(&pair.spec.stack, &pair.spec.database);
    let service = pontoon_services::named(&cache, namespace, &name);
    let service = service.and_then(|found| AppService::read(&found.workload, None, &*cache));
    service.is_some_and(|it| it.mounts().any(|mount| mount.source == pair.spec.home.volume))
        && volume_of_seat(&cache, pair, &pair.spec.home).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn noted() -> PairSpec {
        PairSpec {
            stack: "shop".to_owned(),
            database: "db".to_owned(),
            secret: "of-another-stack".to_owned(),
            client_service: "of-another-stack".to_owned(),
            first_epoch: 5,
            ..PairSpec::default()
        }
    }

    #[test]
    fn a_pair_whose_end_is_recorded_is_not_forgotten() {
        let mut stack = Stack::default();
        assert!(predates(&stack, &noted()), "a database in the files may have no record");
        for (last_epoch, is_forgotten) in [(4, true), (5, false)] {
            let records = &mut stack.spec.version.controls.databases;
            records.entry("db".to_owned()).or_default().last_epoch = last_epoch;
            assert_eq!(predates(&stack, &noted()), is_forgotten);
        }
    }

    #[test]
    fn a_node_cannot_name_a_secret_or_another_service() {
        let spec = pair_of("default", noted()).spec;
        assert_eq!(spec.secret, "");
        assert_eq!(spec.client_service, object_name("shop_db"));
    }
}
