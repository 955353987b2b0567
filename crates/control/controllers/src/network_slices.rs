//! Writes the members of each `Network` to EndpointSlices. Nodes read the node of each address, and
//! the names in the network, from them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointPort, EndpointSlice};
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CacheChange, CachedObject, Key};
use pontoon_ip_family::IpFamily;
use pontoon_model::docker::{self, ComposeSettings, ContainerSettings};
use pontoon_model::names::{
    ANNOTATION_ALIASES, ANNOTATION_CONTAINER, ANNOTATION_DOCKER_NAME, LABEL_DOCKER_SERVICE,
    LABEL_NETWORK,
};
use pontoon_model::networks::{self, NetworkAttachment};
use pontoon_model::pod_state::PodExt;
use pontoon_model::task_placeholders::PlaceholderValues;
use pontoon_model::{resource, swarm_id, task_id, task_runs};

use crate::edit;
use crate::endpoint_slices::MANAGED_BY;
use crate::plan::Plan;
use crate::service_backends::{self, ServiceBackend};
use crate::slice_writer::{Annotations, SliceWriter};

const MANAGER: &str = "network-controller.pontoon.io";
/// The longest name of a pod in Docker that is also one in its networks.
const NAME_MAX: usize = 253;
/// The digits of a container's id that are its host name, unless another one was chosen.
const ID_DIGITS: usize = 12;

/// The networks in which a pod or Service has an address.
pub(crate) fn joined_networks(entry: &CachedObject) -> impl Iterator<Item = Key> + use<> {
    let key = |joined: NetworkAttachment| {
        Key::new(resource::NETWORKS, Some(&joined.namespace), &joined.network)
    };
    networks::attachments(&entry.meta().annotations).into_iter().map(key)
}

/// The networks whose slices a change affects.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let mut keys: Vec<Key> = if change.key.is(resource::NETWORKS) {
        vec![change.key.clone()]
    } else if change.key.is(resource::PODS) {
        change.states().flat_map(|entry| joined_networks(entry)).collect()
    } else if change.key.is(resource::NODES) {
        if !service_backends::changes_endpoints(change) {
            return Vec::new();
        }
        let pods = cache.pods_on(&change.key.name);
        let keys = pods.filter_map(|pod| cache.entry(&Key::of_pod(pod)));
        keys.flat_map(|entry| joined_networks(entry)).collect()
    } else {
        let network = |entry: &Arc<CachedObject>| entry.meta().labels.get(LABEL_NETWORK).cloned();
        let names = change.states().filter_map(network);
        let namespace = change.key.namespace.as_deref();
        names.map(|name| Key::new(resource::NETWORKS, namespace, &name)).collect()
    };
    keys.sort();
    keys.dedup();
    keys
}

/// Updates the slices to the pods in the network. The garbage collector deletes the slices of a
/// deleted network.
pub(crate) fn reconcile(_now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let Some(network) = cache.entry(key) else { return plan };
    let uid = network.meta().uid.as_str();
    let relation = Relation::MemberOf(uid.to_owned());
    let pods = cache.related::<Pod>(&relation);
    let (backends, mut members): (Vec<ServiceBackend>, Vec<MemberNames>) =
        pods.filter_map(|pod| member(pod, uid, cache)).unzip();
    add_default_names(&mut members);
    let addresses = backends.iter().map(|backend| backend.address.as_str());
    let names: BTreeMap<&str, &BTreeSet<String>> =
        addresses.zip(members.iter().map(|member| &member.all)).collect();
    let docker_name = network.meta().annotations.get(ANNOTATION_DOCKER_NAME);
    let annotate = |endpoints: &[Endpoint], annotations: &mut Annotations| {
        let addresses = endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
        let listed: BTreeMap<&str, &BTreeSet<String>> = addresses
            .filter_map(|address| names.get_key_value(address.as_str()))
            .map(|(address, names)| (*address, *names))
            .collect();
        let aliases = (ANNOTATION_ALIASES.to_owned(), edit::to_json(&listed).to_string());
        let docker_name = docker_name.map(|name| (ANNOTATION_DOCKER_NAME.to_owned(), name.clone()));
        *annotations = [aliases].into_iter().chain(docker_name).collect();
    };
    let labels = [(LABEL_NETWORK, key.name.as_str()), (MANAGED_BY, MANAGER)];
    let labels = labels.map(|(label, value)| (label.to_owned(), value.to_owned()));
    let mut writer = SliceWriter {
        owner: key,
        uid,
        labels: labels.into(),
        annotate: &annotate,
        family: IpFamily::V4,
        keeps_empty: false,
        cache,
        plan: &mut plan,
        created: 0,
    };
    let no_ports: &[EndpointPort] = &[];
    writer.write(no_ports, slices(uid, cache), backends.clone());
    plan
}

/// The slices of the network with this uid.
fn slices(uid: &str, cache: &Cache) -> Vec<Arc<EndpointSlice>> {
    let slices = cache.controlled::<EndpointSlice>(uid);
    slices.filter(|slice| slice.metadata.deletion_timestamp.is_none()).cloned().collect()
}

/// The names of a pod in a network.
struct MemberNames {
    all: BTreeSet<String>,
    default: Option<DefaultName>,
}

/// A name such as `shop-db-1`, in lower case. Nobody has chosen it, so other names come first.
struct DefaultName {
    name: String,
    /// The namespace and the stack. A replica shares the name with the one that replaces it.
    owner: (Option<String>, String),
}

/// Gives each member its default name, unless that would lead to another container too.
fn add_default_names(members: &mut [MemberNames]) {
    let mut owners = BTreeMap::new();
    let mut taken = BTreeSet::new();
    for DefaultName { name, owner } in members.iter().flat_map(|member| &member.default) {
        if *owners.entry(name).or_insert(owner) != owner {
            taken.insert(name.clone());
        }
    }
    for member in members.iter() {
        let own = member.default.as_ref().map(|default| &default.name);
        let chosen = member.all.iter().map(|name| name.to_ascii_lowercase());
        taken.extend(chosen.filter(|name| owners.contains_key(name) && Some(name) != own));
    }
    for member in members {
        let name = member.default.take().map(|default| default.name);
        member.all.extend(name.filter(|name| !taken.contains(name)));
    }
}

fn default_name(pod: &Pod) -> Option<DefaultName> {
    let compose = ComposeSettings::of(&pod.metadata)?;
    let name = compose.default_name(&pod.metadata).filter(|name| name.len() <= NAME_MAX)?;
    let owner = (pod.metadata.namespace.clone(), compose.stack);
    Some(DefaultName { name: name.to_ascii_lowercase(), owner })
}

/// A pod in the network, with its names there. `None` if it has no node yet, or has ended.
fn member(pod: &Arc<Pod>, network: &str, cache: &Cache) -> Option<(ServiceBackend, MemberNames)> {
    if pod.node_name().is_none() || pod.is_finished() {
        return None;
    }
    let annotations = pod.metadata.annotations.as_ref()?;
    let mut attachments = networks::attachments(annotations).into_iter();
    let attachment = attachments.find(|joined| joined.uid == network)?;
    let is_published = false;
    let address = attachment.address.to_string();
    let member = service_backends::backend_at(pod, address, is_published, cache);
    let docker_name = annotations.get(ANNOTATION_DOCKER_NAME).filter(|name| name.len() <= NAME_MAX);
    let own_names = pod.metadata.name.iter().chain(docker_name).cloned();
    let node = pod.node_name().and_then(|name| cache.get::<Node>(None, name));
    let own_names = own_names.chain(container_names(pod, node.map(AsRef::as_ref)));
    let all = own_names.chain(attachment.aliases).collect();
    Some((member, MemberNames { all, default: default_name(pod) }))
}

/// The names by which Docker's containers find each other, in addition to their aliases: the host
/// name, the short container ID, and the name of the task. Empty for other pods.
fn container_names(pod: &Pod, node: Option<&Node>) -> Vec<String> {
    let annotations = pod.metadata.annotations.as_ref();
    let settings: Option<ContainerSettings> = docker::annotation(annotations, ANNOTATION_CONTAINER);
    let container = pod.spec.as_ref().and_then(|spec| spec.containers.first());
    let (Some(settings), Some(container), Some(uid)) = (settings, container, &pod.metadata.uid)
    else {
        return Vec::new();
    };
    let run = task_runs::present(pod);
    let id = settings.id.unwrap_or_else(|| task_id::container_id(uid, &container.name, run));
    let node_id = node.and_then(|node| swarm_id::from_uid(node.metadata.uid.as_ref()?));
    let values = PlaceholderValues {
        pod: &pod.metadata,
        restarts: run,
        node_name: pod.node_name().unwrap_or_default(),
        node_id: node_id.as_deref(),
        architecture: node.map_or("", architecture),
    };
    let chosen = match settings.hostname {
        Some(name) if settings.templates => values.expand(&name).ok(),
        name => name.or_else(|| pod.spec.as_ref()?.hostname.clone()),
    };
    let chosen = chosen.filter(|name| (1..=NAME_MAX).contains(&name.len()));
    let labels = pod.metadata.labels.as_ref();
    let is_task = labels.is_some_and(|labels| labels.contains_key(LABEL_DOCKER_SERVICE));
    let task = is_task.then(|| values.expand("{{.Task.Name}}").ok()).flatten();
    let short_id: String = id.chars().take(ID_DIGITS).collect();
    [short_id].into_iter().chain(chosen).chain(task).collect()
}

/// The architecture of a node, as its kernel names it.
fn architecture(node: &Node) -> &str {
    let system = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    match system.map_or("", |system| system.architecture.as_str()) {
        "amd64" => "x86_64",
        "arm64" => "aarch64",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::ANNOTATION_SLOT;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_default_name_never_leads_to_two_containers() {
        let replica = |stack: &str, service: &str, slot: &str| {
            let settings = json!({"compose": {"stack": stack, "service": service}}).to_string();
            let annotations = json!({ANNOTATION_CONTAINER: settings, ANNOTATION_SLOT: slot});
            let pod = serde_json::from_value(json!({"metadata": {"annotations": annotations}}));
            MemberNames { all: BTreeSet::new(), default: default_name(&pod.unwrap()) }
        };
        let mut members = [
            replica("shop", "web", "1"),
            // Its successor in a rolling update.
            replica("shop", "web", "1"),
            replica("shop", "web", "2"),
            replica("shop", "db", "1"),
            MemberNames { all: ["Shop-DB-1".to_owned()].into(), default: None },
            replica("a-b", "c", "1"),
            replica("a", "b-c", "1"),
        ];
        add_default_names(&mut members);
        let names = members.map(|member| String::from_iter(member.all));
        assert_eq!(names, ["shop-web-1", "shop-web-1", "shop-web-2", "", "Shop-DB-1", "", ""]);
    }

    #[test]
    fn containers_of_docker_have_the_names_that_they_have_there() {
        let uid = "f81d4fae-7dec-41d0-a765-00a0c91e6bf6";
        let names = |annotations: Value, hostname: Option<&str>| {
            let meta = json!({"uid": uid, "annotations": annotations,
                "labels": {LABEL_DOCKER_SERVICE: "web"}});
            let spec =
                json!({"containers": [{"name": "web"}], "hostname": hostname, "nodeName": "n1"});
            let pod: Pod = serde_json::from_value(json!({"metadata": meta, "spec": spec})).unwrap();
            container_names(&pod, None)
        };
        assert!(names(json!({}), Some("a")).is_empty(), "not of Docker");
        let id = &task_id::container_id(uid, "web", 0)[..12];
        let task = format!("web.2.{}", swarm_id::from_uid(uid).unwrap());
        let slot = json!({ANNOTATION_CONTAINER: "{}", ANNOTATION_SLOT: "2"});
        assert_eq!(names(slot, Some("a")), [id, "a", &task]);
        let settings = json!({"id": "0123456789abcdef"}).to_string();
        assert_eq!(names(json!({ANNOTATION_CONTAINER: settings}), None), ["0123456789ab"]);
        for (hostname, expected) in [
            ("peer-{{.Task.Slot}}", Some("peer-2")),
            ("{{.Service.Name}}.{{ .Node.Hostname }}", Some("web.n1")),
            // The node is not known.
            ("{{.Node.ID}}", None),
        ] {
            let settings = json!({"hostname": hostname, "templates": true}).to_string();
            let found = names(json!({ANNOTATION_CONTAINER: settings, ANNOTATION_SLOT: "2"}), None);
            assert_eq!(found[1..found.len() - 1], *expected.as_slice(), "{hostname}");
        }
    }
}
