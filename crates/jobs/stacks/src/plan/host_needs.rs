//! What a service uses of its host, and the data there that a deployment would leave behind. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_cache::Cache;
use pontoon_compose::DesiredStack;
use pontoon_controllers::volumes::{nodes_meeting, pins_of};
use pontoon_data_wire::host::HostFacts;
use pontoon_docker_types::app::AppService;
use pontoon_model::pod_state::PodExt;
use pontoon_model::stack::StackName;
use pontoon_model::stack_volumes::{Pin, Pins, is_system_path};
use pontoon_services::mounted::{constraints, tasks};
use pontoon_stack_types::plan::DestructiveChange;

use crate::shared::lines::list;
use crate::shared::workloads::specs_of;

#[derive(Default, PartialEq)]
pub(crate) struct HostNeeds {
    pub written: BTreeSet<String>,
    pub read: BTreeSet<String>,
    pub addresses: BTreeSet<IpAddr>,
    pub devices: BTreeSet<String>,
}

impl HostNeeds {
    /// Only data pins a Swarm service.
    pub(crate) fn of(service: &AppService) -> Self {
        let addresses = service.bound_ports().map(|port| port.address).collect();
        let containers = service.containers().filter(|container| container.compose.is_some());
        let devices = containers.flat_map(|it| &it.devices).map(|it| it.path_on_host.clone());
        // Other names are those of CDI, which the scheduler checks.
        let devices = devices.filter(|path| path.starts_with("/dev/")).collect();
        let mut needs = Self { addresses, devices, ..Self::default() };
        for mount in service.mounts() {
            let options = &mount.volume_options.driver_config.options;
            // The same test as that of the grant `host-path`.
            let is_bound = mount.storage_class().is_none()
                && options.get("type").is_some_and(|kind| kind == "none");
            let device = options.get("device").filter(|_| is_bound);
            let Some(path) = device.or(mount.is_bind().then_some(&mount.source)) else { continue };
            if is_system_path(path) || path.ends_with(".sock") || path.contains("{{") {
                continue;
            }
            if !mount.read_only {
                needs.written.insert(path.clone());
            } else if service.container.compose.is_some() {
                needs.read.insert(path.clone());
            }
        }
        needs
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &String> {
        self.written.iter().chain(&self.read)
    }
}

/// Pins for the services of a stack that write to host paths and run on exactly one node.
pub fn pins_in_place(stack: &StackName, cache: &Cache) -> Pins {
    let pin = |service: AppService| {
        let data = HostNeeds::of(&service).written;
        let nodes = running_nodes(&stack.namespace, &service, cache);
        let stays = service.fits_one_node() && service.options.waits_for_node != Some(false);
        (stays && !data.is_empty() && nodes.len() == 1)
            .then(|| (service.name, Pin { nodes, data, ..Pin::default() }))
    };
    specs_of(stack, cache).into_iter().filter_map(pin).collect()
}

/// The nodes on which a service has tasks that have started.
pub(crate) fn running_nodes(
    namespace: &str,
    service: &AppService,
    cache: &Cache,
) -> BTreeSet<String> {
    let tasks = tasks(namespace, service, cache);
    let started = tasks.iter().filter(|task| pontoon_model::docker_volumes::has_run(task));
    started.filter_map(|task| task.node_name().map(str::to_owned)).collect()
}

pub(crate) fn left_behind(desired: &DesiredStack, cache: &Cache) -> Vec<DestructiveChange> {
    let pins = pins_of(cache, &desired.name).unwrap_or_default();
    let change = |service: &AppService| {
        let pin =
            pins.get(&service.name).filter(|_| service.options.waits_for_node != Some(false))?;
        let written = HostNeeds::of(service).written;
        let path = pin.data.intersection(&written).next()?;
        let homes = &pin.nodes | &running_nodes(&desired.name.namespace, service, cache);
        let allowed = nodes_meeting(cache, constraints(service));
        let why = if !allowed.is_empty() && homes.is_disjoint(&allowed) {
            "would start on another node"
        } else if !service.fits_one_node() && !allowed.is_subset(&homes) {
            "would also run on other nodes"
        } else {
            return None;
        };
        let message = format!(
            "{} {why}, but its data in {path} is on {}; first copy the files to each node that \
             will run the service",
            service.name,
            list(&pin.nodes)
        );
        Some(DestructiveChange::new(format!("host-data={}", service.name), message))
    };
    desired.services.iter().filter_map(|service| change(&service.spec)).collect()
}

/// By the names of the nodes that have responded.
pub(crate) type Facts = BTreeMap<String, HostFacts>;
