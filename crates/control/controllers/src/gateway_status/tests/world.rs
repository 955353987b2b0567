//! A cache with Gateway API's kinds, the controllers that concern them, and what a node gets.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use pontoon_cache::{Cache, Key};
use pontoon_model::object::Object;
use pontoon_model::patch::merge;
use pontoon_model::resource::{CustomNames, CustomResources, ResourceRegistry};
use pontoon_routes::gateway::Served;
use pontoon_routes::gateway::objects::{GROUP, Kind};
use serde_json::{Value, json};

use crate::gateway_routes::{all_keys, dependents, served};
use crate::plan::PlanAction;
use crate::{ALL, Controller};

const CONTROLLERS: [&str; 3] =
    ["gateway-controller", "ingress-controller", "load-balancer-controller"];

pub(super) struct World {
    pub(super) cache: Cache,
    /// What a node has that is told only of the dependents of changes.
    pub(super) node: BTreeMap<Key, Served>,
    queue: BTreeSet<(usize, Key)>,
    revision: u32,
}

fn controllers() -> impl Iterator<Item = (usize, &'static Controller)> {
    ALL.iter().enumerate().filter(|(_, controller)| CONTROLLERS.contains(&controller.name))
}

impl World {
    /// Has the node `a` and the Service `shop/web`.
    pub(super) fn new() -> Self {
        let (cache, node, queue) = Default::default();
        let mut world = Self { cache, node, queue, revision: 0 };
        let mut resources = CustomResources::default();
        let kinds = Kind::ALL.map(|kind| {
            let names = CustomNames::new(GROUP, kind.name(), kind.plural(), &["v1"]);
            resources
                .intern(&CustomNames { namespaced: kind != Kind::GatewayClass, ..names })
                .unwrap()
        });
        world.cache.set_registry(ResourceRegistry::with_custom(&kinds));
        kinds.iter().for_each(|kind| drop(world.cache.mark_listed(kind.stored)));
        let names = json!({"plural": "gatewayclasses", "kind": "GatewayClass"});
        let versions = json!([{"name": "v1", "served": true, "storage": true}]);
        let spec =
            json!({"group": GROUP, "scope": "Cluster", "names": names, "versions": versions});
        world.put(
            &format!("customresourcedefinitions/gatewayclasses.{GROUP}"),
            json!({ "spec": spec }),
        );
        let annotations = json!({pontoon_model::names::ANNOTATION_SERVES_TRAFFIC: "true"});
        let status = json!({"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]});
        world.put("nodes/a", json!({"metadata": {"annotations": annotations}, "status": status}));
        world.put("services/shop/web", json!({"spec": {"ports": [{"port": 80}]}}));
        world
    }

    /// The key of `PLURAL[/NAMESPACE]/NAME`.
    pub(super) fn key(&self, path: &str) -> Key {
        let (plural, rest) = path.split_once('/').unwrap();
        let resource = self.cache.registry.stored().find(|one| one.plural == plural).unwrap();
        let (namespace, name) = rest.split_once('/').map_or((None, rest), |(a, b)| (Some(a), b));
        Key::new(resource, namespace, name)
    }

    pub(super) fn get(&self, path: &str) -> Value {
        self.cache.entry(&self.key(path)).unwrap().object.value().unwrap()
    }

    pub(super) fn status(&self, path: &str) -> Value {
        self.get(path)["status"].clone()
    }

    /// Creates an object, or merges this into it. A `spec` replaces the former one.
    pub(super) fn put(&mut self, path: &str, object: Value) {
        self.write(self.key(path), Some(&object), object.get("spec"));
        self.settle();
    }

    pub(super) fn delete(&mut self, path: &str) {
        self.write(self.key(path), None, None);
        self.settle();
    }

    fn write(&mut self, key: Key, patch: Option<&Value>, spec: Option<&Value>) {
        self.revision += 1;
        let resource = key.resource.stored_as.unwrap_or(key.resource);
        let key = Key { resource, ..key };
        let object = patch.map(|patch| {
            let created = Timestamp::from_second(self.revision.into()).unwrap();
            let version = if resource.is_custom {
                format!("{GROUP}/v1")
            } else {
                resource.api_version().to_string()
            };
            let new = json!({"apiVersion": version, "kind": resource.kind, "metadata": {
                "name": key.name, "namespace": key.namespace, "uid": self.revision.to_string(),
                "creationTimestamp": created, "generation": 0,
            }});
            let mut object = self.cache.entry(&key).map_or(new, |old| old.object.value().unwrap());
            merge(&mut object, patch).unwrap();
            if let Some(spec) = spec {
                let generation = object["metadata"]["generation"].as_i64().unwrap() + 1;
                (object["spec"], object["metadata"]["generation"]) =
                    (spec.clone(), generation.into());
            }
            Object::from_value(resource, object, self.revision.into()).unwrap()
        });
        let change = self.cache.apply(resource, key.namespace.as_deref(), &key.name, object);
        let Some(change) = change.unwrap() else { return };
        for key in dependents(&change, &self.cache) {
            self.node.remove(&key);
            self.node.extend(served(&self.cache, &key).map(|served| (key, served)));
        }
        for (index, controller) in controllers().filter(|(_, it)| it.watches(resource)) {
            let keys = (controller.keys)(&change, &self.cache);
            self.queue.extend(keys.into_iter().map(|key| (index, key)));
        }
    }

    /// Runs the controllers, and checks that they and the node have missed nothing.
    fn settle(&mut self) {
        let now = Timestamp::from_second(1_000_000).unwrap();
        for round in 0.. {
            assert!(round < 1_000, "the controllers do not settle");
            let Some((index, key)) = self.queue.pop_first() else { break };
            for action in (ALL[index].reconcile)(now, &key, &self.cache).actions {
                match action {
                    PlanAction::Patch { key, patch, .. } => self.write(key, Some(&patch), None),
                    PlanAction::Delete { key, .. } => self.write(key, None, None),
                    PlanAction::Create { resource, namespace, body } => {
                        let name = body["metadata"]["name"].as_str().unwrap();
                        let key = Key::new(resource, namespace.as_deref(), name);
                        self.write(key, Some(&body), None);
                    }
                    _ => {}
                }
            }
        }
        for change in self.cache.changes() {
            for (_, controller) in controllers().filter(|(_, it)| it.watches(change.key.resource)) {
                for key in (controller.keys)(&change, &self.cache) {
                    assert_eq!((controller.reconcile)(now, &key, &self.cache).actions, [], "{key}");
                }
            }
        }
        let all =
            all_keys(&self.cache).filter_map(|key| Some((key.clone(), served(&self.cache, key)?)));
        assert_eq!(self.node, all.collect());
    }
}
