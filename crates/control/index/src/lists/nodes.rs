//! The list `nodes`.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use pontoon_cache::{CachedObject, Key};
use pontoon_diagnosis::words::cut;
use pontoon_model::names::{LABEL_CONTROL_PLANE, LABEL_ZONE};
use pontoon_model::node_state::NodeExt;
use pontoon_scheduler::Resources;

use super::context::Context;
use crate::availability::Availability;
use crate::fields::{Amount, Fields, NodeFields};
use crate::row::{List, Row};

pub(super) fn row(context: &Context, key: &Key, entry: &CachedObject) -> Option<Arc<Row>> {
    let (node, labels) = (entry.get::<Node>()?, &entry.meta().labels);
    let (spec, status) = (node.spec.as_ref(), node.status.as_ref());
    let load = context.relations.node_loads.get(&key.name).copied().unwrap_or_default();
    let allocatable = Resources::of_node(node);
    let mut addresses = status.into_iter().flat_map(|status| status.addresses.iter().flatten());
    let fields = NodeFields {
        role: if labels.contains_key(LABEL_CONTROL_PLANE) { "manager" } else { "worker" },
        zone: labels.get(LABEL_ZONE).cloned(),
        availability: Availability::of(node, context.cache),
        pods: load.pods,
        cpu: Amount::cpu(allocatable.cpu_millis, load.cpu_millis),
        memory: Amount::memory(allocatable.memory_bytes, load.memory_bytes),
        address: addresses.find(|one| one.type_ == "InternalIP").map(|one| cut(&one.address)),
        pod_range: spec.and_then(|spec| spec.pod_cidr.as_deref()).map(cut),
        version: status.and_then(|s| s.node_info.as_ref()).map(|info| cut(&info.kubelet_version)),
        is_ready: node.is_ready(),
    };

    let mut findings = pontoon_diagnosis::node::findings(node, &context.clock);
    let of_paths = context.paths.findings(Some(&key.name));
    findings.extend(of_paths.map(|finding| pontoon_diagnosis::paths::of_node(finding, node)));
    // A manager knows its own conditions even if it cannot store them.
    for own in context.reports.of(key) {
        if findings.iter().all(|stored| stored.cause != own.cause) {
            findings.push(own.clone());
        }
    }

    let readiness = if fields.is_ready { "Ready" } else { "NotReady" };
    let status = match fields.availability {
        Availability::Active => readiness.to_owned(),
        other => format!("{readiness},{}", other.as_str()),
    };
    let row = Row::new(List::Nodes, key, &status, Fields::Node(Box::new(fields)));
    Some(row.created(entry.meta()).finish(findings))
}
