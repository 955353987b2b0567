//! Adds a container's devices to its spec: those that plugins grant for its resources, and those of
//! CDI that Docker's settings name. Nothing else in a pod, such as an annotation or a variable, can
//! name a device.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod};
use pontoon_agent_state::pod_spec::{all_containers, find_container, init_containers, is_sidecar};
use pontoon_container::ContainerSpec;
use pontoon_devices::cdi::{self, Specs};
use pontoon_devices::{DeviceError, Holder};
use pontoon_model::docker::DeviceMapping;
use pontoon_model::node_state::is_extended_resource;
use pontoon_model::quantity;
use thiserror::Error;

use super::PodWorker;
use super::admit::tenure;
use super::event_recorder::EventRecorder;
use crate::pod::admission::ledger::Tenure;
use crate::shared::WorkerContext;

/// How many devices an event names.
const NAMED_MAX: usize = 8;

/// Why a container lacks a device.
#[derive(Debug, Error)]
pub(super) enum MissingDevice {
    #[error(transparent)]
    Plugin(#[from] DeviceError),
    #[error("a mount of a device plugin: {0}")]
    Source(#[from] std::io::Error),
    /// `is_final` unless a plugin has named devices, whose specs it may still write.
    #[error("{message}")]
    Cdi { message: String, is_final: bool },
}

impl PodWorker {
    /// Frees the devices of a pod that has ended, although its object may stay for a long time.
    pub(super) async fn release_devices(&mut self) {
        let is_out = tenure(&self.pod, &self.state, self.sandbox.is_some()) == Tenure::Out;
        if is_out && self.shared.devices.holders().contains(&self.id.uid) {
            // A process of a dead sandbox may still have one open.
            self.remove_leftovers().await;
            self.shared.devices.release(&self.id.uid);
        }
    }
}

/// The resources of the pod's containers that a plugin may have.
pub(crate) fn wanted_resources(pod: &Pod) -> Vec<&str> {
    all_containers(pod).flat_map(|container| extended_resources(container).into_keys()).collect()
}

/// The numbers that the scheduler has counted: the requests, which default to the limits.
fn extended_resources(container: &Container) -> BTreeMap<&str, usize> {
    let lists = container.resources.iter().flat_map(|it| it.limits.iter().chain(&it.requests));
    let extended = lists.flatten().filter(|(name, _)| is_extended_resource(name));
    let count = |text: &str| quantity::bytes(text).ok().and_then(|it| usize::try_from(it).ok());

    let mut counts: BTreeMap<&str, usize> =
        extended.map(|(name, amount)| (name.as_str(), count(&amount.0).unwrap_or(0))).collect();
    counts.retain(|_, count| *count > 0);
    counts
}

/// Returns the spec of container `name` with its devices.
pub(super) async fn with_devices(
    shared: &WorkerContext,
    recorder: &EventRecorder,
    pod: &Pod,
    name: &str,
    mut spec: ContainerSpec,
) -> Result<ContainerSpec, MissingDevice> {
    let Some(container) = find_container(pod, name) else { return Ok(spec) };
    let of_docker = spec.devices.extract_if(.., |it| DeviceMapping::is_cdi_name(&it.host_path));
    let mut cdi_names: Vec<String> = of_docker.map(|device| device.host_path).collect();
    let named_by_docker = cdi_names.len();

    let is_init = init_containers(pod).iter().any(|it| it.name == name && !is_sidecar(it));
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let holder = Holder { pod: uid, container: name, is_init };
    for (resource, count) in extended_resources(&container) {
        let grant = Box::pin(shared.devices.grant(holder, resource, count)).await?;
        let Some(grant) = grant else { continue };
        let is_own = |variable: &str| container.env.iter().flatten().any(|it| it.name == variable);
        grant.create_sources(&shared.config.kubelet_dir).await?;
        grant.apply(&shared.config.kubelet_dir, is_own, &mut spec);
        cdi_names.extend(grant.cdi_names());

        let ids = grant.ids[..grant.ids.len().min(NAMED_MAX)].join(", ");
        let message = format!("Allocated {count} of {resource}: {ids:.600}");
        recorder.normal(pod, Some(name), "DevicesAllocated", message);
    }
    if cdi_names.is_empty() {
        return Ok(spec);
    }

    let is_final = cdi_names.len() == named_by_docker;
    let directories = cdi::directories(&shared.config.data_dir);
    let apply = move || Specs::read(&directories).apply(&cdi_names, &mut spec).map(|()| spec);
    match pontoon_blocking::spawn(apply).await {
        Ok(result) => result.map_err(|e| MissingDevice::Cdi { message: e.to_string(), is_final }),
        Err(error) => Err(MissingDevice::Cdi { message: error.to_string(), is_final: false }),
    }
}
