//! The metrics of nodes, namespaces, Services, claims, Ingresses and their certificates.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Secret;
use pontoon_cache::CachedObject;
use pontoon_metrics::series::Output;
use pontoon_model::node_state::NodeExt;
use pontoon_model::quantity;
use pontoon_routes::certificate::describe;
use pontoon_routes::table::Certificate;

use super::Snapshot;
use super::rows::{Kind, list, text};

pub(super) fn write(snapshot: &Snapshot, out: &mut Output<'_>) {
    write_nodes(snapshot, out);
    write_claims(snapshot, out);
    write_certificates(snapshot, out);
    let mut namespaces = Kind::new(out, "namespace", &snapshot.namespaces);
    namespaces.created();
    namespaces.family("status_phase", "The namespace's phase.", |namespace, rows| {
        let phase = namespace.status.as_ref().and_then(|status| status.phase.as_deref());
        rows.one_of(&[], "phase", &["Active", "Terminating"], phase.unwrap_or("Active"));
    });
    let mut services = Kind::new(out, "service", &snapshot.services);
    services.family("info", "The Service's address.", |service, rows| {
        let address = service.spec.as_ref().map_or("", |spec| text(&spec.cluster_ip));
        rows.add(&[("cluster_ip", address)], 1);
    });
    let mut ingresses = Kind::new(out, "ingress", &snapshot.ingresses);
    ingresses.family("info", "The Ingress's class.", |ingress, rows| {
        let class = ingress.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_deref());
        rows.add(&[("ingressclass", class.unwrap_or("_default"))], 1);
    });
}

fn write_nodes(snapshot: &Snapshot, out: &mut Output<'_>) {
    let mut nodes = Kind::new(out, "node", &snapshot.nodes);
    nodes.created();
    nodes.family("info", "The node's versions and addresses.", |node, rows| {
        let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
        let mut addresses = node.status.iter().flat_map(|status| list(&status.addresses));
        let internal = addresses.find(|address| address.type_ == "InternalIP");
        let labels = [
            ("kernel_version", info.map_or("", |info| &info.kernel_version)),
            ("os_image", info.map_or("", |info| &info.os_image)),
            ("container_runtime_version", info.map_or("", |info| &info.container_runtime_version)),
            ("kubelet_version", info.map_or("", |info| &info.kubelet_version)),
            ("pod_cidr", node.spec.as_ref().map_or("", |spec| text(&spec.pod_cidr))),
            ("internal_ip", internal.map_or("", |address| &address.address)),
        ];
        rows.add(&labels, 1);
    });
    nodes.count("spec_unschedulable", |node| node.spec.as_ref()?.unschedulable);
    nodes.family("spec_taint", "The node's taints.", |node, rows| {
        for taint in node.spec.iter().flat_map(|spec| list(&spec.taints)) {
            let value = ("value", text(&taint.value));
            rows.add(&[("key", &taint.key), value, ("effect", &taint.effect)], 1);
        }
    });
    nodes.family("status_condition", "The node's conditions.", |node, rows| {
        for condition in node.conditions() {
            rows.condition(&[("condition", &condition.type_)], "status", &condition.status);
        }
    });
    nodes.family("status_capacity", "What the node has.", |node, rows| {
        rows.resources(&[], node.status.as_ref().and_then(|status| status.capacity.as_ref()));
    });
    nodes.family("status_allocatable", "What the node has for pods.", |node, rows| {
        rows.resources(&[], node.status.as_ref().and_then(|status| status.allocatable.as_ref()));
    });
}

fn write_claims(snapshot: &Snapshot, out: &mut Output<'_>) {
    let mut claims = Kind::new(out, "persistentvolumeclaim", &snapshot.claims);
    claims.family("info", "The claim's class and volume.", |claim, rows| {
        let Some(spec) = &claim.spec else { return };
        let class = ("storageclass", text(&spec.storage_class_name));
        rows.add(&[class, ("volumename", text(&spec.volume_name))], 1);
    });
    claims.family("status_phase", "The claim's phase.", |claim, rows| {
        let phase = claim.status.as_ref().and_then(|status| status.phase.as_deref());
        rows.one_of(&[], "phase", &["Pending", "Bound", "Lost"], phase.unwrap_or("Pending"));
    });
    claims.count("resource_requests_storage_bytes", |claim| {
        let requests = claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?;
        quantity::bytes(&requests.get("storage")?.0).ok()
    });
}

/// Of a Secret, only the validity of its certificate is shown, which every visitor sees.
fn write_certificates(snapshot: &Snapshot, out: &mut Output<'_>) {
    let read = |entry: &Arc<CachedObject>| {
        let secret: Secret = entry.object.typed().ok()?;
        Some((describe(&Certificate::of(&secret)?).ok()?, secret.metadata))
    };
    let all: Vec<_> = snapshot.certificates.iter().filter_map(read).collect();
    for (name, help, is_end) in [
        ("not_before", "When the certificate of an Ingress became valid.", false),
        ("expiration", "When the certificate of an Ingress expires.", true),
    ] {
        out.gauges(&format!("pontoon_certificate_{name}_timestamp_seconds"), help, |family| {
            for (info, meta) in &all {
                let labels = [
                    ("namespace", text(&meta.namespace)),
                    ("secret", text(&meta.name)),
                    ("self_signed", if info.is_self_signed { "true" } else { "false" }),
                ];
                let time = if is_end { info.not_after } else { info.not_before };
                family.add(&labels, time.as_second());
            }
        });
    }
}
