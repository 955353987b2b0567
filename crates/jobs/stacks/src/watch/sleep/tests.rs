//! The order in which services stop and start, and what keeps a stack awake.

use std::collections::BTreeSet;

use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_compose::DesiredStack;
use pontoon_docker_types::names::object_name;
use pontoon_model::names::{ANNOTATION_RESTART, LABEL_DOCKER_SERVICE};
use pontoon_model::object::Object;
use pontoon_model::resource::{DEPLOYMENTS, INGRESSES, NODES, PODS, Resource};
use serde_json::{Value, json};

use super::steps::{Situation, Steps, name_of, sleeping_generations};
use super::{obstacles, transition};
use crate::read::drift;
use crate::read::needs::tests::{cache_with, desired};

const SHOP: &str = "services:
  db: {image: a, volumes: ['/srv:/data']}
  migrate: {image: a, depends_on: [db]}
  seed: {image: a, restart: 'no'}
  web: {image: a, deploy: {replicas: 2},
        depends_on: {migrate: {condition: service_completed_successfully}}}";

struct Cluster {
    stack: DesiredStack,
    cache: Cache,
    servers: BTreeSet<String>,
    revision: u64,
}

impl Cluster {
    fn with(file: &str) -> Self {
        let stack = desired("default", "shop", file);
        let mut cluster =
            Self { cache: cache_with(&[&stack]), stack, servers: BTreeSet::new(), revision: 1 };

        cluster.put(NODES, json!({"metadata": {"name": "n", "uid": "n"}}));
        cluster
    }

    fn shop() -> Self {
        let mut cluster = Self::with(SHOP);
        for (service, phase) in
            [("db", "Running"), ("web", "Running"), ("migrate", "Succeeded"), ("seed", "Succeeded")]
        {
            cluster.set_task(service, phase);
        }
        cluster
    }

    fn put(&mut self, resource: &'static Resource, value: Value) {
        self.revision += 1;
        let object = Object::from_value(resource, value, self.revision).unwrap();
        let key = Key::of(&object);
        self.cache.insert(key.clone(), CachedObject::read(&key, object).unwrap());
    }

    fn set_task(&mut self, service: &str, phase: &str) {
        let ready = if phase == "Running" { "True" } else { "False" };
        let task = |name: String| {
            json!({
                "metadata": {
                    "namespace": "default", "name": name, "uid": name,
                    "labels": {LABEL_DOCKER_SERVICE: object_name(&format!("shop_{service}"))},
                    "annotations": {ANNOTATION_RESTART: "{}"},
                },
                "spec": {"containers": [], "nodeName": "n"},
                "status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready}]},
            })
        };
        for slot in 1..=2 {
            self.put(PODS, task(format!("{service}-{slot}")));
        }
    }

    /// Carries out the next steps, and describes them.
    fn take(&mut self, keeps_order: bool, plan: fn(&Situation<'_>) -> Steps) -> String {
        let (stack, services) = (&self.stack.name, &self.stack.services[..]);
        let situation =
            Situation { stack, services, servers: &self.servers, cache: &self.cache, keeps_order };
        let Some((step, workloads)) = plan(&situation) else { return "done".to_owned() };

        let mut words = vec![format!("{step:?}")];
        for workload in workloads {
            let (patch, mut value) =
                (transition::patch(&workload, step, &self.servers), json!(*workload));
            value["spec"]["replicas"] = patch["spec"]["replicas"].clone();
            let annotations = value["metadata"]["annotations"].as_object_mut().unwrap();
            annotations.extend(patch["metadata"]["annotations"].as_object().unwrap().clone());
            annotations.retain(|_, text| !text.is_null());
            self.put(DEPLOYMENTS, value);

            let mut services = self.stack.services.iter();
            let own =
                services.find(|service| object_name(&service.spec.name) == name_of(&workload));
            words.push(own.unwrap().name.clone());
        }
        words.join(" ")
    }

    fn stop(&mut self) -> String {
        self.take(true, |situation| situation.to_stop())
    }

    fn start(&mut self) -> String {
        self.take(true, |situation| situation.to_start(true))
    }

    fn is_asleep(&self) -> bool {
        sleeping_generations(&self.stack.name, &self.cache).is_some()
    }
}

#[test]
fn services_stop_and_start_in_order_without_drift_and_without_those_that_have_ended() {
    let mut shop = Cluster::shop();
    let records = drift::records(&shop.stack, &shop.cache);

    assert_eq!([shop.stop(), shop.stop(), shop.stop()], ["Hold db web", "Stop web", "Stop"]);
    assert!(!shop.is_asleep());
    shop.set_task("web", "Succeeded");
    assert_eq!([shop.stop(), shop.stop()], ["Stop db", "done"]);
    assert!(shop.is_asleep());
    assert_eq!(drift::differences("default", &records, &shop.cache), [""; 0]);

    // The database has not closed its files yet.
    assert_eq!(shop.start(), "Hold");
    shop.set_task("db", "Succeeded");
    assert_eq!([shop.start(), shop.start()], ["Hold db", "Hold"]);
    assert!(!shop.is_asleep());
    shop.set_task("db", "Running");
    assert_eq!([shop.start(), shop.start()], ["Hold web", "Hold"]);
    shop.set_task("web", "Running");
    assert_eq!([shop.start(), shop.start()], ["Release db web", "done"]);
    assert_eq!(drift::differences("default", &records, &shop.cache), [""; 0]);
}

#[test]
fn a_service_that_never_gets_ready_leaves_nothing_asleep() {
    let mut shop = Cluster::shop();
    assert_eq!([shop.stop(), shop.stop()], ["Hold db web", "Stop web"]);
    shop.set_task("db", "Pending");

    assert_eq!(shop.start(), "Hold");
    assert_eq!(shop.take(false, |situation| situation.to_start(true)), "Hold web");
    assert_eq!(shop.take(false, |situation| situation.to_start(false)), "Release db web");
}

#[test]
fn a_site_waits_until_a_database_listens_even_without_depends_on() {
    let site = "deploy: {labels: {pontoon.io/ingress: 'a.test:80'}}";
    let mut shop =
        Cluster::with(&format!("services: {{db: {{image: a}}, web: {{image: a, {site}}}}}"));
    shop.servers.insert(object_name("shop_db"));
    assert_eq!([shop.stop(), shop.stop(), shop.stop()], ["Hold db web", "Stop web", "Stop db"]);

    let servers = std::mem::take(&mut shop.servers);
    assert_eq!(shop.start(), "Hold db");
    shop.set_task("db", "Running");
    assert_eq!(shop.start(), "Hold");
    shop.servers = servers;
    assert_eq!(shop.start(), "Hold web");
}

/// A stack with a site, and with a second service that has these fields and a task in this phase.
fn beside_site(fields: &str, phase: &str) -> Cluster {
    let mut cluster = Cluster::with(&format!(
        "services: {{web: {{image: a}}, other: {{image: a, {fields}}}}}\nvolumes: {{data: {{}}}}"
    ));
    cluster.set_task("web", "Running");
    cluster.set_task("other", phase);

    let backend = json!({"service": {"name": object_name("shop_web"), "port": {"number": 80}}});
    let metadata = json!({"namespace": "default", "name": "site", "uid": "site"});
    cluster.put(INGRESSES, json!({"metadata": metadata, "spec": {"defaultBackend": backend}}));
    cluster
}

#[test]
fn a_stack_stays_awake_if_sleep_would_do_harm() {
    let schedule = "deploy: {mode: replicated-job, labels: {pontoon.schedule: '* * * * *'}}";
    for (fields, phase, expected) in [
        ("volumes: ['data:/data']", "Running", ""),
        ("restart: on-failure", "Running", ""),
        ("restart: 'no'", "Succeeded", ""),
        ("restart: 'no'", "Running", "is a job"),
        ("deploy: {mode: replicated-job}", "Running", "is a job"),
        ("restart: always", "Pending", "not ready"),
        ("ports: ['81:80']", "Running", "publishes a port"),
        ("ports: [{target: 80, published: 81, mode: host}]", "Running", "publishes a port"),
        ("deploy: {mode: global}", "Running", "on each node"),
        (schedule, "Succeeded", "on a schedule"),
    ] {
        let Cluster { stack, cache, .. } = beside_site(fields, phase);
        let obstacle = obstacles::check(&stack, &cache).err().unwrap_or_default();
        let is_expected = obstacle.contains(expected) && obstacle.is_empty() == expected.is_empty();
        assert!(is_expected, "{fields}: {obstacle}");
    }
}

#[test]
fn a_stack_needs_a_site_and_volumes_for_its_data() {
    let mut lone = Cluster::with("services: {web: {image: a}}");
    lone.set_task("web", "Running");
    assert!(obstacles::check(&lone.stack, &lone.cache).unwrap_err().contains("no domain"));

    let running = beside_site("restart: always", "Running").cache;
    let wanted = beside_site("volumes: ['data:/data']", "Running").stack;
    assert!(obstacles::check(&wanted, &running).unwrap_err().contains("lose its data at /data"));
}
