//! The samples of one pod and its containers. A container's history goes on across its restarts.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodStatus};
use pontoon_agent_state::pod_spec::uses_host_network;
use pontoon_container::CounterReader;
use pontoon_metrics::ring::{self, Ring};
use pontoon_metrics::usage::{History, PodUsage, add_known};
use pontoon_model::quantity;

use super::meter::{Meter, Reading};
use super::{Round, network};
use crate::pod::worker::PodSnapshot;

/// The series of a container. Its network is that of its pod.
const CONTAINER_SERIES: [&str; 5] = ["cpu", "memory", "throttled", "read", "written"];
const POD_SERIES: [&str; 7] = ["cpu", "memory", "throttled", "read", "written", "received", "sent"];

pub(crate) struct PodSamples {
    pod: Arc<Pod>,
    /// The path of its cgroup.
    pub cgroup: String,
    pub started: Timestamp,
    /// Its network, and the CPU and memory of its cgroup, which has the shim, too. `None` while it
    /// has no sandbox.
    pub meter: Option<Meter>,
    /// The bytes a second that it has received and sent.
    network: Ring<2>,
    /// By their names. A list, because a map's first node has room for eleven.
    containers: Vec<ContainerSamples>,
}

#[derive(Default)]
struct ContainerSamples {
    name: String,
    run: Option<Run>,
    history: Ring<5>,
}

/// The current run of a container.
pub(crate) struct Run {
    /// Its id in the sandbox.
    pub id: String,
    /// The path of its cgroup.
    pub cgroup: String,
    pub image: String,
    pub started: Timestamp,
    pub memory_limit: Option<u64>,
    pub meter: Meter,
}

impl PodSamples {
    pub(super) fn new(round: &Round<'_>, snapshot: &PodSnapshot) -> Self {
        let uid = snapshot.pod.metadata.uid.as_deref().unwrap_or_default();
        Self {
            pod: snapshot.pod.clone(),
            cgroup: format!("/{}", round.runtime.cgroup(uid)),
            started: snapshot.status.start_time.as_ref().map_or_else(Timestamp::now, |time| time.0),
            meter: None,
            network: Ring::default(),
            containers: Vec::with_capacity(snapshot.containers.len()),
        }
    }

    pub(crate) fn namespace(&self) -> &str {
        self.pod.metadata.namespace.as_deref().unwrap_or_default()
    }

    pub(crate) fn name(&self) -> &str {
        self.pod.metadata.name.as_deref().unwrap_or_default()
    }

    pub(crate) fn uid(&self) -> &str {
        self.pod.metadata.uid.as_deref().unwrap_or_default()
    }

    /// The containers that run, with their names.
    pub(crate) fn running(&self) -> impl Iterator<Item = (&str, &Run)> {
        self.containers.iter().filter_map(|one| Some((one.name.as_str(), one.run.as_ref()?)))
    }

    /// Takes the samples that the round asks for. Blocking.
    pub(super) fn update(
        &mut self,
        reader: &CounterReader,
        round: &Round<'_>,
        snapshot: &PodSnapshot,
    ) {
        self.pod = snapshot.pod.clone();
        match &snapshot.sandbox {
            Some(sandbox) if round.reads(self.meter.as_ref()) => self.read(reader, sandbox.pid()),
            Some(_) => {}
            None => self.meter = None,
        }
        let running_id = |name: &str| snapshot.containers.get(name)?.running_id.as_ref();
        for container in &mut self.containers {
            container.run.take_if(|run| running_id(&container.name) != Some(&run.id));
        }
        let now = Timestamp::now().as_second();
        self.containers.retain(|one| one.run.is_some() || !one.history.is_empty(now));
        for name in snapshot.containers.keys() {
            let Some(id) = running_id(name) else { continue };
            let found = self.containers.binary_search_by(|one| one.name.cmp(name));
            let index = found.unwrap_or_else(|index| {
                let new = ContainerSamples { name: name.clone(), ..ContainerSamples::default() };
                self.containers.insert(index, new);
                index
            });
            let container = &mut self.containers[index];
            if round.reads(container.run.as_ref().map(|run| &run.meter)) {
                let uid = self.pod.metadata.uid.as_deref().unwrap_or_default();
                let cgroup = match &container.run {
                    Some(run) => run.cgroup.clone(),
                    None => format!("/{}", round.runtime.container_cgroup(uid, id)),
                };
                container.read(reader, cgroup, id, status_of(&snapshot.status, name));
            }
        }
    }

    /// Reads the pod's own counters. `shim` is a process in its network namespace.
    fn read(&mut self, reader: &CounterReader, shim: u32) {
        let Some(counters) = reader.cpu_and_memory(&self.cgroup) else {
            self.meter = None;
            return;
        };
        let has_network = !uses_host_network(&self.pod);
        let interfaces = if has_network { network::of_process(shim) } else { Vec::new() };
        Meter::update(&mut self.meter, Reading::now(counters, interfaces));
        if let Some(rates) = self.meter.as_ref().and_then(|meter| meter.rates) {
            let [received, sent, ..] = rates.transfers.map(value);
            self.network.push(Timestamp::now().as_second(), [received, sent]);
        }
    }

    /// What its containers use; `None` if none runs, or one has no rates yet.
    pub(crate) fn usage(&self) -> Option<PodUsage> {
        let each = self.running().map(|(name, run)| Some((name.to_owned(), run.meter.usage()?)));
        let containers = each.collect::<Option<BTreeMap<_, _>>>().filter(|all| !all.is_empty())?;
        let [namespace, name, uid] = [self.namespace(), self.name(), self.uid()].map(str::to_owned);
        Some(PodUsage { namespace, name, uid, containers })
    }

    /// The history of one container, or of the sum of all. A pod is as throttled as its most
    /// throttled container.
    pub(super) fn history(&self, container: Option<&String>, now: i64) -> Option<History> {
        if let Some(name) = container {
            let container = self.containers.iter().find(|one| one.name == *name)?;
            return Some(container.history.history(now, CONTAINER_SERIES));
        }
        let mut sums = Ring::default();
        for at in ring::times(now) {
            let mut sum = [f32::NAN; 7];
            for point in self.containers.iter().map(|one| one.history.get(at)) {
                for (index, name) in CONTAINER_SERIES.iter().enumerate() {
                    let combine = if *name == "throttled" { f32::max } else { add_known };
                    sum[index] = combine(sum[index], point[index]);
                }
            }
            [sum[5], sum[6]] = self.network.get(at);
            if sum.iter().any(|value| !value.is_nan()) {
                sums.push(at, sum);
            }
        }
        Some(sums.history(now, POD_SERIES))
    }
}

impl ContainerSamples {
    /// Reads the counters of the run with this cgroup and id.
    fn read(
        &mut self,
        reader: &CounterReader,
        cgroup: String,
        id: &str,
        status: Option<&ContainerStatus>,
    ) {
        let Some(counters) = reader.cgroup(&cgroup) else {
            self.run = None;
            return;
        };
        let reading = Reading::now(counters, Vec::new());
        let run = match &mut self.run {
            Some(run) => {
                run.meter.add(reading);
                run
            }
            empty => empty.insert(Run {
                id: id.to_owned(),
                cgroup,
                image: status.map(|status| status.image.clone()).unwrap_or_default(),
                started: status.and_then(started_at).unwrap_or(reading.at),
                memory_limit: None,
                meter: Meter::new(reading),
            }),
        };
        run.memory_limit = status.and_then(memory_limit);
        self.history.push(Timestamp::now().as_second(), point(&run.meter));
    }
}

/// The values for [`CONTAINER_SERIES`].
fn point(meter: &Meter) -> [f32; 5] {
    let memory = meter.latest.counters.memory.working_set as f32;
    let Some(rates) = meter.rates else { return [f32::NAN, memory, f32::NAN, f32::NAN, f32::NAN] };
    let [.., read, written] = rates.transfers.map(value);
    [rates.cpu_nanocores as f32 / 1e9, memory, rates.throttled.unwrap_or(f32::NAN), read, written]
}

fn value(rate: Option<u64>) -> f32 {
    rate.map_or(f32::NAN, |rate| rate as f32)
}

fn status_of<'s>(status: &'s PodStatus, container: &str) -> Option<&'s ContainerStatus> {
    let lists = [
        &status.container_statuses,
        &status.init_container_statuses,
        &status.ephemeral_container_statuses,
    ];
    lists.into_iter().flatten().flatten().find(|status| status.name == container)
}

fn started_at(status: &ContainerStatus) -> Option<Timestamp> {
    Some(status.state.as_ref()?.running.as_ref()?.started_at.as_ref()?.0)
}

fn memory_limit(status: &ContainerStatus) -> Option<u64> {
    let limit = status.resources.as_ref()?.limits.as_ref()?.get("memory")?;
    u64::try_from(quantity::bytes(&limit.0).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_history_of_a_pod_adds_up_its_containers() {
        let container = |name: &str, points: &[(i64, [f32; 5])]| {
            let mut samples = ContainerSamples { name: name.to_owned(), ..Default::default() };
            points.iter().for_each(|(at, point)| samples.history.push(*at, *point));
            samples
        };
        let none = f32::NAN;
        let mut pod = PodSamples {
            pod: Arc::default(),
            cgroup: String::new(),
            started: Timestamp::UNIX_EPOCH,
            meter: None,
            network: Ring::default(),
            containers: vec![
                container(
                    "a",
                    &[(100, [1.0, 8.0, 0.5, none, none]), (110, [2.0, 8.0, 0.5, none, none])],
                ),
                container("b", &[(110, [0.5, 4.0, 0.25, none, none])]),
            ],
        };
        pod.network.push(110, [7.0, 9.0]);
        let history = pod.history(None, 115).unwrap().without_unknown();
        let expected = [
            ("cpu", [Some(1.0), Some(2.5)]),
            ("memory", [Some(8.0), Some(12.0)]),
            ("received", [None, Some(7.0)]),
            ("sent", [None, Some(9.0)]),
            ("throttled", [Some(0.5), Some(0.5)]),
        ];
        let expected = expected.map(|(name, points)| (name.to_owned(), points.to_vec()));
        assert_eq!((history.start, history.series), (100, BTreeMap::from(expected)));
        assert_eq!(pod.history(Some(&"b".to_owned()), 115).unwrap().start, 110);
        assert_eq!(pod.history(Some(&"c".to_owned()), 115), None);
    }
}
