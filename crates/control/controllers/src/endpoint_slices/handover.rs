//! What a Service's slices tell nodes while its pods are replaced: which pods drain, and whether
//! new requests should wait for a successor.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use pontoon_cache::{Cache, Key};
use pontoon_model::docker::ContainerSettings;
use pontoon_model::names::{
    ANNOTATION_AWAITS_SUCCESSOR, ANNOTATION_CONTAINER, ANNOTATION_DRAINING,
};
use pontoon_model::pod_state::PodExt;
use pontoon_model::sleep::ANNOTATION_SLEEPING_VOLUMES;
use pontoon_model::{docker, drain, resource};
use serde::{Deserialize, Serialize};

use crate::edit;
use crate::service_backends::{PairRoute, ServiceBackend, is_asleep, selected_workload};
use crate::slice_writer::Annotations;

/// How long a successor is awaited after the latest time at which the old pod may stop.
const START_TIME: Duration = Duration::from_secs(30);
/// Stands in for a gap while requests wait for a sleeping stack.
const ASLEEP: &str = "asleep";

pub(super) struct Handover {
    /// The addresses of the draining pods.
    draining: BTreeSet<String>,
    gap: Option<Gap>,
    is_asleep: bool,
    sleeping_volumes: Option<String>,
}

/// The time between the last ready pod and its successor. The slices remember it, because the old
/// pod is gone before the new one exists.
#[derive(Serialize, Deserialize)]
struct Gap {
    /// The uid of the workload that creates the successor.
    workload: String,
    until: Timestamp,
}

impl Handover {
    pub(super) fn of(
        now: Timestamp,
        service: &Service,
        backends: &[&ServiceBackend],
        slices: &[Arc<EndpointSlice>],
        cache: &Cache,
    ) -> Self {
        let draining = backends
            .iter()
            .filter(|backend| !backend.ready && drain::timeout(&backend.pod).is_some());

        let begun = draining.clone().filter_map(|backend| Gap::after(&backend.pod, cache));
        let remembered = slices.iter().filter_map(|slice| {
            docker::annotation(slice.metadata.annotations.as_ref(), ANNOTATION_AWAITS_SUCCESSOR)
        });
        let gap = begun
            .chain(remembered)
            .filter(|gap| now < gap.until && wants_pods(&gap.workload, cache))
            .max_by_key(|gap| gap.until)
            .filter(|_| !backends.iter().any(|backend| backend.ready))
            // A standby takes over sooner than a client would repeat a dropped SYN.
            .filter(|_| !PairRoute::of(service, cache).is_some_and(PairRoute::is_recorded));

        let is_asleep = is_asleep(service, cache);
        Self {
            draining: draining.map(|backend| backend.address.clone()).collect(),
            gap,
            is_asleep,
            sleeping_volumes: is_asleep.then(|| volume_names(service, cache)).flatten(),
        }
    }

    /// Whether nodes hold new connections while no pod is ready.
    pub(super) fn holds_connections(&self) -> bool {
        self.gap.is_some() || self.is_asleep
    }

    /// How much longer the successor is awaited.
    pub(super) fn remaining(&self, now: Timestamp) -> Option<Duration> {
        self.gap.as_ref().map(|gap| gap.until.duration_since(now).unsigned_abs())
    }

    pub(super) fn annotate(&self, endpoints: &[Endpoint], annotations: &mut Annotations) {
        let addresses = endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
        let draining: Vec<String> =
            addresses.filter(|address| self.draining.contains(*address)).cloned().collect();
        let draining = (!draining.is_empty()).then(|| draining.join(","));
        let gap = self.gap.as_ref().map(|gap| edit::to_json(gap).to_string());
        let gap = gap.or_else(|| self.is_asleep.then(|| ASLEEP.to_owned()));

        for (name, value) in [
            (ANNOTATION_DRAINING, draining),
            (ANNOTATION_AWAITS_SUCCESSOR, gap),
            (ANNOTATION_SLEEPING_VOLUMES, self.sleeping_volumes.clone()),
        ] {
            match value {
                Some(value) => annotations.insert(name.to_owned(), value),
                None => annotations.remove(name),
            };
        }
    }
}

impl Gap {
    /// The gap that a draining pod leaves; `None` if the pod was down already, or has no workload.
    fn after(pod: &Pod, cache: &Cache) -> Option<Self> {
        if !pod.is_ready() || cache.is_lost(pod.node_name()?) {
            return None;
        }

        let (key, owner) = cache.by_uid(cache.entry(&Key::of_pod(pod))?.controller()?)?;
        let deployment = owner.controller().filter(|_| key.is(resource::REPLICA_SETS));
        let end_of_grace = pod.metadata.deletion_timestamp.as_ref()?.0;
        Some(Self {
            workload: deployment.unwrap_or(&owner.meta().uid).to_owned(),
            until: end_of_grace.checked_add(drain::timeout(pod)? + START_TIME).ok()?,
        })
    }
}

/// The named volumes of a Service's tasks, separated by commas.
fn volume_names(service: &Service, cache: &Cache) -> Option<String> {
    let template = selected_workload(service, cache)?.spec.template.metadata.as_ref()?;
    let settings: ContainerSettings =
        docker::annotation(template.annotations.as_ref(), ANNOTATION_CONTAINER)?;
    let names = Vec::from_iter(settings.volumes.into_values().map(|volume| volume.name));
    (!names.is_empty()).then(|| names.join(","))
}

/// Whether the workload with this uid replaces its pods: it is neither deleted nor scaled to 0.
fn wants_pods(uid: &str, cache: &Cache) -> bool {
    let Some((_, workload)) = cache.by_uid(uid) else { return false };
    let replicas = workload
        .get::<Deployment>()
        .and_then(|deployment| deployment.spec.replicas)
        .or_else(|| workload.get::<StatefulSet>()?.spec.replicas)
        .or_else(|| workload.get::<ReplicaSet>()?.spec.replicas);
    workload.meta().deletion_timestamp.is_none()
        && (replicas > Some(0) || workload.get::<DaemonSet>().is_some())
}
