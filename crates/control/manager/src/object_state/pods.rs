//! The metrics of pods and their containers.

use k8s_openapi::api::core::v1::{
    Container, ContainerState, ContainerStatus, Pod, ResourceRequirements,
};
use pontoon_metrics::series::Output;
use pontoon_model::pod_state::{PodConditionType, PodExt, PodPhase};

use super::Snapshot;
use super::rows::{Kind, Rows, list, text};

pub(super) fn write(snapshot: &Snapshot, out: &mut Output<'_>) {
    let mut pods = Kind::new(out, "pod", &snapshot.pods);
    write_pods(&mut pods);
    write_containers(&mut pods);
}

fn write_pods(pods: &mut Kind<'_, '_, Pod>) {
    pods.family("info", "Where the pod runs, and what has created it.", |pod, rows| {
        let (spec, status) = (pod.spec.as_ref(), pod.status.as_ref());
        let owners = list(&pod.metadata.owner_references);
        let creator = owners.iter().find(|owner| owner.controller == Some(true));
        let has_host_network = spec.is_some_and(|spec| spec.host_network == Some(true));
        let labels = [
            ("host_ip", status.map_or("", |status| text(&status.host_ip))),
            ("pod_ip", status.map_or("", |status| text(&status.pod_ip))),
            ("node", node(pod)),
            ("created_by_kind", creator.map_or("", |owner| &owner.kind)),
            ("created_by_name", creator.map_or("", |owner| &owner.name)),
            ("priority_class", spec.map_or("", |spec| text(&spec.priority_class_name))),
            ("host_network", if has_host_network { "true" } else { "false" }),
        ];
        rows.add(&labels, 1);
    });
    pods.created();
    pods.owner();
    pods.time("start_time", |pod| pod.status.as_ref()?.start_time.as_ref());
    pods.family("status_phase", "The pod's phase.", |pod, rows| {
        rows.one_of(&[], "phase", &PodPhase::ALL.map(PodPhase::as_str), pod.phase().as_str());
    });
    for (name, kind) in [
        ("status_ready", PodConditionType::Ready),
        ("status_scheduled", PodConditionType::Scheduled),
    ] {
        pods.family(name, "The status of this condition of the pod.", |pod, rows| {
            if let Some(condition) = pod.condition(kind) {
                rows.condition(&[], "condition", &condition.status);
            }
        });
    }
    pods.family("status_reason", "Why the pod has failed, such as Evicted.", |pod, rows| {
        if let Some(reason) = pod.status.as_ref().and_then(|status| status.reason.as_deref()) {
            rows.add(&[("reason", reason)], 1);
        }
    });
    pods.family("status_qos_class", "The pod's quality of service.", |pod, rows| {
        if let Some(class) = pod.status.as_ref().and_then(|status| status.qos_class.as_deref()) {
            rows.one_of(&[], "qos_class", &["BestEffort", "Burstable", "Guaranteed"], class);
        }
    });
}

fn write_containers(pods: &mut Kind<'_, '_, Pod>) {
    pods.family("container_info", "The container's image and id.", |pod, rows| {
        for status in statuses(pod) {
            let spec = containers(pod).iter().find(|container| container.name == status.name);
            let labels = [
                ("container", status.name.as_str()),
                ("image_spec", spec.map_or("", |spec| text(&spec.image))),
                ("image", status.image.as_str()),
                ("image_id", status.image_id.as_str()),
                ("container_id", text(&status.container_id)),
            ];
            rows.add(&labels, 1);
        }
    });
    pods.family("container_resource_requests", "What the container requests.", |pod, rows| {
        for (name, resources) in resources(pod) {
            rows.resources(
                &[("container", name), ("node", node(pod))],
                resources.requests.as_ref(),
            );
        }
    });
    pods.family("container_resource_limits", "The container's limits.", |pod, rows| {
        for (name, resources) in resources(pod) {
            rows.resources(&[("container", name), ("node", node(pod))], resources.limits.as_ref());
        }
    });
    type Value = fn(&ContainerStatus) -> i32;
    let values: [(&str, &str, Value); 5] = [
        ("restarts_total", "The container's restarts.", |one| one.restart_count),
        ("ready", "Whether it is ready.", |one| one.ready.into()),
        ("running", "Whether it runs.", |one| is(one, |state| state.running.is_some())),
        ("waiting", "Whether it waits.", |one| is(one, |state| state.waiting.is_some())),
        ("terminated", "Whether it has ended.", |one| is(one, |state| state.terminated.is_some())),
    ];
    for (name, help, value) in values {
        pods.family(&format!("container_status_{name}"), help, |pod, rows| {
            statuses(pod).iter().for_each(|one| rows.add(&[("container", &one.name)], value(one)));
        });
    }
    pods.family("container_status_waiting_reason", "Why it waits.", |pod, rows| {
        reasons(pod, rows, |one| one.state.as_ref()?.waiting.as_ref()?.reason.as_deref());
    });
    pods.family("container_status_terminated_reason", "Why it has ended.", |pod, rows| {
        reasons(pod, rows, |one| one.state.as_ref()?.terminated.as_ref()?.reason.as_deref());
    });
    pods.family("container_status_last_terminated_reason", "Why it ended before.", |pod, rows| {
        reasons(pod, rows, |one| one.last_state.as_ref()?.terminated.as_ref()?.reason.as_deref());
    });
}

fn reasons(pod: &Pod, rows: &mut Rows<'_, '_>, reason: fn(&ContainerStatus) -> Option<&str>) {
    for status in statuses(pod) {
        if let Some(reason) = reason(status) {
            rows.add(&[("container", &status.name), ("reason", reason)], 1);
        }
    }
}

fn is(status: &ContainerStatus, holds: fn(&ContainerState) -> bool) -> i32 {
    status.state.as_ref().is_some_and(holds).into()
}

fn node(pod: &Pod) -> &str {
    pod.spec.as_ref().map_or("", |spec| text(&spec.node_name))
}

fn containers(pod: &Pod) -> &[Container] {
    pod.spec.as_ref().map_or(&[], |spec| &spec.containers)
}

fn resources(pod: &Pod) -> impl Iterator<Item = (&str, &ResourceRequirements)> {
    containers(pod).iter().filter_map(|one| Some((one.name.as_str(), one.resources.as_ref()?)))
}

fn statuses(pod: &Pod) -> &[ContainerStatus] {
    pod.status.as_ref().map_or(&[], |status| list(&status.container_statuses))
}
