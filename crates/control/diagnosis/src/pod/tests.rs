//! The typed causes of pods. The dashboard's tests have their sentences.

use pontoon_model::names::CONDITION_NO_ROOM;
use pontoon_model::waiting_reason::WaitingReason;
use serde_json::{Value, json};

use super::*;
use crate::cause::ContainerCause;

fn cause(node: Option<&str>, status: Value) -> PodCause {
    let requests = json!({"cpu": "2", "memory": "1Ki"});
    let container = json!({"name": "c", "image": "i", "resources": {"requests": requests}});
    let spec = json!({"nodeName": node, "containers": [container]});
    let pod: Pod =
        serde_json::from_value(json!({"metadata": {}, "spec": spec, "status": status})).unwrap();

    let (warnings, clock) = (Warnings::default(), Clock::new(0));
    let findings = PodCase::new(&pod, &warnings, &clock).unwrap().findings();
    findings[0].cause.of_pod().unwrap().clone()
}

#[test]
fn the_lacking_resources_come_from_the_condition_and_not_from_the_message() {
    let message = "0/1 nodes are available: 1 Insufficient cpu.";
    for (cpu, memory) in [(false, false), (true, false), (false, true), (true, true)] {
        let reason = NoRoom { cpu, memory }.reason();
        let conditions = json!([
            {"type": "PodScheduled", "status": "False", "message": message},
            {"type": CONDITION_NO_ROOM, "status": "True", "reason": reason},
        ]);
        let expected = PodCause::Unschedulable {
            message: message.to_owned(),
            cpu_millis: cpu.then_some(2_000),
            memory_bytes: memory.then_some(1_024),
        };
        assert_eq!(cause(None, json!({"conditions": conditions})), expected);
    }
}

#[test]
fn the_reason_of_a_waiting_container_decides_on_the_cause() {
    let waiting = |reason: &str| {
        let state = json!({"waiting": {"reason": reason, "message": "ErrImagePull"}});
        cause(Some("a"), json!({"containerStatuses": [{"name": "c", "state": state}]}))
    };
    for text in ["ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName"] {
        let PodCause::Container(_, ContainerCause::NoImage { reason, .. }) = waiting(text) else {
            panic!("{text} is about the image");
        };
        assert_eq!(reason.as_str(), text);
    }
    for text in ["", "ContainerCreating", "PodInitializing"] {
        assert_eq!(waiting(text), PodCause::Starting { node: "a".to_owned() });
    }

    let reason = WaitingReason::Other("CreateContainerError".to_owned());
    let expected = ContainerCause::CannotStart { reason, message: "ErrImagePull".to_owned() };
    assert_eq!(waiting("CreateContainerError"), PodCause::Container("c".to_owned(), expected));
}
