//! Deletes the networks of removed nodes: those with the driver `bridge`, which are on one node.

use std::time::Duration;

use pontoon_apiserver::{DeleteOptions, Objects};
use pontoon_cluster::records::ClusterRecords;
use pontoon_model::object::Object;
use pontoon_model::resource::NETWORKS;
use pontoon_store::Read;
use tokio_util::sync::CancellationToken;

use super::context::Leader;
use crate::view::View;

/// How often the networks are compared with the nodes.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until `stop` is cancelled.
pub(super) async fn run(leader: Leader, stop: CancellationToken) {
    let check = async {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let networks = networks_of_nodes(&leader.view);
            delete_orphans(networks, &leader.records, &leader.objects).await;
        }
    };
    tokio::select! {
        () = check => {}
        () = stop.cancelled() => {}
    }
}

/// The networks that are on one node, whose Node object is gone.
fn networks_of_nodes(view: &View) -> Vec<Object> {
    let cache = view.read();
    let objects = cache.entries(NETWORKS, None).map(|(_, entry)| &entry.object);
    let is_on_node = |object: &&Object| {
        let node = object.field("spec.nodeName");
        !object.meta.is_terminating() && !node.is_empty() && cache.node(&node).is_none()
    };
    objects.filter(is_on_node).cloned().collect()
}

/// Deletes those of these networks whose node has no record. A missing Node object proves nothing:
/// it is created after the node has joined, and again if a user deletes it.
async fn delete_orphans(networks: Vec<Object>, records: &ClusterRecords, objects: &Objects) {
    if networks.is_empty() {
        return;
    }
    let nodes = match records.nodes(Read::Linearizable).await {
        Ok(nodes) => nodes,
        Err(error) => {
            tracing::debug!(error = error.message, "cannot look for networks of removed nodes");
            return;
        }
    };
    let has_node =
        |network: &Object| nodes.iter().any(|node| network.field("spec.nodeName") == node.name);
    for network in networks.iter().filter(|network| !has_node(network)) {
        let (meta, name) = (&network.meta, network.meta.name.as_str());
        let options = DeleteOptions { uid: Some(meta.uid.clone()), ..DeleteOptions::default() };
        match objects.delete(NETWORKS, meta.namespace.as_deref(), name, &options).await {
            Ok(_) => tracing::info!(network = name, "deleted the network of a removed node"),
            // The node's pods may still be there. They are deleted, too.
            Err(error) => {
                tracing::debug!(network = name, %error, "cannot delete the network of a removed node");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use pontoon_apiserver::{ListOptions, WriteOptions};
    use pontoon_cache::ClusterSettings;
    use pontoon_cluster::identity::NodeRole;
    use pontoon_cluster::records::{encode, node_key};
    use pontoon_cluster::testing;
    use pontoon_store::{Put, StoreConfig, Txn};
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn networks_are_deleted_with_their_node() {
        let dir = tempfile::tempdir().unwrap();
        let store = testing::store(StoreConfig::new(dir.path(), 1)).await;
        let node = testing::node_record("present", NodeRole::Worker);
        store.txn(Txn::new().then(Put::new(node_key(&node.name), encode(&node)))).await.unwrap();
        let objects = Objects::new(store.clone());
        objects.bootstrap().await.unwrap();
        let view = View::new(ClusterSettings::default());
        for (name, spec) in [
            ("overlay", json!({})),
            ("of-present", json!({"driver": "bridge", "nodeName": "present"})),
            ("of-removed", json!({"driver": "bridge", "nodeName": "removed"})),
        ] {
            let network = json!({"metadata": {"name": name}, "spec": spec});
            let options = WriteOptions::default();
            let created = objects.create(NETWORKS, Some("default"), network, &options).await;
            view.apply_written(created.unwrap());
        }
        delete_orphans(networks_of_nodes(&view), &ClusterRecords::new(store), &objects).await;
        let left = objects.list(NETWORKS, None, &ListOptions::default()).await.unwrap().items;
        let left: Vec<&str> = left.iter().map(|network| network.meta.name.as_str()).collect();
        assert_eq!(left, ["of-present", "overlay"]);
    }
}
