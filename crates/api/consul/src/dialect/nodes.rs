//! Nodes in Consul's catalog, from the node's record and its Kubernetes object.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Node;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::records::{NodeRecord, decode};
use pontoon_config::node_meta::NodeMeta;
use pontoon_manager::report::OwnAnnotation;
use pontoon_model::conditions::ConditionExt;
use pontoon_model::node_state::{NodeConditionType, NodeExt};
use pontoon_store::KeyValue;

use super::names;
use super::parsed_records::object;
use crate::cluster::{Check, CheckStatus, ConsulNode, NODE_CHECK, ServiceInstance, VERSION};

/// The outputs of Consul's own liveness check for alive and failed nodes.
const ALIVE: &str = "Agent alive and reachable";
const DEAD: &str = "Agent not live or unreachable";

/// The annotation of the Node object that has the metadata as JSON, so that all managers show the
/// same.
pub const META_ANNOTATION: OwnAnnotation = OwnAnnotation {
    key: "pontoon.io/consul-node-meta",
    // Validates the text of a node, and normalises it.
    accept: |text| NodeMeta::annotation(&text.parse().ok()?),
};

/// A node's record, with the revisions at which it was created and last changed.
pub(super) struct CatalogedNode {
    pub(super) record: NodeRecord,
    created: u64,
    changed: u64,
}

impl CatalogedNode {
    pub(super) fn read(kv: &KeyValue) -> Option<CatalogedNode> {
        let record = match decode(&kv.value) {
            Ok(record) => record,
            Err(error) => {
                tracing::warn!(
                    error = error.message,
                    "omitting a node with an invalid record from Consul's catalog"
                );
                return None;
            }
        };
        Some(CatalogedNode { record, created: kv.create_revision, changed: kv.mod_revision })
    }

    /// The catalog node, with the metadata from its command line.
    pub(super) fn node(&self, cluster: &str, meta: &NodeMeta) -> ConsulNode {
        let address = self.record.addresses().public.to_string();
        let family = match self.record.addresses().public {
            IpAddr::V4(_) => "ipv4",
            IpAddr::V6(_) => "ipv6",
        };
        let tagged = ["lan", "wan"].into_iter().flat_map(|net| {
            [(net.to_owned(), address.clone()), (format!("{net}_{family}"), address.clone())]
        });
        ConsulNode {
            id: names::node_id(cluster, self.record.node_id),
            name: self.record.name.clone(),
            tagged_addresses: tagged.collect(),
            meta: meta.pairs().chain([("consul-network-segment", "")]).map(owned).collect(),
            create_index: self.created,
            modify_index: self.changed,
            address,
        }
    }

    /// The instance of the service `consul` on this node; `None` for workers.
    pub(super) fn server(&self) -> Option<ServiceInstance> {
        (self.record.role == NodeRole::Manager).then(|| {
            let non_voter = self.record.learner.to_string();
            let meta = [
                ("non_voter", non_voter.as_str()),
                ("raft_version", "3"),
                ("serf_protocol_current", "2"),
                ("serf_protocol_max", "5"),
                ("serf_protocol_min", "1"),
                ("version", VERSION),
            ];
            ServiceInstance {
                id: names::SERVERS.to_owned(),
                name: names::SERVERS.to_owned(),
                meta: meta.into_iter().map(owned).collect(),
                port: self.record.ports.manager,
                create_index: self.created,
                modify_index: self.changed,
                ..ServiceInstance::default()
            }
        })
    }
}

fn owned((name, value): (&str, &str)) -> (String, String) {
    (name.to_owned(), value.to_owned())
}

/// The liveness check of a node, and its metadata.
pub(super) struct NodeHealth {
    pub(super) meta: NodeMeta,
    pub(super) check: Check,
}

impl NodeHealth {
    /// Reads a Node object. Each heartbeat writes it, and it does not say since when the status
    /// holds. So the indexes are those of its creation, which are the same on all managers.
    pub(super) fn read(kv: &KeyValue) -> Option<NodeHealth> {
        let object: Node = object(kv)?;
        let status =
            if object.is_recorded_down() { CheckStatus::Critical } else { CheckStatus::Passing };
        let output = output(&object, status);
        let annotations = object.metadata.annotations.unwrap_or_default();
        let meta = annotations.get(META_ANNOTATION.key).and_then(|text| text.parse().ok());
        let check = Check {
            id: NODE_CHECK.to_owned(),
            name: "Serf Health Status".to_owned(),
            status,
            output,
            create_index: kv.create_revision,
            modify_index: kv.create_revision,
            ..Check::default()
        };
        Some(NodeHealth { meta: meta.unwrap_or_default(), check })
    }
}

/// The output of the check, with the first condition that is not as it should be.
fn output(object: &Node, status: CheckStatus) -> String {
    if status == CheckStatus::Critical {
        return DEAD.to_owned();
    }
    // `Ready` should be true, and all others, such as `DiskPressure`, should not.
    let unexpected =
        object.conditions().iter().find(|c| c.is(NodeConditionType::Ready) != c.is_true());
    match object.verdict().or(unexpected) {
        None => ALIVE.to_owned(),
        Some(first) => {
            let message = first.message.as_deref().or(first.reason.as_deref()).unwrap_or_default();
            format!("{ALIVE}; {}={}: {message}", first.type_, first.status)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::record;
    use super::*;
    use serde_json::json;

    fn health(status: &str, reason: &str, revision: u64) -> NodeHealth {
        let ready = json!({ "type": "Ready", "status": status, "reason": reason, "message": "m" });
        let free = json!({ "type": "DiskPressure", "status": "False" });
        let body = json!({
            "apiVersion": "v1", "kind": "Node", "metadata": { "name": "a" },
            "status": { "conditions": [free, ready] },
        });
        let kv = KeyValue { create_revision: 5, ..record(body.to_string(), revision) };
        NodeHealth::read(&kv).unwrap()
    }

    #[test]
    fn unreachable_nodes_are_critical() {
        let check = |status, reason| {
            let check = health(status, reason, 6).check;
            (check.status, check.output)
        };
        assert_eq!(check("True", "KubeletReady"), (CheckStatus::Passing, ALIVE.to_owned()));
        assert_eq!(check("Unknown", "NodeStatusUnknown"), (CheckStatus::Critical, DEAD.to_owned()));
        assert_eq!(check("False", "NodeDaemonDown"), (CheckStatus::Critical, DEAD.to_owned()));
        let not_ready = check("False", "NetworkNotReady");
        assert_eq!(not_ready, (CheckStatus::Passing, format!("{ALIVE}; Ready=False: m")));
    }

    #[test]
    fn heartbeats_do_not_change_the_check() {
        // Managers that have read all heartbeats or only the last must return the same.
        assert_eq!(
            health("True", "KubeletReady", 6).check,
            health("True", "KubeletReady", 9).check
        );
    }
}
