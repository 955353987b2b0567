//! A model of a node's agent, and of the app: each pod adds rows to its volume, and a pre-deploy
//! command migrates it. With `WRITES=requests`, a pod only writes while outside requests reach it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, Secret, Service};
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_cache::{Cache, Key};
use pontoon_cluster::identity::NodeRole;
use pontoon_controllers::volumes::claims_used_by;
use pontoon_manager::report::{Reporter, WireReport};
use pontoon_model::docker::ComposeSettings;
use pontoon_model::docker_volumes::{is_record, mounted_by};
use pontoon_model::names::{
    ANNOTATION_SERVES_COMPOSE, ANNOTATION_VOLUMES_DIRECTORY, LABEL_HOSTNAME, RESOURCE_VOLUMES,
};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::SECRETS;
use pontoon_model::volumes::{VolumeState, hold, must_be_removed, only_node, volume_name};
use pontoon_mounts::Cause;
use pontoon_services::host_ports;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::cluster::SimulatedCluster;
use crate::disk::{Content, DIRECTORY, NodeDisk};
use crate::ledger::Ledger;
use crate::postgres;
use crate::system::random;

/// The pods of this version never start. Its pre-deploy command succeeds.
pub(crate) const BROKEN_VERSION: u32 = 3;
const ROUNDS_PER_HEARTBEAT: u32 = 40;

/// What the app has seen.
#[derive(Default)]
pub(crate) struct Observations {
    pub ledger: Ledger,
    /// Each version that has written to a migrated volume, with the volume's last migration.
    pub pairings: BTreeSet<(u32, u32)>,
    /// The last write of each service.
    pub writes: BTreeMap<String, LastWrite>,
    /// A database with this row serves the app, but fails its health check.
    pub unhealthy_row: Option<u64>,
    /// The pods whose pre-deploy command has run.
    migrated: BTreeSet<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct LastWrite {
    pub node: &'static str,
    pub claim: String,
    pub version: u32,
    pub content: Content,
}

pub(crate) async fn run(cluster: Arc<SimulatedCluster>, node: &'static str) {
    let manager = cluster.follower();
    for round in 0..u32::MAX {
        let mut reports = AgentRound {
            node,
            cache: &manager.volumes.view.read(),
            disk: cluster.disks.lock().get_mut(node).unwrap(),
            seen: &mut cluster.seen.lock(),
        }
        .run();
        if round.is_multiple_of(ROUNDS_PER_HEARTBEAT) {
            reports.push(node_status(node));
        }
        let parse = |report| serde_json::from_value::<WireReport>(report).unwrap();
        let reports = reports.into_iter().map(parse).collect();
        manager
            .reports
            .apply(Reporter { name: node, role: NodeRole::Worker }, reports)
            .await
            .unwrap();
        sleep(Duration::from_millis(50 + random() % 300)).await;
    }
}

fn node_status(node: &str) -> Value {
    let capacity = json!({"cpu": "4", "memory": "8Gi", "pods": "110", RESOURCE_VOLUMES: "1Ti"});
    let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": Timestamp::now()});
    json!({"nodeStatus": {
        "status": {"capacity": capacity, "allocatable": capacity, "conditions": [ready]},
        "labels": {LABEL_HOSTNAME: node},
        "annotations": {ANNOTATION_SERVES_COMPOSE: "true", ANNOTATION_VOLUMES_DIRECTORY: DIRECTORY},
    }})
}

/// Each pod has its own, taken from its random uid.
fn address_of(pod: &Pod) -> Ipv4Addr {
    let number = u32::from_str_radix(&pod.metadata.uid.as_ref().unwrap()[..6], 16).unwrap();
    Ipv4Addr::from_bits(0x0a00_0000 | number)
}

fn pod_status(pod: &Pod, is_running: bool) -> Value {
    let now = Timestamp::now();
    let (phase, ready, state) = match is_running {
        true => ("Running", "True", json!({"running": {"startedAt": now}})),
        false => ("Succeeded", "False", json!({"terminated": {"exitCode": 0, "finishedAt": now}})),
    };
    let container = &pod.spec.as_ref().unwrap().containers[0];
    let status = json!({
        "phase": phase,
        "startTime": now,
        "podIP": address_of(pod),
        "conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": now}],
        "containerStatuses": [{
            "name": container.name, "image": container.image, "imageID": "", "restartCount": 0,
            "ready": is_running, "started": is_running, "state": state,
        }],
    });
    status_report(pod, &status)
}

fn unhealthy(pod: &Pod) -> Value {
    let mut report = pod_status(pod, true);
    let status = &mut report["podStatus"]["status"];
    status["conditions"][0]["status"] = json!("False");
    status["conditions"][0]["reason"] = json!("ContainersNotReady");
    status["containerStatuses"][0]["ready"] = json!(false);
    report
}

fn rejection(pod: &Pod, message: &str) -> Value {
    status_report(pod, &json!({"phase": "Failed", "message": message}))
}

fn status_report(pod: &Pod, status: &Value) -> Value {
    let meta = &pod.metadata;
    json!({"podStatus": {"namespace": meta.namespace, "name": meta.name, "uid": meta.uid, "status": status}})
}

/// The environment variables in a pod's Secret. `None` if that is missing.
fn variables(cache: &Cache, pod: &Pod) -> Option<BTreeMap<String, String>> {
    let sources = pod.spec.as_ref()?.containers[0].env_from.iter().flatten();
    let mut all = BTreeMap::new();
    for reference in sources.flat_map(|source| &source.secret_ref) {
        let key = Key::new(SECRETS, pod.metadata.namespace.as_deref(), &reference.name);
        let secret: Secret = cache.entry(&key)?.object.typed().unwrap();
        let values = secret.data.into_iter().flatten();
        all.extend(values.map(|(name, value)| (name, String::from_utf8(value.0).unwrap())));
    }
    Some(all)
}

/// Whether a published port or a route leads to the pod.
fn is_reachable(cache: &Cache, pod: &Pod) -> bool {
    let labels = pod.metadata.labels.clone().unwrap_or_default();
    let is_routed = |service: &Service| {
        let ingresses = cache.list::<Ingress>(None).flat_map(|ingress| &ingress.spec);
        let rules = ingresses.flat_map(|spec| spec.rules.iter().flatten());
        let paths = rules.flat_map(|rule| &rule.http).flat_map(|http| &http.paths);
        let mut backends = paths.flat_map(|path| &path.backend.service);
        backends.any(|backend| service.metadata.name.as_ref() == Some(&backend.name))
    };
    let leads_here = |service: &Arc<Service>| {
        let spec = service.spec.as_ref().unwrap();
        let selects = spec.selector.as_ref().is_some_and(|selector| {
            selector.iter().all(|(key, value)| labels.get(key) == Some(value))
        });
        let is_published = spec.ports.iter().flatten().any(|port| port.node_port.is_some());
        selects && (is_published || is_routed(service))
    };
    host_ports(pod).next().is_some()
        || (pod.is_ready() && cache.list::<Service>(None).any(leads_here))
}

fn local_path(volume: &PersistentVolume) -> String {
    volume.spec.as_ref().unwrap().local.as_ref().unwrap().path.clone()
}

struct AgentRound<'r> {
    node: &'static str,
    cache: &'r Cache,
    disk: &'r mut NodeDisk,
    seen: &'r mut Observations,
}

impl AgentRound<'_> {
    /// Returns the reports.
    fn run(mut self) -> Vec<Value> {
        let Self { node, cache, .. } = self;
        let pods =
            Vec::from_iter(cache.list::<Pod>(None).filter(|pod| pod.node_name() == Some(node)));
        let exists = |uid: &String| pods.iter().any(|pod| pod.metadata.uid.as_ref() == Some(uid));
        self.disk.memory.mounts.retain(|uid, _| exists(uid));
        self.disk.run_containers(&mut self.seen.ledger);

        let volumes = cache.list::<PersistentVolume>(None);
        let mut reports = Vec::from_iter(volumes.filter_map(|volume| self.provision(volume)));
        reports.extend(pods.iter().filter_map(|pod| self.run_pod(pod)));
        reports
    }

    fn provision(&mut self, volume: &PersistentVolume) -> Option<Value> {
        if only_node(volume) != Some(self.node) || is_record(volume) {
            return None;
        }
        let old = VolumeState::of(volume);
        let path = local_path(volume);
        let state = if must_be_removed(volume) && !old.removed && !self.disk.is_used(&path) {
            self.disk.volumes.remove(&path);
            VolumeState { removed: true, ..VolumeState::default() }
        } else if !must_be_removed(volume) && old.size.is_none() {
            self.disk.volumes.create(&path);
            let size = &volume.spec.as_ref()?.capacity.as_ref()?["storage"];
            VolumeState { size: Some(size.0.clone()), ..VolumeState::default() }
        } else {
            return None;
        };
        let meta = &volume.metadata;
        Some(json!({"volume": {"name": meta.name, "uid": meta.uid, "state": state}}))
    }

    /// Like a real node, this one doesn't mount a volume that is held.
    fn mountable_path(&self, claim: &str) -> Option<String> {
        let claim = self.cache.get::<PersistentVolumeClaim>(Some("default"), claim)?;
        let volume = self.cache.get::<PersistentVolume>(None, volume_name(claim)?)?;
        (hold(volume).is_none() && only_node(volume) == Some(self.node)).then(|| local_path(volume))
    }

    fn run_pod(&mut self, pod: &Pod) -> Option<Value> {
        let meta = &pod.metadata;
        let uid = meta.uid.clone()?;
        if meta.deletion_timestamp.is_some() {
            self.disk.memory.mounts.remove(&uid);
            return Some(
                json!({"podGone": {"namespace": meta.namespace, "name": meta.name, "uid": uid}}),
            );
        }
        let variables = variables(self.cache, pod)?;
        let version = variables.get("VERSION").map_or(0, |text| text.parse().unwrap());
        let is_migration = meta.owner_references.iter().flatten().any(|owner| owner.kind == "Job");
        if pod.is_finished() || (version == BROKEN_VERSION && !is_migration) {
            return None;
        }

        let running = (!pod.is_ready()).then(|| pod_status(pod, true));
        let claim = claims_used_by(self.cache, pod).into_iter().next();
        let path = match self.disk.memory.mounts.get(&uid) {
            Some(path) => path.clone(),
            None => match (mounted_by(pod, self.node, None).first(), &claim) {
                (Some(named), _) => match self.disk.open_named_volume(self.cache, pod, named) {
                    Ok(path) => path,
                    Err(Cause::Rejected(why)) => return Some(rejection(pod, &why)),
                    Err(_) => return None,
                },
                (None, Some(claim)) => self.mountable_path(claim)?,
                (None, None) => return running,
            },
        };
        if self.disk.memory.pauses.get(&path).is_some_and(|end| *end > Instant::now()) {
            return None;
        }
        let content = self.disk.volumes.get_mut(&path).expect("a pod never runs without its data");
        if is_migration {
            content.migrations.extend(self.seen.migrated.insert(uid).then_some(version));
            return Some(pod_status(pod, false));
        }

        self.disk.memory.mounts.insert(uid.clone(), path.clone());
        if let Some(major) = postgres::version_in(pod) {
            let is_ready = self.disk.run_server(pod, major, &mut self.seen.ledger);
            if self.seen.unhealthy_row.is_some_and(|row| self.disk.serves_row(&uid, row)) {
                return (is_ready && !pod.is_running_unready()).then(|| unhealthy(pod));
            }
            return running.filter(|_| is_ready);
        }
        let content = self.disk.volumes.get_mut(&path).unwrap();
        let service = ComposeSettings::of(meta).unwrap().service;
        if variables.get("WRITES").is_some_and(|it| it == "requests")
            && !is_reachable(self.cache, pod)
        {
            self.seen.ledger.check(&service, &content.rows);
            return running;
        }
        self.seen.ledger.write(&service, &mut content.rows);
        self.seen.pairings.extend(content.migrations.last().map(|schema| (version, *schema)));
        let claim = claim.unwrap_or_default();
        let write = LastWrite { node: self.node, claim, version, content: content.clone() };
        self.seen.writes.insert(service, write);
        running
    }
}
