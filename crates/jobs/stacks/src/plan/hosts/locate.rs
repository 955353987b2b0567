//! Chooses the nodes of the services that use host paths or addresses. Pure.
//!
//! A service stays where it has run. A new one goes to the node that has its data, and otherwise
//! beside the services and volumes that it shares something with.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use pontoon_cache::Cache;
use pontoon_compose::{DesiredService, DesiredStack};
use pontoon_controllers::volumes::nodes_meeting;
use pontoon_data_wire::host::HostPath;
use pontoon_data_wire::host_directory::belongs_to_host;
use pontoon_docker_types::app::AppService;
use pontoon_model::node_state::NodeExt;
use pontoon_model::stack_volumes::{Pin, Pins};
use pontoon_services::mounted::{Mounted, constraints};
use pontoon_stack_types::Takeover;
use pontoon_stack_types::plan::{PlannedAction, PlannedChange, PlannedKind};

use crate::plan::host_needs::{Facts, HostNeeds, running_nodes};
use crate::plan::volumes::groups::linked_services;
use crate::shared::lines::list;

type Nodes = BTreeSet<String>;

#[derive(Default)]
pub(crate) struct Locations {
    pub pins: Pins,
    /// The missing directories, each with its node.
    pub created: BTreeSet<(String, String)>,
    /// The node of each path that a service writes to.
    data: BTreeMap<String, String>,
    pub warnings: Vec<String>,
}

impl Locations {
    pub(super) fn lines(&self) -> Vec<PlannedChange> {
        let line = |action, path, detail: String| {
            PlannedChange::new(action, PlannedKind::Volume, path, &detail)
        };
        let new = self.created.iter().map(|(path, node)| {
            line(PlannedAction::Add, path, format!("new directory on node {node}"))
        });
        let old =
            self.data.iter().filter(|(path, _)| self.created.iter().all(|(new, _)| new != *path));
        new.chain(old.map(|(path, node)| {
            line(PlannedAction::Keep, path, format!("used in place on node {node}"))
        }))
        .collect()
    }

    /// The nodes on which another service writes to this path, or above or below it.
    fn writers(&self, path: &str) -> Nodes {
        let overlaps =
            |other: &str| Path::new(path).starts_with(other) || Path::new(other).starts_with(path);
        self.data
            .iter()
            .filter(|(other, _)| overlaps(other))
            .map(|(_, node)| node.clone())
            .collect()
    }
}

/// Keeps the preferred nodes, unless none would be left. Returns whether there are any.
fn prefer(nodes: &mut Nodes, preferred: &Nodes) -> bool {
    let has_any = !nodes.is_disjoint(preferred);
    nodes.retain(|node| !has_any || preferred.contains(node));
    has_any
}

/// A Swarm service, as in a rollback to an old deployment, gets no new directories, and is only
/// pinned where its data is certain to be.
fn is_swarm(service: &DesiredService) -> bool {
    service.spec.container.compose.is_none()
}

/// What a service had before this deployment.
struct Past {
    pin: Pin,
    written: BTreeSet<String>,
    /// The nodes of its tasks, if it keeps any of their data.
    running: Nodes,
}

pub(super) struct Locator<'l> {
    pub desired: &'l DesiredStack,
    pub present: &'l [AppService],
    pub earlier: &'l Pins,
    pub facts: &'l Facts,
    pub takeover: Option<&'l Takeover>,
    pub cache: &'l Cache,
}

impl Locator<'_> {
    pub(super) fn locate(&self) -> Result<Locations, String> {
        let mut found = Locations { pins: self.earlier.clone(), ..Locations::default() };
        let mut services =
            Vec::from_iter(self.desired.services.iter().map(|it| (it, self.needs(&it.spec))));
        // Those with the least choice come first.
        services.sort_by_cached_key(|(service, needs)| {
            let has_data = needs
                .written
                .iter()
                .any(|path| !self.nodes_with(path, |it| it.has_data).is_empty());
            (needs.written.is_empty(), !self.earlier.contains_key(&service.spec.name), !has_data)
        });
        for (service, needs) in &services {
            found.pins.remove(&service.spec.name);
            if *needs != HostNeeds::default() {
                self.locate_service(service, needs, &mut found)
                    .map_err(|why| format!("{}: {why}", service.place))?;
            }
        }

        // The first task of a group decides where its new volumes are.
        for (service, _) in services
            .iter()
            .filter(|(it, _)| it.spec.fits_one_node() && !Mounted::all(&it.spec).is_empty())
        {
            let linked = linked_services(self.desired, service);
            let of_group =
                linked.iter().find_map(|other| Some(found.pins.get(&other.name)?.nodes.clone()));
            let of_group = of_group.filter(|_| self.volume_nodes(&linked).is_empty());
            // The other services of `docker stack deploy` may have their volumes on other nodes.
            let takeover = self.takeover.filter(|takeover| {
                takeover.services.is_empty()
                    || takeover.containers.iter().any(|it| it.name == service.spec.name)
            });
            let nodes = takeover.map(|it| Nodes::from([it.node.clone()])).or(of_group);
            let allowed = || nodes_meeting(self.cache, constraints(&service.spec));
            if let Some(nodes) = nodes.filter(|nodes| !nodes.is_disjoint(&allowed())) {
                found
                    .pins
                    .entry(service.spec.name.clone())
                    .or_insert(Pin { nodes, ..Pin::default() });
            }
        }
        for step in &self.desired.steps {
            let service = self.desired.services.iter().find(|service| service.name == step.name);
            let pin = service.and_then(|service| found.pins.get(&service.spec.name)).cloned();
            found.pins.extend(pin.map(|pin| (step.spec.name.clone(), pin)));
        }
        Ok(found)
    }

    fn needs(&self, service: &AppService) -> HostNeeds {
        let mut needs = HostNeeds::of(service);
        for paths in [&mut needs.written, &mut needs.read] {
            paths.retain(|path| self.nodes_with(path, |it| it.is_special).is_empty());
        }
        // A device that all nodes have, such as /dev/net/tun, must not exclude those that join
        // later.
        needs.devices.retain(|device| {
            let count = self.nodes_with(device, |it| it.missing == 0).len();
            count > 0 && count < self.facts.len()
        });
        needs
    }

    fn path(&self, node: &str, path: &str) -> Option<&HostPath> {
        self.facts.get(node)?.paths.get(path)
    }

    fn nodes_with(&self, path: &str, test: fn(&HostPath) -> bool) -> Nodes {
        self.facts.keys().filter(|node| self.path(node, path).is_some_and(test)).cloned().collect()
    }

    fn volume_nodes(&self, services: &[&AppService]) -> Nodes {
        let volumes = services.iter().flat_map(|service| Mounted::all(service));
        volumes
            .filter_map(|volume| volume.nodes(&self.desired.name.namespace, self.cache))
            .flatten()
            .collect()
    }

    fn allowed_nodes(&self, service: &AppService) -> Nodes {
        nodes_meeting(self.cache, constraints(service))
    }

    fn past(&self, service: &AppService, needs: &HostNeeds) -> Past {
        let old = self.present.iter().find(|old| old.name == service.name);
        let written = old.map(HostNeeds::of).unwrap_or_default().written;
        let running = match written.is_disjoint(&needs.written) {
            true => Nodes::new(),
            false => running_nodes(&self.desired.name.namespace, service, self.cache),
        };
        Past { pin: self.earlier.get(&service.name).cloned().unwrap_or_default(), written, running }
    }

    /// Whether a service has a directory on each node. After a stop or a drain, only the files
    /// tell.
    fn is_spread(&self, service: &AppService, past: &Past) -> bool {
        let has_replicas = service.mode.tasks_at_once().is_none_or(|count| count > 1);
        let has_copies =
            past.written.iter().any(|path| self.nodes_with(path, |it| it.has_data).len() > 1);
        let was_spread =
            past.running.len() > 1 || (has_copies && (has_replicas || past.running.is_empty()));
        !service.fits_one_node()
            || service.options.waits_for_node == Some(false)
            || (was_spread && past.pin.data.is_empty())
    }

    fn locate_service(
        &self,
        service: &DesiredService,
        needs: &HostNeeds,
        found: &mut Locations,
    ) -> Result<(), String> {
        let past = self.past(&service.spec, needs);
        let allowed = self.allowed_nodes(&service.spec);
        if self.is_spread(&service.spec, &past) {
            for path in needs.paths().filter(|_| !is_swarm(service)) {
                let lacking = &self.nodes_with(path, |it| it.missing > 0) & &allowed;
                found.created.extend(lacking.into_iter().map(|node| (path.clone(), node)));
            }
            return Ok(());
        }

        let is_certain = !past.pin.data.is_empty()
            || (!past.running.is_empty() && service.spec.mode.tasks_at_once() == Some(1))
            || allowed.iter().all(|node| self.facts.contains_key(node));
        if !is_certain && is_swarm(service) {
            return Ok(());
        }
        self.pin_service(service, needs, past, allowed, found)
    }

    fn pin_service(
        &self,
        service: &DesiredService,
        needs: &HostNeeds,
        past: Past,
        allowed: Nodes,
        found: &mut Locations,
    ) -> Result<(), String> {
        let spec = &service.spec;
        let Past { pin: earlier, written, running } = past;
        let mut nodes = allowed.clone();
        let is_known = |path: &String| earlier.data.contains(path) || earlier.needs.contains(path);
        let has_home = needs.written.iter().any(is_known)
            || needs.addresses.iter().any(|it| is_known(&it.to_string()));
        let is_settled =
            prefer(&mut nodes, &running) || (has_home && prefer(&mut nodes, &earlier.nodes));
        let linked = linked_services(self.desired, service);
        prefer(&mut nodes, &self.volume_nodes(&linked));
        for device in &needs.devices {
            prefer(&mut nodes, &self.nodes_with(device, |it| it.missing == 0));
        }
        let new_paths = needs
            .paths()
            .filter(|path| !is_settled || !(is_known(path) || written.contains(*path)));
        for path in new_paths {
            self.follow_path(service, path, &allowed, &mut nodes, found)?;
        }
        for address in &needs.addresses {
            nodes.retain(|node| {
                self.facts.get(node).map_or(is_settled, |it| it.addresses.contains(address))
            });
            if nodes.is_empty() {
                return Err(format!(
                    "none of the nodes that can run the service has the address {address}; change \
                     the address in `ports`"
                ));
            }
        }
        for other in linked {
            prefer(&mut nodes, &nodes_meeting(self.cache, constraints(other)));
            prefer(&mut nodes, &found.pins.get(&other.name).cloned().unwrap_or_default().nodes);
        }

        let Some(node) = self.best(&nodes, needs) else {
            found.pins.extend(has_home.then(|| (spec.name.clone(), earlier)));
            return Ok(());
        };
        let missing = Vec::from_iter(
            needs.paths().filter(|path| self.path(node, path).is_some_and(|it| it.missing > 0)),
        );
        if !is_swarm(service) {
            if let Some(path) =
                missing.iter().find(|path| is_known(path) && earlier.nodes.contains(node))
            {
                return Err(format!(
                    "{path} is gone from node {node}; check that its disk is mounted. To start \
                     without the data, create an empty directory at that path"
                ));
            }
            found.created.extend(missing.into_iter().map(|path| (path.clone(), node.clone())));
        } else if !is_settled && (!missing.is_empty() || !self.facts.contains_key(node)) {
            return Ok(());
        }
        found.data.extend(needs.written.iter().map(|path| (path.clone(), node.clone())));
        let mut pin = self.pin(node, needs, allowed, found);
        let moves = has_home && earlier.previous.is_empty() && !earlier.nodes.contains(node);
        pin.previous = if moves { earlier.nodes } else { earlier.previous };
        if !is_settled {
            self.check_unambiguous(&service.name, &pin, &nodes)?;
        }
        found.pins.insert(spec.name.clone(), pin);
        Ok(())
    }

    /// Narrows the nodes to those that have a path's files.
    fn follow_path(
        &self,
        service: &DesiredService,
        path: &str,
        allowed: &Nodes,
        nodes: &mut Nodes,
        found: &Locations,
    ) -> Result<(), String> {
        let with_data = &self.nodes_with(path, |it| it.has_data) & allowed;
        if let Some(takeover) = self.takeover {
            prefer(nodes, &Nodes::from([takeover.node.clone()]));
        }
        let has_data = prefer(nodes, &with_data);
        let has_writer = prefer(nodes, &found.writers(path));
        let exists = prefer(nodes, &self.nodes_with(path, |it| it.missing == 0));
        if has_data || is_swarm(service) {
            return Ok(());
        }
        if !with_data.is_empty() {
            return Err(format!(
                "{path} has files on {}, but the service's other data is on {}; move all the data \
                 to one node, or choose a node in `deploy.placement`",
                list(&with_data),
                list(&*nodes)
            ));
        }
        let silent = nodes.iter().find(|node| !self.facts.contains_key(*node));
        match silent.filter(|_| !has_writer && !exists) {
            Some(node) => Err(format!(
                "node {node} is not responding, and may have the data in {path}; wait for the node \
                 to come back, or create the directory on another node"
            )),
            None => Ok(()),
        }
    }

    /// A usable node that has most of the paths' parents. The oldest is the user's first server.
    fn best<'n>(&self, nodes: &'n Nodes, needs: &HostNeeds) -> Option<&'n String> {
        nodes.iter().min_by_key(|name| {
            let node = self.cache.node(name);
            let is_closed = node.and_then(|node| node.spec.as_ref()).is_some_and(|spec| {
                spec.unschedulable == Some(true)
                    || spec.taints.iter().flatten().any(|it| it.effect != "PreferNoSchedule")
            });
            let missing = needs
                .paths()
                .map(|path| self.path(name, path).map_or(usize::MAX, |it| it.missing))
                .max();
            let created =
                node.and_then(|node| node.metadata.creation_timestamp.as_ref()).map(|time| time.0);
            let is_other = self.takeover.is_some_and(|it| it.node != **name);
            (is_other, is_closed || !node.is_some_and(|node| node.is_ready()), missing, created)
        })
    }

    /// Fails if another node would do as well, but has other data. Every node has its own logs and
    /// system files, so those don't count.
    fn check_unambiguous(
        &self,
        service: &str,
        pin: &Pin,
        candidates: &Nodes,
    ) -> Result<(), String> {
        let others = candidates - &pin.nodes;
        for path in pin.data.iter().filter(|path| !belongs_to_host(Path::new(path))) {
            let with_data = self.nodes_with(path, |it| it.has_data);
            if !with_data.is_disjoint(&others) {
                return Err(format!(
                    "{path} has separate files on the nodes {}; choose the node of {service} with \
                     a constraint in `deploy.placement`, such as node.hostname==NAME",
                    list(&(&with_data & candidates))
                ));
            }
        }
        Ok(())
    }

    /// Pins a service to this node, and to the others that have the same files.
    fn pin(&self, node: &str, needs: &HostNeeds, mut nodes: Nodes, found: &Locations) -> Pin {
        let has_same = |other: &str, path: &String| {
            let Some((own, theirs)) = self.path(node, path).zip(self.path(other, path)) else {
                return false;
            };
            own == theirs
                || (found.writers(path).is_empty()
                    && theirs.missing == 0
                    && own.has_data == theirs.has_data)
        };
        nodes.retain(|other| {
            other == node
                || (needs.addresses.is_empty() && needs.paths().all(|path| has_same(other, path)))
        });
        for device in &needs.devices {
            let equipped = self.nodes_with(device, |it| it.missing == 0);
            nodes.retain(|other| other == node || equipped.contains(other));
        }
        let addresses = needs.addresses.iter().map(ToString::to_string);
        Pin {
            nodes,
            data: needs.written.clone(),
            needs: needs.read.iter().chain(&needs.devices).cloned().chain(addresses).collect(),
            previous: Nodes::new(),
        }
    }
}
