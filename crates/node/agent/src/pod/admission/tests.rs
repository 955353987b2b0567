//! Tests of the admission of pods.

use std::sync::Arc;

use jiff::Timestamp;
use pontoon_agent_state::Assignments;
use pontoon_model::names::{ANNOTATION_SLOT, ANNOTATION_STOP_FIRST, LABEL_DOCKER_CONTAINER};
use serde_json::{Value, json};

use super::ledger::{Ledger, Tenure};
use super::*;

fn pod(name: &str, mut spec: Value) -> Pod {
    if spec.get("containers").is_none() {
        spec["containers"] = json!([{"name": "c"}]);
    }
    let metadata = json!({"namespace": "d", "name": name, "uid": name});
    serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
}

fn requesting(name: &str, requests: &Value) -> Pod {
    pod(name, json!({"containers": [{"name": "c", "resources": {"requests": requests}}]}))
}

fn at_port(name: &str, mut port: Value) -> Pod {
    port["containerPort"] = json!(80);
    pod(name, json!({"containers": [{"name": "c", "ports": [port]}]}))
}

fn labelled(mut pod: Pod, key: &str, value: &str) -> Pod {
    pod.metadata.labels = Some([(key.to_owned(), value.to_owned())].into());
    pod
}

/// A node, its assignments and its ledger.
struct Fixture {
    assignments: Assignments,
    ledger: Ledger,
}

impl Fixture {
    fn new() -> Self {
        let node = json!({
            "metadata": {"name": "n", "labels": {"disk": "ssd"}},
            "spec": {"unschedulable": true, "taints": [
                {"key": "a", "effect": "NoSchedule"},
                {"key": TAINT_UNREACHABLE, "effect": "NoExecute"}]},
            "status": {"allocatable": {"cpu": "2", "memory": "1Ki", "ephemeral-storage": "2Ki",
                "pods": "3", "example.com/gpu": "1"}},
        });
        let node = Some(Arc::new(serde_json::from_value(node).unwrap()));
        let assignments = Assignments { node, ..Assignments::default() };
        Self { assignments, ledger: Ledger::default() }
    }

    fn assign(&mut self, pod: &Pod) {
        let key = ("d".to_owned(), pod.metadata.name.clone().unwrap());
        self.assignments.pods.insert(key, Arc::new(pod.clone()));
    }

    fn verdict(&mut self, pod: &Pod) -> Verdict {
        self.assign(pod);
        self.ledger.decide(pod, &self.assignments).0
    }

    /// `Admit`, `Wait`, or the reason of the rejection.
    fn answer(&mut self, pod: &Pod) -> String {
        match self.verdict(pod) {
            Verdict::Admit => "Admit".to_owned(),
            Verdict::Wait(_) => "Wait".to_owned(),
            Verdict::Reject(failure) => failure.reason,
        }
    }
}

#[test]
fn host_ports_collide_by_protocol_and_address() {
    let at = |address: &str| json!({"hostPort": 80, "hostIP": address});
    for (first, second, expected) in [
        (at(""), at(""), "NodePorts"),
        (at("0.0.0.0"), at("127.0.0.1"), "NodePorts"),
        (at("127.0.0.1"), at(""), "NodePorts"),
        (at("127.0.0.1"), at("127.0.0.2"), "Admit"),
        (at(""), json!({"hostPort": 80, "protocol": "UDP"}), "Admit"),
        (at(""), json!({"hostPort": 81}), "Admit"),
        (json!({}), json!({}), "Admit"),
    ] {
        let mut node = Fixture::new();
        assert_eq!(node.answer(&at_port("a", first.clone())), "Admit");
        assert_eq!(node.answer(&at_port("b", second.clone())), expected, "{first} {second}");
    }
}

#[test]
fn the_ports_of_sidecars_count_but_not_those_of_other_init_containers() {
    for (policy, expected) in [(json!("Always"), "NodePorts"), (json!(null), "Admit")] {
        let ports = json!([{"containerPort": 80, "hostPort": 80}]);
        let init = json!([{"name": "i", "restartPolicy": policy, "ports": ports}]);
        let mut node = Fixture::new();
        assert_eq!(node.answer(&pod("a", json!({"initContainers": init}))), "Admit");
        assert_eq!(node.answer(&at_port("b", json!({"hostPort": 80}))), expected);
    }
}

#[test]
fn requests_must_fit_beside_those_of_admitted_pods() {
    let mut node = Fixture::new();
    let first = json!({"cpu": "1500m", "memory": "1000", "example.com/gpu": "1"});
    assert_eq!(node.answer(&requesting("a", &first)), "Admit");
    for (name, amount, numbers) in [
        ("cpu", "501m", "501, used: 1500, capacity: 2000"),
        ("memory", "25", "25, used: 1000, capacity: 1024"),
        ("ephemeral-storage", "3Ki", "3072, used: 0, capacity: 2048"),
        ("example.com/gpu", "1", "1, used: 1, capacity: 1"),
        ("example.com/other", "1", "1, used: 0, capacity: 0"),
    ] {
        let message = format!("Node didn't have enough resource: {name}, requested: {numbers}");
        let expected = Verdict::Reject(failure(&format!("OutOf{name}"), &message));
        assert_eq!(node.verdict(&requesting("b", &json!({name: amount}))), expected);
    }
    let init = json!([{"name": "i", "resources": {"requests": {"cpu": "1"}}}]);
    assert_eq!(node.answer(&pod("b", json!({"initContainers": init}))), "OutOfcpu");
    assert_eq!(node.answer(&pod("b", json!({"overhead": {"memory": "25"}}))), "OutOfmemory");
    assert_eq!(node.answer(&requesting("c", &json!({"cpu": "500m", "memory": "24"}))), "Admit");
    assert_eq!(node.answer(&pod("d", json!({}))), "Admit");
    assert_eq!(node.answer(&pod("e", json!({}))), "OutOfpods");
}

#[test]
fn the_node_must_be_one_that_the_pod_asks_for() {
    let affinity = |value: &str| {
        let term =
            json!({"matchExpressions": [{"key": "disk", "operator": "In", "values": [value]}]});
        json!({"affinity": {"nodeAffinity": {
            "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}}})
    };
    for (spec, expected) in [
        (json!({"nodeSelector": {"disk": "ssd"}, "os": {"name": "linux"}}), "Admit"),
        (json!({"nodeSelector": {"disk": "hdd"}}), "NodeAffinity"),
        (affinity("ssd"), "Admit"),
        (affinity("hdd"), "NodeAffinity"),
        (json!({"os": {"name": "windows"}}), "PodOSNotSupported"),
    ] {
        assert_eq!(Fixture::new().answer(&pod("a", spec.clone())), expected, "{spec}");
    }
    let windows = labelled(pod("a", json!({})), LABEL_OS, "windows");
    assert_eq!(Fixture::new().answer(&windows), "PodOSSelectorNodeLabelDoesNotMatch");
}

#[test]
fn a_no_execute_taint_must_be_tolerated() {
    let mut node = Fixture::new();
    let taints = json!({"taints": [{"key": "b", "effect": "NoExecute"}]});
    Arc::make_mut(node.assignments.node.as_mut().unwrap()).spec =
        serde_json::from_value(taints).unwrap();
    assert_eq!(node.answer(&pod("a", json!({}))), "TaintToleration");
    let tolerant = pod("b", json!({"tolerations": [{"key": "b", "operator": "Exists"}]}));
    assert_eq!(node.answer(&tolerant), "Admit");
}

#[test]
fn a_pod_waits_for_the_first_report_of_its_node() {
    let mut node = Fixture::new();
    Arc::make_mut(node.assignments.node.as_mut().unwrap()).status = None;
    assert_eq!(node.answer(&pod("a", json!({}))), "Wait");
}

#[test]
fn a_pod_waits_for_a_predecessor_that_terminates() {
    let [old, new] = ["a", "b"].map(|name| at_port(name, json!({"hostPort": 80})));
    let mut node = Fixture::new();
    assert_eq!(node.answer(&old), "Admit");
    node.assignments.pods.clear();
    assert_eq!(node.answer(&new), "Wait", "deleted by force; its worker does not know yet");
    node.assign(&old);
    node.ledger.set(&old, Tenure::Terminating);
    assert_eq!(node.answer(&new), "Wait", "evicted; the managers do not know yet");
    node.ledger.set(&old, Tenure::Out);
    assert_eq!(node.answer(&new), "Admit");
}

#[test]
fn older_pods_and_those_that_ran_before_a_reboot_come_first() {
    let [a, b, mut c] = ["a", "b", "c"].map(|name| requesting(name, &json!({"cpu": "2"})));
    let mut node = Fixture::new();
    node.assign(&a);
    assert_eq!(node.answer(&b), "Wait");
    assert_eq!(node.answer(&a), "Admit");
    assert_eq!(node.answer(&b), "OutOfcpu");

    let mut node = Fixture::new();
    assert_eq!(node.answer(&requesting("a", &json!({"cpu": "3"}))), "OutOfcpu");
    assert_eq!(node.answer(&b), "Admit", "a pod that cannot fit holds up no other");

    let mut node = Fixture::new();
    c.status = serde_json::from_value(json!({"startTime": "2026-01-01T00:00:00Z"})).unwrap();
    node.assign(&c);
    assert_eq!(node.answer(&a), "OutOfcpu");
}

#[test]
fn a_container_of_docker_takes_its_ports_and_nothing_else() {
    let container = json!({"name": "c", "ports": [{"containerPort": 80, "hostPort": 80}],
        "resources": {"requests": {"cpu": "2"}}});
    let container =
        labelled(pod("a", json!({"containers": [container]})), LABEL_DOCKER_CONTAINER, "");
    assert!(is_exempt(&container));
    let mut task = labelled(pod("t", json!({})), LABEL_DOCKER_SERVICE, "web");
    assert!(!is_exempt(&task), "anyone can set a label");
    task.metadata.owner_references = Some(vec![Default::default()]);
    assert!(is_exempt(&task));
    let mut node = Fixture::new();
    node.ledger.set(&container, Tenure::Staying);
    assert_eq!(node.answer(&at_port("b", json!({"hostPort": 80}))), "NodePorts");
    assert_eq!(node.answer(&requesting("c", &json!({"cpu": "2"}))), "Admit");
}

#[test]
fn each_successor_of_a_rejected_pod_waits_twice_as_long() {
    let mut replica = pod("a", json!({}));
    let owner =
        json!({"apiVersion": "v1", "kind": "K", "name": "o", "uid": "o", "controller": true});
    replica.metadata.owner_references = serde_json::from_value(json!([owner])).unwrap();
    let mut ledger = Ledger::default();
    let mut now = Timestamp::UNIX_EPOCH;
    let wait = |ledger: &Ledger, now: Timestamp, pod: &Pod| {
        ledger.apply(now, pod).reject_at.duration_since(now).as_secs()
    };
    for expected in [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300] {
        assert_eq!(wait(&ledger, now, &replica), expected);
        let application = ledger.apply(now, &replica);
        now = application.reject_at;
        // Replicas that are rejected together are one round.
        ledger.count_rejection(now, &replica, application);
        ledger.count_rejection(now, &replica, application);
    }
    assert_eq!(wait(&ledger, now, &pod("b", json!({}))), 1, "of another controller");
    now += jiff::SignedDuration::from_mins(10);
    assert_eq!(wait(&ledger, now, &replica), 1);
    let scheduled = json!({"conditions": [{"type": "PodScheduled", "status": "True"}]});
    replica.status = serde_json::from_value(scheduled).unwrap();
    assert_eq!(wait(&ledger, now, &replica), 5);
}

/// A task of the service `db`. `kind` is that of its controller.
fn task(name: &str, kind: &str, slot: Option<&str>, stop_first: Option<&str>) -> Pod {
    let mut task = labelled(pod(name, json!({})), LABEL_DOCKER_SERVICE, "db");
    let owner =
        json!({"apiVersion": "v1", "kind": kind, "name": name, "uid": name, "controller": true});
    task.metadata.owner_references = serde_json::from_value(json!([owner])).unwrap();
    for (key, value) in [(ANNOTATION_SLOT, slot), (ANNOTATION_STOP_FIRST, stop_first)] {
        let annotation = value.map(|value| (key.to_owned(), value.to_owned()));
        task.metadata.annotations.get_or_insert_default().extend(annotation);
    }
    task
}

#[test]
fn a_task_waits_for_its_predecessor_unless_its_service_starts_first() {
    for (kind, slot) in [("ReplicaSet", Some("1")), ("DaemonSet", None)] {
        // The answers for a stop-first task, a start-first task, and one that doesn't say.
        for (tenure, is_assigned, expected) in [
            (Tenure::Staying, true, ["Wait", "Admit", "Admit"]),
            (Tenure::Staying, false, ["Wait", "Admit", "Wait"]),
            (Tenure::Terminating, true, ["Wait", "Admit", "Wait"]),
            (Tenure::Terminating, false, ["Wait", "Admit", "Wait"]),
            (Tenure::Out, true, ["Admit"; 3]),
        ] {
            let answers = [Some("true"), Some("false"), None].map(|stop_first| {
                let mut node = Fixture::new();
                let old = task("old", kind, slot, None);
                node.ledger.set(&old, tenure);
                if is_assigned {
                    node.assign(&old);
                }
                node.answer(&task("new", kind, slot, stop_first))
            });
            assert_eq!(answers, expected, "{kind} {tenure:?} {is_assigned}");
        }
    }
}

#[test]
fn only_a_task_in_the_same_slot_is_a_predecessor() {
    let replica = |name: &str, slot: &str| task(name, "ReplicaSet", Some(slot), Some("true"));
    let mut elsewhere = replica("new", "1");
    elsewhere.metadata.namespace = Some("staging".to_owned());
    let of_kubernetes = |name: &str| labelled(replica(name, "1"), "app", "db");

    for (old, new, expected) in [
        (replica("old", "1"), replica("new", "1"), "Wait"),
        (replica("old", "1"), replica("new", "2"), "Admit"),
        (replica("old", "1"), labelled(replica("new", "1"), LABEL_DOCKER_SERVICE, "web"), "Admit"),
        (replica("old", "1"), elsewhere, "Admit"),
        (task("old", "Job", None, None), task("new", "Job", None, None), "Admit"),
        (of_kubernetes("old"), of_kubernetes("new"), "Admit"),
    ] {
        let mut node = Fixture::new();
        node.ledger.set(&old, Tenure::Terminating);
        assert_eq!(node.answer(&new), expected, "{:?}", new.metadata);
    }
}

#[test]
fn a_predecessor_that_resumes_after_a_reboot_counts() {
    let mut node = Fixture::new();
    let mut old = task("old", "ReplicaSet", Some("1"), None);
    old.status = serde_json::from_value(json!({"startTime": "2026-01-01T00:00:00Z"})).unwrap();
    node.assign(&old);

    let verdict = node.verdict(&task("new", "ReplicaSet", Some("1"), Some("true")));
    assert_eq!(verdict, Verdict::Wait("The previous replica old has not exited yet".to_owned()));
}

#[test]
fn tasks_are_admitted_under_pressure() {
    let mut node = Fixture::new();
    let object = Arc::make_mut(node.assignments.node.as_mut().unwrap());
    let conditions = ["MemoryPressure", "DiskPressure", "PIDPressure"]
        .map(|name| json!({"type": name, "status": "True"}));
    object.status.as_mut().unwrap().conditions = serde_json::from_value(json!(conditions)).unwrap();

    assert_eq!(node.answer(&task("new", "ReplicaSet", Some("1"), Some("true"))), "Admit");
    assert_eq!(node.answer(&pod("other", json!({}))), "Wait");
}
