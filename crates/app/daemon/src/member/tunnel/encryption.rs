//! Turns on encryption when a cluster has a node with a public address, unless the owner has chosen
//! the setting. The nodes try the tunnel first, so a closed port cuts nobody off. The leader then
//! records the obstacle, which every manager reports, and tries again.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Namespace, Node};
use pontoon_admin::Manager;
use pontoon_backoff::Schedule;
use pontoon_cluster::records::NodeRecord;
use pontoon_cluster::rpc::RpcError;
use pontoon_model::names::{ANNOTATION_ENCRYPTION_OBSTACLE, NAMESPACE_SYSTEM};
use pontoon_model::node_state::NodeExt;
use pontoon_model::settings::ENCRYPTION;
use pontoon_model::tunnel::is_public;
use pontoon_store::Read;
use pontoon_supervisor::PeriodicJob;

use crate::member::ClusterMember;

/// An upgrade changes no path between nodes for as long as it can be rolled back.
const DECISION_PROTOCOL: u32 = 11;
/// How often the setting is checked. A change of the nodes doesn't wait for that.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const BACKOFF: Schedule = Schedule::new(Duration::from_secs(5), Duration::from_mins(10));

type Annotations = BTreeMap<String, String>;

/// Why pod traffic isn't encrypted although it should be, from the annotations of `kube-system`.
pub(in crate::member) fn warning(annotations: Option<&Annotations>) -> Option<String> {
    let annotations = annotations.filter(|all| !is_chosen(all))?;
    annotations.get(ANNOTATION_ENCRYPTION_OBSTACLE).cloned()
}

/// A job of the leader.
pub(in crate::member) async fn decide(member: ClusterMember) {
    let (Some(own), Ok(manager)) = (&member.inner.manager, member.for_admin().manager) else {
        return;
    };
    let mut records = own.assignment_source.node_records.clone();
    let mut job = PeriodicJob::register("encryption");
    let mut backoff = BACKOFF.start();
    let mut has_failed = false;
    loop {
        let nodes = addresses(&records.borrow_and_update());
        let has_settings = manager.view.read().setting_annotations().is_some_and(is_chosen);
        let is_open = !has_settings && manager.store.protocol() >= DECISION_PROTOCOL;

        let delay = match public_node(&nodes).filter(|_| is_open) {
            None => {
                record_obstacle(&manager, None).await;
                backoff.reset();
                has_failed = false;
                CHECK_INTERVAL
            }
            Some(public) => {
                // A node that has just joined may only need more time.
                if let Err(error) = turn_on(&manager, &nodes).await
                    && std::mem::replace(&mut has_failed, true)
                {
                    record_obstacle(&manager, Some(describe(public, &error))).await;
                }
                backoff.next_delay()
            }
        };

        let changed = async { records.wait_for(|all| addresses(all) != nodes).await.is_ok() };
        tokio::select! {
            () = job.sleep(delay) => {}
            true = changed => backoff.reset(),
        }
    }
}

fn is_chosen(annotations: &Annotations) -> bool {
    annotations.contains_key(&ENCRYPTION.annotation())
}

fn addresses(records: &[NodeRecord]) -> BTreeMap<String, IpAddr> {
    records.iter().map(|record| (record.name.clone(), record.address)).collect()
}

/// A node whose pod traffic may cross the internet.
fn public_node(nodes: &BTreeMap<String, IpAddr>) -> Option<&str> {
    let public = nodes.iter().find(|(_, address)| is_public(**address));
    public.filter(|_| nodes.len() > 1).map(|(name, _)| name.as_str())
}

fn describe(public: &str, obstacle: &RpcError) -> String {
    format!(
        "node {public} has a public address, but pod traffic between the nodes isn't encrypted \
         yet: {}. Encryption starts once that is fixed; to go without it, run `pontoon settings \
         set encryption=false`",
        obstacle.message.trim_end_matches('.')
    )
}

/// Sets the setting if the tunnel works between all `nodes`, and nobody has set it meanwhile.
async fn turn_on(manager: &Manager, nodes: &BTreeMap<String, IpAddr>) -> Result<(), RpcError> {
    check_all_respond(manager)?;
    if let Some(fault) = manager.try_tunnel().await?.faults.into_iter().next() {
        return Err(RpcError::conflict(fault));
    }
    check_all_respond(manager)?;
    if addresses(&manager.records.nodes(Read::Linearizable).await?) != *nodes {
        return Err(RpcError::conflict("the nodes changed while the tunnel was being tested"));
    }

    change_annotations(manager, |annotations| {
        annotations.entry(ENCRYPTION.annotation()).or_insert_with(|| true.to_string());
        annotations.remove(ANNOTATION_ENCRYPTION_OBSTACLE);
    })
    .await?;
    tracing::info!("the tunnel works, so encryption is on unless it was turned off meanwhile");
    Ok(())
}

/// A trial leaves out lost nodes, which could come back to a tunnel that they can't reach.
fn check_all_respond(manager: &Manager) -> Result<(), RpcError> {
    let cache = manager.view.read();
    let lost = cache.list::<Node>(None).find(|node| node.is_recorded_lost());
    match lost.and_then(|node| node.metadata.name.as_deref()) {
        Some(name) => Err(RpcError::conflict(format!("node {name} is down, and can't be tested"))),
        None => Ok(()),
    }
}

async fn record_obstacle(manager: &Manager, obstacle: Option<String>) {
    let recorded = {
        let cache = manager.view.read();
        cache.setting_annotations().and_then(|all| all.get(ANNOTATION_ENCRYPTION_OBSTACLE)).cloned()
    };
    if recorded == obstacle {
        return;
    }

    let written = change_annotations(manager, |annotations| {
        annotations.remove(ANNOTATION_ENCRYPTION_OBSTACLE);
        annotations.extend(obstacle.map(|why| (ANNOTATION_ENCRYPTION_OBSTACLE.to_owned(), why)));
    });
    if let Err(error) = written.await {
        tracing::warn!(error = error.message, "cannot record why encryption is off");
    }
}

/// Fails if somebody else changes the namespace between the read and the write.
async fn change_annotations(
    manager: &Manager,
    change: impl FnOnce(&mut Annotations),
) -> Result<(), RpcError> {
    let objects = manager.objects.without_plugins();
    let mut system: Namespace = objects.get_as(None, NAMESPACE_SYSTEM).await?;
    change(system.metadata.annotations.get_or_insert_default());
    objects.update_as(&system).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_public_address_among_several_nodes_calls_for_encryption() {
        let public = |addresses: &[&str]| {
            let node = |address: &&str| ((*address).to_owned(), address.parse().unwrap());
            public_node(&addresses.iter().map(node).collect()).map(str::to_owned)
        };
        assert_eq!(public(&["10.0.0.1", "192.88.99.1"]).as_deref(), Some("192.88.99.1"));
        assert_eq!(public(&["10.0.0.1", "100.64.0.1"]), None);
        assert_eq!(public(&["192.88.99.1"]), None);
    }

    #[test]
    fn the_warning_ends_when_the_owner_chooses() {
        let mut annotations =
            Annotations::from([(ANNOTATION_ENCRYPTION_OBSTACLE.to_owned(), "why".to_owned())]);
        assert_eq!(warning(Some(&annotations)).as_deref(), Some("why"));
        annotations.insert(ENCRYPTION.annotation(), false.to_string());
        assert_eq!(warning(Some(&annotations)), None);
    }
}
