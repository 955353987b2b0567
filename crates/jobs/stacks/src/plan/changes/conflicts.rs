//! The ports and names that a version wants, and that others hold.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CachedObject};
use pontoon_controllers::gateway_routes;
use pontoon_controllers::volumes::nodes_meeting;
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::object_name;
use pontoon_docker_types::spec::{PublishedPort, published_ports};
use pontoon_model::docker::{self, BoundPort, ContainerSettings};
use pontoon_model::ingress_label::{LabelRoute, Scheme};
use pontoon_model::ingress_problem::{self, ProblemKind};
use pontoon_model::names::{
    ANNOTATION_CONTAINER, INGRESS_CLASS, LABEL_DOCKER_SERVICE, LABEL_DOCKER_STACK,
};
use pontoon_model::pod_state::PodExt;
use pontoon_model::settings::INGRESS;
use pontoon_model::stack::{OriginalContainer, StackName};
use pontoon_services::mounted::constraints;
use pontoon_services::{host_ports, named};
use pontoon_stack_types::plan::DestructiveChange;

use super::{Specs, Transition, site_name, sites};
use crate::shared::lines::LINES_MAX;

pub(crate) const CONFLICTS: [ProblemKind; 2] =
    [ProblemKind::HostConflict, ProblemKind::PathConflict];

/// The proxy gives these up to any service that publishes them.
const HTTP_PORT: &str = "80";
const HTTPS_PORT: &str = "443";
const SOMEBODY_ELSE: &str = "another application";

struct Neighbours<'n> {
    stack: &'n StackName,
    /// A preview shares no host, not even with another path.
    is_preview: bool,
    /// The containers that stop before the stack starts.
    replaced: &'n [OriginalContainer],
    cache: &'n Cache,
}

pub(crate) fn find(
    transition: &Transition<'_>,
    before: &Specs<'_>,
    after: &Specs<'_>,
    cache: &Cache,
) -> Vec<DestructiveChange> {
    let desired = transition.desired;
    let replaced = transition.new.takeover.as_ref().map_or(&[][..], |it| &it.containers);
    let neighbours =
        Neighbours { stack: &desired.name, replaced, is_preview: desired.is_preview, cache };
    let wanted = Vec::from_iter(after.values().flat_map(|spec| spec.routes.to_vec()));
    let mut destructive_changes =
        Vec::from_iter(after.keys().filter_map(|name| neighbours.taken_name(name)));
    destructive_changes.extend(wanted.iter().filter_map(|route| neighbours.taken_site(route)));

    // What the stack has already is no new conflict.
    let with_mode = |port: &PublishedPort| (port_name(port), is_of_host(port));
    let old_ports =
        BTreeSet::from_iter(before.values().flat_map(|spec| ports_of(spec)).map(with_mode));
    let old_sites = sites(before);
    let is_new = |route: &LabelRoute| !old_sites.contains_key(&site_name(route));
    let ports = after.values().flat_map(|spec| ports_of(spec));
    let new_ports = Vec::from_iter(ports.filter(|port| !old_ports.contains(&with_mode(port))));
    if !new_ports.is_empty() || wanted.iter().any(is_new) {
        let own = before.keys().chain(after.keys()).map(|name| object_name(name)).collect();
        let mut holders = neighbours.port_holders(&own);
        destructive_changes
            .extend(new_ports.iter().filter_map(|port| neighbours.taken_port(port, &holders)));
        destructive_changes.extend(neighbours.taken_on_nodes(&new_ports));

        holders.extend(port_names(after).into_iter().map(|port| (port, "this stack".to_owned())));
        let loses_port =
            |route: &LabelRoute| new_ports.iter().any(|port| port_name(port) == proxy_port(route));
        let exposed = wanted.iter().filter(|route| is_new(route) || loses_port(route));
        destructive_changes.extend(exposed.filter_map(|route| unserved(route, &holders)));
    }

    let old_bound = Vec::from_iter(before.values().flat_map(|spec| spec.bound_ports()));
    let bound =
        after.values().flat_map(|spec| spec.bound_ports()).filter(|port| !old_bound.contains(port));
    destructive_changes.extend(neighbours.taken_addresses(&Vec::from_iter(bound)));
    destructive_changes.extend(after.values().filter_map(|spec| too_many_replicas(spec, cache)));
    destructive_changes.sort_by_key(|change| !change.is_conflict);
    destructive_changes.truncate(LINES_MAX);
    destructive_changes
}

/// The ports whose numbers the file chooses.
pub(crate) fn ports_of(spec: &AppService) -> impl Iterator<Item = &PublishedPort> {
    let ports = spec.endpoint.ports.iter();
    ports.filter(|port| port.published_port != 0)
}

pub(crate) fn is_of_host(port: &PublishedPort) -> bool {
    port.publish_mode == "host"
}

pub(crate) fn port_name(port: &PublishedPort) -> String {
    match port.protocol.to_ascii_lowercase().as_str() {
        "" | "tcp" => port.published_port.to_string(),
        protocol => format!("{}/{protocol}", port.published_port),
    }
}

pub(crate) fn bound_name(port: &BoundPort) -> String {
    format!(
        "{}{}",
        SocketAddr::new(port.address, port.port),
        if port.protocol == "UDP" { "/udp" } else { "" }
    )
}

/// Each number, and whether it is for UDP.
fn loopback_ports(pod: &Pod) -> impl Iterator<Item = (i32, bool)> {
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    let ports = containers.flat_map(|container| container.ports.iter().flatten());
    let local = ports.filter(|port| port.host_ip.iter().any(|it| it.starts_with("127.")));
    local.filter_map(|port| Some((port.host_port?, port.protocol.as_deref() == Some("UDP"))))
}

/// Only one replica on each node can have a port on one address.
fn too_many_replicas(spec: &AppService, cache: &Cache) -> Option<DestructiveChange> {
    let port = bound_name(spec.bound_ports().next()?);
    let replicas = spec.mode.tasks_at_once()?;
    let nodes = nodes_meeting(cache, constraints(spec)).len().max(1);
    let message = format!(
        "the {replicas} replicas of {} can't all listen on {port}, because only one replica per \
         node can; remove the IP address from `ports`, or use fewer replicas",
        spec.name
    );
    (replicas > nodes as u64).then(|| DestructiveChange::new(format!("port={port}"), message))
}

fn port_names(specs: &Specs<'_>) -> BTreeSet<String> {
    specs.values().flat_map(|spec| ports_of(spec)).map(port_name).collect()
}

fn proxy_port(route: &LabelRoute) -> &'static str {
    if route.scheme == Scheme::Http { HTTP_PORT } else { HTTPS_PORT }
}

fn unserved(route: &LabelRoute, holders: &BTreeMap<String, String>) -> Option<DestructiveChange> {
    let (site, port) = (site_name(route), proxy_port(route));
    let holder = holders.get(port)?;
    let message = format!(
        "the cluster's proxy would not serve {site}, because {holder} publishes port {port}"
    );
    Some(DestructiveChange::new(format!("domain={}", route.host), message))
}

impl Neighbours<'_> {
    /// Names the application of a workload; `None` for this stack. The stacks of other namespaces
    /// are not the deployer's business.
    fn holder(&self, workload: Option<&CachedObject>) -> Option<String> {
        let stack = workload.map(CachedObject::meta).and_then(|meta| {
            StackName::of_label(meta.namespace.as_deref()?, meta.labels.get(LABEL_DOCKER_STACK)?)
        });
        match stack.filter(|stack| stack.namespace == self.stack.namespace) {
            Some(stack) if stack == *self.stack => None,
            Some(stack) => Some(format!("the stack {}", stack.name)),
            None => Some(SOMEBODY_ELSE.to_owned()),
        }
    }

    fn taken_name(&self, name: &str) -> Option<DestructiveChange> {
        let found = named(self.cache, &self.stack.namespace, name)?;
        let holder = self.holder(Some(&found.workload))?;
        let message = format!(
            "the service {name} already exists, and belongs to {holder}; choose another --name"
        );
        Some(DestructiveChange::conflict(format!("service={name}"), message))
    }

    /// `None` also for an Ingress that is on its way out, or that the proxy does not serve.
    fn holder_of_site(&self, ingress: &Ingress) -> Option<String> {
        let class = ingress.spec.as_ref()?.ingress_class_name.as_deref();
        let owner = match ingress.metadata.owner_references.iter().flatten().next() {
            Some(owner) => Some(&**self.cache.by_uid(&owner.uid)?.1),
            None => None,
        };
        self.holder(owner).filter(|_| class.is_none_or(|class| class == INGRESS_CLASS))
    }

    /// The stack would get such a site when the other application is removed.
    fn taken_site(&self, route: &LabelRoute) -> Option<DestructiveChange> {
        let has_route = |ingress: &Ingress| {
            let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
            let rules = rules.filter(|rule| rule.host.as_ref() == Some(&route.host));
            let mut paths = rules.flat_map(|rule| rule.http.iter().flat_map(|http| &http.paths));
            paths.any(|path| self.is_preview || path.path.as_ref() == Some(&route.path))
        };
        let has_lost = |ingress: &Ingress| {
            let mut problems = ingress.metadata.annotations.iter().flat_map(ingress_problem::read);
            problems.any(|problem| CONFLICTS.contains(&problem.kind))
        };

        let rivals = self.cache.related::<Ingress>(&Relation::Host(route.host.clone()));
        let mut rivals = rivals.filter(|ingress| has_route(ingress) && !has_lost(ingress));
        let holder = rivals.find_map(|ingress| self.holder_of_site(ingress))?;
        let message = format!(
            "the site {} belongs to {holder}; choose another host, or pass --name to update an \
             existing stack",
            site_name(route)
        );
        Some(DestructiveChange::conflict(format!("domain={}", route.host), message))
    }

    /// Who has each port that is open on all nodes, besides the stack's Services with these names.
    fn port_holders(&self, own: &BTreeSet<String>) -> BTreeMap<String, String> {
        let mut holders = BTreeMap::new();
        for service in self.cache.list::<Service>(None) {
            let (ports, meta) = (published_ports(service), &service.metadata);
            let Some((namespace, name)) = meta.namespace.as_ref().zip(meta.name.as_ref()) else {
                continue;
            };
            if ports.is_empty() || (*namespace == self.stack.namespace && own.contains(name)) {
                continue;
            }

            let workload = named(self.cache, namespace, name).map(|found| found.workload);
            if let Some(holder) = self.holder(workload.as_deref()) {
                holders.extend(ports.iter().map(|port| (port_name(port), holder.clone())));
            }
        }
        holders
    }

    /// The ports for all nodes that a container has on its own node. The stack is not reached there.
    fn taken_on_nodes(&self, ports: &[&PublishedPort]) -> Vec<DestructiveChange> {
        let everywhere = ports.iter().filter(|port| !is_of_host(port));
        let mut wanted = BTreeMap::from_iter(everywhere.map(|port| {
            ((i32::from(port.published_port), port.protocol == "udp"), port_name(port))
        }));
        if wanted.is_empty() {
            return Vec::new();
        }

        let mut destructive_changes = Vec::new();
        for pod in self.cache.list::<Pod>(None).filter(|pod| !pod.is_finished()) {
            let Some(node) = pod.node_name() else { continue };
            for name in host_ports(pod)
                .filter(|_| self.is_foreign(pod))
                .filter_map(|port| wanted.remove(&port))
            {
                let message = format!(
                    "on node {node}, {SOMEBODY_ELSE} is already using port {name}; choose another \
                     port"
                );
                destructive_changes.push(DestructiveChange::new(format!("port={name}"), message));
            }
        }
        destructive_changes
    }

    fn is_foreign(&self, pod: &Pod) -> bool {
        let settings: Option<ContainerSettings> =
            docker::annotation(pod.metadata.annotations.as_ref(), ANNOTATION_CONTAINER);
        let id = settings.and_then(|settings| settings.id);
        let service = pod.metadata.labels.as_ref().and_then(|all| all.get(LABEL_DOCKER_SERVICE));
        let found = pod.metadata.namespace.as_ref().zip(service);
        let found = found.and_then(|(namespace, name)| named(self.cache, namespace, name));
        self.holder(found.as_ref().map(|found| &*found.workload)).is_some()
            && self.replaced.iter().all(|it| Some(&it.id) != id.as_ref())
    }

    /// The ports on one address whose numbers another container has on some node.
    fn taken_addresses(&self, ports: &[&BoundPort]) -> Vec<DestructiveChange> {
        let mut wanted = BTreeMap::from_iter(
            ports
                .iter()
                .map(|port| ((i32::from(port.port), port.protocol == "UDP"), bound_name(port))),
        );
        let mut destructive_changes = Vec::new();
        for pod in self
            .cache
            .list::<Pod>(None)
            .take_while(|_| !ports.is_empty())
            .filter(|pod| !pod.is_finished())
        {
            let Some(node) = pod.node_name() else { continue };
            for name in host_ports(pod)
                .chain(loopback_ports(pod))
                .filter(|_| self.is_foreign(pod))
                .filter_map(|port| wanted.remove(&port))
            {
                let message = format!(
                    "on node {node}, {SOMEBODY_ELSE} is already using the port of {name}; choose \
                     another port"
                );
                destructive_changes.push(DestructiveChange::new(format!("port={name}"), message));
            }
        }
        destructive_changes
    }

    fn has_sites(&self) -> bool {
        let mut ingresses = self.cache.list::<Ingress>(None);
        let mut gateways = gateway_routes::all_keys(self.cache);
        INGRESS.is_on(self.cache.setting_annotations())
            && (ingresses.any(|ingress| self.holder_of_site(ingress).is_some())
                || gateways.any(|key| gateway_routes::served(self.cache, key).is_some()))
    }

    fn taken_port(
        &self,
        port: &PublishedPort,
        holders: &BTreeMap<String, String>,
    ) -> Option<DestructiveChange> {
        let name = port_name(port);
        let id = format!("port={name}");
        if let Some(holder) = holders.get(&name) {
            let message = format!("port {name} is already in use by {holder}; choose another");
            return Some(DestructiveChange::conflict(id, message));
        }
        if ![HTTP_PORT, HTTPS_PORT].contains(&name.as_str()) || !self.has_sites() {
            return None;
        }

        let advice = match name.as_str() {
            HTTP_PORT => format!(
                "use a hostname instead, with `x-ports: [\"HOST:{}/https\"]` or --host",
                port.target_port
            ),
            _ => "stop publishing this port: the proxy already serves HTTPS for the hostnames in \
                 `x-ports`"
                .to_owned(),
        };
        let message = format!(
            "publishing port {name} would take down the sites of other applications; {advice}"
        );
        // Only its owner knows whether visitors of those sites come to the nodes of these tasks.
        Some(DestructiveChange { id, message, is_conflict: !is_of_host(port) })
    }
}
