//! The reports of a node, as JSON. They are formatted as text, which is cheapest: real nodes encode
//! their reports with their own CPUs.

use std::net::Ipv4Addr;

use jiff::Timestamp;
use pontoon_cluster::ports::NODE_PORT;
use serde_json::json;

use crate::pods::{AssignedPod, Container, Metadata};

/// The boot ID in gossip and in the nodes' status.
pub(crate) const BOOT_ID: &str = "simulated";
const POD_CONDITIONS: [&str; 5] =
    ["PodScheduled", "PodReadyToStartContainers", "Initialized", "ContainersReady", "Ready"];

/// What all nodes have in common.
#[derive(Clone, Copy)]
pub(crate) struct NodeOptions {
    pub pods_max: u32,
    pub sends_events: bool,
}

pub(crate) struct Reporter {
    pub name: String,
    pub address: Ipv4Addr,
    pub options: NodeOptions,
}

impl Reporter {
    pub(crate) fn node_status(&self) -> String {
        let pods = self.options.pods_max.to_string();
        let resources = json!({"cpu": "16", "memory": "64Gi", "pods": pods});
        let now = now();
        let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": now,
                           "lastTransitionTime": now});
        let system = json!({"bootID": BOOT_ID, "operatingSystem": "linux",
                            "architecture": "simulated"});

        let report = json!({"nodeStatus": {
            "status": {
                "capacity": resources, "allocatable": resources, "conditions": [ready],
                "addresses": [{"type": "InternalIP", "address": self.address}],
                "daemonEndpoints": {"kubeletEndpoint": {"Port": NODE_PORT}}, "nodeInfo": system,
            },
            "labels": {"kubernetes.io/hostname": self.name, "kubernetes.io/os": "linux"},
        }});
        report.to_string()
    }

    /// The reports that a pod runs or, if it is being deleted, that it is gone.
    pub(crate) fn pod_reports(&self, pod: &AssignedPod) -> Vec<String> {
        let Metadata { namespace, name, uid, deletion_timestamp } = &pod.metadata;
        let subject = format!(r#""namespace":"{namespace}","name":"{name}","uid":"{uid}""#);
        let now = now();
        let (report, reasons): (_, &[&str]) = if deletion_timestamp.is_some() {
            (format!(r#"{{"podGone":{{{subject}}}}}"#), &["Killing"])
        } else {
            let status = self.running_status(pod, &now);
            let report = format!(r#"{{"podStatus":{{{subject},"status":{status}}}}}"#);
            (report, &["Pulled", "Created", "Started"])
        };

        let mut reports = vec![report];
        if self.options.sends_events {
            for Container { name, .. } in &pod.spec.containers {
                reports.extend(reasons.iter().map(|reason| event(&subject, name, reason, &now)));
            }
        }
        reports
    }

    fn running_status(&self, pod: &AssignedPod, now: &str) -> String {
        let (address, uid) = (self.address, &pod.metadata.uid);
        // Nothing is sent to the address, so it need not be in the node's range.
        let [.., high, low] = address.octets();
        let pod_ip = Ipv4Addr::new(10, high, low, uid.bytes().fold(0, u8::wrapping_add));
        let conditions = POD_CONDITIONS
            .map(|kind| {
                format!(r#"{{"type":"{kind}","status":"True","lastTransitionTime":"{now}"}}"#)
            })
            .join(",");
        let container = |Container { name, image }: &Container| {
            format!(
                r#"{{"name":"{name}","ready":true,"restartCount":0,"started":true,"image":"{image}",
                "imageID":"{image}@sha256:{:064}","containerID":"pontoon://{uid}-{name}",
                "state":{{"running":{{"startedAt":"{now}"}}}}}}"#,
                0
            )
        };
        let containers = pod.spec.containers.iter().map(container).collect::<Vec<_>>().join(",");

        format!(
            r#"{{"phase":"Running","hostIP":"{address}","podIP":"{pod_ip}","startTime":"{now}",
            "conditions":[{conditions}],"containerStatuses":[{containers}]}}"#
        )
    }
}

fn event(pod: &str, container: &str, reason: &str, now: &str) -> String {
    let field = format!("spec.containers{{{container}}}");
    format!(
        r#"{{"event":{{"regarding":{{"kind":"Pod",{pod},"fieldPath":"{field}"}},"warning":false,
        "reason":"{reason}","message":"{reason} container {container}","at":"{now}"}}}}"#
    )
}

fn now() -> String {
    format!("{:.0}", Timestamp::now())
}
