//! How many replicas one metric asks for.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::{
    ContainerResourceMetricStatus, MetricSpec, MetricStatus, MetricTarget, MetricValueStatus,
    ResourceMetricStatus,
};
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use pontoon_cache::time;
use pontoon_model::pod_state::{PodExt, PodPhase};
use pontoon_model::quantity;

use super::adapter::{self, MetricAnswers};
use super::amount::{AMOUNT_MAX, divide_up, thousandths, to_quantity};
use super::behavior::ONE;
use super::{Sample, Samples};

/// How long after its start a pod may use CPU for starting.
const CPU_INITIALIZATION: SignedDuration = SignedDuration::from_mins(5);
/// A pod whose readiness has last changed within this time of its start was never ready.
const READINESS_DELAY: SignedDuration = SignedDuration::from_secs(30);

/// What the metrics of an autoscaler are computed from.
pub(super) struct Measurement<'a> {
    pub now: Timestamp,
    pub pods: &'a [&'a Arc<Pod>],
    pub samples: &'a Samples,
    pub answers: &'a MetricAnswers,
    /// The target's replicas.
    pub current: i32,
    /// How far the use may be below and above its target, in billionths.
    pub tolerance: (i128, i128),
}

pub(super) struct Proposal {
    pub replicas: i32,
    /// The metric in words.
    pub name: String,
    pub status: MetricStatus,
}

pub(super) struct MetricFailure {
    pub reason: &'static str,
    pub message: String,
    /// Whether samples are likely to come soon.
    pub awaits_samples: bool,
}

/// A metric of CPU or memory.
#[derive(Clone, Copy)]
struct ResourceMetric<'a> {
    resource: &'a str,
    /// `None` for all containers of a pod.
    container: Option<&'a str>,
    target: &'a MetricTarget,
}

/// The sums over some pods.
#[derive(Clone, Copy, Default)]
struct PodSums {
    count: i128,
    used: i128,
    /// 0 unless the target is a utilization.
    requested: i128,
}

impl PodSums {
    fn plus(self, other: Self) -> Self {
        Self {
            count: self.count + other.count,
            used: self.used + other.used,
            requested: self.requested + other.requested,
        }
    }

    /// What the pods use, in the unit of the target.
    fn level(self, target: &MetricTarget) -> i128 {
        match target.average_utilization {
            Some(_) => self.used * 100 / self.requested.max(1),
            None => self.used / self.count.max(1),
        }
    }
}

#[derive(Default)]
struct PodGroups {
    measured: PodSums,
    /// Pods whose samples say nothing about the load, because they are starting.
    unready: PodSums,
    /// Pods without samples.
    missing: PodSums,
}

impl Measurement<'_> {
    /// The proposal of the metric at this index.
    pub(super) fn propose(
        &self,
        index: usize,
        spec: &MetricSpec,
    ) -> Result<Proposal, MetricFailure> {
        let reason = match spec.type_.as_str() {
            "Resource" => "FailedGetResourceMetric",
            "ContainerResource" => "FailedGetContainerResourceMetric",
            "Pods" => "FailedGetPodsMetric",
            "Object" => "FailedGetObjectMetric",
            _ => "FailedGetExternalMetric",
        };
        let failure = |message| MetricFailure { reason, message, awaits_samples: false };
        if let Some((metric, target)) = adapter::source(spec) {
            let name = format!("{} metric {}", spec.type_.to_lowercase(), metric.name);
            let proposed = self.by_adapter(index, spec, target);
            let (replicas, current) = proposed.map_err(|why| failure(format!("{name}: {why}")))?;
            return Ok(Proposal { replicas, name, status: adapter::status(spec, metric, current) });
        }
        let Some(metric) = ResourceMetric::of(spec) else {
            return Err(failure("this cluster measures only the resources cpu and memory".into()));
        };
        let name = metric.name();
        let groups = self.group(metric).map_err(|why| failure(format!("{name}: {why}")))?;
        let measured = groups.measured;
        if measured.count == 0 {
            let message = format!("{name}: no ready pod has a sample yet");
            let awaits_samples = self.pods.iter().any(|pod| pod.phase() == PodPhase::Running);
            return Err(MetricFailure { reason, message, awaits_samples });
        }
        let replicas = self.replicas(metric.target, &groups);
        Ok(Proposal { replicas, name, status: metric.status(measured) })
    }

    /// The replicas that an adapter's answer asks for, and the metric's value.
    fn by_adapter(
        &self,
        index: usize,
        spec: &MetricSpec,
        target: &MetricTarget,
    ) -> Result<(i32, MetricValueStatus), String> {
        let answer = self.answers.get(&index).ok_or("the adapter has not been asked yet")?;
        let amounts = adapter::amounts(answer.as_ref().map_err(String::clone)?)?;
        let mut current = MetricValueStatus::default();
        if spec.pods.is_some() {
            let groups = self.group_by_name(&BTreeMap::from_iter(amounts));
            if groups.measured.count == 0 {
                return Err("the adapter has no value for a running pod".to_owned());
            }
            current.average_value = Some(to_quantity(groups.measured.used / groups.measured.count));
            let target = MetricTarget { average_utilization: None, ..target.clone() };
            return Ok((self.replicas(&target, &groups), current));
        }
        let total = amounts.iter().map(|(_, amount)| amount).sum::<i128>().min(AMOUNT_MAX);
        let replicas = i128::from(self.current);
        // The total at which nothing would change, and the pods that have brought about the real one.
        let (wanted, pods) = match target.average_value.as_ref() {
            Some(average) if target.type_ != "Value" || target.value.is_none() => {
                current.average_value = Some(to_quantity(divide_up(total, replicas)));
                (thousandths(average).max(1) * replicas, replicas)
            }
            _ => {
                current.value = Some(to_quantity(total));
                let ready = self.pods.iter().filter(|pod| pod.is_ready()).map(|_| 1).sum();
                (target.value.as_ref().map_or(1, thousandths).max(1), ready)
            }
        };
        Ok((self.in_proportion(total > wanted, total, wanted, pods), current))
    }

    fn group_by_name(&self, amounts: &BTreeMap<&str, i128>) -> PodGroups {
        let mut groups = PodGroups::default();
        for pod in self.pods {
            let (group, used) = match amounts.get(pod.metadata.name.as_deref().unwrap_or_default())
            {
                _ if pod.phase() == PodPhase::Pending => (&mut groups.unready, 0),
                None => (&mut groups.missing, 0),
                Some(used) => (&mut groups.measured, *used),
            };
            *group = group.plus(PodSums { count: 1, used, requested: 0 });
        }
        groups
    }

    fn group(&self, metric: ResourceMetric<'_>) -> Result<PodGroups, String> {
        let mut groups = PodGroups::default();
        for pod in self.pods {
            let containers: Vec<&Container> = metric.containers(pod).collect();
            if let Some(name) = metric.container.filter(|_| containers.is_empty()) {
                return Err(format!("a pod has no container {name}"));
            }
            let requested = containers.iter().map(|container| metric.request(container));
            let mut sums =
                PodSums { count: 1, used: 0, requested: requested.sum::<Result<_, _>>()? };
            let of_pod = pod.metadata.uid.as_ref().and_then(|uid| self.samples.get(uid));
            // A sidecar that crashes uses nothing, and must not hide the load of the others.
            let running = containers.iter().filter(|container| !is_down(pod, &container.name));
            let samples: Option<Vec<&Sample>> =
                running.map(|container| of_pod?.get(&container.name)).collect();
            let samples = samples.filter(|samples| !samples.is_empty());
            let group = match samples {
                _ if pod.phase() == PodPhase::Pending => &mut groups.unready,
                None => &mut groups.missing,
                Some(samples) if metric.resource == "cpu" && self.is_starting(pod, &samples) => {
                    &mut groups.unready
                }
                Some(samples) => {
                    sums.used = samples.iter().map(|sample| metric.used(sample)).sum();
                    &mut groups.measured
                }
            };
            *group = group.plus(sums);
        }
        Ok(groups)
    }

    /// Whether the pod's samples may show the work of starting. A pod that was ready counts even if
    /// it is no longer: the load may be the cause.
    fn is_starting(&self, pod: &Pod, samples: &[&Sample]) -> bool {
        let started = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
        let ready = pod.ready_condition();
        let changed = ready.and_then(|ready| ready.last_transition_time.as_ref());
        let (Some(started), Some(changed)) = (started, changed) else { return true };
        let is_ready = pod.is_ready();
        if time::age(started.0, self.now) < CPU_INITIALIZATION {
            let is_early = |sample: &&Sample| sample.at.duration_since(changed.0) < sample.window;
            return !is_ready || samples.iter().any(is_early);
        }
        !is_ready && changed.0.duration_since(started.0) < READINESS_DELAY
    }

    /// The replicas with which the use would meet the target. Pods without a usable sample count
    /// as using what speaks most against the change.
    fn replicas(&self, target: &MetricTarget, groups: &PodGroups) -> i32 {
        let PodGroups { measured, unready, missing } = *groups;
        let amount = target.average_value.as_ref().map(thousandths);
        let wanted = target.average_utilization.map(i128::from).or(amount).unwrap_or(1).max(1);
        let is_up = measured.level(target) > wanted;
        let all = if is_up {
            measured.plus(missing).plus(unready)
        } else {
            let used = match target.average_utilization {
                Some(_) => missing.requested * wanted.max(100) / 100,
                None => missing.count * wanted,
            };
            measured.plus(PodSums { used, ..missing })
        };
        self.in_proportion(is_up, all.level(target), wanted, all.count)
    }

    /// The replicas that bring the level of these pods to the wanted one. They change only in the
    /// given direction, and only beyond the tolerance.
    fn in_proportion(&self, is_up: bool, level: i128, wanted: i128, pods: i128) -> i32 {
        let excess = if is_up { level - wanted } else { wanted - level };
        let tolerance = if is_up { self.tolerance.1 } else { self.tolerance.0 };
        if excess.saturating_mul(ONE) <= wanted.saturating_mul(tolerance) {
            return self.current;
        }
        let replicas = i32::try_from(divide_up(level * pods, wanted)).unwrap_or(i32::MAX);
        if is_up { replicas.max(self.current) } else { replicas.min(self.current) }
    }
}

impl<'a> ResourceMetric<'a> {
    fn of(spec: &'a MetricSpec) -> Option<Self> {
        let metric = match (&spec.resource, &spec.container_resource) {
            (Some(source), _) => {
                Self { resource: &source.name, container: None, target: &source.target }
            }
            (None, Some(source)) => Self {
                resource: &source.name,
                container: Some(&source.container),
                target: &source.target,
            },
            (None, None) => return None,
        };
        ["cpu", "memory"].contains(&metric.resource).then_some(metric)
    }

    fn name(self) -> String {
        let what = if self.target.average_utilization.is_some() { "utilization" } else { "use" };
        let of = self.container.map(|name| format!(" of the container {name}"));
        format!("{} {what}{}", self.resource, of.unwrap_or_default())
    }

    /// The containers that count, sidecars included.
    fn containers(self, pod: &'a Pod) -> impl Iterator<Item = &'a Container> {
        let init = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
        let sidecars = init.filter(|init| init.restart_policy.as_deref() == Some("Always"));
        let all = pod.spec.iter().flat_map(|spec| &spec.containers).chain(sidecars);
        all.filter(move |container| self.container.is_none_or(|name| container.name == name))
    }

    fn request(self, container: &Container) -> Result<i128, String> {
        if self.target.average_utilization.is_none() {
            return Ok(0);
        }
        let (resource, name) = (self.resource, &container.name);
        let requests = container.resources.as_ref().and_then(|all| all.requests.as_ref());
        let request = requests.and_then(|requests| requests.get(resource)).map(thousandths);
        request.filter(|request| *request > 0).ok_or_else(|| {
            format!(
                "missing request for {resource} in container {name}; give it one, or make the \
                 target an AverageValue"
            )
        })
    }

    fn used(self, sample: &Sample) -> i128 {
        let used = match self.resource {
            "cpu" => divide_up(sample.cpu_nanocores.into(), 1_000_000),
            _ => i128::from(sample.memory_bytes) * 1000,
        };
        used.min(AMOUNT_MAX)
    }

    fn status(self, measured: PodSums) -> MetricStatus {
        let average = measured.used / measured.count.max(1);
        let average = match self.resource {
            "cpu" => quantity::format_millis(i64::try_from(average).unwrap_or(i64::MAX)),
            _ => quantity::format_bytes(i64::try_from(average / 1_024_000 * 1024).unwrap_or(0)),
        };
        let percent = i32::try_from(measured.level(self.target)).unwrap_or(i32::MAX);
        let current = MetricValueStatus {
            average_utilization: self.target.average_utilization.map(|_| percent),
            average_value: Some(Quantity(average)),
            value: None,
        };
        let name = self.resource.to_owned();
        match self.container.map(str::to_owned) {
            Some(container) => MetricStatus {
                type_: "ContainerResource".to_owned(),
                container_resource: Some(ContainerResourceMetricStatus {
                    container,
                    current,
                    name,
                }),
                ..MetricStatus::default()
            },
            None => MetricStatus {
                type_: "Resource".to_owned(),
                resource: Some(ResourceMetricStatus { current, name }),
                ..MetricStatus::default()
            },
        }
    }
}

/// Whether the pod's status says that the container does not run.
fn is_down(pod: &Pod, container: &str) -> bool {
    let lists = pod.status.iter().flat_map(|s| [&s.container_statuses, &s.init_container_statuses]);
    let status = lists.flatten().flatten().find(|status| status.name == container);
    status.and_then(|status| status.state.as_ref()).is_some_and(|state| state.running.is_none())
}

/// Whether no use has changed by more than 5 % and two thousandths. Such noise is not worth a write.
pub(super) fn are_alike(old: &[MetricStatus], new: &[MetricStatus]) -> bool {
    let current = |status: &MetricStatus| {
        let current = (status.resource.as_ref().map(|source| &source.current))
            .or(status.container_resource.as_ref().map(|source| &source.current))
            .or(status.pods.as_ref().map(|source| &source.current))
            .or(status.object.as_ref().map(|source| &source.current))
            .or(status.external.as_ref().map(|source| &source.current))?;
        let amount = current.average_value.as_ref().or(current.value.as_ref())?;
        Some((thousandths(amount), current.average_utilization))
    };
    let is_near = |old: i128, new: i128| (old - new).abs() <= (old / 20).max(2);
    let is_alike = |(old, new)| match (current(old), current(new)) {
        (Some((old, old_percent)), Some((new, new_percent))) => {
            let percent = |percent: Option<i32>| i128::from(percent.unwrap_or_default());
            is_near(old, new)
                && old_percent.is_some() == new_percent.is_some()
                && is_near(percent(old_percent), percent(new_percent))
        }
        (old, new) => old == new,
    };
    let has_same_type = |(old, new): (&MetricStatus, &MetricStatus)| old.type_ == new.type_;
    old.len() == new.len() && old.iter().zip(new).all(|pair| has_same_type(pair) && is_alike(pair))
}
