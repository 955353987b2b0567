//! Runs the test cases in `cases/`. A case ends with an empty line:
//!
//! ```text
//! # Taints and tolerations.
//! node a !dedicated=db:NoSchedule cpu=2
//! node b zone:z1
//! placed w b cpu=1 owner=rs1
//! pod x {"tolerations": [{"key": "dedicated", "operator": "Exists"}]}
//! on x a
//! ```
//!
//! Each line is a step:
//!
//! - `node NAME …` adds a node, `placed POD NODE …` a pod that runs on it
//! - `pod NAME …` and `pods NAME COUNT …` add pending pods
//! - `on POD NODE` and `refused POD REASON` schedule them, and check the outcome for a pod
//! - `count NODE=PODS …` does so for the numbers of pods on the nodes
//! - `budget ALLOWED LABEL …` adds a disruption budget for pods with these labels
//! - `preempts POD NODE VICTIM …` checks where a refused pod gets room, and which pods are evicted;
//!   `preempts POD nothing` that it gets none
//! - `gone POD` removes a pod, and `retry POD` makes one pending again
//! - `failing SERVICE NODE …` says where the tasks of a Docker service have failed too often
//! - `exempt POD NODE` lets a pod start on a node despite its pressure
//! - `leaves POD` and `stays POD` check whether a placed pod goes because of its image's platform
//!
//! The other words describe the node or pod: `name=amount` is a resource (but `owner=` the uid
//! of the controller, and `port=` a host port), `key:value` a label, `!key=value:effect` a
//! taint, and a `{…}` at the end has fields that replace those of the pod's spec. A node can be
//! `cordoned` or `unready`, a pod `terminating` or `finished`.
//! A pod can also be `running`, and have an `image=`. A node lists images that it can't run in
//! `foreign=A,B`, and has an image with `image=MEGABYTES,NAME,NAME`.
//!
//! For Docker, `task=SERVICE` makes a pod a task, whose placement is in the field `placement`, and
//! the settings of its container in `settings`. A node can have `ip=`, `arch=`, and labels that
//! Kubernetes refuses: `@key:value`.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use pontoon_model::names::{
    ANNOTATION_CONTAINER, ANNOTATION_DOCKER_LABELS, ANNOTATION_FOREIGN_IMAGES,
    ANNOTATION_PLACEMENT, LABEL_DOCKER_SERVICE,
};
use pontoon_model::node_images::{self, ImageKey, NodeImage};
use serde_json::{Value, json};

use crate::{ClusterSnapshot, Placement, Preemption, SchedulingOutcome, preempt, schedule};

/// Runs the cases of a file, each with several seeds.
fn run_cases(file: &str) {
    let path = format!("{}/cases/{file}.case", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(path).unwrap();
    let cases: Vec<&str> = text.split("\n\n").filter(|c| !c.trim().is_empty()).collect();
    assert!(!cases.is_empty(), "{file} has no cases");
    for case in cases {
        for seed in 0..4 {
            SchedulingCase::run(case, seed);
        }
    }
}

#[test]
fn spread() {
    run_cases("spread");
}

#[test]
fn preemption() {
    run_cases("preemption");
}

#[test]
fn resources() {
    run_cases("resources");
}

#[test]
fn nodes() {
    run_cases("nodes");
}

#[test]
fn topology() {
    run_cases("topology");
}

#[test]
fn tasks() {
    run_cases("tasks");
}

#[test]
fn platforms() {
    run_cases("platforms");
}

#[test]
fn images() {
    run_cases("images");
}

#[test]
fn a_failover_finds_the_only_copy_in_a_large_cluster() {
    let mut case = String::from("node lost unready image=500,web@sha256:1\nplaced old lost\n");
    case.extend((0..1000).map(|number| format!("node n{number}\n")));
    case.push_str("node spare image=500,web@sha256:1\npod x image=web@sha256:1\non x spare");
    SchedulingCase::run(&case, 0);
}

/// A case while it runs.
#[derive(Default)]
struct SchedulingCase<'a> {
    text: &'a str,
    seed: u64,
    snapshot: ClusterSnapshot,
    pending: Vec<Arc<Pod>>,
    /// The pods that were pending or placed, by name.
    pods: BTreeMap<String, Arc<Pod>>,
    budgets: Vec<Arc<PodDisruptionBudget>>,
    /// The results for the pods that were scheduled, by name.
    placements: BTreeMap<String, Placement>,
}

impl<'a> SchedulingCase<'a> {
    fn run(text: &'a str, seed: u64) {
        let mut case = Self { text, seed, ..Self::default() };
        for line in text.lines().filter(|l| !l.starts_with('#') && !l.trim().is_empty()) {
            let (verb, arguments) = line.split_once(' ').unwrap();
            case.run_step(verb, arguments);
        }
    }

    fn run_step(&mut self, verb: &str, arguments: &str) {
        match verb {
            "node" => self.snapshot.upsert_node(&node(arguments)),
            "placed" => {
                let (name, arguments) = arguments.split_once(' ').unwrap();
                let (node, description) = arguments.split_once(' ').unwrap_or((arguments, ""));
                let mut pod = pod(name, description);
                pod.spec.get_or_insert_default().node_name = Some(node.to_owned());
                self.snapshot.upsert_pod(&pod);
                self.pods.insert(name.to_owned(), Arc::new(pod));
            }
            "leaves" | "stays" => {
                let leaves = self.snapshot.is_on_foreign_node(&self.pods[arguments]);
                assert_eq!(leaves, verb == "leaves", "{arguments} in:\n{}", self.text);
            }
            "pod" => {
                let (name, description) = arguments.split_once(' ').unwrap_or((arguments, ""));
                self.pending.push(Arc::new(pod(name, description)));
            }
            "pods" => {
                let (name, arguments) = arguments.split_once(' ').unwrap();
                let (count, description) = arguments.split_once(' ').unwrap_or((arguments, ""));
                for n in 0..count.parse::<usize>().unwrap() {
                    self.pending.push(Arc::new(pod(&format!("{name}-{n}"), description)));
                }
            }
            "on" => {
                let (name, node) = arguments.split_once(' ').unwrap();
                let expected = SchedulingOutcome::Node(node.to_owned());
                assert_eq!(self.outcome(name), expected, "{name} in:\n{}", self.text);
            }
            "refused" => {
                let (name, expected) = arguments.split_once(' ').unwrap();
                let SchedulingOutcome::Unschedulable(explanation) = self.outcome(name) else {
                    panic!("{name} was placed in:\n{}", self.text);
                };
                assert_eq!(explanation.to_string(), expected, "{name} in:\n{}", self.text);
            }
            "count" => self.check_pod_counts(arguments),
            "budget" => self.budgets.push(Arc::new(budget(arguments))),
            "preempts" => {
                let (name, expected) = arguments.split_once(' ').unwrap();
                assert_eq!(self.preemption(name), expected, "{name} in:\n{}", self.text);
            }
            "failing" => {
                let (service, nodes) = arguments.split_once(' ').unwrap();
                let nodes: Vec<String> = nodes.split(' ').map(str::to_owned).collect();
                let service = ("default".to_owned(), service.to_owned());
                self.snapshot.set_failing_nodes([(service, nodes)].into_iter().collect());
            }
            "exempt" => {
                let (name, node) = arguments.split_once(' ').unwrap();
                let exemption = (format!("uid-{name}"), [node.to_owned()].into());
                self.snapshot.set_pressure_exemptions([exemption].into_iter().collect());
            }
            "gone" => self.snapshot.remove_pod("default", arguments),
            "retry" => self.pending.push(Arc::clone(&self.pods[arguments])),
            unknown => panic!("unknown step {unknown} in:\n{}", self.text),
        }
    }

    /// The node and the victims for a pod, such as `a x y`; `nothing` if no eviction helps.
    fn preemption(&mut self, name: &str) -> String {
        self.schedule_pending();
        let pod = Arc::clone(&self.pods[name]);
        let found = preempt(&mut self.snapshot, &[pod], &self.budgets);
        let Some(Preemption { node, mut victims }) = found.into_iter().next().flatten() else {
            return "nothing".to_owned();
        };
        victims.sort();
        let names = victims.into_iter().map(|victim| victim.name);
        [node].into_iter().chain(names).collect::<Vec<String>>().join(" ")
    }

    fn schedule_pending(&mut self) {
        let pods = std::mem::take(&mut self.pending);
        for pod in &pods {
            self.pods.insert(pod.metadata.name.clone().unwrap(), Arc::clone(pod));
        }
        for placement in schedule(&mut self.snapshot, &pods, self.seed) {
            self.placements.insert(placement.name.clone(), placement);
        }
    }

    /// The outcome for a pod, after all pending pods were scheduled.
    fn outcome(&mut self, name: &str) -> SchedulingOutcome {
        self.schedule_pending();
        self.placements[name].outcome.clone()
    }

    /// `expected` is a list such as `a=2 b=0`.
    fn check_pod_counts(&mut self, expected: &str) {
        self.schedule_pending();
        for word in expected.split(' ') {
            let (node, count) = word.split_once('=').unwrap();
            let pods = self.snapshot.node(node).unwrap().requested.pods;
            assert_eq!(pods.to_string(), count, "pods on {node} in:\n{}", self.text);
        }
    }
}

/// The budget in a line such as `budget 1 app:web`, without the first word.
fn budget(description: &str) -> PodDisruptionBudget {
    let (allowed, labels) = description.split_once(' ').unwrap();
    let labels: BTreeMap<&str, &str> =
        labels.split(' ').map(|label| label.split_once(':').unwrap()).collect();
    let budget = json!({
        "metadata": {"name": "b", "namespace": "default"},
        "spec": {"selector": {"matchLabels": labels}},
        "status": {"disruptionsAllowed": allowed.parse::<i32>().unwrap()},
    });
    serde_json::from_value(budget).unwrap()
}

/// The words of a description, and the JSON at its end; an empty object without any.
fn split_words(description: &str) -> (Vec<&str>, Value) {
    let (words, json) = match description.find('{') {
        Some(start) => {
            (&description[..start], serde_json::from_str(&description[start..]).unwrap())
        }
        None => (description, json!({})),
    };
    (words.split_whitespace().collect(), json)
}

/// The node in a line such as `node a zone:z1 cpu=2`, without the first word.
fn node(description: &str) -> Node {
    let words: Vec<&str> = description.split_whitespace().collect();
    let mut node = json!({
        "metadata": {"name": words[0], "uid": node_uid(words[0]), "labels": {}},
        "spec": {"taints": []},
        "status": {
            "nodeInfo": {"operatingSystem": "linux", "architecture": "amd64"},
            "allocatable": {"cpu": "4", "memory": "8Gi", "pods": "110"},
            "conditions": [{"type": "Ready", "status": "True"}],
        },
    });
    let mut docker_labels = json!({});
    for word in &words[1..] {
        if let Some(label) = word.strip_prefix('@') {
            let (key, value) = label.split_once(':').unwrap();
            docker_labels[key] = json!(value);
        } else if let Some(address) = word.strip_prefix("ip=") {
            node["status"]["addresses"] = json!([{"type": "InternalIP", "address": address}]);
        } else if let Some(architecture) = word.strip_prefix("arch=") {
            node["status"]["nodeInfo"]["architecture"] = json!(architecture);
        } else if let Some(images) = word.strip_prefix("foreign=") {
            node["metadata"]["annotations"][ANNOTATION_FOREIGN_IMAGES] =
                json!(images.replace(',', " "));
        } else if let Some(image) = word.strip_prefix("image=") {
            let (megabytes, names) = image.split_once(',').unwrap();
            let keys = names.split(',').map(ImageKey::of).collect();
            let image = NodeImage { megabytes: megabytes.parse().unwrap(), keys };
            node["metadata"]["annotations"][node_images::ANNOTATION] =
                json!(node_images::encode(&[image]));
        } else if let Some(taint) = word.strip_prefix('!') {
            let (key, value_and_effect) = taint.split_once('=').unwrap();
            let (value, effect) = value_and_effect.split_once(':').unwrap();
            let taint = json!({"key": key, "value": value, "effect": effect});
            node["spec"]["taints"].as_array_mut().unwrap().push(taint);
        } else if let Some((name, amount)) = word.split_once('=') {
            node["status"]["allocatable"][name] = json!(amount);
        } else if let Some((key, value)) = word.split_once(':') {
            node["metadata"]["labels"][key] = json!(value);
        } else if *word == "cordoned" {
            node["spec"]["unschedulable"] = json!(true);
        } else {
            assert_eq!(*word, "unready");
            node["status"]["conditions"][0]["status"] = json!("False");
        }
    }
    node["metadata"]["annotations"][ANNOTATION_DOCKER_LABELS] = json!(docker_labels.to_string());
    serde_json::from_value(node).unwrap()
}

/// The uid of a node whose name is one letter. In Docker, node `a` has the id
/// `000000000000000000000002p`.
fn node_uid(name: &str) -> String {
    format!("00000000-0000-0000-0000-{:012x}", name.as_bytes()[0])
}

/// The pod with this name and a description such as `cpu=1 owner=rs1`.
fn pod(name: &str, description: &str) -> Pod {
    let (words, spec) = split_words(description);
    let mut pod = json!({
        "metadata": {"name": name, "namespace": "default", "uid": format!("uid-{name}"), "labels": {}},
        "spec": {"containers": [{"name": "c", "resources": {"requests": {}}}]},
    });
    for word in words {
        if let Some(owner) = word.strip_prefix("owner=") {
            let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": owner,
                               "uid": owner, "controller": true});
            pod["metadata"]["ownerReferences"] = json!([owner]);
        } else if let Some(service) = word.strip_prefix("task=") {
            pod["metadata"]["labels"][LABEL_DOCKER_SERVICE] = json!(service);
        } else if let Some(image) = word.strip_prefix("image=") {
            pod["spec"]["containers"][0]["image"] = json!(image);
        } else if word == "running" {
            pod["status"]["phase"] = json!("Running");
        } else if let Some(port) = word.strip_prefix("port=") {
            let port: i32 = port.parse().unwrap();
            let port = json!({"containerPort": port, "hostPort": port});
            pod["spec"]["containers"][0]["ports"] = json!([port]);
        } else if let Some((name, amount)) = word.split_once('=') {
            pod["spec"]["containers"][0]["resources"]["requests"][name] = json!(amount);
        } else if let Some((key, value)) = word.split_once(':') {
            pod["metadata"]["labels"][key] = json!(value);
        } else if word == "terminating" {
            pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        } else {
            assert_eq!(word, "finished");
            pod["status"]["phase"] = json!("Succeeded");
        }
    }
    for (field, value) in spec.as_object().unwrap() {
        if field == "placement" {
            pod["metadata"]["annotations"][ANNOTATION_PLACEMENT] = json!(value.to_string());
        } else if field == "settings" {
            pod["metadata"]["annotations"][ANNOTATION_CONTAINER] = json!(value.to_string());
        } else {
            pod["spec"][field] = value.clone();
        }
    }
    serde_json::from_value(pod).unwrap()
}
