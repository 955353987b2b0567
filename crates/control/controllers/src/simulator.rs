//! A simulated cluster, in which tests run all controllers: an API server, the scheduler, nodes,
//! and a cache that lags behind.
//!
//! The cluster changes in steps: an informer delivers a change, a controller reconciles an object,
//! the scheduler runs, or a node starts or stops a pod. Of the possible steps a random one is next,
//! so that a seed determines their order. Time only passes when no step is possible.

mod api;
mod kubelet;
mod leader_change;
mod policy;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod};
use pontoon_cache::{Cache, CacheChange, CachedObject, Key, Liveness, TimeZoneRules};
use pontoon_model::object::{Object, timestamp};
use pontoon_model::resource::{self, Resource};
use pontoon_scheduler::{ClusterSnapshot, Move, SchedulingOutcome, rebalance, schedule};
use serde_json::{Value, json};

use crate::ALL;
use crate::placement::describe_services;
use crate::plan::{Plan, PlanAction};
use crate::rebalancing::{movable_pods, will_be_replaced};
use crate::volumes::{ClaimsOfPod, claims_of_pod, prepare_scheduling};
use api::Conflict;
pub(crate) use api::SimulatedApi;

/// After this many steps a test fails: the cluster does not converge.
const MAX_STEPS: usize = 200_000;

/// Slow steps and checks are only run once in this number of times.
const RARELY: usize = 6;

thread_local! {
    /// Clusters that have started, by the number of their nodes. Each test needs many equal ones.
    static STARTED: RefCell<BTreeMap<usize, SimulatedWorld>> =
        const { RefCell::new(BTreeMap::new()) };
}

/// A check that panics if an invariant is violated.
pub(crate) type Invariant = Box<dyn Fn(&SimulatedWorld)>;

/// The simulated cluster.
pub(crate) struct SimulatedWorld {
    pub(crate) api: SimulatedApi,
    pub(crate) cache: Cache,
    pub(crate) now: Timestamp,
    /// The scheduler's state.
    snapshot: ClusterSnapshot,
    /// Changes that informers have yet to deliver, by resource: each lags independently.
    backlog: BTreeMap<&'static str, VecDeque<UndeliveredChange>>,
    /// The objects as informers have delivered them.
    delivered: BTreeMap<Key, Object>,
    /// The work queue of each controller.
    queues: Vec<BTreeSet<Key>>,
    /// Requeued keys: the time, the index of the controller and the key.
    timers: BTreeSet<(Timestamp, usize, Key)>,
    /// Nodes that are not alive: their pods make no progress.
    down_nodes: BTreeSet<String>,
    /// The state of the random number generator.
    random: u64,
    /// Whether the cache gets the reconcilers' own writes before the informers deliver them.
    pub(crate) reads_own_writes: bool,
    /// Whether leaders stop at times before they have carried out a plan, as with every other seed.
    pub(crate) interrupts_plans: bool,
    /// Checked after every step.
    pub(crate) invariant: Option<Invariant>,
}

impl SimulatedWorld {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            api: SimulatedApi::default(),
            cache: Cache::default(),
            now: "2026-11-23T10:00:00Z".parse().unwrap(),
            snapshot: ClusterSnapshot::new(),
            backlog: BTreeMap::new(),
            delivered: BTreeMap::new(),
            queues: vec![BTreeSet::new(); ALL.len()],
            timers: BTreeSet::new(),
            down_nodes: BTreeSet::new(),
            random: seed,
            reads_own_writes: true,
            interrupts_plans: seed % 2 == 1,
            invariant: None,
        }
    }

    /// A world with nodes `a`, `b`, … and the namespace `default`. The seed determines the order of
    /// what follows, but not that of the start.
    pub(crate) fn with_nodes(seed: u64, nodes: usize) -> Self {
        STARTED.with_borrow_mut(|started| {
            let started = started.entry(nodes).or_insert_with(|| Self::start(0, nodes));
            Self {
                api: started.api.clone(),
                cache: started.cache.clone(),
                now: started.now,
                snapshot: started.snapshot.clone(),
                delivered: started.delivered.clone(),
                timers: started.timers.clone(),
                ..Self::new(seed)
            }
        })
    }

    /// The same, but the seed determines the order of the start, too.
    pub(crate) fn start(seed: u64, nodes: usize) -> Self {
        let mut world = Self::new(seed);
        world.create(resource::NAMESPACES, None, namespace("default"));
        for name in ('a'..='z').take(nodes) {
            world.add_node(&name.to_string());
        }
        world.settle(30);
        world
    }

    pub(crate) fn add_node(&mut self, name: &str) {
        let since = timestamp(self.now);
        let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": since});
        self.create(
            resource::NODES,
            None,
            json!({
                "metadata": {
                    "name": name,
                    "labels": {"kubernetes.io/hostname": name},
                    "annotations": {"pontoon.io/volumes-directory": "/volumes"},
                },
                "status": {
                    "allocatable": {
                        "cpu": "8", "memory": "16Gi", "pods": "110", "pontoon.io/volumes": "10Gi",
                    },
                    "conditions": [ready],
                },
            }),
        );
        self.start_node(name);
    }

    /// Turns a node on.
    pub(crate) fn start_node(&mut self, name: &str) {
        self.set_liveness(name, Liveness::Alive);
    }

    /// Turns a node off.
    pub(crate) fn stop_node(&mut self, name: &str) {
        self.set_liveness(name, Liveness::Lost);
    }

    /// Sets a node's liveness. Its pods only make progress while it is alive.
    pub(crate) fn set_liveness(&mut self, node: &str, liveness: Liveness) {
        if liveness == Liveness::Alive {
            self.down_nodes.remove(node);
        } else {
            self.down_nodes.insert(node.to_owned());
        }
        let change = self.cache.set_liveness(node, liveness);
        self.publish(change);
    }

    /// Ends the lease of a node without managers on pods that must not run on two nodes.
    pub(crate) fn end_lease(&mut self, node: &str) {
        let change = self.cache.set_expired(node, true);
        self.publish(change);
    }

    /// Creates an object as a user.
    pub(crate) fn create(
        &mut self,
        resource: &'static Resource,
        namespace: Option<&str>,
        body: Value,
    ) {
        let created = self.api.create(self.now, resource, namespace, body).unwrap();
        self.deliver_later(created);
    }

    /// Patches an object as a user.
    pub(crate) fn patch(&mut self, key: &Key, patch: Value) {
        let changes = self.api.patch(key, crate::PatchedPart::Whole, &patch).unwrap();
        self.deliver_later(changes);
    }

    /// Changes the status of a node or a pod, as the node does.
    pub(crate) fn report(&mut self, key: &Key, status: Value) {
        let changes = self.api.patch(key, crate::PatchedPart::Status, &json!({ "status": status }));
        self.deliver_later(changes.unwrap());
    }

    /// Deletes an object as a user.
    pub(crate) fn delete(&mut self, key: &Key, propagation: crate::Propagation) {
        let changes = self.api.delete(self.now, key, propagation);
        self.deliver_later(changes);
    }

    /// Evicts a pod, if its disruption budget allows that. Returns whether it did.
    pub(crate) fn evict(&mut self, key: &Key) -> bool {
        let evicted = self.api.try_evict(self.now, key);
        let is_evicted = evicted.as_ref().is_ok_and(|changes| !changes.is_empty());
        self.deliver_later(evicted.unwrap_or_default());
        is_evicted
    }

    /// Evicts pods that are better off on other nodes. Returns whether there were any.
    pub(crate) fn rebalance(&mut self) -> bool {
        let seed = self.random_below(1_000) as u64;
        let Some(pods) = movable_pods(self.now, &self.cache) else { return false };
        let mut moves = rebalance(&self.snapshot, &pods, seed);
        moves.retain(|moved| will_be_replaced(&self.cache, moved));
        let to_key = |moved: &Move| Key::new(resource::PODS, Some(&moved.namespace), &moved.name);
        let keys: Vec<Key> = moves.iter().map(to_key).collect();
        keys.iter().filter(|key| self.evict(key)).count() > 0
    }

    fn deliver_later(&mut self, changes: Vec<(Key, Option<Object>)>) {
        for (key, object) in changes {
            // A deletion gets the revision of the last write.
            let revision =
                object.as_ref().map_or(self.api.revision, |object| object.meta.resource_version);
            let backlog = self.backlog.entry(key.resource.plural).or_default();
            backlog.push_back(UndeliveredChange { key, object, revision });
        }
    }

    /// A random number from 0 up to `below`, exclusive.
    pub(crate) fn random_below(&mut self, below: usize) -> usize {
        // A linear congruential generator, whose higher bits are the random ones.
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        usize::try_from((self.random >> 33) % below as u64).unwrap()
    }

    /// Runs until nothing is left to do, including the timers of the next `seconds`, which have
    /// passed afterwards. Then no reconciler may plan anything.
    pub(crate) fn settle(&mut self, seconds: i64) {
        let end = self.now + SignedDuration::from_secs(seconds);
        for _ in 0..MAX_STEPS {
            if !self.step() {
                let Some((due, _, _)) = self.timers.first().cloned() else { break };
                if due > end {
                    break;
                }
                self.now = self.now.max(due);
                while self.timers.first().is_some_and(|(due, _, _)| *due <= self.now) {
                    let (_, controller, key) = self.timers.pop_first().unwrap();
                    self.queues[controller].insert(key);
                }
            }
            self.check_invariant();
        }
        assert!(self.is_idle(), "does not converge: {:?}", self.queues);
        self.now = end;
        self.assert_settled();
    }

    /// Runs at most this many steps.
    pub(crate) fn run(&mut self, steps: usize) {
        for _ in 0..steps {
            self.step();
            self.check_invariant();
        }
    }

    fn check_invariant(&mut self) {
        if let Some(invariant) = self.invariant.take() {
            invariant(self);
            self.invariant = Some(invariant);
        }
    }

    fn is_idle(&self) -> bool {
        self.queues.iter().all(BTreeSet::is_empty) && self.backlog.values().all(VecDeque::is_empty)
    }

    /// Checks that no reconciler plans anything that has an effect.
    fn assert_settled(&self) {
        let changes = self.cache.changes();
        for controller in ALL {
            // Many objects have the same key, such as all pods of a ReplicaSet.
            let watched = changes.iter().filter(|change| controller.watches(change.key.resource));
            let keys: BTreeSet<Key> =
                watched.flat_map(|change| (controller.keys)(change, &self.cache)).collect();
            for key in keys {
                let plan = (controller.reconcile)(self.now, &key, &self.cache);
                let has_no_effect =
                    plan.actions.iter().all(|action| self.is_in_terminating_namespace(action));
                assert!(has_no_effect, "{} {key}: {:#?}", controller.name, plan.actions);
            }
        }
    }

    /// Whether the action creates an object or an Event in a terminating namespace. The API server
    /// rejects that, so that controllers plan it again and again.
    fn is_in_terminating_namespace(&self, action: &PlanAction) -> bool {
        match action {
            PlanAction::Create { namespace, .. } => namespace
                .as_ref()
                .is_some_and(|namespace| self.api.is_terminating_namespace(namespace)),
            PlanAction::Event { regarding, .. } => {
                regarding.namespace.as_ref().is_some_and(|ns| self.api.is_terminating_namespace(ns))
            }
            _ => false,
        }
    }

    /// Reconciles everything, as a new leader does.
    pub(crate) fn resync(&mut self) {
        for change in self.cache.changes() {
            self.publish(Some(change));
        }
    }

    /// Delivers all changes, so that no informer lags.
    pub(crate) fn deliver_all(&mut self) {
        while let Some(resource) = self.lagging_resource() {
            self.deliver(resource);
        }
    }

    /// A resource with a change that was not delivered yet.
    fn lagging_resource(&self) -> Option<&'static str> {
        self.backlog.iter().find(|(_, changes)| !changes.is_empty()).map(|(resource, _)| *resource)
    }

    /// Takes a random step. Returns whether there was one.
    fn step(&mut self) -> bool {
        let includes_volumes = self.random_below(RARELY) == 0;
        let mut choices: Vec<SimulationStep> = Vec::new();
        for (resource, backlog) in &self.backlog {
            if !backlog.is_empty() {
                choices.push(SimulationStep::Deliver(resource));
            }
        }
        for (controller, queue) in self.queues.iter().enumerate() {
            if !queue.is_empty() {
                choices.push(SimulationStep::Reconcile(controller));
            }
        }
        if self.api.pods().any(|(_, p)| kubelet::is_unbound(p)) {
            choices.push(SimulationStep::Schedule);
        }
        let down_nodes = &self.down_nodes;
        choices.extend(
            self.api
                .pods()
                .filter_map(|(key, pod)| kubelet::next_step(key, pod, down_nodes))
                .map(SimulationStep::RunPod),
        );
        // Scheduling alone may change nothing, and then this was the last step.
        if includes_volumes || choices.len() < 2 {
            let volumes = self.api.list(resource::PERSISTENT_VOLUMES);
            let changed = volumes
                .filter_map(|(key, volume)| kubelet::next_volume_step(key, volume, down_nodes));
            choices.extend(changed.map(SimulationStep::RunPod));
        }
        if choices.is_empty() {
            return false;
        }
        let choice = self.random_below(choices.len());
        match choices.swap_remove(choice) {
            SimulationStep::Deliver(resource) => self.deliver(resource),
            SimulationStep::Reconcile(controller) => self.reconcile(controller),
            // Pods that fit on no node stay pending. If there is nothing but them, nothing is left
            // to do.
            SimulationStep::Schedule => return self.schedule() || !choices.is_empty(),
            SimulationStep::RunPod(step) => {
                let changes = step.run(self.now, &mut self.api);
                self.deliver_later(changes);
            }
        }
        true
    }

    /// Delivers the next change of a resource to the cache.
    fn deliver(&mut self, resource: &str) {
        let next = self.backlog.get_mut(resource).and_then(VecDeque::pop_front);
        let Some(UndeliveredChange { key, object, revision }) = next else { return };
        match &object {
            Some(object) => self.delivered.insert(key.clone(), object.clone()),
            None => self.delivered.remove(&key),
        };
        if self.cache.mark_delivered(key.resource, revision) {
            let namespace = key.namespace.as_deref();
            let change = self.cache.apply(key.resource, namespace, &key.name, object).unwrap();
            self.publish(change);
        }
    }

    /// Passes a change of the cache to the scheduler and the controllers.
    fn publish(&mut self, change: Option<CacheChange>) {
        let Some(change) = change else { return };
        if change.concerns_scheduler() {
            self.update_snapshot(&change);
        }
        for (controller, queue) in ALL.iter().zip(&mut self.queues) {
            if controller.watches(change.key.resource) {
                queue.extend((controller.keys)(&change, &self.cache));
            }
        }
    }

    fn update_snapshot(&mut self, change: &CacheChange) {
        let (key, new) = (&change.key, change.new.as_ref());
        if key.is(resource::NODES) {
            match new.and_then(|entry| entry.get::<Node>()) {
                Some(node) => self.snapshot.upsert_node(node),
                None => self.snapshot.remove_node(&key.name),
            }
        } else if key.is(resource::PODS) {
            match new.and_then(|entry| entry.get::<Pod>()) {
                Some(pod) => self.snapshot.upsert_pod(pod),
                None => self.snapshot.remove_pod(key.namespace(), &key.name),
            }
        } else if key.is(resource::PERSISTENT_VOLUMES) {
            match new.and_then(|entry| entry.get::<PersistentVolume>()) {
                Some(volume) => self.snapshot.upsert_volume(volume),
                None => self.snapshot.remove_volume(&key.name),
            }
        }
    }

    /// Reconciles a random key of a controller, and carries out the plan.
    fn reconcile(&mut self, controller: usize) {
        let index = self.random_below(self.queues[controller].len());
        let key = self.queues[controller].iter().nth(index).unwrap().clone();
        self.queues[controller].remove(&key);
        let plan = (ALL[controller].reconcile)(self.now, &key, &self.cache);
        if self.random_below(RARELY) == 0 {
            let second_plan = (ALL[controller].reconcile)(self.now, &key, &self.cache);
            let name = ALL[controller].name;
            assert_eq!(plan, second_plan, "{name} {key} must depend on the state only");
        }
        if let Some(after) = plan.requeue_after {
            let due = self.now + SignedDuration::try_from(after).unwrap();
            self.timers.insert((due, controller, key.clone()));
        }
        if self.carry_out(&plan).is_err() {
            // The rest of the plan is based on an outdated state.
            self.queues[controller].insert(key);
        }
    }

    /// Carries out a plan up to the first failure, or until the leader stops. Each action is a
    /// transaction, and those of a batch are concurrent: if the leader stops then, any of them may
    /// be missing.
    fn carry_out(&mut self, plan: &Plan) -> Result<(), Conflict> {
        let batches = plan.batches();
        // Drawn once for the plan: the one that ends a namespace has dozens of batches, and hardly
        // any leader would complete it.
        let is_interrupted =
            self.interrupts_plans && !batches.is_empty() && self.random_below(RARELY) == 0;
        let last_batch = is_interrupted.then(|| self.random_below(batches.len()));
        for (index, batch) in batches.into_iter().enumerate() {
            let stops = last_batch == Some(index);
            let mut result = Ok(());
            for action in &plan.actions[batch] {
                if stops && self.random_below(2) == 0 {
                    continue;
                }
                if let PlanAction::LoadTimeZone { name } = action {
                    self.load_time_zone(name);
                }
                match self.api.carry_out(self.now, action) {
                    Ok(changes) => {
                        self.apply_written(&changes);
                        self.deliver_later(changes);
                    }
                    Err(conflict) => result = Err(conflict),
                }
                self.check_invariant();
            }
            if stops {
                self.change_leader();
                return Ok(());
            }
            result?;
        }
        Ok(())
    }

    /// The leader's cache gets what the leader has written before the informers deliver it.
    fn apply_written(&mut self, changes: &[(Key, Option<Object>)]) {
        if !self.reads_own_writes {
            return;
        }
        for object in changes.iter().filter_map(|(_, object)| object.clone()) {
            let written = CachedObject::read(&Key::of(&object), object).unwrap();
            let change = self.cache.apply_written(written);
            self.publish(change);
        }
    }

    /// Loads the rules of central Europe, whatever the name.
    fn load_time_zone(&mut self, name: &str) {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let rules = TimeZoneRules { zone, loaded: self.now };
        self.cache.time_zones.insert(name.to_owned(), rules);
    }

    /// Schedules the pending pods. Returns whether one was bound, or its claims were changed.
    fn schedule(&mut self) -> bool {
        let unbound = self.api.pods().filter(|(_, p)| kubelet::is_unbound(p));
        let pods: Vec<Arc<Pod>> =
            unbound.map(|(_, p)| Arc::new(serde_json::from_value(p.clone()).unwrap())).collect();
        let seed = self.random_below(1_000) as u64;
        let mut has_changed = false;
        prepare_scheduling(&self.cache, &mut self.snapshot, &pods);
        describe_services(self.now, &self.cache, &mut self.snapshot, &pods);
        let placements = schedule(&mut self.snapshot, &pods, seed);
        for (pod, placement) in pods.iter().zip(placements) {
            let SchedulingOutcome::Node(node) = placement.outcome else { continue };
            let changes = match claims_of_pod(&self.cache, pod, &node) {
                ClaimsOfPod::Bound => {
                    let key = Key::new(resource::PODS, Some(&placement.namespace), &placement.name);
                    self.api.bind(&key, &node)
                }
                ClaimsOfPod::Waiting(actions) => {
                    let results = actions.iter().map(|a| self.api.carry_out(self.now, a));
                    results.filter_map(Result::ok).flatten().collect()
                }
            };
            self.apply_written(&changes);
            has_changed |= !changes.is_empty();
            self.deliver_later(changes);
        }
        has_changed
    }

    /// All pods, typed.
    pub(crate) fn pods(&self) -> Vec<Pod> {
        self.api.pods().map(|(_, p)| serde_json::from_value(p.clone()).unwrap()).collect()
    }

    /// The nodes of the ready pods. Invariants count them after every step, so that this decodes no
    /// pod.
    fn nodes_of_ready_pods(&self) -> impl Iterator<Item = &str> {
        let ready = self.api.pods().map(|(_, pod)| pod).filter(|pod| kubelet::is_ready(pod));
        ready.map(|pod| pod["spec"]["nodeName"].as_str().unwrap_or_default())
    }

    pub(crate) fn count_ready(&self) -> usize {
        self.nodes_of_ready_pods().count()
    }

    /// The number of ready pods on each node.
    pub(crate) fn ready_by_node(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for node in self.nodes_of_ready_pods() {
            *counts.entry(node.to_owned()).or_default() += 1;
        }
        counts
    }
}

/// A change that an informer has yet to deliver.
struct UndeliveredChange {
    key: Key,
    /// `None` if the object was deleted.
    object: Option<Object>,
    revision: u64,
}

/// The possible next steps of the simulation.
enum SimulationStep {
    /// An informer delivers the next change of this resource.
    Deliver(&'static str),
    /// The controller with this index in [`ALL`] reconciles a key.
    Reconcile(usize),
    /// The scheduler binds the pending pods.
    Schedule,
    /// A node starts or stops a pod, or creates, resizes or removes a volume.
    RunPod(kubelet::KubeletStep),
}

/// An active namespace, as the API server creates it.
pub(crate) fn namespace(name: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"finalizers": ["kubernetes"]},
           "status": {"phase": "Active"}})
}
