//! Tables of cases for the algorithm, and properties of any sequence of loads.

use pontoon_model::object::Object;
use pontoon_model::patch;
use pontoon_model::resource::{
    AUTOSCALERS, CUSTOM_RESOURCE_DEFINITIONS, CustomNames, CustomResources, DEPLOYMENTS, PODS,
    REPLICA_SETS, Resource, ResourceRegistry,
};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

/// The Deployment `web`, whose pods request 100m and 100Mi, and its autoscaler `web`.
struct Fixture {
    cache: Cache,
    revision: u64,
    now: Timestamp,
    samples: Samples,
    answers: MetricAnswers,
    history: ScalingHistory,
    events: Vec<&'static str>,
}

fn key() -> Key {
    Key::new(AUTOSCALERS, Some("n"), "web")
}

fn owned_by(kind: &str, name: &str) -> Value {
    json!([{"apiVersion": "apps/v1", "kind": kind, "name": name, "uid": name, "controller": true}])
}

fn metric(resource: &str, target: &str) -> Value {
    let target = match target.strip_suffix('%') {
        Some(percent) => {
            json!({"type": "Utilization", "averageUtilization": percent.parse::<i32>().unwrap()})
        }
        None => json!({"type": "AverageValue", "averageValue": target}),
    };
    json!({"type": "Resource", "resource": {"name": resource, "target": target}})
}

fn no_windows() -> Value {
    json!({"scaleDown": {"stabilizationWindowSeconds": 0}})
}

impl Fixture {
    /// `spec` is merged over 1 to 100 replicas at 50 % of the CPU.
    fn new(replicas: i32, spec: Value) -> Self {
        let mut fixture = Self {
            cache: Cache::default(),
            revision: 0,
            now: "2026-01-01T01:00:00Z".parse().unwrap(),
            samples: Samples::new(),
            answers: MetricAnswers::new(),
            history: ScalingHistory::default(),
            events: Vec::new(),
        };
        let workload = json!({"replicas": replicas, "selector": {}, "template": {}});
        fixture.write(DEPLOYMENTS, "web", &json!({"spec": workload}));
        let owners = owned_by("Deployment", "web");
        let set = json!({"metadata": {"ownerReferences": owners}, "spec": workload});
        fixture.write(REPLICA_SETS, "set", &set);
        fixture.add_autoscaler("web");
        fixture.write(AUTOSCALERS, "web", &json!({"spec": spec}));
        fixture
    }

    fn add_autoscaler(&mut self, name: &str) {
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
        let metrics = [metric("cpu", "50%")];
        let spec = json!({"scaleTargetRef": target, "maxReplicas": 100, "metrics": metrics});
        self.write(AUTOSCALERS, name, &json!({"spec": spec}));
    }

    fn read(&self, resource: &'static Resource, name: &str) -> Value {
        let entry = self.cache.entry(&Key::new(resource, Some("n"), name));
        let uid = if resource == AUTOSCALERS { format!("of-{name}") } else { name.to_owned() };
        let new = json!({"metadata": {"name": name, "namespace": "n", "uid": uid}});
        entry.map_or(new, |entry| entry.object.value().unwrap())
    }

    fn write(&mut self, resource: &'static Resource, name: &str, change: &Value) {
        let mut value = self.read(resource, name);
        patch::merge(&mut value, change).unwrap();
        self.revision += 1;
        let object = Object::from_value(resource, value, self.revision).unwrap();
        self.cache.apply(resource, Some("n"), name, Some(object)).unwrap();
    }

    /// Replaces the pods by one for each word: the millicores that it uses, which are also its
    /// mebibytes, or `-` without a sample; after a colon, its state unless it is long ready.
    fn set_pods(&mut self, words: &str) {
        for name in std::mem::take(&mut self.samples).keys() {
            self.cache.apply(PODS, Some("n"), name, None).unwrap();
        }
        for (index, word) in words.split_whitespace().enumerate() {
            let (used, state) = word.split_once(':').unwrap_or((word, ""));
            let name = format!("pod-{index}");
            self.write(PODS, &name, &self.pod(state));
            let sample = used.parse::<u64>().ok().map(|used| Sample {
                at: self.now,
                window: SignedDuration::from_secs(10),
                cpu_nanocores: used * 1_000_000,
                memory_bytes: used << 20,
            });
            let mut containers = BTreeMap::from_iter(sample.map(|one| ("c".to_owned(), one)));
            let idle = sample.map(|one| Sample { cpu_nanocores: 0, memory_bytes: 0, ..one });
            let idle = idle.filter(|_| state != "crashing-sidecar");
            containers.extend(idle.map(|one| ("side".to_owned(), one)));
            self.samples.insert(name, containers);
        }
    }

    fn pod(&self, state: &str) -> Value {
        let ago = |seconds: i64| (self.now - SignedDuration::from_secs(seconds)).to_string();
        let (started, ready, changed) = match state {
            "starting" => (20, "False", 20),
            "just-ready" => (20, "True", 5),
            "never-ready" => (900, "False", 899),
            "overloaded" => (900, "False", 5),
            _ => (900, "True", 890),
        };
        let requests = json!({"requests": {"cpu": "100m", "memory": "100Mi"}});
        let condition =
            json!({"type": "Ready", "status": ready, "lastTransitionTime": ago(changed)});
        let mut pod = json!({
            "metadata": {"ownerReferences": owned_by("ReplicaSet", "set")},
            "spec": {"nodeName": "a", "containers": [{"name": "c", "resources": requests}]},
            "status": {"phase": "Running", "startTime": ago(started), "conditions": [condition]},
        });
        match state {
            "Pending" | "Failed" => pod["status"]["phase"] = json!(state),
            "deleted" => pod["metadata"]["deletionTimestamp"] = json!(ago(0)),
            "no-request" => pod["spec"]["containers"] = json!([{"name": "c"}]),
            "sidecar" | "crashing-sidecar" => {
                let side =
                    json!({"name": "side", "restartPolicy": "Always", "resources": requests});
                pod["spec"]["initContainers"] = json!([side]);
                if state == "crashing-sidecar" {
                    let waiting = json!([{"name": "side", "state": {"waiting": {}}}]);
                    pod["status"]["initContainerStatuses"] = waiting;
                }
            }
            _ => {}
        }
        pod
    }

    fn size(&self) -> i32 {
        serde_json::from_value(self.read(DEPLOYMENTS, "web")["spec"]["replicas"].clone()).unwrap()
    }

    /// Carries a round out. Returns the number of its actions.
    fn round(&mut self) -> usize {
        let decision = decide(
            self.now,
            &key(),
            &self.cache,
            Readings { samples: &self.samples, answers: &self.answers },
            &mut self.history,
        );
        let decision = decision.unwrap();
        let mut actions = Vec::from_iter(decision.rescale().cloned());
        actions.extend(decision.finish(None, &mut self.history).actions);
        for action in &actions {
            match action {
                PlanAction::Patch { key, patch, .. } => self.write(key.resource, &key.name, patch),
                PlanAction::Event { reason, .. } => self.events.push(reason),
                other => panic!("{other:?}"),
            }
        }
        self.now += SignedDuration::from_secs(15);
        actions.len()
    }

    /// The sizes after rounds in which the pods share these millicores.
    fn sizes(&mut self, loads: &[i32]) -> Vec<i32> {
        let round = |load: &i32| {
            let size = self.size();
            self.set_pods(&format!("{} ", load / size).repeat(usize::try_from(size).unwrap()));
            self.round();
            self.size()
        };
        loads.iter().map(round).collect()
    }

    /// As in `False ScalingDisabled: MESSAGE`.
    fn condition(&self, type_: &str) -> String {
        let status = &self.read(AUTOSCALERS, "web")["status"];
        let all = status["conditions"].as_array().unwrap();
        let condition = all.iter().find(|condition| condition["type"] == type_).unwrap();
        let text = |field: &str| condition[field].as_str().unwrap();
        format!("{} {}: {}", text("status"), text("reason"), text("message"))
    }
}

#[test]
fn the_size_follows_from_the_pods_that_count() {
    for (resource, target, current, pods, expected) in [
        ("cpu", "50%", 2, "100 100", 4),
        ("cpu", "50%", 4, "10 20 30 40", 2),
        ("cpu", "50%", 2, "0 0", 1),
        ("cpu", "25m", 2, "40:no-request 40:no-request", 4),
        ("memory", "50%", 2, "90 90", 4),
        ("memory", "40Mi", 3, "20 20 20", 2),
        // The tolerance.
        ("cpu", "50%", 2, "55 55", 2),
        ("cpu", "50%", 2, "56 56", 3),
        ("cpu", "50%", 10, "45 45 45 45 45 45 45 45 45 45", 10),
        ("cpu", "50%", 10, "44 44 44 44 44 44 44 44 44 44", 9),
        ("cpu", "50%", 2, "50 50 900:deleted 900:Failed", 2),
        // Pods that start use nothing on the way up, and do not count on the way down.
        ("cpu", "50%", 2, "200 900:starting", 4),
        ("cpu", "50%", 2, "200 900:just-ready", 4),
        ("cpu", "50%", 2, "200 900:never-ready", 4),
        ("cpu", "50%", 3, "100 -:Pending -:Pending", 3),
        ("cpu", "50%", 3, "20 20 900:starting", 1),
        ("cpu", "50%", 2, "100 200:overloaded", 6),
        ("memory", "50%", 2, "100 200:starting", 6),
        // Pods without a sample use nothing on the way up, and all on the way down.
        ("cpu", "50%", 3, "150 150 -", 6),
        ("cpu", "50%", 3, "70 - -", 3),
        ("cpu", "50%", 4, "10 10 10 -", 3),
        ("cpu", "50%", 3, "10 - -", 3),
        ("cpu", "200%", 4, "10 10 - -", 3),
        ("cpu", "50m", 4, "10 10 10 -", 2),
        // Pods that are yet to be created, or to be deleted, do not turn the direction.
        ("cpu", "50%", 5, "70", 5),
        ("cpu", "50%", 2, "40 40 40 40", 2),
        ("cpu", "50%", 1, "200:sidecar", 2),
        ("cpu", "50%", 1, "200:crashing-sidecar", 2),
    ] {
        let spec = json!({"metrics": [metric(resource, target)], "behavior": no_windows()});
        let mut fixture = Fixture::new(current, spec);
        fixture.set_pods(pods);
        fixture.round();
        assert_eq!(fixture.size(), expected, "{resource} at {target}: {pods}");
    }
}

#[test]
fn the_largest_metric_wins_and_a_failed_one_forbids_scaling_down() {
    let external = json!({"type": "External", "external": {"metric": {"name": "queue"}}});
    let of_container = |name: &str| {
        let mut source = metric("cpu", "50%")["resource"].clone();
        source["container"] = json!(name);
        json!({"type": "ContainerResource", "containerResource": source})
    };
    let (cpu, memory) = (metric("cpu", "50%"), metric("memory", "25%"));
    for (metrics, pods, size, active) in [
        (json!([cpu, memory]), "50 50", 4, "True ValidMetricFound"),
        (json!([of_container("c")]), "100:sidecar 100:sidecar", 4, "True"),
        (json!([of_container("x")]), "100 100", 2, "False FailedGetContainerResourceMetric"),
        (json!([external, cpu]), "100 100", 4, "True"),
        (json!([external, cpu]), "1 1", 2, "False FailedGetExternalMetric: external metric"),
        (json!([metric("gpu", "1")]), "1 1", 2, "False FailedGetResourceMetric: this cluster"),
        (json!([cpu]), "100 100:no-request", 2, "missing request for cpu in container c"),
        (json!([cpu]), "- 9:starting", 2, "no ready pod has a sample"),
    ] {
        let mut fixture = Fixture::new(2, json!({"metrics": metrics, "behavior": no_windows()}));
        fixture.set_pods(pods);
        fixture.round();
        let condition = fixture.condition(SCALING_ACTIVE);
        assert!(condition.contains(active), "{metrics}: {condition}");
        assert_eq!(fixture.size(), size, "{metrics}");
    }
}

/// A metric of an adapter. The target is a `Value`, or with a leading slash an `AverageValue`.
fn adapter_metric(type_: &str, target: &str) -> Value {
    let target = match target.strip_prefix('/') {
        Some(average) => json!({"type": "AverageValue", "averageValue": average}),
        None => json!({"type": "Value", "value": target}),
    };
    let metric = json!({"name": "queue", "selector": {"matchLabels": {"q": "1"}}});
    let mut source = json!({"metric": metric, "target": target});
    if type_ == "Object" {
        source["describedObject"] =
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"});
    }
    json!({"type": type_, type_.to_lowercase(): source})
}

#[test]
fn adapters_are_asked_within_the_namespace() {
    let mut metrics = Vec::from_iter(
        ["Pods", "External", "Object", "Object"].map(|type_| adapter_metric(type_, "/1")),
    );
    metrics[3]["object"]["describedObject"] = json!({"kind": "Namespace", "name": "other"});
    metrics.insert(0, metric("cpu", "50%"));
    let mut fixture = Fixture::new(2, json!({"metrics": metrics}));
    fixture.write(DEPLOYMENTS, "web", &json!({"spec": {"selector": {"matchLabels": {"a": "b"}}}}));
    let describe = |(index, query): (usize, Result<MetricQuery, String>)| {
        let MetricQuery { group, segments, parameters } = query.unwrap();
        let parameters = parameters.iter().map(|(name, value)| format!(" {name}:{value}"));
        format!("{index} {group}/{}{}", segments.join("/"), String::from_iter(parameters))
    };
    let expected = [
        "1 custom.metrics.k8s.io/namespaces/n/pods/*/queue labelSelector:a=b metricLabelSelector:q=1",
        "2 external.metrics.k8s.io/namespaces/n/queue labelSelector:q=1",
        "3 custom.metrics.k8s.io/namespaces/n/deployments.apps/d/queue metricLabelSelector:q=1",
        "4 custom.metrics.k8s.io/namespaces/n/metrics/queue metricLabelSelector:q=1",
    ];
    assert_eq!(Vec::from_iter(queries(&key(), &fixture.cache).into_iter().map(describe)), expected);
}

#[test]
fn the_answers_of_adapters_decide() {
    for (type_, target, pods, values, size, shown) in [
        ("External", "/5", "1 1", "12 8", 4, json!({"averageValue": "10"})),
        ("External", "/5", "1 1", "10500m", 2, json!({"averageValue": "5250m"})),
        ("External", "/5", "1 1", "-3", 1, json!({"averageValue": "0"})),
        ("External", "10", "1 1", "25", 5, json!({"value": "25"})),
        ("Object", "10", "1 1:starting", "25", 3, json!({"value": "25"})),
        ("Object", "10", "1:starting 1:starting", "25", 2, json!({"value": "25"})),
        ("Pods", "/10", "1 1", "20 30", 5, json!({"averageValue": "25"})),
        ("Pods", "/10", "1 1", "15", 2, json!({"averageValue": "15"})),
        ("Pods", "/10", "1 1", "2 2 900", 1, json!({"averageValue": "2"})),
        ("Pods", "/10", "1:Pending 1:Pending", "2 2", 2, json!(null)),
        ("External", "/5", "1 1", "", 2, json!(null)),
        ("External", "/5", "1 1", "NaN", 2, json!(null)),
    ] {
        let spec = json!({"metrics": [adapter_metric(type_, target)], "behavior": no_windows()});
        let mut fixture = Fixture::new(2, spec);
        fixture.set_pods(pods);
        let item = |(index, value)| json!({"describedObject": {"name": format!("pod-{index}")}, "value": value});
        let items = Vec::from_iter(values.split_whitespace().enumerate().map(item));
        fixture.answers.insert(0, Ok(json!({"items": items})));
        fixture.round();
        let status = &fixture.read(AUTOSCALERS, "web")["status"]["currentMetrics"][0];
        let found = (fixture.size(), &status[type_.to_lowercase()]["current"]);
        assert_eq!(found, (size, &shown), "{type_} {target} {pods} {values}");
    }
}

#[test]
fn windows_and_policies_slow_the_changes() {
    let policy = |kind: &str, n: i32, s: i32| json!({"type": kind, "value": n, "periodSeconds": s});
    let up = |rules: Value| json!({"scaleUp": rules});
    let down = |mut rules: Value| {
        rules["stabilizationWindowSeconds"] = json!(0);
        json!({"scaleDown": rules})
    };
    let both = [policy("Pods", 1, 15), policy("Percent", 50, 15)];
    let window = json!({"stabilizationWindowSeconds": 40});
    for (behavior, start, load, sizes) in [
        (json!(null), 1, 10_000, [5, 10, 20, 40]),
        (json!(null), 10, 50, [10, 10, 10, 10]),
        (json!({"scaleDown": window}), 10, 50, [10, 10, 10, 1]),
        (up(window.clone()), 1, 100, [1, 1, 1, 2]),
        (up(json!({"policies": [policy("Pods", 2, 30)]})), 1, 10_000, [3, 3, 5, 5]),
        (up(json!({"policies": both})), 3, 10_000, [5, 8, 12, 18]),
        (up(json!({"policies": both, "selectPolicy": "Min"})), 3, 10_000, [4, 5, 6, 7]),
        (up(json!({"selectPolicy": "Disabled"})), 3, 10_000, [3, 3, 3, 3]),
        (up(json!({"tolerance": "10m"})), 2, 104, [3, 3, 3, 3]),
        (down(json!({"policies": both})), 10, 0, [5, 2, 1, 1]),
        (down(json!({"policies": [policy("Percent", 10, 30)]})), 80, 0, [72, 72, 64, 64]),
        (down(json!({"tolerance": "0.5"})), 10, 300, [10, 10, 10, 10]),
    ] {
        let mut fixture = Fixture::new(start, json!({"behavior": behavior}));
        assert_eq!(fixture.sizes(&[load; 4]), sizes, "{behavior}");
    }
}

#[test]
fn a_new_leader_may_scale_up_at_once_but_down_only_after_the_window() {
    let policies = [json!({"type": "Pods", "value": 2, "periodSeconds": 40})];
    let down = json!({"stabilizationWindowSeconds": 20});
    let behavior = json!({"scaleUp": {"policies": policies}, "scaleDown": down});
    let mut fixture = Fixture::new(1, json!({"behavior": behavior}));
    assert_eq!(fixture.sizes(&[1000]), [3]);
    fixture.history = ScalingHistory::default();
    assert_eq!(fixture.sizes(&[1000; 3]), [5, 5, 5]);
    assert!(fixture.condition(SCALING_LIMITED).starts_with("True ScaleUpLimit"));
    fixture.history = ScalingHistory::default();
    assert_eq!(fixture.sizes(&[0]), [5]);
    assert!(fixture.condition(ABLE_TO_SCALE).starts_with("True ScaleDownStabilized"));
    assert_eq!(fixture.sizes(&[0, 0]), [5, 1]);
    assert_eq!(fixture.events, ["SuccessfulRescale"; 3]);
}

#[test]
fn noise_in_the_samples_is_not_written() {
    let mut fixture = Fixture::new(1, json!({"maxReplicas": 1}));
    let writes = ["200", "205", "195", "220"].map(|used| {
        fixture.set_pods(used);
        fixture.round()
    });
    assert_eq!(writes, [1, 0, 0, 1]);
}

#[test]
fn the_bounds_hold_without_samples_and_0_stays() {
    for (start, size) in [(1, 2), (9, 5), (0, 0)] {
        let mut fixture = Fixture::new(start, json!({"minReplicas": 2, "maxReplicas": 5}));
        fixture.round();
        assert_eq!(fixture.size(), size);
        if start == 0 {
            assert!(fixture.condition(SCALING_ACTIVE).starts_with("False ScalingDisabled"));
        }
    }
}

#[test]
fn two_autoscalers_of_one_target_leave_it_alone() {
    let mut fixture = Fixture::new(1, json!({"minReplicas": 2}));
    fixture.add_autoscaler("other");
    assert_eq!(fixture.sizes(&[200, 200]), [1, 1]);
    assert!(fixture.condition(SCALING_ACTIVE).contains("also the target of other"));
    assert_eq!(fixture.events, ["AmbiguousSelector"]);
    fixture.cache.apply(AUTOSCALERS, Some("n"), "other", None).unwrap();
    assert_eq!(fixture.sizes(&[200, 200]), [2, 4]);
}

#[test]
fn a_target_that_cannot_be_scaled_is_reported_once() {
    for (reference, why) in [
        (json!({"name": "gone"}), "deployments.apps \"gone\" not found"),
        (json!({"kind": "DaemonSet"}), "DaemonSet of \"apps/v1\" cannot be scaled"),
        (json!({"kind": "ReplicaSet", "name": "set"}), "the Deployment web sets it"),
    ] {
        let mut fixture = Fixture::new(1, json!({"scaleTargetRef": reference}));
        assert_eq!([fixture.round(), fixture.round()], [2, 0]);
        assert!(fixture.condition(ABLE_TO_SCALE).contains(why), "{why}");
        assert_eq!(fixture.events, ["FailedGetScale"]);
    }
}

#[test]
fn a_refused_change_is_reported_and_uses_up_no_policy() {
    let policies = [json!({"type": "Pods", "value": 1, "periodSeconds": 600})];
    let mut fixture = Fixture::new(1, json!({"behavior": {"scaleUp": {"policies": policies}}}));
    fixture.set_pods("200");
    let Fixture { now, cache, samples, answers, history, .. } = &mut fixture;
    let plan = decide(*now, &key(), cache, Readings { samples, answers }, history)
        .unwrap()
        .finish(Some("no"), history);
    let is_warning = |action: &PlanAction| {
        matches!(action, PlanAction::Event { reason: "FailedUpdateScale", .. })
    };
    assert!(plan.actions.iter().any(is_warning), "{plan:?}");
    assert_eq!(fixture.sizes(&[200]), [2]);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 24,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    /// A round with `true` has a new leader.
    #[test]
    fn any_load_keeps_the_bounds_the_window_and_the_policy(
        min in 1..4, range in 0..8, step in 1..4,
        rounds in prop::collection::vec((0..800, prop::bool::weighted(0.2)), 1..20),
    ) {
        let policies = [json!({"type": "Pods", "value": step, "periodSeconds": 40})];
        let down = json!({"stabilizationWindowSeconds": 40});
        let behavior = json!({"scaleUp": {"policies": policies}, "scaleDown": down});
        let spec = json!({"minReplicas": min, "maxReplicas": min + range, "behavior": behavior});
        let mut fixture = Fixture::new(min, spec);
        // The size before each round, and whether its pods were above their target.
        let mut past: Vec<(i32, bool)> = Vec::new();
        let mut term_began = 0;
        for (load, is_new_leader) in rounds {
            if is_new_leader {
                term_began = past.len();
                fixture.history = ScalingHistory::default();
            }
            let before = fixture.size();
            past.push((before, load / before > 50));
            let size = fixture.sizes(&[load])[0];
            let recent = &past[past.len().saturating_sub(3)..];
            prop_assert!((min..=min + range).contains(&size));
            let (at_start, _) = past[term_began.max(past.len() - recent.len())];
            prop_assert!(size <= before || (load / before > 50 && size <= at_start + step));
            prop_assert!(size >= before || recent.iter().all(|(_, was_above)| !was_above));
        }
    }

    #[test]
    fn a_steady_load_ends_near_the_target_and_writes_nothing(start in 1..12, load in 0..600) {
        let mut fixture = Fixture::new(start, json!({"behavior": no_windows()}));
        let size = fixture.sizes(&[load; 8])[7];
        prop_assert!(load / size <= 55);
        prop_assert!(size == 1 || load / size >= 45 || load / (size - 1) >= 50);
        prop_assert_eq!(fixture.round(), 0);
    }
}

#[test]
fn a_custom_object_is_scaled_by_the_paths_of_its_definition() {
    let target = json!({"apiVersion": "example.com/v1", "kind": "Widget", "name": "web"});
    let mut fixture = Fixture::new(2, json!({"scaleTargetRef": target}));
    let mut names = CustomNames::new("example.com", "Widget", "widgets", &["v1"]);
    names.versions[0].has_scale = true;
    let widgets = CustomResources::default().intern(&names).unwrap();
    fixture.cache.set_registry(ResourceRegistry::with_custom([&widgets]));
    let scale = json!({
        "specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size",
        "labelSelectorPath": ".status.pods",
    });
    let (name, resource) = ("widgets.example.com", CUSTOM_RESOURCE_DEFINITIONS);
    let definition = json!({"metadata": {"name": name}, "spec": {
        "group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
        "versions": [{"name": "v1", "served": true, "storage": true, "subresources": {"scale": scale}}],
    }});
    let definition = Object::from_value(resource, definition, 1).unwrap();
    fixture.cache.apply(resource, None, name, Some(definition)).unwrap();
    let widget =
        json!({"apiVersion": "example.com/v1", "spec": {"size": 2}, "status": {"pods": "!other"}});
    fixture.write(widgets.stored, "web", &widget);
    fixture.set_pods("100 100 0");
    fixture.write(PODS, "pod-2", &json!({"metadata": {"labels": {"other": "app"}}}));
    let Fixture { now, cache, samples, answers, history, .. } = &mut fixture;
    let decision = decide(*now, &key(), cache, Readings { samples, answers }, history).unwrap();
    let Some(PlanAction::Patch { key, patch, .. }) = decision.rescale() else { panic!("no patch") };
    assert_eq!((key.resource, &patch["spec"]), (widgets.served[0], &json!({"size": 4})));
}
