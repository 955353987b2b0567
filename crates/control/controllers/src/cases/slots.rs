//! Tests single steps of updates as in Swarm. In this case the second of three slots is replaced:
//!
//! ```text
//! service replicas=3 image=two state=updating
//! set old image=one slots=2,3 running=2,3
//! set new image=two slots=1 replaced=1 running=1 since=9
//! plan new=1,2 old=3
//! ```
//!
//! The first line has the settings of the update (`parallelism`, `delay` and `monitor` in seconds,
//! `order`, `action`, `ratio`) and its `state`, if there is one. The ReplicaSets follow by name,
//! oldest first: `slots` are theirs, `running` those with a pod that has been ready for `since`
//! seconds, `failed` those whose pod has ended, `unpulled` those whose image could not be pulled,
//! and `replaced` those that the present update has moved there. The pods in `newest` became ready
//! last, and those in `compose` have Compose semantics.
//!
//! The last line is the plan: the new slots of ReplicaSets, those of a new one with its image, the
//! state of the update, and `wait` with the seconds until the next step; or `nothing`.

use pontoon_cache::{Cache, Key};
use pontoon_model::completion_indexes::CompletionIndexes;
use pontoon_model::names::{
    ANNOTATION_CONTAINER, ANNOTATION_REPLACED_SLOTS, ANNOTATION_RESTART, ANNOTATION_SLOT,
    ANNOTATION_SLOTS, ANNOTATION_STOP_FIRST, ANNOTATION_UPDATE, ANNOTATION_UPDATE_STATUS,
};
use pontoon_model::resource;
use serde_json::{Value, json};

use super::{add_object, ago, now, read_cases, value_of};
use crate::generated_name;
use crate::plan::{Plan, PlanAction};
use crate::pod_template;

const SECOND: u64 = 1_000_000_000;

fn number(line: &str, name: &str, default: u64) -> u64 {
    value_of(line, name).map_or(default, |text| text.parse().unwrap())
}

fn template(image: &str) -> Value {
    let annotations = json!({ANNOTATION_RESTART: r#"{"condition": "none"}"#});
    json!({"metadata": {"labels": {"app": "web"}, "annotations": annotations},
           "spec": {"containers": [{"name": "c", "image": image}]}})
}

fn service(line: &str, revision: usize) -> Value {
    let template = template(value_of(line, "image").unwrap());
    let config = json!({
        "Parallelism": number(line, "parallelism", 1),
        "Delay": number(line, "delay", 0) * SECOND,
        "Monitor": number(line, "monitor", 5) * SECOND,
        "Order": value_of(line, "order").unwrap_or("stop-first"),
        "FailureAction": value_of(line, "action").unwrap_or("pause"),
        "MaxFailureRatio": value_of(line, "ratio").map_or(0.0, |text| text.parse::<f64>().unwrap()),
    });
    let mut annotations = json!({
        ANNOTATION_UPDATE: json!({"update": config}).to_string(),
        "deployment.kubernetes.io/revision": revision.to_string(),
    });
    if let Some(state) = value_of(line, "state") {
        let hash = pod_template::hash(&template, 0);
        let hash = generated_name::hash_text(&hash, pod_template::HASH_LENGTH);
        let status = json!({"state": state, "startedAt": ago(60), "template": hash});
        annotations[ANNOTATION_UPDATE_STATUS] = json!(status.to_string());
    }
    json!({
        "metadata": {"name": "web", "namespace": "default", "uid": "web", "generation": 1,
                     "annotations": annotations},
        "spec": {"replicas": number(line, "replicas", 1), "template": template,
                 "selector": {"matchLabels": {"app": "web"}}},
    })
}

fn owner(kind: &str, name: &str) -> Value {
    json!([{"apiVersion": "apps/v1", "kind": kind, "name": name, "uid": name, "controller": true}])
}

/// The slots after `name=` in a line.
fn slots(line: &str, name: &str) -> Vec<u32> {
    let text = value_of(line, name).unwrap_or_default();
    CompletionIndexes::parse(text, u32::MAX).unwrap().iter().collect()
}

fn add_replica_set(cache: &mut Cache, line: &str, revision: usize) {
    let name = line.split(' ').nth(1).unwrap();
    let assigned = slots(line, "slots");
    let mut annotations = json!({
        "deployment.kubernetes.io/revision": revision.to_string(),
        ANNOTATION_SLOTS: value_of(line, "slots").unwrap_or_default(),
        ANNOTATION_STOP_FIRST: "true",
    });
    if let Some(replaced) = value_of(line, "replaced") {
        annotations[ANNOTATION_REPLACED_SLOTS] = json!(replaced);
    }
    let body = json!({
        "metadata": {
            "name": name, "namespace": "default", "uid": name, "labels": {"app": "web"},
            "creationTimestamp": ago(1_000 - i64::try_from(revision).unwrap()),
            "ownerReferences": owner("Deployment", "web"), "annotations": annotations,
        },
        "spec": {"replicas": assigned.len(), "selector": {"matchLabels": {"app": "web"}},
                 "template": template(value_of(line, "image").unwrap())},
    });
    add_object(cache, resource::REPLICA_SETS, body);
    let since = ago(value_of(line, "since").unwrap_or("900").parse().unwrap());
    let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": since});
    let running = json!({"phase": "Running", "conditions": [ready]});
    let with_state = |phase: &str, state: Value| {
        let container = json!({"name": "c", "image": "i", "imageID": "i", "ready": false,
                               "restartCount": 0, "state": state});
        json!({"phase": phase, "containerStatuses": [container]})
    };
    let failed = with_state("Failed", json!({"terminated": {"exitCode": 1, "finishedAt": ago(1)}}));
    let unpulled = with_state("Pending", json!({"waiting": {"reason": "ErrImagePull"}}));
    let pods = [("running", running), ("failed", failed), ("unpulled", unpulled)];
    for (slot, status) in pods
        .iter()
        .flat_map(|(name, status)| slots(line, name).into_iter().map(move |s| (s, status)))
    {
        let pod = format!("{name}-{slot}");
        let mut annotations = json!({ANNOTATION_SLOT: slot.to_string(), ANNOTATION_RESTART: "{}"});
        if slots(line, "compose").contains(&slot) {
            annotations[ANNOTATION_CONTAINER] = json!(r#"{"compose": {}}"#);
        }
        let mut status = status.clone();
        if slots(line, "newest").contains(&slot) {
            status["conditions"][0]["lastTransitionTime"] = json!(ago(9));
        }
        let body = json!({
            "metadata": {"name": pod, "namespace": "default", "uid": pod, "labels": {"app": "web"},
                         "annotations": annotations, "ownerReferences": owner("ReplicaSet", name)},
            "spec": {"containers": [], "nodeName": "n"},
            "status": status,
        });
        add_object(cache, resource::PODS, body);
    }
}

/// The plan as the last line of a case.
fn describe(plan: &Plan) -> String {
    let mut steps = Vec::new();
    for action in &plan.actions {
        match action {
            PlanAction::Create { body, .. } => {
                let image = body["spec"]["template"]["spec"]["containers"][0]["image"].as_str();
                let slots = body["metadata"]["annotations"][ANNOTATION_SLOTS].as_str();
                steps.push(format!("{}={}", image.unwrap(), slots.unwrap()));
            }
            PlanAction::Patch { key, patch, .. } => {
                let annotations = &patch["metadata"]["annotations"];
                if let Some(slots) = annotations[ANNOTATION_SLOTS].as_str() {
                    steps.push(format!("{}={slots}", key.name));
                }
                if let Some(status) = annotations[ANNOTATION_UPDATE_STATUS].as_str() {
                    let status: Value = serde_json::from_str(status).unwrap();
                    steps.push(status["state"].as_str().unwrap().to_owned());
                }
            }
            _ => {}
        }
    }
    if let Some(pause) = plan.requeue_after.filter(|pause| pause.as_secs() < 60) {
        steps.push(format!("wait {}", pause.as_secs()));
    }
    if steps.is_empty() { "nothing".to_owned() } else { steps.join(" ") }
}

/// If the leader stops between the writes of a plan, both ReplicaSets have the slot.
#[test]
fn a_slot_of_two_replica_sets_gets_one_pod() {
    let mut cache = Cache::default();
    let service = service("service replicas=2 image=two state=updating", 2);
    add_object(&mut cache, resource::DEPLOYMENTS, service);
    add_replica_set(&mut cache, "set old image=one slots=1,2 running=2", 1);
    add_replica_set(&mut cache, "set new image=two slots=1 replaced=1", 2);
    let created = |set: &str| {
        let key = Key::new(resource::REPLICA_SETS, Some("default"), set);
        let plan = crate::replica_set::reconcile(now(), &key, &cache);
        plan.actions.iter().filter(|action| matches!(action, PlanAction::Create { .. })).count()
    };
    assert_eq!((created("old"), created("new")), (0, 1));
}

#[test]
fn slots_move_to_the_new_replica_set() {
    for case in read_cases("slots") {
        let [service_line, set_lines @ .., expected_plan] = case.as_slice() else {
            panic!("{case:#?}")
        };
        let mut cache = Cache::default();
        add_object(&mut cache, resource::DEPLOYMENTS, service(service_line, set_lines.len()));
        for (revision, line) in (1..).zip(set_lines) {
            add_replica_set(&mut cache, line, revision);
        }
        let key = Key::new(resource::DEPLOYMENTS, Some("default"), "web");
        let plan = crate::deployment::reconcile(now(), &key, &cache);
        assert_eq!(format!("plan {}", describe(&plan)), *expected_plan, "{case:#?}");
    }
}
